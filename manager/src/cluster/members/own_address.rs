//! Reports a node's new address to the cluster after a restart, so that nodes with the old
//! configuration can still reach it.
//!
//! A node that starts at a new address may also be a copy, for example in a restore drill. Its data
//! lists the addresses of the original cluster, and that cluster cannot tell the copy from a node
//! that has moved. The configuration decides between the two cases:
//!
//! - If it lists a peer at the peer's stored address, the node has moved within its cluster.
//! - Otherwise, all nodes have moved or the node is a copy. In both cases the stored addresses are
//!   of no use, so the node never dials them. It records them on disk, because a peer that never
//!   starts keeps its old address in the cluster state.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use quicraft_transport::internal::lock;
use quicraft_transport::{LinkState, NodeId, PeerAddress, TransportHandle};
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::cluster::operations::change::ChangeOptions;
use crate::cluster::operations::membership::Membership;
use crate::cluster::records::files::{ADDRESSES, FORMER_ADDRESSES, keep};
use crate::data::error::ClusterError;
use crate::data::meta::{MetaCommand, MetaRefusal, MetaState, NodeRecord};

/// The addresses that this node and its peers had before they moved or were copied.
#[derive(Debug)]
pub(in crate::cluster) struct FormerAddresses {
    /// This node's addresses before it started, one per line. `None` at the first start.
    pub(in crate::cluster) own: Option<String>,
    /// The lines of [`FORMER_ADDRESSES`].
    peers: Mutex<BTreeSet<String>>,
}

impl FormerAddresses {
    /// Loads the addresses from disk.
    pub(in crate::cluster) fn open(handle: &TransportHandle) -> Self {
        // The cluster has just written to the same directory, so these reads are unlikely to fail.
        let read = |file| {
            handle.kept(file).unwrap_or_else(|error| {
                tracing::warn!(target: "quicraft::cluster", %error, "cannot read former addresses");
                None
            })
        };
        let peers = read(FORMER_ADDRESSES).unwrap_or_default();
        Self {
            own: read(ADDRESSES),
            peers: Mutex::new(peers.lines().map(str::to_owned).collect()),
        }
    }

    /// Returns the addresses in a peer's stored `record` that this node may dial. `current` is
    /// whether the local meta state is up to date.
    pub(super) fn dialable(
        &self,
        cluster: &Cluster,
        record: &NodeRecord,
        current: bool,
    ) -> Vec<PeerAddress> {
        let line = |address: &String| format!("{} {address}", record.node);
        let mut former = lock(&self.peers);
        let known = former.len();
        if !current && self.has_left_stored_peers(cluster) {
            former.extend(record.addresses.iter().map(line));
        }
        if former.len() > known {
            let node = cluster.me();
            let peer = record.node;
            tracing::warn!(
                target: "quicraft::cluster", node, peer, stored = ?record.addresses,
                "not dialling a peer's stored address, because this node has a new address and may \
                 be a copy; if the peer is still there, list it among this node's members"
            );
            let text = former
                .iter()
                .map(String::as_str)
                .collect::<Vec<_>>()
                .join("\n");
            if let Err(error) = cluster.transport().keep(FORMER_ADDRESSES, &text) {
                tracing::warn!(
                    target: "quicraft::cluster",
                    node, %error, "cannot store the former addresses of this node's peers"
                );
            }
        }

        record
            .addresses
            .iter()
            .filter(|address| !former.contains(&line(address)))
            .filter_map(|address| address.parse().ok())
            .collect()
    }

    /// Returns whether this node has started at a new address, and its configuration lists no peer
    /// at the address that the stored cluster state has for that peer. The state must be from
    /// before this start.
    fn has_left_stored_peers(&self, cluster: &Cluster) -> bool {
        let (Some(before), Some(now)) = (&self.own, cluster.spec.own()) else {
            return false;
        };
        *before != now.addresses.join("\n")
            && !lists_a_stored_peer(&cluster.meta.state(), cluster.me(), &cluster.spec.members)
    }
}

/// Returns whether `members` lists a node other than `me` at an address that `state` has for it.
fn lists_a_stored_peer(state: &MetaState, me: u64, members: &[NodeRecord]) -> bool {
    members
        .iter()
        .filter(|member| member.node != me)
        .any(|member| {
            let Some(stored) = state.nodes.get(&member.node) else {
                return false;
            };
            stored
                .record
                .addresses
                .iter()
                .any(|address| member.addresses.contains(address))
        })
}

/// Records this node's addresses in the cluster if its configuration has changed since the last
/// start. `before` holds the addresses of that start.
///
/// If the configuration is unchanged, any address set with
/// [`change_address`](crate::RaftManager::change_address) stays in effect.
pub(in crate::cluster) async fn announce_address(
    cluster: Arc<Cluster>,
    membership: Arc<Membership>,
    before: Option<String>,
) {
    let Some(addresses) = cluster.spec.own().map(|me| me.addresses.clone()) else {
        return;
    };
    let text = addresses.join("\n");
    if before.as_ref() == Some(&text) {
        return;
    }

    // Without the file this is the first start, and bootstrapping or joining records the
    // address.
    if before.is_some() {
        record_addresses(&cluster, &membership, addresses).await;
    }
    if let Err(error) = keep(cluster.transport(), ADDRESSES, text).await {
        // The next start reports the same addresses again.
        tracing::warn!(
            target: "quicraft::cluster",
            node = cluster.me(), error = error.to_string(), "cannot store this node's addresses"
        );
    }
}

/// Records this node's new `addresses` in the cluster, and retries until that has succeeded.
async fn record_addresses(cluster: &Cluster, membership: &Membership, addresses: Vec<String>) {
    let mut last_logged = String::new();
    loop {
        let options = ChangeOptions::until(Instant::now() + cluster.config().change_timeout);
        let change = membership.change_address(cluster.me(), addresses.clone(), &options);
        let Err(error) = change.await else {
            return;
        };
        if let ClusterError::Refused(MetaRefusal::AddressTaken {
            address, holder, ..
        }) = &error
            && !is_at(cluster, *holder, address)
        {
            give_up_address(cluster).await;
        }
        if error.to_string() != last_logged {
            last_logged = error.to_string();
            tracing::warn!(
                target: "quicraft::cluster",
                node = cluster.me(), %error, "this node's new address is not recorded yet"
            );
        }
        cluster.pause().await;
    }
}

/// Returns whether `node` could be at `address`. Returns `false` only if this node has a link
/// to `node` at a different address.
fn is_at(cluster: &Cluster, node: u64, address: &str) -> bool {
    let Ok(node) = NodeId::new(node) else {
        return true;
    };
    let status = cluster.transport().peer(node).status();
    match status.address {
        Some(linked) if status.state == LinkState::Up => linked.to_string() == address,
        _ => true,
    }
}

/// Replaces this node's address in the meta group with a placeholder, so that another node can
/// take the address.
///
/// Without this step, two nodes that swapped addresses would wait for each other forever. Peers
/// keep trying the old address as well as the placeholder.
async fn give_up_address(cluster: &Cluster) {
    let node = cluster.me();
    let addresses = vec![format!("node-{node}.moves.invalid:1")];
    let given_up = MetaCommand::Move { node, addresses };
    // A failure is retried after the next refusal.
    drop(cluster.record(given_up, cluster.ask_deadline()).await);
}
