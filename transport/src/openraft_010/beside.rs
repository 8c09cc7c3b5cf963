//! Runs Quicraft alongside an existing network, so that a live cluster can migrate one node at a
//! time.

use std::fmt;

use futures_util::{Stream, StreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
    RaftNetworkV2,
};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{SnapshotOf, VoteOf};
use openraft::{OptionalSend, RaftNetworkFactory, RaftTypeConfig};

use super::append::StreamItem;
use super::factory::RaftFactory;
use super::network::{RaftNetwork, append_once};
use crate::link::{LinkState, Peer};
use crate::raft_common::snapshot::SnapshotIo;

/// A network factory whose clients use Quicraft while there is a link to the peer, and the
/// application's own network otherwise. Created by [`RaftFactory::beside`].
pub struct BesideFactory<C: RaftTypeConfig, S, F> {
    quicraft: RaftFactory<C, S>,
    own: F,
}

impl<C: RaftTypeConfig, S: SnapshotIo> RaftFactory<C, S> {
    /// Combines Quicraft with the application's existing network factory `own`, so that a running
    /// cluster can migrate one node at a time.
    ///
    /// Requests go over Quicraft while there is a link to the peer, and over the existing network
    /// otherwise. The choice is made again whenever a link comes up or goes down. The `Raft` must
    /// be reachable over both networks, so call [`serve`](super::serve) and keep the old server
    /// running. Once all nodes have migrated, remove this call and the old network.
    pub const fn beside<F>(self, own: F) -> BesideFactory<C, S, F>
    where
        F: RaftNetworkFactory<C>,
        F::Network: NetSnapshot<C, SnapshotData = S::Data>,
    {
        BesideFactory {
            quicraft: self,
            own,
        }
    }
}

impl<C, S, F> RaftNetworkFactory<C> for BesideFactory<C, S, F>
where
    C: RaftTypeConfig,
    S: SnapshotIo,
    F: RaftNetworkFactory<C>,
    F::Network: NetSnapshot<C, SnapshotData = S::Data>,
{
    type Network = BesideNetwork<C, S, F::Network>;

    async fn new_client(&mut self, target: C::NodeId, node: &C::Node) -> Self::Network {
        BesideNetwork {
            quicraft: self.quicraft.new_client(target.clone(), node).await,
            own: self.own.new_client(target, node).await,
        }
    }

    async fn new_heartbeat_client(&mut self, target: C::NodeId, node: &C::Node) -> Self::Network {
        BesideNetwork {
            quicraft: self
                .quicraft
                .new_heartbeat_client(target.clone(), node)
                .await,
            own: self.own.new_heartbeat_client(target, node).await,
        }
    }

    async fn new_snapshot_client(&mut self, target: C::NodeId, node: &C::Node) -> Self::Network {
        BesideNetwork {
            quicraft: self
                .quicraft
                .new_snapshot_client(target.clone(), node)
                .await,
            own: self.own.new_snapshot_client(target, node).await,
        }
    }
}

impl<C: RaftTypeConfig, S, F> fmt::Debug for BesideFactory<C, S, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BesideFactory")
            .field("quicraft", &self.quicraft)
            .finish_non_exhaustive()
    }
}

/// Sends the Raft RPCs of one group to one peer. It uses Quicraft while there is a link to the
/// peer, and the application's own network otherwise. Created by [`BesideFactory`].
pub struct BesideNetwork<C: RaftTypeConfig, S, N> {
    quicraft: RaftNetwork<C, S>,
    own: N,
}

/// Waits until the link to `peer` goes down (if `was_linked` is `true`) or comes up (if it is
/// `false`). RPCs to the peer must then switch to the other network.
async fn link_changed(peer: Option<Peer>, was_linked: bool) {
    let Some(peer) = peer else {
        return std::future::pending().await;
    };
    let mut phases = peer.state.phase.subscribe();
    // The wait fails if the transport has been dropped, in which case the link is gone too.
    drop(
        phases
            .wait_for(|phase| {
                let is_linked = phase.state == LinkState::Up;
                is_linked != was_linked
            })
            .await,
    );
}

impl<C, S, N> RaftNetworkV2<C> for BesideNetwork<C, S, N>
where
    C: RaftTypeConfig,
    S: SnapshotIo,
    N: NetBackoff<C>
        + NetStreamAppend<C>
        + NetVote<C>
        + NetSnapshot<C, SnapshotData = S::Data>
        + NetTransferLeader<C>,
{
    type SnapshotData = S::Data;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<C>,
        option: RPCOption,
    ) -> Result<AppendResult<C>, RPCError<C>> {
        let ends = self.quicraft.client.ends.clone();
        append_once(self, &ends, request, option).await
    }

    /// Opens an append stream on the network that is currently used for the peer. The stream ends
    /// when the Quicraft link comes up or goes down. openraft then opens a new stream, which uses
    /// the other network, and resends the unacknowledged entries.
    fn stream_append<'s, In>(
        &'s mut self,
        input: In,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, StreamItem<C>>, RPCError<C>>>
    where
        In: Stream<Item = AppendEntriesRequest<C>> + OptionalSend + Unpin + 'static,
    {
        let is_linked = self.quicraft.is_linked();
        let link_changed = link_changed(self.quicraft.client.peer.clone(), is_linked);
        let opening = if is_linked {
            RaftNetworkV2::stream_append(&mut self.quicraft, input, option)
        } else {
            NetStreamAppend::stream_append(&mut self.own, input, option)
        };

        Box::pin(async move {
            let responses = opening.await?;
            Ok(responses.take_until(Box::pin(link_changed)).boxed())
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<C>,
        option: RPCOption,
    ) -> Result<VoteResponse<C>, RPCError<C>> {
        if self.quicraft.is_linked() {
            RaftNetworkV2::vote(&mut self.quicraft, request, option).await
        } else {
            NetVote::vote(&mut self.own, request, option).await
        }
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<C>,
        option: RPCOption,
    ) -> Result<VoteResponse<C>, RPCError<C>> {
        if self.quicraft.is_linked() {
            RaftNetworkV2::pre_vote(&mut self.quicraft, request, option).await
        } else {
            NetVote::pre_vote(&mut self.own, request, option).await
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<C>,
        snapshot: SnapshotOf<C, S::Data>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<C>, StreamingError<C>> {
        if self.quicraft.is_linked() {
            RaftNetworkV2::full_snapshot(&mut self.quicraft, vote, snapshot, cancel, option).await
        } else {
            NetSnapshot::full_snapshot(&mut self.own, vote, snapshot, cancel, option).await
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<C>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<C>, RPCError<C>> {
        if self.quicraft.is_linked() {
            RaftNetworkV2::transfer_leader(&mut self.quicraft, request, option).await
        } else {
            NetTransferLeader::transfer_leader(&mut self.own, request, option).await
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        if self.quicraft.client.is_linked() {
            RaftNetworkV2::backoff(&self.quicraft)
        } else {
            NetBackoff::backoff(&self.own)
        }
    }
}

impl<C: RaftTypeConfig, S, N> fmt::Debug for BesideNetwork<C, S, N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BesideNetwork")
            .field("quicraft", &self.quicraft)
            .finish_non_exhaustive()
    }
}
