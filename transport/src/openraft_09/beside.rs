//! Uses Quicraft alongside the application's own network, so that a running cluster can migrate one
//! node at a time.

use std::fmt;

use openraft09::error::{InstallSnapshotError, RPCError, RaftError, ReplicationClosed};
use openraft09::network::{Backoff, RPCOption};
use openraft09::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft09::{
    OptionalSend, RaftNetwork as Network, RaftNetworkFactory, RaftTypeConfig, Snapshot,
};

use super::errors::{Failure, SnapshotFailure};
use super::factory::RaftFactory;
use super::network::RaftNetwork;
use super::wire::Vote;
use crate::raft_common::snapshot::SnapshotIo;

/// Creates clients that use Quicraft while there is a link to the peer, and the application's own
/// network otherwise. Returned by [`RaftFactory::beside`].
pub struct BesideFactory<C: RaftTypeConfig, S, F> {
    quicraft: RaftFactory<C, S>,
    own: F,
}

impl<C: RaftTypeConfig, S: SnapshotIo<Data = C::SnapshotData>> RaftFactory<C, S> {
    /// Combines Quicraft with the application's existing network factory `own`, so that a running
    /// cluster can migrate to Quicraft one node at a time.
    ///
    /// Each RPC uses Quicraft if there is a link to the peer, and the existing network otherwise.
    /// Peers may reach this node over either network, so call [`serve`](super::serve) and also keep
    /// the existing server running. Once every node runs this way, remove this call and the old
    /// network.
    pub const fn beside<F: RaftNetworkFactory<C>>(self, own: F) -> BesideFactory<C, S, F> {
        BesideFactory {
            quicraft: self,
            own,
        }
    }
}

impl<C, S, F> RaftNetworkFactory<C> for BesideFactory<C, S, F>
where
    C: RaftTypeConfig,
    S: SnapshotIo<Data = C::SnapshotData>,
    F: RaftNetworkFactory<C>,
{
    type Network = BesideNetwork<C, S, F::Network>;

    async fn new_client(&mut self, target: C::NodeId, node: &C::Node) -> Self::Network {
        BesideNetwork {
            quicraft: self.quicraft.new_client(target.clone(), node).await,
            own: self.own.new_client(target, node).await,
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

/// Sends the Raft RPCs of one group to one peer. Each RPC uses Quicraft if there is a link to the
/// peer, and the application's own network otherwise. Created by [`BesideFactory`].
pub struct BesideNetwork<C: RaftTypeConfig, S, N> {
    quicraft: RaftNetwork<C, S>,
    own: N,
}

impl<C, S, N> Network<C> for BesideNetwork<C, S, N>
where
    C: RaftTypeConfig,
    S: SnapshotIo<Data = C::SnapshotData>,
    N: Network<C>,
{
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<C>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<C::NodeId>, Failure<C>> {
        if self.quicraft.is_linked() {
            return self.quicraft.append_entries(request, option).await;
        }
        // Abandon any unfinished Quicraft append, because it becomes outdated if the other network
        // advances the follower's log.
        self.quicraft.abandon_append();
        self.own.append_entries(request, option).await
    }

    /// Sends one chunk of a snapshot over the application's network. Quicraft does not use chunks.
    #[allow(
        deprecated,
        reason = "openraft deprecates this method with `generic-snapshot-data`"
    )]
    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<C>,
        option: RPCOption,
    ) -> Result<
        InstallSnapshotResponse<C::NodeId>,
        RPCError<C::NodeId, C::Node, RaftError<C::NodeId, InstallSnapshotError>>,
    > {
        self.own.install_snapshot(request, option).await
    }

    async fn vote(
        &mut self,
        request: VoteRequest<C::NodeId>,
        option: RPCOption,
    ) -> Result<VoteResponse<C::NodeId>, Failure<C>> {
        if self.quicraft.is_linked() {
            self.quicraft.vote(request, option).await
        } else {
            self.own.vote(request, option).await
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<C::NodeId>,
        snapshot: Snapshot<C>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<C::NodeId>, SnapshotFailure<C>> {
        if self.quicraft.is_linked() {
            self.quicraft
                .full_snapshot(vote, snapshot, cancel, option)
                .await
        } else {
            self.own.full_snapshot(vote, snapshot, cancel, option).await
        }
    }

    fn backoff(&self) -> Backoff {
        if self.quicraft.client.is_linked() {
            self.quicraft.backoff()
        } else {
            self.own.backoff()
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
