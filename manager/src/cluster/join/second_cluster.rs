//! Stops a node that has bootstrapped a second cluster after losing its disk.
//!
//! A node whose only configured member is itself has no peer to ask before it bootstraps. If its
//! first cluster has grown, the other members still dial it, with the first cluster's ID. The node
//! then stops. It also records the reason on disk, because those peers back off for minutes after a
//! refusal and might not dial it soon after a restart.
//!
//! A peer with a wrong address looks the same, and must not be able to take a cluster down. A
//! cluster that has ever had a second node is therefore never stopped. A cluster that has stored
//! data is stopped only if two nodes of the same other cluster dial it.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::cluster::Cluster;
use crate::cluster::records::files::{FIRST_CLUSTER, keep};
use crate::cluster::records::journal::last_recovery;
use crate::data::error::ClusterError;
use crate::node::directory::Phase;

/// The index of the last entry in a group that has had one leader and no command. The log begins
/// with the initial membership and that leader's blank entry.
const EMPTY_LOG_END: u64 = 1;

/// Returns an error if this node discovered, before a restart, that it had lost its disk and
/// bootstrapped a second cluster.
pub(super) fn check(cluster: &Cluster) -> Result<(), ClusterError> {
    let text = cluster
        .transport()
        .kept(FIRST_CLUSTER)
        .map_err(|error| ClusterError::Uid(error.to_string()))?;
    let Some(text) = text else {
        return Ok(());
    };
    let uid = u128::from_str_radix(text.trim_end(), 16).unwrap_or(0);
    Err(lost_identity(cluster.me(), uid))
}

/// Detects that this node has lost its disk and bootstrapped a second cluster, and marks the
/// node as failed.
///
/// The sign is that a peer from another cluster dials this node and expects it to be a member.
/// The sign is ignored if this node's current cluster has ever had another node, or was created
/// from that other cluster by a restore or recovery.
pub(in crate::cluster) async fn watch(cluster: Arc<Cluster>) {
    if cluster.spec.configured() != BTreeSet::from([cluster.me()]) {
        return;
    }
    let mut expected = cluster.transport().expected_by();
    let recovery = last_recovery(cluster.transport()).ok().flatten();
    let former = recovery.map(|journal| journal.former);
    let mut has_warned = false;
    // A peer may have dialled before this task started.
    expected.mark_changed();
    let uid = loop {
        if expected.changed().await.is_err() {
            return;
        }
        let Some(uid) = *expected.borrow() else {
            continue;
        };
        if former == Some(uid) {
            continue;
        }
        if has_had_another_node(&cluster).await {
            return;
        }
        let peers = cluster.transport().expected_by_nodes(uid);
        if peers.len() > 1 || !has_data(&cluster) {
            break uid;
        }
        if !has_warned {
            has_warned = true;
            tracing::error!(
                target: "quicraft::cluster",
                node = cluster.me(), ?peers,
                "a node of cluster {uid:032x} expects this node to be a member; if this node has \
                 lost its disk, stop it and replace it, and otherwise correct the peer's addresses"
            );
        }
    };

    if let Err(error) = keep(cluster.transport(), FIRST_CLUSTER, format!("{uid:032x}\n")).await {
        tracing::warn!(
            target: "quicraft::cluster",
            node = cluster.me(), error = error.to_string(),
            "cannot store the ID of the first cluster"
        );
    }
    cluster.set_phase(Phase::Failed(lost_identity(cluster.me(), uid)));
}

async fn has_had_another_node(cluster: &Cluster) -> bool {
    // Read the current state, because the applied state may be from before other nodes joined.
    loop {
        match cluster.current_state(cluster.ask_deadline()).await {
            Ok(state) => return state.nodes.keys().any(|&node| node != cluster.me()),
            Err(_) => cluster.pause().await,
        }
    }
}

/// Returns whether the application may have stored anything in this cluster.
fn has_data(cluster: &Cluster) -> bool {
    let groups = cluster.local.running();
    let mut own = groups
        .iter()
        .filter(|group| *group.name() != cluster.meta_name);
    // After a restart, assume that there is data, because its groups may not be open yet.
    cluster.transport().epoch() > 1
        || own.any(|group| group.status().last_log_index > Some(EMPTY_LOG_END))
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
