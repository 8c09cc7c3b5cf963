//! Opens and bootstraps the pending shards of this node, and abandons those that nobody waits for.
//!
//! The placement opens all other groups, and deletes abandoned shards like any other deleted group.
//! It pauses after each scan of all groups, which is too long for a caller that waits for a shard.

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use quicraft_transport::internal::chance;
use quicraft_transport::internal::connection_state::Backoff;
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::cluster::replicas::Replicas;
use crate::cluster::replicas::group_bootstrap::{initialize, registered};
use crate::data::config::RETRY_MIN;
use crate::data::meta::MetaCommand;
use crate::data::meta::named::{NamedCommand, PendingShard};
use crate::group::GroupOperations;
use crate::requests::control::method;

/// Does this node's work for the pending shards, until the cluster stops.
pub(in crate::cluster) async fn follow_pending(cluster: Arc<Cluster>, replicas: Arc<Replicas>) {
    let cluster = &*cluster;
    let mut changes = cluster.meta.changes();
    drop(
        changes
            .wait_for(|state| !state.named.pending().is_empty())
            .await,
    );
    // Skip the states that a restart replays. Their pending shards may have clients by now, or have
    // been deleted.
    while cluster.current_state(cluster.ask_deadline()).await.is_err() {
        cluster.pause().await;
    }

    let mut openings = replicas.watch_opening();
    let mut steps = FuturesUnordered::new();
    let mut busy = BTreeSet::new();
    while cluster.progress.is_running() {
        let pending = changes.borrow_and_update().named.pending().clone();
        let opening = openings.borrow_and_update().clone();

        let mut closed = Vec::new();
        for (&number, shard) in &pending {
            let step = match next_step(cluster, number, shard) {
                Step::Wait => continue,
                Step::Open if opening.contains(&shard.group) => continue,
                Step::Open => {
                    closed.push((shard.record.id, shard.group.clone()));
                    continue;
                }
                Step::Record(step) => step,
            };
            if busy.insert(number) {
                steps.push(async move {
                    step.await;
                    number
                });
            }
        }
        if !closed.is_empty() {
            replicas.open(closed).await;
        }

        tokio::select! {
            biased;
            Some(number) = steps.next() => {
                busy.remove(&number);
            }
            _ = changes.changed() => {}
            _ = openings.changed(), if !pending.is_empty() => {}
            // A creator may give up or fail without a change of the state.
            () = sleep(cluster.config().watch_interval), if !pending.is_empty() => {}
        }
    }
}

/// This node's next step for a pending shard.
enum Step<'a> {
    Wait,
    Open,
    /// Work that ends with a command to the meta group.
    Record(BoxFuture<'a, ()>),
}

fn next_step<'a>(cluster: &'a Cluster, number: u32, shard: &PendingShard) -> Step<'a> {
    let me = cluster.me();
    if is_unattended(cluster, shard) {
        return Step::Record(Box::pin(record(cluster, NamedCommand::Abandon { number })));
    }
    let is_declared = !cluster
        .progress
        .is_unused(&cluster.meta.state(), &shard.group);
    if shard.record.role(me).is_none() || !is_declared {
        return Step::Wait;
    }
    match cluster.local.operations(&shard.group) {
        Err(_) => Step::Open,
        Ok(_) if shard.record.founded || shard.record.founder != me => Step::Wait,
        Ok(group) => {
            let shard = shard.clone();
            Step::Record(Box::pin(async move {
                if bootstrap(cluster, &group, &shard).await {
                    record(cluster, NamedCommand::Founded { number }).await;
                } else {
                    cluster.pause().await;
                }
            }))
        }
    }
}

/// Returns whether this node should abandon `shard`. If that is wrong, the creator only has to begin
/// again.
fn is_unattended(cluster: &Cluster, shard: &PendingShard) -> bool {
    let creator = shard.attempt.creator;
    if creator == cluster.me() {
        return !cluster.attempts.is_running(shard.attempt);
    }
    let leads_meta = cluster.group().and_then(|meta| meta.leader()) == Some(cluster.me());
    leads_meta && !cluster.peers().table().seen_by_peers().is_up(creator)
}

/// Records `command`, or pauses so that the next try does not follow immediately.
async fn record(cluster: &Cluster, command: NamedCommand) {
    let command = MetaCommand::Named(command);
    let recorded = cluster.record_and_apply(command, cluster.ask_deadline());
    if recorded.await.is_err() {
        cluster.pause().await;
    }
}

/// Bootstraps a pending shard, and returns whether a majority of its voters has its first entries.
/// From then on, the shard no longer depends on this node.
async fn bootstrap(
    cluster: &Cluster,
    group: &Arc<dyn GroupOperations>,
    shard: &PendingShard,
) -> bool {
    let state = cluster.meta.state();
    let voters = registered(&state, &shard.record.voters);
    let learners = registered(&state, &shard.record.learners);
    // The leader's first entry follows the seed at index 1, or else the first membership at index 0.
    let is_seeded = cluster.attempts.seed(&state, shard.record.id).is_some();
    let first_entry = if is_seeded { 2 } else { 1 };
    drop(state);
    // Alone, this node would acknowledge writes that no other disk has.
    let needs_a_voter = voters.len() == 1 && shard.record.voters.len() > 1;
    if needs_a_voter || cluster.progress.is_behind() {
        return false;
    }

    let Ok(hosted) = cluster.local.hosted(&shard.group) else {
        return false;
    };
    await_majority(cluster, shard).await
        && initialize(cluster, group, voters, learners).await.is_ok()
        && hosted.client.confirm(cluster.ask_deadline()).await.is_ok()
        && await_commit(group, first_entry, cluster.ask_deadline()).await
}

/// Returns whether a majority of the voters has opened `shard` in time. The first election would
/// otherwise fail, and be repeated only after the next probe.
async fn await_majority(cluster: &Cluster, shard: &PendingShard) -> bool {
    let deadline = cluster.ask_deadline();
    let voters = &shard.record.voters;
    let responses: FuturesUnordered<_> = voters
        .iter()
        .filter(|&&node| node != cluster.me())
        .map(|&node| cluster.ask::<()>(node, method::OPENED, &shard.group, deadline))
        .collect();
    let needed = voters.len() / 2;
    let opened = responses.filter(|response| ready(response.is_ok()));
    opened.take(needed).count().await == needed
}

/// Returns whether the entry at `index` is committed by `deadline`. A voter confirms its leader before it
/// has received any data, so only a commit shows that the group survives the loss of this node.
async fn await_commit(group: &Arc<dyn GroupOperations>, index: u64, deadline: Instant) -> bool {
    let mut backoff = Backoff::new(Duration::from_millis(1), RETRY_MIN);
    while group.sample().committed < Some(index) {
        if Instant::now() >= deadline {
            return false;
        }
        sleep(backoff.next_wait(chance::random())).await;
    }
    true
}
