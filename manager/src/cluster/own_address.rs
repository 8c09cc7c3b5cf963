//! Reports a node's new address to the cluster after a restart, so that nodes with the old
//! configuration can still reach it.

use std::sync::Arc;

use quicraft_transport::{LinkState, NodeId};
use tokio::time::Instant;

use super::Cluster;
use super::change::ChangeOptions;
use super::error::ClusterError;
use super::notes::keep;
use crate::meta::{MetaCommand, MetaRefusal};

/// The name of the file that holds the addresses that this node last reported to the cluster, one
/// per line. The file is in the transport's incarnation directory.
const FILE: &str = "addresses";

impl Cluster {
    /// Records this node's addresses in the cluster if its configuration has changed since the last
    /// start.
    ///
    /// If the configuration is unchanged, any address set with
    /// [`change_address`](crate::RaftManager::change_address) stays in effect.
    pub(super) async fn tell_address(self: Arc<Self>) {
        let Some(addresses) = self.spec.own().map(|me| me.addresses.clone()) else {
            return;
        };
        let text = addresses.join("\n");
        let before = match self.handle().kept(FILE) {
            Ok(before) => before,
            Err(error) => {
                tracing::warn!(
                    target: "quicraft::cluster",
                    node = self.me(), %error, "cannot check whether this node's address changed"
                );
                return;
            }
        };
        if before.as_ref() == Some(&text) {
            return;
        }
        let mut last = String::new();
        // Without the file this is the first start, and bootstrapping or joining records the
        // address.
        while before.is_some() {
            let options = ChangeOptions::until(Instant::now() + self.config().change_timeout);
            let told = self
                .manager
                .change_address(self.me(), addresses.clone(), &options);
            let Err(error) = told.await else {
                break;
            };
            if let ClusterError::Refused(MetaRefusal::AddressTaken {
                address, holder, ..
            }) = &error
                && !self.is_at(*holder, address)
            {
                self.give_up_address().await;
            }
            if error.to_string() != last {
                last = error.to_string();
                tracing::warn!(
                    target: "quicraft::cluster",
                    node = self.me(), %error, "this node's new address is not recorded yet"
                );
            }
            self.pause().await;
        }
        if let Err(error) = keep(self.handle(), FILE, text).await {
            // The next start reports the same addresses again.
            tracing::warn!(
                target: "quicraft::cluster",
                node = self.me(), error, "cannot store this node's addresses"
            );
        }
    }

    /// Returns whether `node` could be at `address`. Returns `false` only if this node has a link
    /// to `node` at a different address.
    fn is_at(&self, node: u64, address: &str) -> bool {
        let linked = NodeId::new(node).ok().and_then(|node| {
            let status = self.handle().peer(node).status();
            status.address.filter(|_| status.state == LinkState::Up)
        });
        linked.is_none_or(|linked| linked.to_string() == address)
    }

    /// Replaces this node's address in the meta group with a placeholder, so that another node can
    /// take the address.
    ///
    /// Without this step, two nodes that swapped addresses would wait for each other forever. Peers
    /// keep trying the old address as well as the placeholder.
    async fn give_up_address(&self) {
        let node = self.me();
        let addresses = vec![format!("node-{node}.moves.invalid:1")];
        let given_up = MetaCommand::Move { node, addresses };
        // A failure is retried after the next refusal.
        drop(self.note(given_up, self.ask_by()).await);
    }
}
