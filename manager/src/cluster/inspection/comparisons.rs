//! Compares the replicas of this node's groups in the background, one group at a time.

use std::sync::Arc;
use std::time::Duration;

use quicraft_transport::GroupId;
use tokio::time::{Instant, sleep};

use crate::GroupClient;
use crate::node::group_table::Hosted;
use crate::node::local_groups::LocalGroups;
use crate::observation::compare;
use crate::shard_hash;

/// The pause before the first comparison. It doubles until it reaches the configured interval. Most
/// differences arise when a node loads its state, so they should be looked for soon after a start.
const FIRST_PAUSE: Duration = Duration::from_secs(1);

/// The additional pause, as a multiple of the time that this node has spent on digests.
const PAUSE_FACTOR: u32 = 100;

/// The timeout of a comparison in the background. It is enough to read hundreds of gigabytes.
const TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// Compares one of this node's groups after another, if the configuration asks for that.
pub(in crate::cluster) async fn compare_periodically(local: Arc<LocalGroups>) {
    let mut pause = FIRST_PAUSE;
    let mut rechecks = false;
    while let Some(interval) = local.config.compare_interval {
        pause = pause.min(interval);
        sleep(pause).await;
        pause *= 2;
        sleep(local.findings.take_spent() * PAUSE_FACTOR).await;
        // Every second round prefers the replicas that are in doubt. A wrong verdict is then
        // corrected soon, but a replica that really differs cannot starve the other groups.
        rechecks = !rechecks;
        let Some((id, group)) = next_group(&local, rechecks) else {
            continue;
        };
        local.findings.record_attempt(id);
        if let Err(error) = compare::request(&group, Instant::now() + TIMEOUT).await {
            // Debug level is enough, because the health report shows why the group cannot serve.
            tracing::debug!(target: "quicraft::cluster", %error, "cannot compare replicas");
        }
    }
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
fn next_group(local: &LocalGroups, rechecks: bool) -> Option<(GroupId, GroupClient)> {
    let mut replicas = local.findings.replicas();
    let cluster = local.peers.cluster();
    // Each node breaks ties in its own way, so that the nodes start with different groups.
    let order =
        |id: GroupId| shard_hash(&[id.get().to_le_bytes(), local.me().to_le_bytes()].concat());
    let doubts = local.findings.own_doubts();
    let is_urgent = |id: GroupId| rechecks && doubts.contains_key(&id.get());
    replicas.sort_by_cached_key(|(id, replica)| ComparisonOrder {
        can_wait: !is_urgent(*id),
        last_tried: replica.tried,
        tie_breaker: order(*id),
    });

    for (id, replica) in replicas {
        let Ok(Hosted { group, client }) = local.hosted(&replica.name) else {
            continue;
        };
        let status = group.status();
        let is_due = status.failure.is_none() && status.applied_index > replica.matched;
        // A verdict could keep the source of a rebuild from sending its state.
        let is_rebuilding = cluster.operations.rebuild_in(&replica.name).is_some();
        if is_due && !is_rebuilding {
            return Some((id, client));
        }
    }
    None
}
