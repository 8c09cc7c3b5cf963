//! Gives up the leadership of the groups that this node cannot serve, or should not serve because it
//! is drained or its replica is in doubt. The node decides that alone, so it needs neither the meta group
//! nor a cluster.
//!
//! A replica counts as stuck once it has been behind in applying committed entries for more than
//! twice `health_grace`. A slow or lossy link can delay the resignation.

use std::future::ready;
use std::sync::{Arc, Weak};

use futures_util::future::{join, join_all};
use futures_util::stream::{self, StreamExt as _};
use quicraft_transport::internal::chance;
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::GroupOperations;
use crate::data::config::TRANSFER_TIMEOUT;
use crate::data::health::limits::PROBE_INTERVAL;
use crate::data::meta::MetaState;
use crate::node::local_groups::LocalGroups;
use crate::observation::compare::Doubt;
use crate::observation::peers::{Disk, Fitness, Table, Trouble};
use crate::plan::leaders::{Candidate, successor};
use crate::plan::rank::Rank;

/// Periodically checks whether this node is fit to lead its groups, and transfers leadership if it
/// is not. The task does not keep the manager alive.
pub(crate) async fn resign_while_unfit(local: Weak<LocalGroups>) {
    let mut ticks = interval(PROBE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut drained_since = None;
    loop {
        let now = ticks.tick().await;
        let Some(local) = local.upgrade() else { return };
        if !local.peers.cluster().operations.drains(local.me()) {
            drained_since = None;
        } else if drained_since.is_none() {
            drained_since = Some(now);
        }
        // Wait for `drain_timeout` before resigning because of a drain, so that the caller of the
        // drain has time to spread the leaders evenly.
        let is_drained =
            drained_since.is_some_and(|since| now - since >= local.config.drain_timeout);
        if !is_drained && !local.peers.is_troubled() {
            continue;
        }

        let me = local.me();
        let parallelism = local.config.parallelism;
        let (blocked, others) = resignations(&local, is_drained)
            .into_iter()
            .partition::<Vec<_>, _>(|resignation| resignation.is_blocked);
        drop(local);
        // Blocked replicas start their transfers together, because each would use up its timeout.
        // A transfer that has failed or has not begun is retried for as long as the problem lasts.
        let blocked = join_all(blocked.into_iter().map(|resignation| resignation.run(me)));
        join(blocked, run_paced(others, me, parallelism)).await;
    }
}

/// A leadership that this node should give up.
struct Resignation {
    group: Arc<dyn GroupOperations>,
    successor: u64,
    /// Whether the replica may be unable to store a vote, and so to learn the outcome of a transfer.
    is_blocked: bool,
}

impl Resignation {
    async fn run(self, me: u64) {
        // The request would be forwarded to a leader that has taken over meanwhile.
        if self.group.status().leader.is_none_or(|leader| leader == me) {
            let deadline = Instant::now() + TRANSFER_TIMEOUT;
            drop(self.group.transfer(self.successor, deadline).await);
        }
    }
}

/// Runs a few resignations at a time, because thousands of concurrent elections would overload the
/// cluster. It starts none after [`TRANSFER_TIMEOUT`], so that new trouble is noticed.
async fn run_paced(mut resignations: Vec<Resignation>, me: u64, parallelism: usize) {
    // In a fixed order, groups whose transfers keep failing would use up every round.
    resignations.sort_by_cached_key(|_| chance::random::<u64>());
    let round_end = Instant::now() + TRANSFER_TIMEOUT;
    stream::iter(resignations)
        .take_while(|_| ready(Instant::now() < round_end))
        .for_each_concurrent(parallelism, |resignation| resignation.run(me))
        .await;
}

/// Returns the groups that this node should stop leading, each with its next leader.
fn resignations(local: &LocalGroups, is_drained: bool) -> Vec<Resignation> {
    let me = local.me();
    let state = local.peers.cluster();
    let table = local.peers.table();

    let mut resignations = Vec::new();
    for group in local.running() {
        // A leader that is merely behind does not resign, because its followers may be about to
        // report that they are behind too. A drained leader does not resign during a rebuild,
        // because the rebuild would move leadership back to its source.
        let id = group.id().get();
        let trouble = table.trouble(me, id);
        let has_trouble = trouble.is_some_and(|trouble| trouble != Trouble::Behind);
        let leaves_for_drain = || {
            is_drained
                && state.operations.rebuild_in(group.name()).is_none()
                && !Rank::of(&state, &table, group.name(), group.id(), me).is_bridge
        };
        let is_blocked = trouble == Some(Trouble::Stuck) || table.disk(me) == Disk::Stalled;
        let is_unfit = has_trouble || is_blocked || leaves_for_drain();
        if !is_unfit && table.doubt(me, id) == Doubt::None {
            continue;
        }
        if let Some(successor) = better_voter(&state, &table, me, &*group, is_unfit) {
            resignations.push(Resignation {
                group,
                successor,
                is_blocked,
            });
        }
    }
    resignations
}

/// Returns the next leader of `group`, if the node `me` leads it and another voter is better.
/// Unless the leader `is_unfit`, only a voter with less evidence against it is better.
fn better_voter(
    state: &MetaState,
    table: &Table,
    me: u64,
    group: &dyn GroupOperations,
    is_unfit: bool,
) -> Option<u64> {
    let sample = group.sample();
    let rank = |node| Rank::of(state, table, group.name(), group.id(), node);
    let own = rank(me);
    let last_index = sample.status.last_log_index.unwrap_or(0);
    // Only a leader has followers.
    let followers = sample.followers?;

    let candidates = followers
        .into_iter()
        .filter(|follower| {
            sample.status.voters.contains(&follower.node) && table.is_up(follower.node)
        })
        .filter_map(|follower| {
            let lag = last_index.saturating_sub(follower.matched?);
            Some(Candidate {
                node: follower.node,
                rank: rank(follower.node),
                lag,
            })
        })
        .filter(|candidate| {
            let theirs = candidate.rank;
            let is_more_able = theirs.fitness < Fitness::Unable && theirs.ability() < own.ability();
            if !is_more_able {
                return false;
            }
            is_unfit || theirs.doubt < own.doubt
        });
    successor(candidates, group.id().get())
}
