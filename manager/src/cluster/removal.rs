//! Detects that this node was removed from the cluster, from the codes with which peers close their
//! connections. A removed node is no longer in any group, so it cannot learn of the removal through
//! Raft.

use std::sync::Arc;

use quicraft_transport::Event;
use quicraft_transport::close::CloseCode;
use tokio::sync::broadcast::error::RecvError;

use super::error::ClusterError;
use super::{Cluster, Phase};
use crate::RaftManager;
use crate::meta::NodeStanding;

impl Cluster {
    /// Watches the transport's events for a sign that this node was removed from the cluster. This
    /// task starts before the node first contacts its peers, and runs until the cluster stops.
    pub(super) async fn hear_removal(self: Arc<Self>) {
        let mut events = self.handle().events();
        loop {
            match events.recv().await {
                Ok(event) if self.tells_removal(&event) => break,
                Ok(_) | Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return,
            }
        }
        let gone = ClusterError::Gone {
            node: self.me(),
            standing: NodeStanding::Removed,
        };
        tracing::warn!(target: "quicraft::cluster", node = self.me(), "{gone}");
        self.manager.raise(crate::Event::RemovedFromCluster);
        self.phase.send_replace(Phase::Failed(gone));
        self.fail_requests().await;
    }

    /// Makes the requests to every local group fail immediately, including groups that are still
    /// opening. No peer would respond, so the requests would otherwise wait until their deadlines.
    async fn fail_requests(&self) {
        let mut opening = self.opening.subscribe();
        loop {
            for name in self.manager.group_names() {
                if let Ok((_, client)) = self.manager.hosted(&name) {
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
    fn tells_removal(&self, event: &Event) -> bool {
        let removed = NodeStanding::Removed;
        match event {
            Event::RefusedByPeer { code, .. } | Event::Parked { code, .. } => {
                *code == CloseCode::Removed
            }
            // The node that removes a peer also sees the link go down with this code.
            Event::LinkDown { peer, code, .. } => {
                let ours = self.meta.state().standing(peer.get()) == Some(removed);
                *code == Some(CloseCode::Removed) && !ours
            }
            _ => false,
        }
    }

    /// Returns whether this node has learned that it was removed.
    pub(crate) fn is_removed(&self) -> bool {
        matches!(
            *self.phase.borrow(),
            Phase::Failed(ClusterError::Gone { .. })
        )
    }

    /// Returns whether this node has learned that it lost its disk.
    pub(super) fn has_lost_its_disk(&self) -> bool {
        matches!(
            *self.phase.borrow(),
            Phase::Failed(ClusterError::LostIdentity { .. })
        )
    }

    /// Waits until this node learns that it is excluded from the cluster, or is shut down.
    pub(super) async fn excluded(&self) -> ClusterError {
        let mut phases = self.phase.subscribe();
        tokio::select! {
            // Prefer the failure, so that an application that shuts down because of it still gets
            // the reason.
            biased;
            failed = phases.wait_for(|phase| matches!(phase, Phase::Failed(_))) => {
                match failed.as_deref() {
                    Ok(Phase::Failed(error)) => error.clone(),
                    _ => ClusterError::ShuttingDown,
                }
            }
            // The caller keeps the cluster alive, so the phase channel never closes.
            () = self.stop.cancelled() => ClusterError::ShuttingDown,
        }
    }
}

impl RaftManager {
    /// Waits until this node learns that it cannot be in the cluster, and returns the reason. The
    /// application should then stop the node.
    ///
    /// The node may have been removed, have lost its disk, belong to another cluster, or have a
    /// configuration or stored data that prevents it from starting. If the manager is shut down
    /// first, the reason is [`ClusterError::ShuttingDown`].
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::NotStarted`] if the cluster was not started on this node.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn excluded(&self) -> Result<ClusterError, ClusterError> {
        Ok(self.cluster()?.excluded().await)
    }
}
