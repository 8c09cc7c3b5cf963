//! Checks that a healthy majority serves without an operator, while all other nodes stay faulty.

use std::time::Duration;

use futures_util::future::join_all;
use quicraft_manager::health::Reason;
use tokio::time::{Instant, sleep};

use super::injector::{Injector, Majority};
use super::observe::Observer;
use super::play::CHECK_INTERVAL;
use super::schedule::{LastingFault, Outage};
use super::{named, steady};
use crate::clients::Clients;
use crate::cluster::{Cluster, Tail};
use crate::trace::Trace;

/// The time within which the majority must begin to serve. It covers the longest dial backoff, and
/// timeouts that the earlier faults have stretched.
pub(super) const SERVE_TIMEOUT: Duration = Duration::from_secs(40);
/// The number of slow disk syncs by which that time is extended. An election and the first write need
/// about ten in a row, and a group may move its leader after the failover.
const SLOW_SYNCS: u32 = 20;
/// The further syncs for each shard while replicas still have to move. They move in one shard after
/// another, and may take the leader with them, which interrupts the shard as an election does.
const SLOW_SYNCS_PER_SHARD: u32 = 10;
/// For how long every request must then succeed. A single success may be luck, or may precede the
/// effect of the fault.
const HOLD: Duration = Duration::from_secs(5);
/// The pause between two rounds of requests.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);

/// Starts `outage`, and returns how long the majority took to serve. Returns `None` after a
/// violation, or if the cluster has no majority that could serve by itself.
pub(super) async fn check(
    outage: Outage,
    injector: &mut Injector,
    clients: &Clients,
    observer: &mut Observer,
    trace: &Trace,
) -> Option<Duration> {
    let mut majority = injector.begin_outage(outage).await?;
    trace.record(format_args!("{majority:?}"));
    let sync = match outage.fault {
        LastingFault::Crash(Some(millis)) => Duration::from_millis(millis.into()),
        _ => Duration::ZERO,
    };
    let mut slow_syncs = sync * SLOW_SYNCS;
    if !sync.is_zero() && has_pending_moves(&injector.cluster, &majority) {
        let groups = &injector.cluster.plan().groups;
        let shards = u32::try_from(groups.len()).unwrap_or(u32::MAX);
        slow_syncs += sync * SLOW_SYNCS_PER_SHARD * shards;
    }
    let began = Instant::now();
    let mut serves_since = None;
    loop {
        let round = Instant::now();
        injector.drop_removed(&mut majority);
        let requests = request_everywhere(&injector.cluster, &majority, clients, sync);
        let mut problems = observing(injector, observer, requests).await;
        problems.extend(unready_nodes(&injector.cluster, &majority));
        trace.record(format_args!("the majority's problems: {problems:?}"));
        if problems.is_empty() {
            let since = *serves_since.get_or_insert(round);
            if since.elapsed() >= HOLD {
                let limit = SERVE_TIMEOUT + slow_syncs;
                let nodes = &majority.nodes;
                Box::pin(named::check_service(injector, observer, nodes, limit)).await;
                steady::check(outage, &majority, injector, observer).await;
                return Some(since - began);
            }
        } else if majority.is_outvoted(&injector.cluster, round == began) {
            return None;
        } else if began.elapsed() > SERVE_TIMEOUT + slow_syncs {
            let (nodes, problems) = (&majority.nodes, problems.join("; "));
            observer.violate(format_args!(
                "the healthy nodes {nodes:?} do not serve during {outage:?}: {problems}"
            ));
            observer.check(&injector.cluster);
            return None;
        } else {
            serves_since = None;
        }
        observing(injector, observer, sleep(ROUND_INTERVAL)).await;
    }
}

/// Returns whether a healthy node knows of replicas that still have to move.
fn has_pending_moves(cluster: &Cluster, majority: &Majority) -> bool {
    let nodes = majority.nodes.iter().filter_map(|&id| cluster.running(id));
    nodes
        .filter_map(|node| node.manager.rebalancing().ok())
        .any(|rebalancing| !rebalancing.is_done())
}

/// Observes the cluster until `work` is done. No operator repairs anything in the meantime.
pub(super) async fn observing<T>(
    injector: &mut Injector,
    observer: &mut Observer,
    work: impl Future<Output = T>,
) -> T {
    let mut work = Box::pin(work);
    loop {
        tokio::select! {
            biased;
            output = &mut work => return output,
            _ = injector.failure(Tail::Torn) => {}
            () = sleep(CHECK_INTERVAL) => {}
        }
        injector.cluster.tick();
        injector.follow_cancellations();
        let mut problems = injector.watch_tolerance();
        problems.extend(injector.watch_read_replicas());
        for problem in problems {
            observer.violate(problem);
        }
        observer.check(&injector.cluster);
    }
}

/// Writes and reads in every group, at each of its healthy voters. Describes the failures.
fn request_everywhere(
    cluster: &Cluster,
    majority: &Majority,
    clients: &Clients,
    sync: Duration,
) -> impl Future<Output = Vec<String>> + use<> {
    let requests = cluster.plan().groups.iter().flat_map(|group| {
        majority
            .voters_of(cluster, group)
            .into_iter()
            .map(move |node| {
                let problem = format!("{group} fails at node {node}");
                let request = clients.write_and_read(group, node, sync);
                async move { (!request.await).then_some(problem) }
            })
    });
    let outcomes = join_all(requests);
    async { outcomes.await.into_iter().flatten().collect() }
}

/// Describes the healthy nodes that report that they are not ready.
fn unready_nodes(cluster: &Cluster, majority: &Majority) -> Vec<String> {
    let problems = majority.nodes.iter().filter_map(|&id| {
        let Some(node) = cluster.running(id) else {
            return Some(format!("node {id} is down"));
        };
        let mut health = node.manager.health();
        if majority.awaits_operator(cluster, id) {
            let is_expected = |reason: &Reason| match reason {
                Reason::Starting { .. } | Reason::Excluded { .. } => true,
                // No leader sends entries to a replica that it has not added, or has to reach it.
                Reason::CatchingUp { groups, .. } | Reason::NoQuorum { groups, .. } => {
                    groups.iter().all(|it| !majority.lists(cluster, it, id))
                }
                _ => false,
            };
            health.reasons.retain(|reason| !is_expected(reason));
        }
        // A node may stay ready despite the trouble of a group, but here no group may have any.
        let is_troubled = health.reasons.iter().any(Reason::affects_readiness);
        is_troubled.then(|| format!("node {id} is not ready: {:?}", health.reasons))
    });
    problems.collect()
}
