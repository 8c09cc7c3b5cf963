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

/// The file in the incarnation's directory that holds the first cluster's ID.
const FILE: &str = "first-cluster.uid";

impl Cluster {
    /// Fails if an earlier incarnation has found that this node belongs to another cluster.
    pub(super) fn check_first_cluster(&self) -> Result<(), ClusterError> {
        let text = self.handle().kept(FILE);
        let text = text.map_err(|error| ClusterError::Uid(error.to_string()))?;
        let uid = text.map(|text| u128::from_str_radix(text.trim_end(), 16).unwrap_or(0));
        uid.map_or(Ok(()), |uid| Err(self.lost_to(uid)))
    }

    /// Fails the node once another cluster expects it, if its own cluster has no other node.
    pub(super) async fn watch_for_first_cluster(self: Arc<Self>) {
        if self.spec.configured() != BTreeSet::from([self.me()]) {
            return;
        }
        let mut expected = self.handle().expected_by();
        let Ok(Some(uid)) = expected.wait_for(Option::is_some).await.map(|uid| *uid) else {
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

    /// Logs that cluster `uid` expects this node, and returns the error.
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
