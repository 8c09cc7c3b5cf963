//! The network factory, which creates the clients that openraft uses to send RPCs.
//!
//! openraft awaits `new_client` in its main loop, so that method returns immediately and does no
//! I/O. A client is only a handle to a peer. A separate task for each peer establishes the
//! connection.

use std::fmt;
use std::sync::Arc;

use openraft09::{RaftNetworkFactory, RaftTypeConfig};

use super::network::RaftNetwork;
use crate::raft_common::client::Clients;
use crate::raft_common::node_ids::NodeIds;
use crate::raft_common::snapshot::SnapshotIo;
use crate::{GroupId, PeerAddress, TransportHandle};

/// The network for one Raft group on openraft 0.9. Pass it to `Raft::new`.
///
/// Works with any type config. If your `NodeId` differs from the node IDs in the certificates, use
/// [`RaftFactory::with_ids`]. `S` defines how `SnapshotData` is converted to and from bytes.
///
/// The factory does not keep the transport alive. Once the transport is dropped, every call fails
/// with `Unreachable`.
#[must_use]
pub struct RaftFactory<C: RaftTypeConfig, S>(Clients<C::NodeId, C::Node, S>);

impl<C: RaftTypeConfig<NodeId = u64>, S: SnapshotIo<Data = C::SnapshotData>> RaftFactory<C, S> {
    /// Creates the network for `group` on this transport. Peer addresses come only from the
    /// transport's roster.
    pub fn new(handle: &TransportHandle, group: GroupId, snapshots: S) -> Self {
        Self::with_ids(handle, group, snapshots, NodeIds::same())
    }
}

impl<C: RaftTypeConfig, S: SnapshotIo<Data = C::SnapshotData>> RaftFactory<C, S> {
    /// Creates the network for `group` when the application's node IDs differ from those in the
    /// certificates. Handle incoming RPCs with [`serve_with_ids`](super::serve_with_ids).
    pub fn with_ids(
        handle: &TransportHandle,
        group: GroupId,
        snapshots: S,
        ids: NodeIds<C::NodeId>,
    ) -> Self {
        Self(Clients::new(handle, group, snapshots, ids))
    }

    /// Makes the factory add peer addresses from openraft's membership to the transport's roster.
    ///
    /// Whenever openraft creates a client for a peer, `addresses` is called with the latest `Node`
    /// of that peer. The function must not block. If it returns an empty vector, the roster is left
    /// unchanged.
    ///
    /// Only leaders and candidates create clients, so a follower learns no addresses in this way.
    /// Use this method with an [`open`](crate::Roster::open) roster, because a new node with a
    /// closed roster would refuse its leader forever.
    pub fn addresses_from(
        mut self,
        addresses: impl Fn(&C::Node) -> Vec<PeerAddress> + Send + Sync + 'static,
    ) -> Self {
        self.0.addresses = Some(Arc::new(addresses));
        self
    }
}

impl<C, S> RaftNetworkFactory<C> for RaftFactory<C, S>
where
    C: RaftTypeConfig,
    S: SnapshotIo<Data = C::SnapshotData>,
{
    type Network = RaftNetwork<C, S>;

    async fn new_client(&mut self, target: C::NodeId, node: &C::Node) -> RaftNetwork<C, S> {
        RaftNetwork::new(self.0.client(target, node))
    }
}

impl<C: RaftTypeConfig, S> Clone for RaftFactory<C, S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<C: RaftTypeConfig, S> fmt::Debug for RaftFactory<C, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftFactory")
            .field("group", &self.0.group)
            .finish_non_exhaustive()
    }
}
