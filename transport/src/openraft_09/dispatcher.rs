//! Handles incoming Raft messages by passing them to the group's openraft 0.9 `Raft`.
//!
//! Like the dispatcher for openraft 0.10, this module performs the last checks before openraft sees
//! a message. The message must decode, and it must be a message that a correct node could send. The
//! node ID in its vote must belong to the peer that was authenticated in the handshake.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::{BoxFuture, Shared};
use openraft09::error::{Fatal, RaftError};
use openraft09::{NodeId, Raft, RaftTypeConfig, Snapshot};
use tokio::io::AsyncRead;

use super::restart;
use super::wire::{
    AppendRange, AppendReply, Ids, SnapshotHead, SnapshotOfferRequest, VoteReply, VoteRequestBody,
    decode_append, method,
};
use crate::link::SnapshotStreamBody;
use crate::raft_common::dispatcher::{Dispatcher, internal, not_served, undecodable};
use crate::raft_common::node_ids::NodeIds;
use crate::raft_common::offload;
use crate::raft_common::openraft_version::OpenraftVersion;
use crate::raft_common::snapshot::SnapshotIo;
use crate::raft_common::wire::encode;
use crate::service::{AppendStreamReplies, AppendStreamRequests, CallContext, Service};
use crate::{AlreadyRegistered, GroupId, Refusal, RefusalCode, Registration, TransportHandle};

/// Registers `raft` to handle incoming RPCs for `group` on this transport.
///
/// Call this right after `Raft::new`, because the node may start campaigning from then on. Groups
/// with different type configs, and groups on openraft 0.10, can share a transport.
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
/// [`TransportHandle::forget_log`]. If `raft` has resumed leading after a restart, it steps down,
/// because its reads could miss acknowledged writes.
///
/// Incoming snapshots are written to a sink created by `snapshots`. The state machine's
/// `begin_receiving_snapshot` is only called if `snapshots` is a
/// [`StateMachineSnapshots`](super::StateMachineSnapshots).
///
/// # Errors
///
/// Fails if a service is already registered for `group`.
pub fn serve<C, S>(
    handle: &TransportHandle,
    group: GroupId,
    raft: Raft<C>,
    snapshots: S,
) -> Result<Registration, AlreadyRegistered>
where
    C: RaftTypeConfig<NodeId = u64>,
    S: SnapshotIo<Data = C::SnapshotData>,
{
    serve_with_ids(handle, group, raft, snapshots, NodeIds::same())
}

/// Registers `raft` like [`serve`], for an application whose node IDs differ from those in the
/// certificates. Pass the same `ids` as to [`RaftFactory::with_ids`](super::RaftFactory::with_ids).
///
/// # Errors
///
/// Fails if a service is already registered for `group`.
pub fn serve_with_ids<C, S>(
    handle: &TransportHandle,
    group: GroupId,
    raft: Raft<C>,
    snapshots: S,
    ids: NodeIds<C::NodeId>,
) -> Result<Registration, AlreadyRegistered>
where
    C: RaftTypeConfig,
    S: SnapshotIo<Data = C::SnapshotData>,
{
    let service = RaftService::with_ids(handle, group, raft, snapshots, ids);
    handle.register(group, Arc::new(service))
}

/// A [`Service`] that passes incoming RPCs to one group's `Raft`.
///
/// Appends arrive on append streams, snapshots on snapshot streams, and all other RPCs as calls.
pub(crate) struct RaftService<C: RaftTypeConfig, S: SnapshotIo> {
    raft: Raft<C>,
    dispatcher: Arc<Dispatcher<Ids<C::NodeId>, S>>,
    /// Completes once `raft` may vote, or has been shut down.
    checked: Shared<BoxFuture<'static, ()>>,
}

impl<C, S> RaftService<C, S>
where
    C: RaftTypeConfig,
    S: SnapshotIo<Data = C::SnapshotData>,
{
    /// Creates a service for an application whose node IDs differ from those in the certificates.
    pub(crate) fn with_ids(
        handle: &TransportHandle,
        group: GroupId,
        raft: Raft<C>,
        snapshots: S,
        ids: NodeIds<C::NodeId>,
    ) -> Self {
        let id = raft.metrics().borrow().id.clone();
        let dispatcher = Arc::new(Dispatcher::new(handle, group, &id, snapshots, ids));
        Self {
            checked: restart::check(handle, group, &raft),
            raft,
            dispatcher,
        }
    }

    async fn handle_call(self, context: CallContext, body: Bytes) -> Result<Bytes, Refusal> {
        match context.method {
            method::HEARTBEAT => self.append(&context, body).await,
            method::VOTE => self.vote(&context, &body).await,
            method::SNAPSHOT_OFFER => self.snapshot_offer(&context, &body).await,
            unknown => Err(not_served(unknown, OpenraftVersion::V09)),
        }
    }

    /// Protocol rule R18: handles an append, with or without entries.
    async fn append(&self, context: &CallContext, body: Bytes) -> Result<Bytes, Refusal> {
        let decoder = self.dispatcher.decoder(context);
        let request = offload::decode(body, move |body| decode_append::<C>(body, decoder))
            .await
            .map_err(|error| self.dispatcher.undecodable_append(context, error))?;
        self.dispatcher.check_origin(context, &request.vote)?;

        let range = AppendRange::of(&request);
        let response = self.raft.append_entries(request).await.map_err(stopped)?;
        AppendReply::new(response, range).encode().map_err(internal)
    }

    async fn vote(&self, context: &CallContext, body: &[u8]) -> Result<Bytes, Refusal> {
        let request = VoteRequestBody::decode(body).map_err(undecodable)?;
        self.dispatcher.check_origin(context, &request.vote)?;
        self.checked.clone().await;
        let response = self.raft.vote(request).await.map_err(stopped)?;
        encode(&VoteReply::from(response)).map_err(internal)
    }

    /// Protocol rule R14: reports how much of a snapshot this node already has.
    async fn snapshot_offer(&self, context: &CallContext, body: &[u8]) -> Result<Bytes, Refusal> {
        let request = SnapshotOfferRequest::<C::NodeId>::decode(body).map_err(undecodable)?;
        self.dispatcher.check_origin(context, &request.vote)?;
        let applied = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow();
            request.is_applied(&metrics.vote, &metrics.last_applied)
        };
        self.dispatcher.offer(context, request, applied).await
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
            return Err(not_served(context.method, OpenraftVersion::V09));
        }
        let head = SnapshotHead::<C::NodeId, C::Node>::decode(&head).map_err(undecodable)?;
        self.dispatcher.check_origin(&context, &head.vote)?;

        let claim = head.claim();
        let offset = head.offset;
        let (vote, meta) = head.into_parts();
        let install = async |data| {
            let snapshot = Snapshot {
                meta,
                snapshot: Box::new(data),
            };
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
}

fn stopped<I: NodeId>(error: RaftError<I>) -> Refusal {
    match error {
        RaftError::APIError(never) => match never {},
        RaftError::Fatal(fatal) => fatal_refusal(&fatal),
    }
}

/// Converts a fatal openraft error to the error response that is sent to the peer. The details of a
/// storage error are only logged locally and are not included.
fn fatal_refusal<I: NodeId>(fatal: &Fatal<I>) -> Refusal {
    let text = match fatal {
        Fatal::StorageError(_) => "the group has stopped: its storage failed",
        Fatal::Panicked => "the group has stopped: it panicked",
        Fatal::Stopped => "the group was shut down",
    };
    Refusal::new(RefusalCode::Stopped, text)
}

impl<C, S> Service for RaftService<C, S>
where
    C: RaftTypeConfig,
    S: SnapshotIo<Data = C::SnapshotData>,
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
            return Err(not_served(context.method, OpenraftVersion::V09));
        }
        let service = self.clone();
        let replies = requests.then(move |body| {
            let service = service.clone();
            let context = context.clone();
            async move { service.append(&context, body).await }
        });
        Ok(Box::pin(replies))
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

impl<C: RaftTypeConfig, S: SnapshotIo> Clone for RaftService<C, S> {
    fn clone(&self) -> Self {
        Self {
            raft: self.raft.clone(),
            dispatcher: Arc::clone(&self.dispatcher),
            checked: self.checked.clone(),
        }
    }
}

impl<C: RaftTypeConfig, S: SnapshotIo> fmt::Debug for RaftService<C, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RaftService")
    }
}
