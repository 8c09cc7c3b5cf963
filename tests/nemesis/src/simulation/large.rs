//! Doubles a large cluster in three zones, measures its idle traffic, and then loses a zone. The
//! nodes run through the `quicraft` crate, with the manager's default settings.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use quicraft::Shard;
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, FAMILY, Plan, Preset, REPLICAS, Tail, zone_of};
use crate::kv::{Change, Encoding, KvCommand, Request};
use crate::ledger::{Action, Command, InMemory, Query};

/// The time allowed for forming or balancing the cluster.
const TIMEOUT: Duration = Duration::from_secs(600);
/// The time that the groups get to fall asleep, and the time for which traffic is then measured.
const IDLE: Duration = Duration::from_secs(10);
/// The number of requests in flight.
const CLIENTS: usize = 64;

/// Grows a cluster with `shards` shards from half of `nodes` to `nodes`, and passes its measurements
/// to `report`. The current runtime must be single-threaded and have a paused clock.
///
/// # Errors
///
/// Returns a description of the first expectation that does not hold.
pub async fn grow_and_lose_a_zone(
    nodes: u64,
    shards: u32,
    mut report: impl FnMut(String),
) -> Result<(), String> {
    let mut plan = Plan::new(1, nodes / 2, shards);
    (plan.uses_api, plan.has_zones, plan.features.has_factor) = (true, true, true);
    (plan.preset, plan.has_defaults) = (Preset::Adaptive, true);
    let mut cluster = Cluster::new(plan);
    let traffic = Arc::new([AtomicUsize::new(0), AtomicUsize::new(0)]);
    let counted = Arc::clone(&traffic);
    cluster.switch.observe(move |_, _, bytes| {
        counted[0].fetch_add(1, Ordering::Relaxed);
        counted[1].fetch_add(bytes, Ordering::Relaxed);
    });
    (1..=nodes / 2).for_each(|node| cluster.start(node));
    if !cluster.formed(TIMEOUT).await {
        return Err("the cluster did not form".to_owned());
    }
    serve(&cluster, 1).await?;
    for count in [nodes / 2, nodes] {
        let started = Instant::now();
        add_nodes(&mut cluster, count).await?;
        let [held, led] = balanced(&cluster).await?;
        let took = started.elapsed();
        sleep(IDLE).await;
        traffic.iter().for_each(|it| it.store(0, Ordering::Relaxed));
        sleep(IDLE).await;
        let [datagrams, bytes] = traffic
            .each_ref()
            .map(|it| it.load(Ordering::Relaxed) as u64);
        report(format!(
            "{count} nodes: balanced after {took:.0?}, with {held:?} replicas and {led:?} leaders \
             per node; an idle node sends {} datagrams and {} bytes per second",
            datagrams / count / IDLE.as_secs(),
            bytes / count / IDLE.as_secs(),
        ));
    }
    for node in (1..=nodes).filter(|&node| zone_of(node) == zone_of(2)) {
        cluster.crash(node, Tail::Torn);
    }
    let started = Instant::now();
    serve(&cluster, 2).await?;
    let took = started.elapsed();
    report(format!(
        "every shard served within {took:.1?} of losing a zone"
    ));
    cluster.problems().pop().map_or(Ok(()), Err)
}

fn first_node(cluster: &Cluster) -> Result<&quicraft::Node, String> {
    let node = cluster.running(1).and_then(|node| node.api());
    node.ok_or_else(|| "node 1 is not running".to_owned())
}

/// Adds nodes concurrently, until there are `count`.
async fn add_nodes(cluster: &mut Cluster, count: u64) -> Result<(), String> {
    let new = cluster.nodes().count() as u64 + 1..=count;
    new.clone().for_each(|node| cluster.start(node));
    let first = first_node(cluster)?;
    let added = new.map(|node| first.add_node(node, cluster.record(node).addresses.remove(0)));
    let added: Result<(), _> = join_all(added).await.into_iter().collect();
    added.map_err(|error| format!("cannot add a node: {error:#}"))
}

/// Waits until every shard has a replica in each zone, and the nodes hold and lead the same number
/// of shards, give or take one. Returns the numbers that occur.
async fn balanced(cluster: &Cluster) -> Result<[BTreeSet<usize>; 2], String> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        sleep(Duration::from_secs(1)).await;
        let (first, mut counts) = (first_node(cluster)?, [BTreeSet::new(), BTreeSet::new()]);
        for node in cluster.nodes() {
            let mut groups = node.manager.group_status();
            groups.retain(|it| it.name.family() == FAMILY);
            counts[0].insert(groups.len());
            counts[1].insert(
                groups
                    .iter()
                    .filter(|it| it.leader == Some(node.id))
                    .count(),
            );
        }
        let is_even = |it: &BTreeSet<usize>| {
            it.iter()
                .all(|&most| it.first() >= most.checked_sub(1).as_ref())
        };
        let is_spread = first
            .manager()
            .cluster_state()
            .unwrap()
            .groups
            .values()
            .all(|group| {
                let zones: BTreeSet<_> = group.voters.iter().map(|&it| zone_of(it)).collect();
                zones.len() == REPLICAS
            });
        let progress = first.rebalancing().map_err(|error| error.to_string())?;
        if progress.is_done() && is_spread && counts.iter().all(is_even) {
            return Ok(counts);
        }
        if Instant::now() >= deadline {
            return Err(format!(
                "the cluster is not balanced: {counts:?}, {progress:?}"
            ));
        }
    }
}

/// Writes `value` to every shard through node 1, after checking that the previous value is there.
async fn serve(cluster: &Cluster, value: u64) -> Result<(), String> {
    let shards = first_node(cluster)?.shards::<InMemory<false>>(FAMILY);
    let shards = shards.map_err(|error| error.to_string())?;
    let request = Request {
        operation: value,
        register: 0,
        change: Change::Write(value),
    };
    let use_shard = async |shard: Shard<InMemory<false>>| {
        let found = shard
            .query(Query::Register(0))
            .await
            .map_err(|error| format!("{error:#}"))?;
        if found.unwrap_or(0) != value - 1 {
            return Err(format!("{} holds {found:?}", shard.name()));
        }
        let change = Action::Change(KvCommand::new(request, Encoding::Plain));
        let written = shard.propose(Command::new(change)).await;
        written.map(drop).map_err(|error| format!("{error:#}"))
    };
    let results = stream::iter(shards.iter())
        .map(use_shard)
        .buffer_unordered(CLIENTS);
    results.collect::<Vec<_>>().await.into_iter().collect()
}
