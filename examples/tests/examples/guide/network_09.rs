//! One type for the networks of all three releases in [`moving_09`](super::moving_09), because
//! openraft's core is compiled again for each network type.

use openraft_memstore09::TypeConfig;
use openraft09::error::{
    Fatal, Infallible, InstallSnapshotError, RPCError, RaftError, ReplicationClosed, StreamingError,
};
use openraft09::network::{Backoff, RPCOption};
use openraft09::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft09::{RaftNetwork, RaftNetworkFactory, Snapshot, Vote};

pub(super) type Failure<E = Infallible> = RPCError<u64, (), RaftError<u64, E>>;

/// The network factory of a release, or one of its clients. It only forwards calls.
pub(super) enum Network<H, B, Q> {
    Http(H),
    Both(B),
    Quicraft(Q),
}

/// Evaluates `$call` with `$inner` bound to the content of any variant.
macro_rules! forward {
    ($network:expr, $inner:ident => $call:expr) => {
        match $network {
            Network::Http($inner) => $call,
            Network::Both($inner) => $call,
            Network::Quicraft($inner) => $call,
        }
    };
}

impl<H, B, Q> RaftNetworkFactory<TypeConfig> for Network<H, B, Q>
where
    H: RaftNetworkFactory<TypeConfig>,
    B: RaftNetworkFactory<TypeConfig>,
    Q: RaftNetworkFactory<TypeConfig>,
{
    type Network = Network<H::Network, B::Network, Q::Network>;

    async fn new_client(&mut self, target: u64, node: &()) -> Self::Network {
        match self {
            Self::Http(factory) => Network::Http(factory.new_client(target, node).await),
            Self::Both(factory) => Network::Both(factory.new_client(target, node).await),
            Self::Quicraft(factory) => Network::Quicraft(factory.new_client(target, node).await),
        }
    }
}

impl<H, B, Q> RaftNetwork<TypeConfig> for Network<H, B, Q>
where
    H: RaftNetwork<TypeConfig>,
    B: RaftNetwork<TypeConfig>,
    Q: RaftNetwork<TypeConfig>,
{
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, Failure> {
        forward!(self, client => client.append_entries(request, option).await)
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, Failure<InstallSnapshotError>> {
        forward!(self, client => client.install_snapshot(request, option).await)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, Failure> {
        forward!(self, client => client.vote(request, option).await)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<u64>,
        snapshot: Snapshot<TypeConfig>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<TypeConfig, Fatal<u64>>> {
        forward!(self, client => client.full_snapshot(vote, snapshot, cancel, option).await)
    }

    fn backoff(&self) -> Backoff {
        forward!(self, client => client.backoff())
    }
}
