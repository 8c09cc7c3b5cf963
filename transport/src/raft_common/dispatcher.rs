//! Request handling that both openraft versions share. It verifies the sender of a message,
//! receives snapshots, and builds the refusals (error responses) that are sent to peers.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use tokio::io::AsyncRead;

use super::codec::in_full;
use super::host_value::EntryDecoder;
use super::node_ids::NodeIds;
use super::openraft_version::{OpenraftVersion, RaftTypes};
use super::snapshot::{Claim, ReceiveError, SnapshotIo, SnapshotKeeper, Spawn};
use super::snapshot_watch::{EventSink, SnapshotWatch, TransferInfo};
use super::wire::{
    SnapshotOfferReply, SnapshotOfferRequest, SnapshotReply, WireError, encode, transfer_length,
};
use crate::service::CallContext;
use crate::{Event, GroupId, NodeId, Refusal, RefusalCode, SnapshotDirection, TransportHandle};

/// The part of a group's Raft service that does not depend on the openraft version. It verifies the
/// sender of each message and receives snapshots.
pub(crate) struct Dispatcher<C: RaftTypes, S: SnapshotIo> {
    pub(crate) ids: NodeIds<C::NodeId>,
    /// The result of comparing the node ID of the `Raft` with this node's certificate. If the IDs
    /// differ, this holds the error with which every message is refused.
    identity: Result<(), Refusal>,
    snapshots: Arc<SnapshotKeeper<C, S>>,
    raise: EventSink,
    /// Returns whether a node has a lower application release than this one.
    runs_earlier_release: Box<dyn Fn(NodeId) -> bool + Send + Sync>,
}

impl<C: RaftTypes, S: SnapshotIo> Dispatcher<C, S> {
    /// Creates a dispatcher for `group` on this transport. `raft` is the node ID with which the
    /// group's `Raft` was created.
    pub(crate) fn new(
        handle: &TransportHandle,
        group: GroupId,
        raft: &C::NodeId,
        snapshots: S,
        ids: NodeIds<C::NodeId>,
    ) -> Self {
        let identity = check_raft_id(handle, group, ids.number(raft));
        let raise = Arc::new({
            let handle = handle.clone();
            move |event| handle.raise(event)
        });
        let runs_earlier_release = Box::new({
            let handle = handle.clone();
            move |node| handle.peer(node).runs_earlier_release()
        });

        Self {
            identity,
            runs_earlier_release,
            ..Self::with_parts(ids, group, snapshots, raise, spawn_on(handle))
        }
    }

    /// Creates a dispatcher that raises events through `raise` and spawns tasks through `spawn`, so
    /// that it needs no transport.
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
            runs_earlier_release: Box::new(|_| false),
        }
    }

    /// Returns the decoder for the entries of an append stream.
    pub(crate) fn decoder(&self, context: &CallContext) -> EntryDecoder {
        EntryDecoder {
            refuses_ignored_data: !(self.runs_earlier_release)(context.from.node()),
        }
    }

    /// Protocol rule R13: checks that the node ID in `vote` belongs to the authenticated peer that
    /// sent the message.
    pub(crate) fn check_origin(
        &self,
        context: &CallContext,
        vote: &C::Vote,
    ) -> Result<(), Refusal> {
        self.identity.clone()?;

        let peer = context.from.node();
        let named = C::certificate_id(vote, &self.ids);
        if named == peer.get() {
            return Ok(());
        }
        // No certificate has the ID 0, which stands for a Raft ID that the mapping lacks.
        let is_unmapped = named == 0;
        if is_unmapped && !self.ids.is_fixed() {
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

    /// Builds the error response for an append request that could not be decoded. If a log entry
    /// caused the error, this also raises an event to notify the application.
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

    /// Protocol rule R14: responds to a leader that asks how much of a snapshot this node has
    /// stored. If `applied` is `true`, the response says that this node has already applied
    /// everything in the snapshot.
    pub(crate) async fn offer(
        &self,
        context: &CallContext,
        request: SnapshotOfferRequest<C>,
        applied: bool,
    ) -> Result<Bytes, Refusal> {
        let reply = if applied {
            SnapshotOfferReply::Applied(request.vote)
        } else {
            let offer = self
                .snapshots
                .offer(request.claim(), request.discard)
                .await
                .map_err(|error| self.not_received(context, error))?;
            match offer {
                Some(offer) => SnapshotOfferReply::Kept(offer),
                None => SnapshotOfferReply::Nothing,
            }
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
        let leader = claim.leader.clone();
        let length = claim.length;
        if transfer_length(length, offset) != Some(announced) {
            let text = format!(
                "transfer length {announced} does not match a {length}-byte snapshot \
                 starting at offset {offset}"
            );
            return Err(Refusal::new(RefusalCode::Corrupt, text));
        }

        let transfer = self
            .snapshots
            .begin(claim, offset)
            .await
            .map_err(|error| self.not_received(context, error))?;
        let info = TransferInfo {
            peer: context.from.node(),
            group: context.group,
            direction: SnapshotDirection::Received,
            offset,
            length,
        };
        let mut watch = SnapshotWatch::begin(info, Arc::clone(&self.raise));
        let received = transfer.receive(&mut watch.count_reads(body)).await;
        let data = match received {
            Ok(data) => data,
            Err(error) => {
                watch.failed(&error);
                return Err(self.not_received(context, error));
            }
        };

        let vote = install(data).await?;
        // The stored copy is no longer needed for crash recovery.
        self.snapshots.installed();
        // If openraft accepted the snapshot, it also adopted the leader's vote.
        let is_installed = C::is_leader(&vote) && C::leader(&vote) == leader;
        watch.finished(is_installed);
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

/// Returns a function for spawning tasks that are cancelled when the transport stops.
pub(crate) fn spawn_on(handle: &TransportHandle) -> Spawn {
    let handle = handle.clone();
    Arc::new(move |task| handle.spawn(task))
}

/// Checks that `raft`, the node ID with which a `Raft` was created, is the ID in this node's
/// certificate.
///
/// If the IDs differ, returns the error with which every message must be refused. The `Raft` would
/// otherwise vote and store entries under a different ID than its peers expect.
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

/// Builds the error response for a message that is malformed, or that no correct node would send.
#[expect(clippy::needless_pass_by_value, reason = "passed to `map_err`")]
pub(crate) fn undecodable(error: WireError) -> Refusal {
    Refusal::new(RefusalCode::Undecodable, in_full(&error))
}

/// Builds the response that tells a peer about an internal error on this node.
pub(crate) fn internal(error: impl fmt::Display) -> Refusal {
    Refusal::new(RefusalCode::Internal, error.to_string())
}

/// Protocol rule R17: builds the error response for a request with an unsupported method number.
/// The method either is not a Raft method or belongs to the other openraft version.
pub(crate) fn not_served(method: u16, ours: OpenraftVersion) -> Refusal {
    match OpenraftVersion::of(method) {
        Some(theirs) if theirs != ours => Refusal::new(
            RefusalCode::OtherOpenraft,
            format!(
                "the group runs on openraft {ours} here, but the message is for openraft {theirs}: \
                 all nodes of a group must use the same version"
            ),
        ),
        Some(_) | None => Refusal::new(
            RefusalCode::UnknownMethod,
            format!("method {method} is not a Raft method"),
        ),
    }
}
