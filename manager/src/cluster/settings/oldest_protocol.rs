//! Switches a new or an older cluster to the oldest protocol version that this node speaks (protocol rule
//! M13).
//!
//! The `meta` group applies commands by [older rules](crate::data::meta::operations) until then, for
//! which nothing proposes commands any more. A cluster of 0.1.6 may have been running without this switch.
//!
//! Unlike [any other switch](super::releases), this one asks no node and ignores a hold. It locks out
//! only the nodes that cannot connect to this one anyway. If it waited for all members, a cluster with a
//! dead member could neither switch nor remove that member.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use quicraft_transport::internal::frame::Versions;
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::data::error::ClusterError;
use crate::data::meta::{MetaCommand, MetaState, ReleaseCommand};

const OLDEST: u16 = Versions::SPOKEN.min();

/// Returns the next command that `state` needs for the switch, if any.
fn missing_command(state: &MetaState) -> Option<MetaCommand> {
    if state.protocol < Some(OLDEST) {
        return Some(MetaCommand::Protocol(OLDEST));
    }
    // Replication factors need a release. This command changes neither an active release nor a hold.
    if state.release.is_none() {
        return Some(MetaCommand::Release(ReleaseCommand::Offer(0)));
    }
    None
}

/// Returns an up-to-date meta state, after making the switch if the cluster lacks it.
pub(in crate::cluster) fn switched_state(
    cluster: &Cluster,
    deadline: Instant,
) -> BoxFuture<'_, Result<Arc<MetaState>, ClusterError>> {
    Box::pin(async move {
        let mut state = cluster.current_state(deadline).await?;
        while let Some(command) = missing_command(&state) {
            cluster.record_and_apply(command, deadline).await?;
            state = cluster.meta.state();
        }
        Ok(state)
    })
}

/// Makes the switch whenever the cluster lacks it, as it does after an upgrade or the restore of an old backup.
///
/// Only the leader of `meta` calls this. A leader that runs 0.1.6 might commit the switch with the votes
/// of older nodes, and would then lock its own majority out.
pub(in crate::cluster) async fn switch_when_needed(cluster: &Cluster) {
    // The bootstrap switches a new cluster.
    let is_needed = |state: &Arc<MetaState>| state.uid != 0 && missing_command(state).is_some();
    let mut changes = cluster.meta.changes();
    while changes.wait_for(is_needed).await.is_ok() {
        if let Err(error) = switched_state(cluster, cluster.ask_deadline()).await {
            tracing::debug!(
                target: "quicraft::cluster",
                node = cluster.me(), %error, "cannot switch to protocol version {OLDEST} yet"
            );
            sleep(cluster.config().watch_interval).await;
        }
    }
}
