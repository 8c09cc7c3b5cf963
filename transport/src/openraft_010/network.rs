//! Implements openraft's network trait, which sends the RPCs of one group to one peer. Each RPC is
//! sent on the lane for its kind of traffic.
//!
//! RPCs are never retried here, because openraft retries them itself.
//!
//! openraft's timeouts apply only to single calls, such as votes and heartbeats. Append streams and
//! snapshot transfers continue for as long as they make progress, so a slow peer is not treated as
//! dead.

use std::fmt;
use std::future::ready;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::{Stream, StreamExt, stream};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Timeout};
use openraft::network::{Backoff, RPCOption, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{SnapshotOf, VoteOf};
use openraft::{LogIdOptionExt as _, OptionalSend, RPCTypes, RaftTypeConfig};

use super::NodeState;
use super::append::{AppendContext, Outage, Stopped, StreamItem, pipeline};
use super::errors::{rpc_error, snapshot_error};
use super::heartbeat::{HeartbeatClient, Waits};
use super::wire::{
    HeartbeatReply, SnapshotHead, TransferClaim, TransferReply, TransferRequest, VoteReply,
    VoteRequestBody, encode_heartbeat, encode_vote, end_of, method,
};
use crate::link::Peer;
use crate::raft_common::client::{Client, Ends, raise_unsendable};
use crate::raft_common::codec::CodecError;
use crate::raft_common::errors::{CallFailure, Purpose, RaftCallError};
use crate::raft_common::snapshot::SnapshotIo;
use crate::raft_common::snapshot_sending::send_snapshot;
use crate::raft_common::wire::{FrameLimits, WireError, encode};

/// Sends the Raft RPCs of one group to one peer. Created by [`RaftFactory`](super::RaftFactory).
///
/// This is a cheap handle. It opens no streams until the first call, and dropping it does not
/// affect other clients of the same peer.
pub struct RaftNetwork<C: RaftTypeConfig, S> {
    pub(super) client: Client<C::NodeId, S>,
    /// Records whether the peer is unreachable or has stalled. This state is shared by all append
    /// streams that this client opens.
    outage: Outage,
    /// Signals when the `Raft` that most recently served the group stops. It works even after that
    /// `Raft`'s registration was dropped.
    stopped: Stopped,
    is_for_heartbeats: bool,
    /// The handle for sending batched heartbeats. This is `Some` only if this client was created
    /// for heartbeats and its target is a valid peer.
    heartbeats: Option<HeartbeatClient>,
    config: PhantomData<fn() -> C>,
}

impl<C: RaftTypeConfig, S: SnapshotIo> RaftNetwork<C, S> {
    /// Creates a client for replication, votes and snapshots.
    pub(super) fn new(client: Client<C::NodeId, S>) -> Self {
        Self {
            outage: Outage::of(client.peer.as_ref()),
            stopped: Self::served_raft(&client).unwrap_or_else(Stopped::never),
            client,
            is_for_heartbeats: false,
            heartbeats: None,
            config: PhantomData,
        }
    }

    fn served_raft(client: &Client<C::NodeId, S>) -> Option<Stopped> {
        NodeState::of(&client.handle)
            .own_logs
            .stopped(client.ends.route.group)
    }

    /// Creates a client for heartbeats. It batches them with the heartbeats that other groups send
    /// to the same peer.
    pub(super) fn for_heartbeats(client: Client<C::NodeId, S>) -> Self {
        let node = NodeState::of(&client.handle);
        let group = client.ends.route.group;
        let heartbeats = client
            .peer
            .as_ref()
            .map(|peer| HeartbeatClient::new(&node.heartbeats, peer, group));
        Self {
            is_for_heartbeats: true,
            heartbeats,
            ..Self::new(client)
        }
    }

    /// Rebuilds this client if the target's Raft ID now maps to a different certificate ID, so that
    /// RPCs go to the right peer.
    fn refresh(&mut self) {
        let Some(client) = self.client.remapped() else {
            return;
        };
        *self = if self.is_for_heartbeats {
            Self::for_heartbeats(client)
        } else {
            Self::new(client)
        };
    }

    /// Returns whether there is a link to the target node. The target's Raft ID is looked up again
    /// first, in case it now maps to a different peer.
    pub(super) fn is_linked(&mut self) -> bool {
        self.refresh();
        self.client.is_linked()
    }

    fn failed(&self, purpose: Purpose, failure: impl Into<CallFailure>) -> RPCError<C> {
        rpc_error(&self.client.ends, purpose, &failure.into())
    }

    /// Sends one request to the peer on the Control lane, and decodes the response with the
    /// function `decode`.
    async fn call<T>(
        &self,
        purpose: Purpose,
        method: u16,
        body: Result<Bytes, CodecError>,
        option: RPCOption,
        decode: fn(&[u8]) -> Result<T, WireError>,
    ) -> Result<T, RPCError<C>> {
        self.client
            .call(method, body, option.soft_ttl(), decode)
            .await
            .map_err(|failure| self.failed(purpose, failure))
    }

    /// Sends one heartbeat, batched with those of other groups, and waits for the response.
    async fn heartbeat(&mut self, request: AppendEntriesRequest<C>, waits: Waits) -> StreamItem<C> {
        let ends = &self.client.ends;
        let route = ends.route;
        let Some(heartbeats) = &mut self.heartbeats else {
            return Err(self.failed(Purpose::Append, RaftCallError::NoPeer(route)));
        };
        if !request.entries.is_empty() {
            // openraft never sends entries here. If it did, they would go out as a regular append.
            let peer = heartbeats.peer.clone();
            let input = Box::pin(stream::once(ready(request)));
            let reply = self.replicate(&peer, input).next().await;
            return reply.unwrap_or_else(|| {
                Err(self.failed(Purpose::Append, RaftCallError::SessionEnded(route)))
            });
        }

        // With a fixed mapping, the peer can derive this node's Raft ID from its certificate.
        let derivable_id = if self.client.ids.is_fixed() {
            Some(&ends.own)
        } else {
            None
        };
        // A follower commits only the entries that it knows to match the leader's.
        let committed = request
            .leader_commit
            .index()
            .min(request.prev_log_id.index());
        let exchange = async {
            let prev = request.prev_log_id.clone();
            let mut bytes = BytesMut::with_capacity(32);
            encode_heartbeat(request, derivable_id, &mut bytes)
                .map_err(|error| route.wire(error))?;

            let Some(reply) = heartbeats.send(bytes, waits).await? else {
                let error = WireError::Malformed("invalid heartbeat response frame");
                return Err(CallFailure::from(route.wire(error)));
            };
            HeartbeatReply::<C>::decode(&reply)
                .and_then(|reply| reply.judge(prev))
                .map_err(|error| CallFailure::from(route.wire(error)))
        };
        let result = exchange.await;

        if let Ok(Ok(_)) = &result
            && let Some(index) = committed
        {
            let logs = &NodeState::of(&self.client.handle).own_logs;
            logs.record_announced(route.group, route.target, index);
        }
        result.map_err(|failure| self.failed(Purpose::Append, failure))
    }

    /// Sends the heartbeats from `input` one at a time, and returns a stream of the responses. The
    /// stream ends after the first failure or rejection.
    fn heartbeats<'s, In>(
        &'s mut self,
        input: In,
        option: RPCOption,
    ) -> BoxStream<'s, StreamItem<C>>
    where
        In: Stream<Item = AppendEntriesRequest<C>> + Send + Unpin + 'static,
    {
        // openraft measures the lease from the time at which the request was sent, so it is safe to
        // wait for a late response.
        let idle_timeout = self.client.handle.config().idle_timeout;
        let waits = Waits {
            expected: option.soft_ttl(),
            limit: option.hard_ttl().max(idle_timeout),
        };

        // The state is `None` once the stream has ended.
        let initial_state = Some((self, input));
        Box::pin(stream::unfold(initial_state, move |state| async move {
            let (network, mut input) = state?;
            let request = input.next().await?;
            let result = network.heartbeat(request, waits).await;
            let next_state = match result {
                Ok(Ok(_)) => Some((network, input)),
                Ok(Err(_)) | Err(_) => None,
            };
            Some((result, next_state))
        }))
    }

    /// Opens an append stream to `peer` and sends the requests from `input` over it. Returns the
    /// stream of responses.
    fn replicate<In>(&self, peer: &Peer, input: In) -> BoxStream<'static, StreamItem<C>>
    where
        In: Stream<Item = AppendEntriesRequest<C>> + Send + Unpin + 'static,
    {
        let ends = self.client.ends.clone();
        let group = ends.route.group;
        // openraft's timeout (the heartbeat interval) is too short here, because the follower
        // responds only after flushing to disk. A slow follower must not be treated as dead.
        let limit = self.client.handle.config().append_stall_limit;
        let limit = self.client.stall_limit(limit);
        let (sender, receiver) = peer.append_stream(group, method::APPEND, limit);

        let context = AppendContext {
            ends,
            limits: Box::new({
                let peer = peer.clone();
                move || FrameLimits::of(&peer)
            }),
            verified: Arc::clone(&self.client.verified),
            on_unsendable: Arc::new({
                let handle = self.client.handle.clone();
                let peer = peer.clone();
                move |entry| raise_unsendable(&handle, &peer, group, entry)
            }),
            outage: self.outage.clone(),
        };
        let logs = &NodeState::of(&self.client.handle).own_logs;
        let replies = pipeline(input, sender, receiver, logs.get(group), context);
        replies.take_until(self.stopped.wait()).boxed()
    }

    /// Sends a snapshot to the peer. If the peer kept part of the snapshot from an interrupted
    /// transfer, only the rest is sent.
    async fn send_snapshot(
        &self,
        vote: VoteOf<C>,
        snapshot: SnapshotOf<C, S::Data>,
        option: &RPCOption,
    ) -> Result<SnapshotResponse<C>, StreamingError<C>> {
        let SnapshotOf::<C, _> { meta, snapshot } = snapshot;
        let result = send_snapshot::<C, _, _>(
            &self.client,
            &vote,
            meta.last_log_id.as_ref(),
            snapshot,
            option.hard_ttl(),
            |length, offset| SnapshotHead::<C>::new(vote.clone(), meta.clone(), length, offset),
        )
        .await;
        match result {
            Ok(peer_vote) => Ok(SnapshotResponse::new(peer_vote)),
            Err(failure) => Err(snapshot_error(&self.client.ends, &meta, &failure)),
        }
    }
}

/// Sends a single append request through the network's `stream_append`.
pub(super) async fn append_once<C, N>(
    network: &mut N,
    ends: &Ends<C::NodeId>,
    request: AppendEntriesRequest<C>,
    option: RPCOption,
) -> Result<AppendResult<C>, RPCError<C>>
where
    C: RaftTypeConfig,
    N: RaftNetworkV2<C>,
{
    let limit = option.soft_ttl();
    let last = end_of(&request);
    let input = Box::pin(stream::once(ready(request)));
    let mut replies = network.stream_append(input, option).await?;
    let reply = tokio::time::timeout(limit, replies.next())
        .await
        .map_err(|_| Timeout {
            action: RPCTypes::AppendEntries,
            id: ends.own.clone(),
            target: ends.target.clone(),
            timeout: limit,
        })?;

    match reply.transpose()? {
        Some(Ok(matched)) if matched == last => Ok(Ok(matched)),
        Some(Err(rejection)) => Ok(Err(rejection)),
        // The stream ended before all of the request's frames were acknowledged.
        Some(Ok(_)) | None => {
            let failure = RaftCallError::SessionEnded(ends.route).into();
            Err(rpc_error(ends, Purpose::Append, &failure))
        }
    }
}

impl<C: RaftTypeConfig, S: SnapshotIo> RaftNetworkV2<C> for RaftNetwork<C, S> {
    type SnapshotData = S::Data;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<C>,
        option: RPCOption,
    ) -> Result<AppendResult<C>, RPCError<C>> {
        let ends = self.client.ends.clone();
        append_once(self, &ends, rpc, option).await
    }

    fn stream_append<'s, In>(
        &'s mut self,
        input: In,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, StreamItem<C>>, RPCError<C>>>
    where
        In: Stream<Item = AppendEntriesRequest<C>> + OptionalSend + Unpin + 'static,
    {
        self.refresh();
        if let Some(stopped) = Self::served_raft(&self.client) {
            self.stopped = stopped;
        }
        // Never fail here. openraft waits out its backoff inside `input`, so a request must be read
        // from `input` before an error is reported. If there is no peer, each request fails
        // individually.
        let replies = match &self.client.peer {
            Some(peer) if !self.is_for_heartbeats => self.replicate(peer, input),
            _ => self.heartbeats(input, option),
        };
        Box::pin(ready(Ok(replies)))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<C>,
        option: RPCOption,
    ) -> Result<VoteResponse<C>, RPCError<C>> {
        self.refresh();
        let claim = TransferClaim::of(&rpc);
        let (method, body) = encode_vote(rpc, claim);
        self.call(Purpose::Vote, method, body, option, VoteReply::decode)
            .await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<C>,
        option: RPCOption,
    ) -> Result<VoteResponse<C>, RPCError<C>> {
        self.refresh();
        let body = encode(&VoteRequestBody::from(rpc));
        self.call(
            Purpose::Vote,
            method::PRE_VOTE,
            body,
            option,
            VoteReply::decode,
        )
        .await
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<C>,
        snapshot: SnapshotOf<C, S::Data>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<C>, StreamingError<C>> {
        self.refresh();
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            result = self.send_snapshot(vote, snapshot, &option) => result,
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<C>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<C>, RPCError<C>> {
        self.refresh();
        // The target cannot take over before it has every entry.
        let logs = &NodeState::of(&self.client.handle).own_logs;
        if let Some(listing) = logs.listing(self.client.ends.route.group) {
            listing.expedite::<C>(Duration::ZERO);
        }
        let body = encode(&TransferRequest::from(request));
        self.call(
            Purpose::TransferLeader,
            method::TRANSFER_LEADER,
            body,
            option,
            TransferReply::decode::<C>,
        )
        .await
    }

    /// Returns the delays between retries.
    ///
    /// Replication is retried without delay while the peer is unreachable, because this client
    /// makes the next request wait until the peer is reachable again. If the peer is reachable but
    /// refuses requests, the delay grows from 50 ms to 1 s. Snapshot transfers always use the
    /// growing delay.
    fn backoff(&self) -> Option<Backoff> {
        Some(self.outage.backoff())
    }
}

impl<C: RaftTypeConfig, S> fmt::Debug for RaftNetwork<C, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftNetwork")
            .field("route", &self.client.ends.route)
            .finish_non_exhaustive()
    }
}
