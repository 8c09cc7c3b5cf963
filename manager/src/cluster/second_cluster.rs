//! Stops a node that has bootstrapped a second cluster after losing its disk.
//!
//! A node whose only configured member is itself has no peer to ask before it bootstraps. If its
//! first cluster has grown, the other members still dial it, with the first cluster's ID. The node
//! then stops, and stores the finding, because those peers back off for minutes after a refusal.
//!
//! A cluster that has ever had a second node is never stopped. A peer with a wrong address must not
//! be able to take it down.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Cluster;
use super::error::ClusterError;
use super::files::{FIRST_CLUSTER, keep, last_recovery};
use super::progress::Phase;

/// Returns an error if this node discovered, before a restart, that it had lost its disk and
/// bootstrapped a second cluster.
pub(super) fn check(cluster: &Cluster) -> Result<(), ClusterError> {
    let text = cluster.transport().kept(FIRST_CLUSTER);
    let text = text.map_err(|error| ClusterError::Uid(error.to_string()))?;
    let uid = text.map(|text| u128::from_str_radix(text.trim_end(), 16).unwrap_or(0));
    uid.map_or(Ok(()), |uid| Err(lost_identity(cluster.me(), uid)))
}

/// Detects that this node has lost its disk and bootstrapped a second cluster, and marks the
/// node as failed.
///
/// The sign is that a peer from another cluster dials this node and expects it to be a member.
/// The sign is ignored if this node's current cluster has ever had another node, or was created
/// from that other cluster by a restore or recovery.
pub(super) async fn watch(cluster: Arc<Cluster>) {
    if cluster.spec.configured() != BTreeSet::from([cluster.me()]) {
        return;
    }
    let mut expected = cluster.transport().expected_by();
    let recovery = last_recovery(cluster.transport()).ok().flatten();
    let former = recovery.map(|it| it.former);
    let is_sign = |uid: &Option<u128>| uid.is_some() && *uid != former;
    let Ok(Some(uid)) = expected.wait_for(is_sign).await.map(|uid| *uid) else {
        return;
    };
    // The applied state may predate the other nodes.
    let state = loop {
        match cluster.current_state(cluster.ask_deadline()).await {
            Ok(state) => break state,
            Err(_) => cluster.pause().await,
        }
    };
    if state.nodes.keys().any(|&node| node != cluster.me()) {
        return;
    }
    if let Err(error) = keep(cluster.transport(), FIRST_CLUSTER, format!("{uid:032x}\n")).await {
        tracing::warn!(
            target: "quicraft::cluster",
            node = cluster.me(), error, "cannot store the ID of the first cluster"
        );
    }
    cluster.set_phase(Phase::Failed(lost_identity(cluster.me(), uid)));
}

/// Logs that this node has bootstrapped a second cluster although it belongs to the cluster
/// `uid`. Returns the corresponding `LostIdentity` error.
fn lost_identity(node: u64, uid: u128) -> ClusterError {
    let error = ClusterError::LostIdentity { node, uid };
    tracing::error!(
        target: "quicraft::cluster",
        node, %error,
        "this node has bootstrapped a second cluster; if that is intended, stop the other \
         cluster from dialling it, delete {FIRST_CLUSTER} in the incarnation's directory, and \
         restart"
    );
    error
}
