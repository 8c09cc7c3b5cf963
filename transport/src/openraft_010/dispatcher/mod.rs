//! Handles incoming Raft messages by passing them to the group's `Raft`.
//!
//! This module performs the last checks before openraft sees a message. The message must decode,
//! and it must be a message that a correct node could send. The node ID in its vote must belong to
//! the peer that was authenticated in the handshake.
//!
//! Group membership is *not* checked, because a lagging follower must accept a leader that it does
//! not know yet.

mod append;
mod guard;
mod load;
mod restart;
mod voting;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::entry::RaftEntry;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{AppendEntriesRequest, AppendError};
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::{SnapshotOf, VoteOf};
use openraft::{Raft, RaftTypeConfig};
use tokio::io::AsyncRead;

use self::restart::LogCheck;
use super::NodeState;
use super::append::{Listing, Stopped};
use super::wire::{
    HeartbeatReply, SnapshotHead, SnapshotOfferRequest, TransferReply, TransferRequest, VoteReply,
    decode_heartbeat, decode_vote, method,
};
use crate::link::SnapshotStreamBody;
use crate::raft_common::dispatcher::{Dispatcher, internal, not_served, spawn_on, undecodable};
use crate::raft_common::node_ids::NodeIds;
use crate::raft_common::openraft_version::OpenraftVersion;
use crate::raft_common::snapshot::{SnapshotIo, Spawn};
use crate::raft_common::wire::encode;
use crate::service::{AppendStreamReplies, AppendStreamRequests, CallContext, Service};
use crate::{AlreadyRegistered, GroupId, Refusal, RefusalCode, Registration, TransportHandle};

pub use guard::RaftGuard;
pub(super) use load::AppendLoad;

/// Registers `raft` to handle incoming RPCs for `group` on this transport.
///
/// Call this after `Raft::build` and before `Raft::run`, so that the node does not campaign before
/// it is reachable. Groups with different type configs can share a transport.
///
/// The node ID of `raft` must match this node's certificate. Otherwise every incoming message is
/// refused, and [`Event::RaftIdMismatch`](crate::Event::RaftIdMismatch) is raised immediately and
/// logged at `error`.
///
/// Once the registration is dropped, the group receives nothing more from its peers. It still sends
/// until `raft` is shut down.
///
/// If the log of `raft` is empty although this node has stored entries of the group before, `raft` is
/// shut down before it can vote, and the reason is logged at `error`. See
/// [`TransportHandle::forget_log`].
///
/// # Errors
///
/// Fails if a service is already registered for `group`.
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

/// Registers `raft` like [`serve`], for an application whose node IDs differ from those in the
/// certificates. Pass the same `ids` as to [`RaftFactory::with_ids`](super::RaftFactory::with_ids).
///
/// # Errors
///
/// Fails if a service is already registered for `group`.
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

/// A [`Service`] that passes incoming RPCs to one group's `Raft`.
///
/// Appends arrive on append streams, snapshots on snapshot streams, and all other RPCs as calls.
#[must_use]
pub struct RaftService<C, SM, S>
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C>,
    S: SnapshotIo,
{
    raft: Raft<C, SM>,
    log_check: LogCheck,
    dispatcher: Arc<Dispatcher<C, S>>,
    guard: Option<Arc<dyn RaftGuard<C>>>,
    /// Lets the group's outgoing append streams follow the log of `raft`.
    listing: Option<Arc<Listing>>,
    load: Arc<AppendLoad>,
}

impl<C, SM, S> RaftService<C, SM, S>
where
    C: RaftTypeConfig<NodeId = u64>,
    SM: RaftStateMachine<C, SnapshotData = S::Data>,
    S: SnapshotIo,
{
    /// Creates a service that passes the incoming RPCs of `group` to `raft`. Incoming snapshots are
    /// stored through `snapshots`.
    ///
    /// The service raises its events on the transport that `handle` refers to. Use [`serve`] to
    /// create and register a service in one step.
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
    /// Creates a service for an application whose node IDs differ from those in the certificates.
    pub fn with_ids(
        handle: &TransportHandle,
        group: GroupId,
        raft: Raft<C, SM>,
        snapshots: S,
        ids: NodeIds<C::NodeId>,
    ) -> Self {
        let check = restart::check(handle, group, &raft);
        Self::start(handle, group, raft, snapshots, ids, check)
    }

    /// Creates a service like [`with_ids`](Self::with_ids), for a caller that has already dealt with a
    /// lost log. This method is for Quicraft's other crates.
    pub fn unchecked(
        handle: &TransportHandle,
        group: GroupId,
        raft: Raft<C, SM>,
        snapshots: S,
        ids: NodeIds<C::NodeId>,
    ) -> Self {
        Self::start(handle, group, raft, snapshots, ids, None)
    }

    fn start(
        handle: &TransportHandle,
        group: GroupId,
        raft: Raft<C, SM>,
        snapshots: S,
        ids: NodeIds<C::NodeId>,
        check: Option<BoxFuture<'static, ()>>,
    ) -> Self {
        restart::record_log(handle, group, &raft);
        let dispatcher = Dispatcher::new(handle, group, raft.node_id(), snapshots, ids);
        let node = NodeState::of(handle);
        let stopped = Stopped::when_closed::<C, _>(raft.server_metrics());
        Self {
            listing: Some(node.own_logs.list::<C>(group, raft.data_metrics(), stopped)),
            load: Arc::clone(&node.load),
            ..Self::with_parts(raft, dispatcher, check, &spawn_on(handle))
        }
    }

    pub(super) fn with_parts(
        raft: Raft<C, SM>,
        dispatcher: Dispatcher<C, S>,
        check: Option<BoxFuture<'static, ()>>,
        spawn: &Spawn,
    ) -> Self {
        Self {
            log_check: LogCheck::spawn(check, spawn),
            raft,
            dispatcher: Arc::new(dispatcher),
            guard: None,
            listing: None,
            load: Arc::default(),
        }
    }

    /// Sets a guard that checks each message before openraft receives it.
    pub fn guarded(mut self, guard: Arc<dyn RaftGuard<C>>) -> Self {
        self.guard = Some(guard);
        self
    }

    /// Declares that the application passes concurrent writes to openraft together, with
    /// `client_write_many`. The leader then no longer yields to writers between append requests.
    pub fn with_batched_writes(self) -> Self {
        if let Some(listing) = &self.listing {
            listing.set_writes_batched();
        }
        self
    }

    /// Makes this leader announce the commit of every entry that is now in its log within the time
    /// `within`, even to followers that have [allowed a longer delay](RaftGuard::commit_delay).
    /// Call this when a follower starts a linearizable read.
    pub fn expedite_commits(&self, within: Duration) {
        if let Some(listing) = &self.listing {
            listing.expedite::<C>(within);
        }
    }

    async fn handle_call(self, context: CallContext, body: Bytes) -> Result<Bytes, Refusal> {
        match context.method {
            method::HEARTBEAT => self.heartbeat(&context, &body).await,
            method::VOTE | method::PRE_VOTE | method::TRANSFER_VOTE => {
                self.vote(&context, &body).await
            }
            method::TRANSFER_LEADER => self.transfer_leader(&context, &body).await,
            method::SNAPSHOT_OFFER => self.snapshot_offer(&context, &body).await,
            unknown => Err(not_served(unknown, OpenraftVersion::V010)),
        }
    }

    async fn heartbeat(&self, context: &CallContext, body: &[u8]) -> Result<Bytes, Refusal> {
        let leader = self.dispatcher.ids.try_raft(context.from.node());
        let request = decode_heartbeat::<C>(body, leader).map_err(undecodable)?;
        self.check_append(context, &request)?;

        let reply = match self.raft.append_entries(request).await.map_err(stopped)? {
            Ok(_) => HeartbeatReply::<C>::Matched,
            Err(AppendError::Conflict { .. }) => HeartbeatReply::Conflict,
            Err(AppendError::HigherVote(vote)) => HeartbeatReply::HigherVote(vote),
        };
        reply.encode().map_err(internal)
    }

    async fn vote(&self, context: &CallContext, body: &[u8]) -> Result<Bytes, Refusal> {
        let (request, claim) = decode_vote::<C>(context.method, body).map_err(undecodable)?;
        self.dispatcher.check_origin(context, &request.vote)?;
        if let Some(guard) = &self.guard {
            guard.candidate(request.last_log_id.as_ref())?;
        }

        self.log_check.finished().await;
        let guard = self.guard.as_deref();
        let response = if context.method == method::PRE_VOTE {
            voting::pre_vote(&self.raft, guard, request).await
        } else {
            voting::vote(&self.raft, guard, request, &claim).await
        };
        let reply = VoteReply::from(response.map_err(stopped)?);
        encode(&reply).map_err(internal)
    }

    async fn transfer_leader(&self, context: &CallContext, body: &[u8]) -> Result<Bytes, Refusal> {
        let request = TransferRequest::<C>::decode(body).map_err(undecodable)?;
        self.check_leader(context, request.from_leader())?;
        let response = self
            .raft
            .handle_transfer_leader(request)
            .await
            .map_err(|fatal| fatal_refusal(&fatal))?;
        TransferReply::encode::<C>(&response).map_err(internal)
    }

    /// Protocol rule R14: reports how much of a snapshot this node already has.
    async fn snapshot_offer(&self, context: &CallContext, body: &[u8]) -> Result<Bytes, Refusal> {
        let request = SnapshotOfferRequest::<C>::decode(body).map_err(undecodable)?;
        self.check_leader(context, &request.vote)?;
        self.check_storage()?;

        let mut applied = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            request.is_applied(&metrics.vote, &metrics.last_applied)
        };
        // The leader counts this response as an acknowledgement, which confirms reads and extends
        // its lease. The metrics may be outdated, and reading them grants no lease, so the `Raft`
        // must also accept a heartbeat from this leader.
        if applied {
            applied = self.accepts_leader(request.vote.clone()).await?;
        }
        self.dispatcher.offer(context, request, applied).await
    }

    /// Passes an empty heartbeat from the leader in `vote` to the `Raft`, and returns whether the
    /// `Raft` has accepted it.
    async fn accepts_leader(&self, vote: VoteOf<C>) -> Result<bool, Refusal> {
        let heartbeat = AppendEntriesRequest {
            vote,
            prev_log_id: None,
            leader_commit: None,
            entries: Vec::new(),
        };
        let response = self.raft.append_entries(heartbeat).await.map_err(stopped)?;
        Ok(response.is_ok())
    }

    /// Protocol rule R11: receives and installs a snapshot, or the remainder of one.
    async fn receive_snapshot(
        self,
        context: CallContext,
        head: Bytes,
        announced: u64,
        mut body: impl AsyncRead + Unpin + Send,
    ) -> Result<Bytes, Refusal> {
        if context.method != method::SNAPSHOT {
            return Err(not_served(context.method, OpenraftVersion::V010));
        }
        let head = SnapshotHead::<C>::decode(&head).map_err(undecodable)?;
        self.check_leader(&context, &head.vote)?;
        self.check_storage()?;

        let claim = head.claim();
        let offset = head.offset;
        let (vote, meta) = head.into_parts();
        if let Some(guard) = &self.guard {
            guard.history(&vote, &mut meta.last_log_id.iter().cloned())?;
        }

        let install = async |snapshot| {
            let snapshot = SnapshotOf::<C, S::Data> { meta, snapshot };
            let response = self
                .raft
                .install_full_snapshot(vote, snapshot)
                .await
                .map_err(|fatal| fatal_refusal(&fatal))?;
            Ok(response.vote)
        };
        self.dispatcher
            .receive(&context, claim, offset, announced, &mut body, install)
            .await
    }

    /// Checks that the leader in `vote` is the peer that sent the message. If a [`RaftGuard`] is
    /// installed, also checks that the guard allows this node to follow that leader.
    fn check_leader(&self, context: &CallContext, vote: &VoteOf<C>) -> Result<(), Refusal> {
        self.dispatcher.check_origin(context, vote)?;
        match &self.guard {
            Some(guard) => guard.leader(vote),
            None => Ok(()),
        }
    }

    /// Works like [`Self::check_leader`] for a heartbeat or an append, and also lets the guard check
    /// the log IDs in the `request`.
    fn check_append(
        &self,
        context: &CallContext,
        request: &AppendEntriesRequest<C>,
    ) -> Result<(), Refusal> {
        self.check_leader(context, &request.vote)?;
        let Some(guard) = &self.guard else {
            return Ok(());
        };
        let mut log_ids = request
            .prev_log_id
            .iter()
            .chain(&request.leader_commit)
            .cloned()
            .chain(request.entries.iter().map(RaftEntry::log_id));
        guard.history(&request.vote, &mut log_ids)
    }

    /// Checks that the [`RaftGuard`], if there is one, allows this node to store more data.
    fn check_storage(&self) -> Result<(), Refusal> {
        match &self.guard {
            Some(guard) => guard.storage(),
            None => Ok(()),
        }
    }
}

fn stopped<C: RaftTypeConfig>(error: RaftError<C>) -> Refusal {
    match error {
        RaftError::APIError(never) => match never {},
        RaftError::Fatal(fatal) => fatal_refusal(&fatal),
    }
}

/// Converts a fatal openraft error to the error response that is sent to the peer. The details of a
/// storage error are only logged locally and are not included.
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
        Box::pin(self.clone().handle_call(context, body))
    }

    fn append_stream(
        &self,
        context: CallContext,
        requests: AppendStreamRequests,
    ) -> Result<AppendStreamReplies, Refusal> {
        if context.method != method::APPEND {
            return Err(not_served(context.method, OpenraftVersion::V010));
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
            log_check: self.log_check.clone(),
            dispatcher: Arc::clone(&self.dispatcher),
            guard: self.guard.clone(),
            listing: self.listing.clone(),
            load: Arc::clone(&self.load),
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

/// A Raft service to which a test can pass snapshot data from any `AsyncRead`, so that the test
/// needs no network connection.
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
