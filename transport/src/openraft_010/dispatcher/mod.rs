//! Answers a peer's Raft messages with the group's `Raft`.
//!
//! The last checks before openraft stand here: a message must decode, must be one that a correct
//! node could send, and must name the very node that the handshake proved. Group membership is *not*
//! checked: a follower that lags behind must accept a leader that it does not know yet. This room
//! must not know links, lanes or frames.

mod append;
mod guard;
mod lease;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::AppendEntriesResponse;
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::{SnapshotOf, VoteOf};
use openraft::{Raft, RaftTypeConfig};
use tokio::io::AsyncRead;

use self::lease::GrantedLease;
use super::wire::{
    HeartbeatReply, SnapshotHead, SnapshotOfferRequest, TransferReply, TransferRequest, VoteReply,
    VoteRequestBody, decode_heartbeat, method,
};
use crate::link::SnapshotStreamBody;
use crate::raft_common::dispatcher::{Dispatcher, internal, not_served, spawn_on, undecodable};
use crate::raft_common::line::{Line, form_of};
use crate::raft_common::node_ids::NodeIds;
use crate::raft_common::snapshot::{SnapshotIo, Spawn};
use crate::raft_common::wire::encode;
use crate::service::{AppendStreamReplies, AppendStreamRequests, CallContext, Service};
use crate::{AlreadyRegistered, GroupId, Refusal, RefusalCode, Registration, TransportHandle};

pub use guard::RaftGuard;

/// Serves a group on this transport: from now on peers reach this `raft` under `group`.
///
/// Call it after `Raft::build` and before `Raft::run`, so that the node does not campaign before it
/// can be reached. Groups of different type configs stand side by side.
///
/// The id that `raft` was made with has to be that of this node's certificate. If it is not, every message
/// of a peer is refused, and [`Event::RaftIdMismatch`](crate::Event::RaftIdMismatch) says so at once, also in
/// the log at `error`.
///
/// Dropping the registration ends it: peers get `UnknownGroup` from then on. What is being answered goes
/// on, and with it the append session of a leader, so shut `raft` down too.
///
/// # Errors
///
/// When something is registered for this group already.
pub fn serve<C, SM, S>(
    handle: &TransportHandle,
    group: GroupId,
    raft: Raft<C, SM>,
    snapshots: S,
) -> Result<Registration, AlreadyRegistered>
where
    C: RaftTypeConfig<NodeId = u64>,
    SM: RaftStateMachine<C, SnapshotData = S::Data>,
    S: SnapshotIo,
{
    serve_with_ids(handle, group, raft, snapshots, NodeIds::same())
}

/// [`serve`] for an application whose nodes have other ids than their certificates: with the `ids` of
/// [`RaftFactory::with_ids`](super::RaftFactory::with_ids).
///
/// # Errors
///
/// As [`serve`].
pub fn serve_with_ids<C, SM, S>(
    handle: &TransportHandle,
    group: GroupId,
    raft: Raft<C, SM>,
    snapshots: S,
    ids: NodeIds<C::NodeId>,
) -> Result<Registration, AlreadyRegistered>
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C, SnapshotData = S::Data>,
    S: SnapshotIo,
{
    let service = RaftService::with_ids(handle, group, raft, snapshots, ids);
    handle.register(group, Arc::new(service))
}

/// One group's `Raft` as a [`Service`]: appends as sessions, snapshots as transfers, the rest as
/// calls.
#[must_use]
pub struct RaftService<C, SM, S>
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C>,
    S: SnapshotIo,
{
    raft: Raft<C, SM>,
    lease: GrantedLease,
    dispatcher: Arc<Dispatcher<C, S>>,
    guard: Option<Arc<dyn RaftGuard<C>>>,
}

impl<C, SM, S> RaftService<C, SM, S>
where
    C: RaftTypeConfig<NodeId = u64>,
    SM: RaftStateMachine<C, SnapshotData = S::Data>,
    S: SnapshotIo,
{
    /// A service that answers for `group` with `raft` and receives snapshots as `snapshots` says. Its
    /// events are raised on the transport of `handle`. [`serve`] makes and registers one.
    pub fn new(handle: &TransportHandle, group: GroupId, raft: Raft<C, SM>, snapshots: S) -> Self {
        Self::with_ids(handle, group, raft, snapshots, NodeIds::same())
    }
}

impl<C, SM, S> RaftService<C, SM, S>
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C, SnapshotData = S::Data>,
    S: SnapshotIo,
{
    /// The same for an application whose nodes have other ids than their certificates.
    pub fn with_ids(
        handle: &TransportHandle,
        group: GroupId,
        raft: Raft<C, SM>,
        snapshots: S,
        ids: NodeIds<C::NodeId>,
    ) -> Self {
        let dispatcher = Dispatcher::new(handle, group, raft.node_id(), snapshots, ids);
        Self::with_parts(raft, dispatcher, &spawn_on(handle))
    }

    pub(super) fn with_parts(
        raft: Raft<C, SM>,
        dispatcher: Dispatcher<C, S>,
        spawn: &Spawn,
    ) -> Self {
        Self {
            lease: GrantedLease::renew(&raft, spawn),
            raft,
            dispatcher: Arc::new(dispatcher),
            guard: None,
        }
    }

    /// The same, with a guard that is asked before openraft is.
    pub fn guarded(mut self, guard: Arc<dyn RaftGuard<C>>) -> Self {
        self.guard = Some(guard);
        self
    }

    async fn answer(self, context: CallContext, body: Bytes) -> Result<Bytes, Refusal> {
        match context.method {
            method::HEARTBEAT => self.heartbeat(&context, &body).await,
            method::VOTE => self.vote(&context, &body, false).await,
            method::PRE_VOTE => self.vote(&context, &body, true).await,
            method::TRANSFER_LEADER => self.transfer_leader(&context, &body).await,
            method::SNAPSHOT_OFFER => self.snapshot_offer(&context, &body).await,
            unknown => Err(not_served(unknown, Line::V010)),
        }
    }

    async fn heartbeat(&self, context: &CallContext, body: &[u8]) -> Result<Bytes, Refusal> {
        let leader = self.dispatcher.ids.raft(context.from.node());
        let request = decode_heartbeat::<C>(body, leader);
        let request = request.map_err(undecodable)?;
        self.check_leader(context, &request.vote)?;
        let response = self.raft.append_entries(request).await;
        let reply = match response.map_err(stopped)? {
            AppendEntriesResponse::Success | AppendEntriesResponse::PartialSuccess(_) => {
                HeartbeatReply::<C>::Matched
            }
            AppendEntriesResponse::Conflict => HeartbeatReply::Conflict,
            AppendEntriesResponse::HigherVote(vote) => HeartbeatReply::HigherVote(vote),
        };
        reply.encode().map_err(internal)
    }

    async fn vote(&self, context: &CallContext, body: &[u8], pre: bool) -> Result<Bytes, Refusal> {
        let request = VoteRequestBody::<C>::decode(body).map_err(undecodable)?;
        self.dispatcher.check_origin(context, &request.vote)?;
        if let Some(guard) = &self.guard {
            guard.candidate(request.last_log_id.as_ref())?;
        }
        self.lease.renewed().await;
        let response = if pre {
            self.raft.pre_vote(request).await
        } else {
            self.raft.vote(request).await
        };
        encode(&VoteReply::from(response.map_err(stopped)?)).map_err(internal)
    }

    async fn transfer_leader(&self, context: &CallContext, body: &[u8]) -> Result<Bytes, Refusal> {
        let request = TransferRequest::<C>::decode(body).map_err(undecodable)?;
        self.check_leader(context, request.from_leader())?;
        let response = self.raft.handle_transfer_leader(request).await;
        TransferReply::encode::<C>(&response.map_err(|fatal| fatal_refusal(&fatal))?)
            .map_err(internal)
    }

    /// R14: what is kept of a snapshot.
    async fn snapshot_offer(&self, context: &CallContext, body: &[u8]) -> Result<Bytes, Refusal> {
        let request = SnapshotOfferRequest::<C>::decode(body).map_err(undecodable)?;
        self.check_leader(context, &request.vote)?;
        let applied = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            request.is_applied(&metrics.vote, &metrics.last_applied)
        };
        self.dispatcher.offer(context, request, applied).await
    }

    /// R11: a snapshot, or the rest of one.
    async fn receive_snapshot(
        self,
        context: CallContext,
        head: Bytes,
        announced: u64,
        mut body: impl AsyncRead + Unpin + Send,
    ) -> Result<Bytes, Refusal> {
        if !matches!(context.method, method::SNAPSHOT | method::SNAPSHOT_NAMED) {
            return Err(not_served(context.method, Line::V010));
        }
        let head = SnapshotHead::<C>::decode(&head, form_of(context.method));
        let head = head.map_err(undecodable)?;
        self.check_leader(&context, &head.vote)?;
        let (claim, offset) = (head.claim(), head.offset);
        let (vote, meta) = head.into_parts();
        let install = async |snapshot| {
            let snapshot = SnapshotOf::<C, S::Data> { meta, snapshot };
            let response = self.raft.install_full_snapshot(vote, snapshot);
            let response = response.await.map_err(|fatal| fatal_refusal(&fatal))?;
            Ok(response.vote)
        };
        self.dispatcher
            .receive(&context, claim, offset, announced, &mut body, install)
            .await
    }

    /// A message of a leader: it is in its own name, and the node may follow it.
    fn check_leader(&self, context: &CallContext, vote: &VoteOf<C>) -> Result<(), Refusal> {
        self.dispatcher.check_origin(context, vote)?;
        let guard = self.guard.as_ref();
        guard.map_or(Ok(()), |guard| guard.leader(vote))
    }
}

fn stopped<C: RaftTypeConfig>(error: RaftError<C>) -> Refusal {
    match error {
        RaftError::APIError(never) => match never {},
        RaftError::Fatal(fatal) => fatal_refusal(&fatal),
    }
}

/// The details of a storage error stay in the local log; the peer only learns that it is over.
fn fatal_refusal<C: RaftTypeConfig>(fatal: &Fatal<C>) -> Refusal {
    let text = match fatal {
        Fatal::StorageError(_) => "the group has stopped: its storage failed",
        Fatal::Panicked => "the group has stopped: it panicked",
        Fatal::Stopped => "the group was shut down",
    };
    Refusal::new(RefusalCode::Stopped, text)
}

impl<C, SM, S> Service for RaftService<C, SM, S>
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C, SnapshotData = S::Data>,
    S: SnapshotIo,
{
    fn call(
        &self,
        context: CallContext,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        Box::pin(self.clone().answer(context, body))
    }

    fn append_stream(
        &self,
        context: CallContext,
        requests: AppendStreamRequests,
    ) -> Result<AppendStreamReplies, Refusal> {
        if !matches!(context.method, method::APPEND | method::APPEND_NAMED) {
            return Err(not_served(context.method, Line::V010));
        }
        Ok(self.clone().append_session(context, requests))
    }

    fn snapshot_stream(
        &self,
        context: CallContext,
        head: Bytes,
        body: SnapshotStreamBody,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let announced = body.length();
        Box::pin(
            self.clone()
                .receive_snapshot(context, head, announced, body),
        )
    }
}

impl<C, SM, S> Clone for RaftService<C, SM, S>
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C>,
    S: SnapshotIo,
{
    fn clone(&self) -> Self {
        Self {
            raft: self.raft.clone(),
            lease: self.lease.clone(),
            dispatcher: Arc::clone(&self.dispatcher),
            guard: self.guard.clone(),
        }
    }
}

impl<C, SM, S> fmt::Debug for RaftService<C, SM, S>
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C>,
    S: SnapshotIo,
{
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RaftService")
    }
}

/// A service whose snapshots come from anywhere, because a test has no lane.
#[cfg(test)]
pub(super) trait AnyRaftService: Service {
    fn take_snapshot(
        &self,
        context: CallContext,
        head: Bytes,
        announced: u64,
        body: std::pin::Pin<Box<dyn AsyncRead + Send>>,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>>;
}

#[cfg(test)]
mod tests;
