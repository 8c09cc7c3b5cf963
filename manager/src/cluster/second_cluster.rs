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

use super::error::ClusterError;
use super::notes::keep;
use super::{Cluster, Phase};

/// The name of the file that marks this node as having bootstrapped a second cluster after losing
/// its disk. The file is in the incarnation directory, and holds the ID of the node's original
/// cluster.
pub(super) const FILE: &str = "first-cluster.uid";

impl Cluster {
    /// Returns an error if this node discovered, before a restart, that it had lost its disk and
    /// bootstrapped a second cluster.
    pub(super) fn check_first_cluster(&self) -> Result<(), ClusterError> {
        let text = self.handle().kept(FILE);
        let text = text.map_err(|error| ClusterError::Uid(error.to_string()))?;
        let uid = text.map(|text| u128::from_str_radix(text.trim_end(), 16).unwrap_or(0));
        uid.map_or(Ok(()), |uid| Err(self.lost_to(uid)))
    }

    /// Detects that this node has lost its disk and bootstrapped a second cluster, and marks the
    /// node as failed.
    ///
    /// The sign is that a peer from another cluster dials this node and expects it to be a member.
    /// The sign is ignored if this node's current cluster has ever had another node, or was created
    /// from that other cluster by a restore or recovery.
    pub(super) async fn watch_for_first_cluster(self: Arc<Self>) {
        if self.spec.configured() != BTreeSet::from([self.me()]) {
            return;
        }
        let mut expected = self.handle().expected_by();
        let former = self.last_recovery().ok().flatten().map(|it| it.former);
        let is_sign = |uid: &Option<u128>| uid.is_some() && *uid != former;
        let Ok(Some(uid)) = expected.wait_for(is_sign).await.map(|uid| *uid) else {
            return;
        };
        // The applied state may predate the other nodes.
        let state = loop {
            match self.current(self.ask_by()).await {
                Ok(state) => break state,
                Err(_) => self.pause().await,
            }
        };
        if state.nodes.keys().any(|&node| node != self.me()) {
            return;
        }
        if let Err(error) = keep(self.handle(), FILE, format!("{uid:032x}\n")).await {
            tracing::warn!(
                target: "quicraft::cluster",
                node = self.me(), error, "cannot store the ID of the first cluster"
            );
        }
        self.phase.send_replace(Phase::Failed(self.lost_to(uid)));
    }

    /// Logs that this node has bootstrapped a second cluster although it belongs to the cluster
    /// `uid`. Returns the corresponding `LostIdentity` error.
    fn lost_to(&self, uid: u128) -> ClusterError {
        let node = self.me();
        let error = ClusterError::LostIdentity { node, uid };
        tracing::error!(
            target: "quicraft::cluster",
            node, %error,
            "this node has bootstrapped a second cluster; if that is intended, stop the other \
             cluster from dialling it, delete {FILE} in the incarnation's directory, and restart"
        );
        error
    }
}
