//! A node that was removed learns it from its peers, because it is in no group any more that could
//! tell it.

use std::sync::Arc;

use quicraft_transport::Event;
use quicraft_transport::close::CloseCode;
use tokio::sync::broadcast::error::RecvError;

use super::error::ClusterError;
use super::{Cluster, Phase};
use crate::RaftManager;
use crate::meta::NodeStanding;

impl Cluster {
    /// Listens for as long as the cluster runs, from before it asks its first question.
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
    }

    /// Whether a peer has told this node that it was removed. Peers are proven by their certificates.
    fn tells_removal(&self, event: &Event) -> bool {
        let removed = NodeStanding::Removed;
        match event {
            Event::RefusedByPeer { code, .. } | Event::Parked { code, .. } => {
                *code == CloseCode::Removed
            }
            // Whoever removes a peer sees the link go down with the same code.
            Event::LinkDown { peer, code, .. } => {
                let ours = self.meta.state().standing(peer.get()) == Some(removed);
                *code == Some(CloseCode::Removed) && !ours
            }
            _ => false,
        }
    }

    /// Whether this node has learned that it was removed.
    pub(crate) fn is_removed(&self) -> bool {
        matches!(
            *self.phase.borrow(),
            Phase::Failed(ClusterError::Gone { .. })
        )
    }

    /// Waits until this node learns that it may not be in the cluster, or is shut down.
    pub(super) async fn excluded(&self) -> ClusterError {
        let mut phases = self.phase.subscribe();
        tokio::select! {
            // A host that stops because of it still learns why.
            biased;
            failed = phases.wait_for(|phase| matches!(phase, Phase::Failed(_))) => {
                match failed.as_deref() {
                    Ok(Phase::Failed(error)) => error.clone(),
                    _ => ClusterError::ShuttingDown,
                }
            }
            // Whoever waits keeps the cluster, so the phases never end.
            () = self.stop.cancelled() => ClusterError::ShuttingDown,
        }
    }
}

impl RaftManager {
    /// Waits until this node learns that it may not be in the cluster, and returns why: it was
    /// removed, its disk was lost, it belongs to another cluster, or what it is configured with or has on
    /// its disk does not let it begin. The host then stops it. Where the host shuts the manager down
    /// before, it is [`ClusterError::ShuttingDown`].
    ///
    /// # Errors
    ///
    /// [`ClusterError::NotStarted`].
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn excluded(&self) -> Result<ClusterError, ClusterError> {
        Ok(self.cluster()?.excluded().await)
    }
}
