//! Records that a node is drained, and ends the drain once the node has restarted. While the drain
//! lasts, the node is the last choice for a leader, and it transfers the leadership of any group
//! that elects it.

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};

use super::change::{Change, ChangeOptions};
use crate::cluster::{Cluster, Membership};
use crate::data::error::ClusterError;
use crate::data::meta::{MetaRefusal, MetaState};
use crate::data::operations::Intent;
use crate::plan::stops::Stops;
use crate::requests::control::halfway_to;

/// Checks that `node` is in the cluster and, unless `is_forced`, that the groups can do without it.
/// Then records the drain.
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
        let state = if is_forced {
            cluster.meta.state()
        } else {
            cluster.current_state(options.deadline).await?
        };
        let standing = state
            .standing(node)
            .ok_or(MetaRefusal::UnknownNode { node })?;
        if !state.is_joining_or_member(node) {
            return Err(MetaRefusal::Standing { node, standing }.into());
        }

        // Contact the node first. The drain records the node's boot ID, which is known only from a
        // link.
        cluster
            .monitor
            .refresh([node], halfway_to(options.deadline))
            .await;
        let boot = boot_of(cluster, node);
        let mut change = membership.change(node, &options);
        let intent = Intent::Drain { node, boot };
        if !is_forced {
            return change.begin_if(&intent, check).await.map(drop);
        }
        if let Err(error) = change.begin(&intent).await {
            tracing::warn!(
                target: "quicraft::cluster", node = cluster.me(), peer = node, %error,
                "cannot record a drain, so the node may be given leaders again"
            );
        }
        Ok(())
    })
}

/// Checks that no group would lose its majority if `intent` began, and the drained nodes stopped.
pub(super) fn check<'a>(
    change: &'a Change<'_>,
    state: &'a MetaState,
    intent: &'a Intent,
) -> BoxFuture<'a, Result<(), ClusterError>> {
    Box::pin(async move {
        let cluster = change.cluster;
        let is_drain = matches!(intent, Intent::Drain { .. });
        let drained = drained(cluster, state);
        if !is_drain && drained.is_empty() {
            return Ok(());
        }

        let status = cluster.status(halfway_to(change.options.deadline)).await;
        let stops = Stops::new(state, drained.clone());
        let mut endangered = status
            .groups
            .iter()
            .filter(|group| stops.endangers(intent, &group.name, &group.verdict));
        let Some(first) = endangered.next() else {
            return Ok(());
        };
        let group = first.name.clone();
        if is_drain {
            return Err(ClusterError::Indispensable {
                node: change.node,
                count: endangered.count() + 1,
                group,
            });
        }
        Err(ClusterError::Refused(MetaRefusal::Invalid(format!(
            "cannot {intent}, because group {group} would then need one of the drained nodes \
             {drained:?}; restart them first, or end their drains with `quicraft cancel`"
        ))))
    })
}

/// Returns the nodes that are being drained and have not restarted yet. This compares boot IDs,
/// because the next drain may begin after a restart but before the end of the previous drain is
/// recorded.
fn drained(cluster: &Cluster, state: &MetaState) -> BTreeSet<u64> {
    state
        .operations
        .running
        .iter()
        .filter_map(|operation| match operation.intent {
            Intent::Drain { node, boot } if boot == boot_of(cluster, node) => Some(node),
            _ => None,
        })
        .collect()
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "64 random bits tell two starts apart"
)]
fn boot_of(cluster: &Cluster, node: u64) -> u64 {
    cluster.peers().boot(node).unwrap_or(0) as u64
}

/// Waits until the node has restarted with a boot ID other than `boot`, or until its drain has
/// ended.
pub(super) async fn await_restart(change: &Change<'_>, boot: u64) -> Result<(), ClusterError> {
    let cluster = change.cluster;
    let node = change.node;
    let has_restarted = || cluster.peers().table().is_up(node) && boot_of(cluster, node) != boot;
    while change.stage().is_some() {
        // Probe the node to confirm the restart, because the link may belong to a process that had
        // died before the drain began.
        if has_restarted() {
            cluster
                .monitor
                .refresh([node], cluster.ask_deadline())
                .await;
            if has_restarted() {
                break;
            }
        }
        sleep(cluster.config().watch_interval).await;
    }
    Ok(())
}
