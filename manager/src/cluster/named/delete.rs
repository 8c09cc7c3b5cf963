//! Deletes a named shard, and later removes its name from the log of the meta group.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::{Instant, sleep};

use crate::cluster::join::await_second_copy;
use crate::cluster::replicas::Replicas;
use crate::cluster::{Cluster, MetaGroup};
use crate::data::config::STEP_TIMEOUT;
use crate::data::meta::{GroupRecord, MetaCommand, MetaRefusal};
use crate::group::GroupAction;
use crate::observation::peers::Disk;
use crate::requests::control::{Close, method};
use crate::{ClusterError, GroupName};

/// The time from a deletion until the meta group's log is purged. All deletions in that time share
/// one snapshot.
const PURGE_DELAY: Duration = Duration::from_secs(20);

/// Deletes `group` if it is a named shard in the locally applied state.
pub(crate) fn delete<'a>(
    cluster: &'a Cluster,
    replicas: &'a Arc<Replicas>,
    group: &'a GroupName,
    deadline: Instant,
) -> BoxFuture<'a, Result<(), ClusterError>> {
    Box::pin(async move {
        let state = cluster.meta.state();
        let Some(record) = state.groups.get(group).cloned() else {
            return Ok(());
        };
        if !state.named.is_published(record.id) {
            let reason = format!("group {group} is not a named shard");
            return Err(MetaRefusal::Invalid(reason).into());
        }
        drop(state);

        await_second_copy(cluster, deadline).await?;
        let remove = MetaCommand::RemoveGroup {
            group: group.clone(),
            id: record.id,
        };
        cluster.record_and_apply(remove, deadline).await?;
        stop_majority(cluster, replicas, group.clone(), &record, deadline).await
    })
}

/// Waits until too few replicas of a deleted group are left to commit. A node that has not heard of
/// the deletion could otherwise still acknowledge a write. Nodes that are down are not awaited.
async fn stop_majority(
    cluster: &Cluster,
    replicas: &Arc<Replicas>,
    group: GroupName,
    record: &GroupRecord,
    deadline: Instant,
) -> Result<(), ClusterError> {
    let close = &Close {
        group,
        id: record.id,
    };
    // A recorded learner may still vote while a change is in progress.
    let state = cluster.meta.state();
    let members = record.voters.union(&record.learners);
    let mut closing: FuturesUnordered<_> = members
        .filter(|&&node| !state.is_read_replica(node))
        .map(|&node| async move { (node, stop(cluster, replicas, node, close, deadline).await) })
        .collect();
    drop(state);

    let mut running = closing.len();
    let mut late = None;
    while running * 2 >= record.voters.len()
        && let Some((node, outcome)) = closing.next().await
    {
        match outcome {
            Stop::Done => running -= 1,
            Stop::Unavailable => {}
            Stop::Late => late = Some(node),
        }
    }
    match late {
        Some(node) if running * 2 >= record.voters.len() => Err(cluster.factory_error(
            &close.group,
            format!("the shard is deleted, but node {node} has not stopped its replica yet"),
        )),
        _ => Ok(()),
    }
}

/// The result of asking a node to stop its replica.
enum Stop {
    Done,
    Unavailable,
    /// The node is up, but has not confirmed by the deadline.
    Late,
}

async fn stop(
    cluster: &Cluster,
    replicas: &Arc<Replicas>,
    node: u64,
    close: &Close,
    deadline: Instant,
) -> Stop {
    loop {
        let until = deadline.min(cluster.ask_deadline());
        let is_closed = if node == cluster.me() {
            replicas.close(close, until).await.is_ok()
        } else {
            let asked = cluster.ask::<()>(node, method::CLOSE, close, until);
            asked.await.is_ok()
        };
        if is_closed {
            return Stop::Done;
        }
        let table = cluster.peers().table();
        if !table.is_up(node) || table.disk(node) == Disk::Stalled {
            return Stop::Unavailable;
        }
        if Instant::now() >= deadline {
            return Stop::Late;
        }
        cluster.pause().await;
    }
}

/// Replaces this node's log of the `meta` group with a snapshot after shards have been deleted, because
/// the log has their names. Runs until the cluster stops.
pub(in crate::cluster) async fn purge_names(cluster: Arc<Cluster>, meta: Arc<dyn MetaGroup>) {
    let mut changes = cluster.meta.changes();
    let mut purged = 0;
    while changes
        .wait_for(|state| state.named.deletions() > purged)
        .await
        .is_ok()
    {
        sleep(PURGE_DELAY).await;
        let deletions = cluster.meta.state().named.deletions();
        let deadline = Instant::now() + STEP_TIMEOUT;
        let purge = GroupAction::Purge { upto: u64::MAX };
        // A failure is repeated in the next round. The health report shows one that lasts.
        if meta.act(GroupAction::Snapshot, deadline).await.is_ok()
            && meta.act(purge, deadline).await.is_ok()
        {
            purged = deletions;
        }
    }
}
