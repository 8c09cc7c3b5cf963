//! Records that a node is drained, and ends the drain once the node has restarted. While the drain
//! lasts, the table ranks the node last as a leader, and the node gives up any group that elects it.

use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};

use super::change::{Change, ChangeOptions};
use super::groups::halfway_to;
use super::{Cluster, Membership};
use crate::error::ClusterError;
use crate::meta::MetaRefusal;
use crate::operations::Intent;
use crate::plan::voters::dependent_on;

/// Checks that `node` is in the cluster and, unless `is_forced`, that the groups can do without it.
/// Then records the drain, if the cluster records operations.
pub(crate) fn record(
    membership: &Membership,
    node: u64,
    is_forced: bool,
    deadline: Instant,
) -> BoxFuture<'_, Result<(), ClusterError>> {
    Box::pin(async move {
        let cluster = &membership.cluster;
        // Leave time for the transfers, even if the meta group has no majority.
        let options = ChangeOptions::until(halfway_to(deadline));
        let state = match is_forced {
            true => cluster.meta.state(),
            false => cluster.current_state(options.deadline).await?,
        };
        let standing = state
            .standing(node)
            .ok_or(MetaRefusal::UnknownNode { node })?;
        if !state.stays(node) {
            return Err(MetaRefusal::Standing { node, standing }.into());
        }
        let nodes = state.admitted().map(|it| it.record.node);
        let nodes = Vec::from_iter(nodes.filter(|&it| !is_forced || it == node));
        let table = cluster
            .monitor
            .refresh(nodes, halfway_to(options.deadline))
            .await;
        // The end of a drain is recorded a moment after the restart, but the next drain may come
        // sooner.
        let drained = state
            .operations
            .running
            .iter()
            .filter_map(|it| match it.intent {
                Intent::Drain { node, boot } if boot == boot_of(cluster, node) => Some(node),
                _ => None,
            });
        let drained = Vec::from_iter(drained);
        let dependent = dependent_on(&state, &table, node, &drained).filter(|_| !is_forced);
        let dependent = Vec::from_iter(dependent);
        if let Some(&group) = dependent.first() {
            let (count, group) = (dependent.len(), group.clone());
            return Err(ClusterError::Indispensable { node, count, group });
        }
        if !state.records_operations() {
            return Ok(());
        }
        let intent = Intent::Drain {
            node,
            boot: boot_of(cluster, node),
        };
        match membership.change(node, &options).begin(&intent).await {
            Err(error) if is_forced => tracing::warn!(
                target: "quicraft::cluster", node = cluster.me(), peer = node, %error,
                "cannot record a drain, so the node may be given leaders again"
            ),
            recorded => recorded?,
        }
        Ok(())
    })
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "64 random bits tell two starts apart"
)]
fn boot_of(cluster: &Cluster, node: u64) -> u64 {
    cluster.peers().boot(node).unwrap_or(0) as u64
}

/// Waits until the node runs as another process than `boot`, or until its drain has ended.
pub(super) async fn await_restart(change: &Change<'_>, boot: u64) -> Result<(), ClusterError> {
    let (cluster, node) = (change.cluster, change.node);
    let is_other = || cluster.peers().table().is_up(node) && boot_of(cluster, node) != boot;
    while change.stage().is_some() {
        // The link may belong to a process that had died before the drain began.
        if is_other() {
            cluster
                .monitor
                .refresh([node], cluster.ask_deadline())
                .await;
            if is_other() {
                break;
            }
        }
        sleep(cluster.config().watch_interval).await;
    }
    Ok(())
}
