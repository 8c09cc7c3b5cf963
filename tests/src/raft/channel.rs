//! An in-process network in which nodes call each other's Raft directly.
//!
//! It is the baseline that real networks are compared with, and it rules out the network when
//! storage is tested. `stream_append` is pipelined, and a symmetric delay can be set.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::stream::{AbortHandle, abortable};
use futures_util::{Stream, StreamExt, stream};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::{SnapshotOf, VoteOf};
use openraft::{AnyError, BasicNode, OptionalSend, Raft, RaftNetworkFactory, RaftNetworkV2};
use quicraft_transport::openraft_010::compat::{AppendOutcome, AppendResponse};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::machine::Machine;
use super::snapshots::SnapshotStore;
use super::types::TypeConfig;

/// The maximum number of requests in flight on one stream. openraft sends far fewer, so this
/// network is never the bottleneck.
const PIPELINE: usize = 1_024;

type Node<S> = Raft<TypeConfig, Machine<S>>;

/// The set of reachable nodes. Clones share the same network.
#[derive(Debug)]
pub struct ChannelNetwork<S: SnapshotStore> {
    shared: Arc<Mutex<Shared<S>>>,
}

#[derive(Debug)]
struct Shared<S: SnapshotStore> {
    nodes: BTreeMap<u64, Node<S>>,
    delay: Duration,
}

impl<S: SnapshotStore> Clone for ChannelNetwork<S> {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
        }
    }
}

impl<S: SnapshotStore> Default for ChannelNetwork<S> {
    fn default() -> Self {
        Self::new()
    }
}

impl<S: SnapshotStore> ChannelNetwork<S> {
    /// Creates a network with no nodes and no delay.
    pub fn new() -> Self {
        Self {
            shared: Arc::new(Mutex::new(Shared {
                nodes: BTreeMap::new(),
                delay: Duration::ZERO,
            })),
        }
    }

    /// Sets the one-way delay of each message. Streams that are already open keep their old delay.
    pub fn set_delay(&self, delay: Duration) {
        self.lock().delay = delay;
    }

    /// Makes a node reachable.
    pub fn attach(&self, id: u64, raft: Node<S>) {
        self.lock().nodes.insert(id, raft);
    }

    /// Makes a node unreachable for new calls and streams. Returns `false` if it was not attached.
    pub fn detach(&self, id: u64) -> bool {
        self.lock().nodes.remove(&id).is_some()
    }

    /// Returns a network factory for a node.
    pub fn factory(&self) -> ChannelFactory<S> {
        ChannelFactory {
            network: self.clone(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Shared<S>> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The network factory of one node.
#[derive(Debug, Clone)]
pub struct ChannelFactory<S: SnapshotStore> {
    network: ChannelNetwork<S>,
}

impl<S: SnapshotStore> RaftNetworkFactory<TypeConfig> for ChannelFactory<S> {
    type Network = ChannelClient<S>;

    async fn new_client(&mut self, target: u64, _: &BasicNode) -> Self::Network {
        ChannelClient {
            target,
            network: self.network.clone(),
        }
    }
}

/// A client for one target node.
#[derive(Debug)]
pub struct ChannelClient<S: SnapshotStore> {
    target: u64,
    network: ChannelNetwork<S>,
}

impl<S: SnapshotStore> ChannelClient<S> {
    /// Returns the target node and the delay, if the node is attached.
    fn node(&self) -> Result<(Node<S>, Duration), Unreachable<TypeConfig>> {
        let shared = self.network.lock();
        match shared.nodes.get(&self.target) {
            Some(node) => Ok((node.clone(), shared.delay)),
            None => Err(Unreachable::new(&AnyError::error(format!(
                "node {} is not attached",
                self.target
            )))),
        }
    }

    /// Performs one call, delaying both the request and the response.
    async fn call<T, E: std::error::Error + 'static>(
        &self,
        call: impl AsyncFnOnce(Node<S>) -> Result<T, E>,
    ) -> Result<T, Unreachable<TypeConfig>> {
        let (node, delay) = self.node()?;
        wait(delay).await;
        let answer = call(node).await;
        wait(delay).await;
        answer.map_err(|error| Unreachable::new(&error))
    }
}

impl<S: SnapshotStore> RaftNetworkV2<TypeConfig> for ChannelClient<S> {
    type SnapshotData = <Machine<S> as RaftStateMachine<TypeConfig>>::SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<AppendResponse<TypeConfig>, RPCError<TypeConfig>> {
        Ok(self
            .call(async |node| node.append_entries(request).await)
            .await?)
    }

    fn stream_append<'s, I>(
        &'s mut self,
        input: I,
        _: RPCOption,
    ) -> BoxFuture<
        's,
        Result<
            BoxStream<'s, Result<AppendOutcome<TypeConfig>, RPCError<TypeConfig>>>,
            RPCError<TypeConfig>,
        >,
    >
    where
        I: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            let (node, delay) = match self.node() {
                Ok(reachable) => reachable,
                Err(unreachable) => return Ok(refused(input, unreachable.into()).boxed()),
            };
            // openraft reads the request stream in a task and relies on it being dropped, so abort
            // the requests when the response stream is dropped.
            let (requests, taken) = abortable(delayed(input, delay));
            let answers = delayed(Box::pin(node.stream_append(requests)), delay);
            let taken = AbortOnDrop(taken);
            let answers = answers.map(move |answer| {
                let _until_here = &taken;
                answer.map_err(|fatal| NetworkError::new(&fatal).into())
            });
            Ok(answers.boxed())
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        Ok(self.call(async |node| node.vote(request).await).await?)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        Ok(self.call(async |node| node.pre_vote(request).await).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<TypeConfig>,
        snapshot: SnapshotOf<TypeConfig, Self::SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let call = self.call(async |node| node.install_full_snapshot(vote, snapshot).await);
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            answer = call => Ok(answer?),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        Ok(self
            .call(async |node| node.handle_transfer_leader(request).await)
            .await?)
    }
}

/// Consumes one request and responds with `error`.
///
/// The request must be consumed because openraft's backoff waits inside its request stream. A
/// stream that fails without polling for a request is reopened immediately, forever.
fn refused<T: Send + 'static>(
    input: impl Stream<Item = T> + Send + Unpin + 'static,
    error: RPCError<TypeConfig>,
) -> impl Stream<Item = Result<AppendOutcome<TypeConfig>, RPCError<TypeConfig>>> + Send {
    stream::unfold(Some((input, error)), async |state| {
        let (mut input, error) = state?;
        input.next().await?;
        Some((Err(error), None))
    })
}

async fn wait(delay: Duration) {
    if !delay.is_zero() {
        sleep(delay).await;
    }
}

/// Aborts a stream on drop.
struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Delays each item of `input` by `delay`, independently of the others.
///
/// With no delay, returns `input` unchanged. Otherwise a task polls it until the stream is dropped.
fn delayed<'s, T: Send + 'static>(
    mut input: impl Stream<Item = T> + Send + Unpin + 'static,
    delay: Duration,
) -> BoxStream<'s, T> {
    if delay.is_zero() {
        return input.boxed();
    }
    let (sender, receiver) = mpsc::channel(PIPELINE);
    let mut task = JoinSet::new();
    task.spawn(async move {
        while let Some(item) = input.next().await {
            if sender.send((Instant::now() + delay, item)).await.is_err() {
                break;
            }
        }
    });
    stream::unfold((receiver, task), async |(mut receiver, task)| {
        let (due, item) = receiver.recv().await?;
        // Sleeping on an expired deadline would still wait for the end of the current millisecond.
        if due > Instant::now() {
            sleep_until(due).await;
        }
        Some((item, (receiver, task)))
    })
    .boxed()
}
