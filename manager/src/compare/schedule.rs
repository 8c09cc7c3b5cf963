//! Asks the leaders of groups for comparisons, on request and in the background.

use std::sync::Arc;
use std::time::Duration;

use quicraft_transport::{GroupId, NodeId};
use tokio::time::{Instant, sleep};

use super::Comparison;
use super::round::COMPARES_SINCE;
use crate::local_groups::LocalGroups;
use crate::{GroupClient, OperationError, shard_hash};

/// The pause before the first comparison. It doubles until it reaches the configured interval. Most
/// differences arise when a node loads its state, so they should be looked for soon after a start.
const FIRST_PAUSE: Duration = Duration::from_secs(1);

/// The additional pause, as a multiple of the time that this node has spent on digests.
const PAUSE_FACTOR: u32 = 100;

/// The timeout of a comparison in the background. It is enough to read hundreds of gigabytes.
const TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// Has the leader of a group compare its replicas.
pub(crate) async fn request(
    group: &GroupClient,
    deadline: Instant,
) -> Result<Comparison, OperationError> {
    // The deadline allows for a large state, so first check that waiting is worthwhile.
    let origin = &group.origin;
    let progress = group.progress(deadline.min(Instant::now() + origin.config.step_timeout));
    let leader = progress.await?.leader;
    let peer = NodeId::new(leader).ok().filter(|_| leader != origin.me());
    match peer.and_then(|it| origin.handle.peer(it).version()) {
        Some(version) if version < COMPARES_SINCE => Err(origin.failed(format_args!(
            "its leader, node {leader}, uses protocol version {version}, but comparisons need \
             version {COMPARES_SINCE}; upgrade that node"
        ))),
        _ => group.compare(deadline).await,
    }
}

/// Compares one of this node's groups after another, if the configuration asks for that.
pub(crate) async fn compare_periodically(local: Arc<LocalGroups>) {
    let mut pause = FIRST_PAUSE;
    while let Some(interval) = local.config.compare_interval {
        pause = pause.min(interval);
        sleep(pause).await;
        pause *= 2;
        sleep(local.findings.take_spent() * PAUSE_FACTOR).await;
        let Some((id, group)) = next_group(&local) else {
            continue;
        };
        local.findings.record_attempt(id);
        if let Err(error) = request(&group, Instant::now() + TIMEOUT).await {
            // The health report shows why the group cannot serve.
            tracing::debug!(target: "quicraft::cluster", %error, "cannot compare replicas");
        }
    }
}

/// Returns the group that has waited longest, among those that have changed since they last
/// matched.
fn next_group(local: &LocalGroups) -> Option<(GroupId, GroupClient)> {
    let mut replicas = local.findings.replicas();
    // Each node breaks ties in its own way, so that the nodes start with different groups.
    let order = |id: GroupId| shard_hash(&[id.get(), local.me()].map(u64::to_le_bytes).concat());
    replicas.sort_by_cached_key(|(id, replica)| (replica.tried, order(*id)));
    replicas.into_iter().find_map(|(id, replica)| {
        let (group, client) = local.hosted(&replica.name).ok()?;
        let status = group.status();
        let is_due = status.failure.is_none() && status.applied_index > replica.matched;
        is_due.then_some((id, client))
    })
}
