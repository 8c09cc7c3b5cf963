//! Request handling shared by both openraft versions, which checks the sender, receives snapshots
//! and builds refusals.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use tokio::io::AsyncRead;

use super::codec::in_full;
use super::line::{Line, RaftTypes};
use super::node_ids::NodeIds;
use super::snapshot::{Claim, ReceiveError, SnapshotIo, SnapshotKeeper, Spawn};
use super::snapshot_watch::{EventSink, SnapshotWatch, Watched};
use super::wire::{
    SnapshotOfferReply, SnapshotOfferRequest, SnapshotReply, WireError, encode, transfer_length,
};
use crate::service::CallContext;
use crate::{Event, GroupId, Refusal, RefusalCode, SnapshotDirection, TransportHandle};

/// The state of a group's service other than its `Raft`.
pub(crate) struct Dispatcher<C: RaftTypes, S: SnapshotIo> {
    pub(crate) ids: NodeIds<C::NodeId>,
    /// The refusal for every message, if the `Raft`'s node ID does not match this node's
    /// certificate.
    identity: Result<(), Refusal>,
    snapshots: Arc<SnapshotKeeper<C, S>>,
    raise: EventSink,
}

impl<C: RaftTypes, S: SnapshotIo> Dispatcher<C, S> {
    /// Creates a dispatcher for a `Raft` on this transport whose node ID is `raft`.
    pub(crate) fn new(
        handle: &TransportHandle,
        group: GroupId,
        raft: &C::NodeId,
        snapshots: S,
        ids: NodeIds<C::NodeId>,
    ) -> Self {
        let identity = check_raft_id(handle, group, ids.number(raft));
        let raising = handle.clone();
        let raise = Arc::new(move |event| raising.raise(event));
        Self {
            identity,
            ..Self::with_parts(ids, group, snapshots, raise, spawn_on(handle))
        }
    }

    /// Creates a dispatcher with its own event sink and task spawner.
    pub(crate) fn with_parts(
        ids: NodeIds<C::NodeId>,
        group: GroupId,
        snapshots: S,
        raise: EventSink,
        spawn: Spawn,
    ) -> Self {
        Self {
            ids,
            identity: Ok(()),
            snapshots: SnapshotKeeper::new(group, snapshots, spawn),
            raise,
        }
    }

    /// Protocol rule R13: checks that the sender is the node that `vote` names.
    pub(crate) fn check_origin(
        &self,
        context: &CallContext,
        vote: &C::Vote,
    ) -> Result<(), Refusal> {
        self.identity.clone()?;
        let (peer, named) = (context.from.node(), C::named(vote, &self.ids));
        if named == peer.get() {
            return Ok(());
        }
        if named == 0 && !self.ids.is_fixed() {
            let text =
                format!("the Raft ID that node {peer} uses is not in this node's `NodeIds` yet");
            return Err(Refusal::new(RefusalCode::Busy, text));
        }
        (self.raise)(Event::OriginMismatch {
            peer,
            group: context.group,
            named,
        });
        let text = format!("the message claims to be from node {named}, but node {peer} sent it");
        Err(Refusal::new(RefusalCode::OriginMismatch, text))
    }

    /// Builds the refusal for an undecodable append. If an entry caused the error, also notifies
    /// the application.
    pub(crate) fn undecodable_append(&self, context: &CallContext, error: WireError) -> Refusal {
        let index = match error {
            WireError::Entry { index, .. } => Some(index),
            _ => None,
        };
        let refusal = undecodable(error);
        if let Some(index) = index {
            (self.raise)(Event::EntryUndecodable {
                peer: context.from.node(),
                group: context.group,
                index,
                sent: false,
                reason: refusal.text.clone(),
            });
        }
        refusal
    }

    /// Protocol rule R14: reports how much of a snapshot is stored here, or that its contents are
    /// already `applied`.
    pub(crate) async fn offer(
        &self,
        context: &CallContext,
        request: SnapshotOfferRequest<C>,
        applied: bool,
    ) -> Result<Bytes, Refusal> {
        let reply = if applied {
            SnapshotOfferReply::Applied(request.vote)
        } else {
            let offer = self.snapshots.offer(request.claim(), request.discard).await;
            let offer = offer.map_err(|error| self.not_received(context, error))?;
            offer.map_or(SnapshotOfferReply::Nothing, SnapshotOfferReply::Kept)
        };
        reply.encode().map_err(internal)
    }

    /// Protocol rule R11: receives a snapshot starting at `offset`. `install` passes the data to
    /// the `Raft` and returns the resulting vote.
    pub(crate) async fn receive<F>(
        &self,
        context: &CallContext,
        claim: Claim<C>,
        offset: u64,
        announced: u64,
        body: &mut (impl AsyncRead + Unpin + Send),
        install: impl FnOnce(S::Data) -> F,
    ) -> Result<Bytes, Refusal>
    where
        F: Future<Output = Result<C::Vote, Refusal>>,
    {
        let (leader, length) = (claim.leader.clone(), claim.length);
        if transfer_length(length, offset) != Some(announced) {
            let text = format!(
                "transfer length {announced} does not match a {length}-byte snapshot \
                 starting at offset {offset}"
            );
            return Err(Refusal::new(RefusalCode::Corrupt, text));
        }
        let not_received = |error| self.not_received(context, error);
        let transfer = self.snapshots.begin(claim, offset).await;
        let transfer = transfer.map_err(not_received)?;
        let what = Watched {
            peer: context.from.node(),
            group: context.group,
            direction: SnapshotDirection::Received,
            offset,
            length,
        };
        let mut watch = SnapshotWatch::begin(what, Arc::clone(&self.raise));
        let received = transfer.receive(&mut watch.reads(body)).await;
        let data = match received {
            Ok(data) => data,
            Err(error) => {
                watch.failed(&error);
                return Err(not_received(error));
            }
        };
        let vote = install(data).await?;
        // The stored copy is no longer needed for crash recovery.
        self.snapshots.installed();
        // If openraft accepted the snapshot, it also adopted the leader's vote.
        watch.answered(C::is_leader(&vote) && C::leader(&vote) == leader);
        encode(&SnapshotReply::<C> { vote }).map_err(internal)
    }

    fn not_received(&self, context: &CallContext, error: ReceiveError) -> Refusal {
        let code = match &error {
            ReceiveError::Short { .. } | ReceiveError::WrongHash { .. } => RefusalCode::Corrupt,
            ReceiveError::Store(source) => {
                // Log the details locally, so that the peer does not see file paths.
                tracing::error!(
                    target: "quicraft::snapshot",
                    error = %source, "failed to store a snapshot"
                );
                return internal(format_args!(
                    "the snapshot could not be stored: {}",
                    source.kind()
                ));
            }
            ReceiveError::Panicked => {
                (self.raise)(Event::HandlerPanicked {
                    peer: context.from.node(),
                    group: context.group,
                });
                RefusalCode::HandlerPanicked
            }
            ReceiveError::NotKept { .. } => RefusalCode::NotResumable,
            ReceiveError::Outranked | ReceiveError::Superseded | ReceiveError::Busy => {
                RefusalCode::Busy
            }
            ReceiveError::Stopped => RefusalCode::ShuttingDown,
        };
        Refusal::new(code, error.to_string())
    }
}

/// Returns a spawner whose tasks end with the transport.
pub(crate) fn spawn_on(handle: &TransportHandle) -> Spawn {
    let handle = handle.clone();
    Arc::new(move |task| handle.spawn(task))
}

/// Checks that a `Raft` was created with this node's ID.
///
/// On a mismatch, returns the refusal to send for every message. The `Raft` would otherwise vote
/// and store entries as a different node than its peers assume.
fn check_raft_id(handle: &TransportHandle, group: GroupId, raft: u64) -> Result<(), Refusal> {
    let node = handle.node_id();
    if raft == node.get() {
        return Ok(());
    }
    handle.raise(Event::RaftIdMismatch { group, raft, node });
    let text =
        format!("the Raft was created as node {raft}, but the certificate is for node {node}");
    Err(Refusal::new(RefusalCode::Internal, text))
}

/// Builds the refusal for a malformed or implausible message.
#[expect(clippy::needless_pass_by_value, reason = "passed to `map_err`")]
pub(crate) fn undecodable(error: WireError) -> Refusal {
    Refusal::new(RefusalCode::Undecodable, in_full(&error))
}

/// Builds the refusal for an internal error on this node.
pub(crate) fn internal(error: impl fmt::Display) -> Refusal {
    Refusal::new(RefusalCode::Internal, error.to_string())
}

/// Protocol rule R17: builds the refusal for a method that is not a Raft method or belongs to the
/// other openraft version.
pub(crate) fn not_served(method: u16, here: Line) -> Refusal {
    match Line::of(method) {
        Some(there) if there != here => Refusal::new(
            RefusalCode::OtherOpenraft,
            format!(
                "the group runs on openraft {here} here, but the message is for openraft {there}: \
                 all nodes of a group must use the same version"
            ),
        ),
        Some(_) | None => Refusal::new(
            RefusalCode::UnknownMethod,
            format!("method {method} is not a Raft method"),
        ),
    }
}
