//! Compares the replicas of this node's groups in the background, one group at a time.
//!
//! A group whose replica has applied commands, or is in doubt, is compared as soon as the cost of
//! the earlier comparisons allows. Any other group that has not been compared yet, or has had an
//! election, is only compared routinely, so that idle groups cost almost nothing.

use std::sync::{Arc, Weak};
use std::time::Duration;

use quicraft_storage::internal::Pacer;
use quicraft_transport::GroupId;
use tokio::time::{Instant, sleep, sleep_until};

use crate::GroupClient;
use crate::data::shard_hash::shard_hash;
use crate::node::group_table::Hosted;
use crate::node::local_groups::LocalGroups;
use crate::observation::compare::{self, Replica};

/// How often a node that has nothing to compare looks for a group that has changed.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The shortest time between two comparisons of one group, whichever nodes ask for them.
const SPACING: Duration = Duration::from_secs(1);

/// The pause before the first routine comparison. It doubles until it reaches the configured
/// interval, because a state may have been damaged while its node was down.
const FIRST_ROUTINE_PAUSE: Duration = Duration::from_secs(1);

/// The CPU time that each member needs for the calls and the blank entry of a comparison.
const FIXED_COST: Duration = Duration::from_millis(1);

/// The pause after a comparison, as a multiple of its cost on all members. Each node then spends
/// 0.1 % of one core on comparisons, whichever nodes ask for them.
const PAUSE_FACTOR: u32 = 1_000;

/// The number of comparisons that follow each other without that pause, if the budget has been
/// unused. Three nodes then compare 16 groups immediately.
const BURST: u32 = 5;

/// The pause that is never omitted, as a multiple of the time that this node has spent on digests
/// beyond [`CHEAP_DIGESTS`]. Commands may wait for a digest, so large states get no bursts.
const DIGEST_PAUSE_FACTOR: u32 = 100;
const CHEAP_DIGESTS: Duration = Duration::from_millis(10);

/// The timeout of a comparison in the background. It is enough to read hundreds of gigabytes.
const TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// Compares one of this node's groups after another. See
/// [`compare_interval`](crate::RaftManagerConfig::compare_interval) for `interval`. The task does not
/// keep the manager alive.
pub(crate) async fn compare_periodically(local: Weak<LocalGroups>, interval: Duration) {
    let mut pacer = Pacer::new(BURST);
    let mut routine_pause = FIRST_ROUTINE_PAUSE.min(interval);
    let mut last_routine = Instant::now();
    let mut rechecks = false;
    loop {
        let Some(local) = local.upgrade() else { return };
        let is_routine = last_routine.elapsed() >= routine_pause;
        if is_routine {
            routine_pause = routine_pause.saturating_mul(2).min(interval);
            last_routine = Instant::now();
        }
        // Every second round prefers the replicas that are in doubt. A wrong verdict is then
        // corrected soon, but a replica that really differs cannot starve the other groups.
        rechecks = !rechecks;
        let next = next_group(&local, is_routine, rechecks);
        let findings = Arc::clone(&local.findings);
        drop(local);

        let mut spent = findings.take_spent();
        if let Some(Due { group, members }) = next {
            let began = Instant::now();
            findings.record_attempt(group.id());
            if let Err(error) = compare::request(&group, began + TIMEOUT).await {
                // Debug level is enough, because the health report shows why the group cannot serve.
                tracing::debug!(target: "quicraft::cluster", %error, "cannot compare replicas");
            }
            let digest_time = findings.take_spent();
            spent += digest_time;
            pacer.record(began, pause_after(digest_time, members, interval));
        } else {
            sleep(CHECK_INTERVAL.min(interval)).await;
        }

        let digest_pause = spent.saturating_sub(CHEAP_DIGESTS) * DIGEST_PAUSE_FACTOR;
        sleep_until(pacer.ready_at().max(Instant::now() + digest_pause)).await;
    }
}

/// Returns the pause that a comparison owes, if this node's digest has taken `digest_time`.
fn pause_after(digest_time: Duration, members: usize, interval: Duration) -> Duration {
    let members = u32::try_from(members).unwrap_or(u32::MAX);
    let cost = (FIXED_COST + digest_time).saturating_mul(members);
    cost.saturating_mul(PAUSE_FACTOR).min(interval)
}

/// A group whose replicas should be compared.
struct Due {
    group: GroupClient,
    members: usize,
}

/// The order in which groups are compared. The fields are compared from top to bottom, and `false`
/// and `None` come first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ComparisonOrder {
    can_wait: bool,
    last_tried: Option<Instant>,
    tie_breaker: u64,
}

/// Returns the group that has waited longest, among those that have changed since they last
/// matched. If `rechecks` is `true`, those in which this node's replica is in doubt come first.
fn next_group(local: &LocalGroups, is_routine: bool, rechecks: bool) -> Option<Due> {
    let doubts = local.findings.own_doubts();
    let is_in_doubt = |id: GroupId| doubts.contains_key(&id.get());
    let now = Instant::now();
    let mut replicas = local.findings.replicas(&|id, replica: &Replica| {
        let is_wanted = is_routine || is_in_doubt(id) || replica.has_new_commands();
        is_wanted && replica.tried.is_none_or(|tried| now - tried >= SPACING)
    });

    // Each node breaks ties in its own way, so that the nodes start with different groups.
    let order =
        |id: GroupId| shard_hash(&[id.get().to_le_bytes(), local.me().to_le_bytes()].concat());
    replicas.sort_by_cached_key(|(id, replica)| ComparisonOrder {
        can_wait: !(rechecks && is_in_doubt(*id)),
        last_tried: replica.tried,
        tie_breaker: order(*id),
    });

    let cluster = local.peers.cluster();
    for (_, replica) in replicas {
        let Ok(Hosted { group, client }) = local.hosted(&replica.name) else {
            continue;
        };
        let status = group.status();
        let can_run = status.failure.is_none() && status.leader.is_some();
        // A verdict could keep the source of a rebuild from sending its state.
        let is_rebuilding = cluster.operations.rebuild_in(&replica.name).is_some();
        if can_run && status.applied_index > replica.matched && !is_rebuilding {
            return Some(Due {
                group: client,
                members: status.voters.len() + status.learners.len(),
            });
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_follows_the_cost_on_all_members_up_to_the_interval() {
        let pause = |millis, members| {
            let interval = Duration::from_secs(30);
            pause_after(Duration::from_millis(millis), members, interval).as_secs()
        };
        assert_eq!([pause(0, 3), pause(0, 5), pause(2, 3)], [3, 5, 9]);
        assert_eq!(pause(500, 3), 30);
    }
}
