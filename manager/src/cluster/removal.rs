//! Detects that this node was removed from the cluster, from the codes with which peers close their
//! connections. A removed node is no longer in any group, so it cannot learn of the removal through
//! Raft.

use std::sync::Arc;

use quicraft_transport::Event;
use quicraft_transport::close::CloseCode;
use tokio::sync::broadcast::error::RecvError;

use super::Cluster;
use super::error::ClusterError;
use super::progress::Phase;
use super::replicas::Replicas;
use crate::local_groups::LocalGroups;
use crate::meta::NodeStanding;

/// Watches the transport's events for a sign that this node was removed from the cluster. This
/// task starts before the node first contacts its peers, and runs until the cluster stops.
pub(super) async fn watch(cluster: Arc<Cluster>, replicas: Arc<Replicas>) {
    let mut events = cluster.transport().events();
    loop {
        match events.recv().await {
            Ok(event) if reports_removal(&cluster, &event) => break,
            Ok(_) | Err(RecvError::Lagged(_)) => {}
            Err(RecvError::Closed) => return,
        }
    }
    let gone = ClusterError::Gone {
        node: cluster.me(),
        standing: NodeStanding::Removed,
    };
    tracing::warn!(target: "quicraft::cluster", node = cluster.me(), "{gone}");
    cluster.local.raise(crate::Event::RemovedFromCluster);
    cluster.set_phase(Phase::Failed(gone));
    fail_requests(&cluster.local, &replicas).await;
}

/// Makes the requests to every local group fail immediately, including groups that are still
/// opening. No peer would respond, so the requests would otherwise wait until their deadlines.
async fn fail_requests(local: &LocalGroups, replicas: &Replicas) {
    let mut opening = replicas.watch_opening();
    loop {
        for name in local.group_names() {
            if let Ok((_, client)) = local.hosted(&name) {
                client.origin.mark_removed();
            }
        }
        if opening.changed().await.is_err() {
            return;
        }
    }
}

/// Returns whether `event` shows a peer reporting that this node was removed. Peers are
/// authenticated by their certificates.
fn reports_removal(cluster: &Cluster, event: &Event) -> bool {
    let removed = NodeStanding::Removed;
    match event {
        Event::RefusedByPeer { code, .. } | Event::Parked { code, .. } => {
            *code == CloseCode::Removed
        }
        // The node that removes a peer also sees the link go down with this code.
        Event::LinkDown { peer, code, .. } => {
            let ours = cluster.meta.state().standing(peer.get()) == Some(removed);
            *code == Some(CloseCode::Removed) && !ours
        }
        _ => false,
    }
}
