//! Maps transport errors to the error kinds that openraft acts on.
//!
//! openraft looks only at the kind of an error. It backs off after `Unreachable`, retries
//! immediately after `Network` and `Timeout`, and stops the leader after `StorageError`. The
//! `match` expressions here have no wildcards, so a new error variant does not compile until its
//! kind has been chosen.
//!
//! A lost link is reported as `Unreachable`, because there is no link to retry on. A replaced link
//! or a single broken stream is reported as `Network`. A snapshot timeout is reported as
//! `Unreachable`, because openraft would otherwise resend the whole snapshot immediately. A stopped
//! remote Raft is also reported as `Unreachable`, because openraft has no error for that case.

use std::io;
use std::time::Duration;

use super::wire::{OversizedEntry, UnsendableEntry, WireError};
use crate::{CallError, GroupId, LinkEnd, Refusal, RefusalCode};

/// The kind of Raft RPC that is being sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Log replication or a heartbeat.
    Append,
    /// A vote or a pre-vote.
    Vote,
    /// A leadership transfer.
    #[cfg_attr(
        not(feature = "openraft-010"),
        allow(dead_code, reason = "openraft 0.9 has no leadership transfer")
    )]
    TransferLeader,
    /// A snapshot.
    Snapshot,
}

impl Purpose {
    /// Returns the kind of error that openraft receives when an RPC of this kind times out.
    ///
    /// A snapshot timeout is reported as `Unreachable`, which makes openraft back off. After a
    /// `Timeout`, openraft would resend the snapshot immediately and indefinitely.
    const fn after_deadline(self) -> Verdict {
        match self {
            Self::Append | Self::Vote | Self::TransferLeader => Verdict::Timeout,
            Self::Snapshot => Verdict::Unreachable,
        }
    }
}

/// The kind of error that openraft receives, which determines how it reacts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The peer is reported as unreachable, so openraft backs off before it retries.
    Unreachable,
    /// The failure is reported as a network error, so openraft retries immediately.
    Network,
    /// The call timed out, and openraft retries immediately.
    Timeout,
    /// Local storage failed, so openraft stops the leader. Only a snapshot transfer can fail in
    /// this way.
    LocalStorage,
}

/// Returns the kind of error that openraft receives when an RPC fails with the transport error
/// `error`.
pub(crate) const fn verdict(purpose: Purpose, error: &CallError) -> Verdict {
    match error {
        CallError::Cut { end, .. } => match end {
            // There is no link to retry on.
            LinkEnd::Lost => Verdict::Unreachable,
            LinkEnd::Replaced | LinkEnd::StreamOnly => Verdict::Network,
        },
        CallError::Timeout { .. } => purpose.after_deadline(),
        CallError::Refused { refusal, .. } => refused(purpose, refusal),
        // A request that was too large would be too large again.
        CallError::Unreachable { .. } | CallError::TooLarge { .. } => Verdict::Unreachable,
        CallError::Source { .. } => match purpose {
            Purpose::Snapshot => Verdict::LocalStorage,
            // Only snapshots are read from a source. For any other RPC, a source error would not
            // mean that the Raft storage has failed.
            Purpose::Append | Purpose::Vote | Purpose::TransferLeader => Verdict::Unreachable,
        },
    }
}

const fn refused(purpose: Purpose, refusal: &Refusal) -> Verdict {
    match refusal.code {
        RefusalCode::DeadlinePassed => purpose.after_deadline(),
        // The retry starts by asking what the peer already has.
        RefusalCode::NotResumable => Verdict::Network,
        // An immediate retry would fail in the same way, because these conditions need time or
        // intervention to clear. This includes a stopped remote Raft, for which openraft has no
        // error.
        RefusalCode::UnknownGroup
        | RefusalCode::UnknownMethod
        | RefusalCode::Undecodable
        | RefusalCode::TooLarge
        | RefusalCode::Busy
        | RefusalCode::OriginMismatch
        | RefusalCode::OtherOpenraft
        | RefusalCode::HandlerPanicked
        | RefusalCode::Stopped
        | RefusalCode::ShuttingDown
        | RefusalCode::Corrupt
        | RefusalCode::Internal
        | RefusalCode::Application(_) => Verdict::Unreachable,
    }
}

/// The caller, target and group of a call, for use in error messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Route {
    /// The certificate ID of this node.
    pub(crate) own: u64,
    /// The certificate ID of the peer.
    pub(crate) target: u64,
    /// The group that the call belongs to.
    pub(crate) group: GroupId,
}

impl Route {
    /// Creates the error for a message that could not be encoded or decoded.
    pub(crate) fn wire(self, source: impl Into<WireError>) -> RaftCallError {
        RaftCallError::Wire {
            route: self,
            source: source.into(),
        }
    }

    /// Creates the error for an entry that cannot be sent.
    pub(crate) fn unsendable(self, entry: UnsendableEntry) -> RaftCallError {
        match entry {
            UnsendableEntry::TooLarge(entry) => RaftCallError::EntryTooLarge { route: self, entry },
            UnsendableEntry::Undecodable { index, reason } => RaftCallError::EntryUndecodable {
                route: self,
                index,
                reason,
            },
        }
    }
}

/// An error in building or interpreting a Raft message, as opposed to an error in the transport
/// that carries the message.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RaftCallError {
    /// The target of the RPC is not a valid peer. Either it is this node itself, or its Raft ID
    /// does not map to a certificate ID, in which case the message shows the ID 0.
    #[error("node {} is not a valid peer of node {} (group {})", .0.target, .0.own, .0.group)]
    NoPeer(Route),
    /// A log entry is larger than the peer accepts. Replication to that peer is blocked at this
    /// entry.
    #[error(
        "entry {} of group {} has {} bytes, but node {} accepts at most {}",
        .entry.index, .route.group, .entry.size, .route.target, .entry.limit
    )]
    EntryTooLarge { route: Route, entry: OversizedEntry },
    /// The peer would fail to decode a log entry, or would decode it incorrectly. Replication to
    /// that peer is blocked at this entry.
    #[error(
        "entry {index} of group {} cannot be sent to node {}: {reason}",
        .route.group, .route.target
    )]
    EntryUndecodable {
        route: Route,
        index: u64,
        reason: String,
    },
    /// A request could not be encoded, or a response could not be decoded.
    #[error(
        "failed to encode or decode a message of group {} for node {}",
        .route.group, .route.target
    )]
    Wire { route: Route, source: WireError },
    /// The part of the snapshot that the peer had stored differs from the snapshot on this node, so
    /// the peer was told to discard it. `length` is the length of that part in bytes.
    #[error(
        "node {} had a different partial snapshot of group {}: the first {length} bytes do not match",
        .route.target, .route.group
    )]
    PrefixMismatch { route: Route, length: u64 },
    /// A snapshot transfer could not resume, because the peer's partial snapshot changed while this
    /// node was hashing the corresponding part of its own snapshot.
    #[error(
        "node {} no longer offers the same first {length} bytes of the snapshot of group {}",
        .route.target, .route.group
    )]
    OfferChanged { route: Route, length: u64 },
    /// The local snapshot could not be read, and the state machine is replacing it.
    #[error(
        "cannot read the snapshot of group {} for node {}: {reason}",
        .route.group, .route.target
    )]
    SnapshotUnreadable { route: Route, reason: String },
    /// A request waited for a link to the peer, but the peer is still unreachable.
    #[cfg_attr(
        not(feature = "openraft-010"),
        allow(dead_code, reason = "openraft 0.9 requests are never held")
    )]
    #[error(
        "node {} of group {} is still unreachable after {waited:?}",
        .route.target, .route.group
    )]
    StillUnreachable { route: Route, waited: Duration },
    /// The response stream ended before all requests were answered.
    #[error(
        "node {} ended an append session of group {} with requests unanswered",
        .0.target, .0.group
    )]
    SessionEnded(Route),
}

impl RaftCallError {
    /// Returns the kind of error that openraft receives.
    pub(crate) const fn verdict(&self) -> Verdict {
        match self {
            Self::NoPeer(..)
            | Self::EntryTooLarge { .. }
            | Self::EntryUndecodable { .. }
            | Self::Wire { .. }
            | Self::SnapshotUnreadable { .. }
            | Self::StillUnreachable { .. } => Verdict::Unreachable,
            // A snapshot source can be read only once, so openraft must retry. The retry starts by
            // asking what the peer has.
            Self::PrefixMismatch { .. } | Self::OfferChanged { .. } | Self::SessionEnded(..) => {
                Verdict::Network
            }
        }
    }
}

/// Any error with which a Raft RPC can fail.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(crate) enum CallFailure {
    /// A transport error.
    Call(#[from] CallError),
    /// An error in building or interpreting a Raft message.
    Raft(#[from] RaftCallError),
    /// The local snapshot could not be read.
    Unreadable(#[from] io::Error),
}

impl CallFailure {
    /// Returns the kind of error that openraft receives.
    pub(crate) const fn verdict(&self, purpose: Purpose) -> Verdict {
        match self {
            Self::Call(error) => verdict(purpose, error),
            Self::Raft(error) => error.verdict(),
            Self::Unreadable(_) => Verdict::LocalStorage,
        }
    }

    /// Returns the duration of the timeout that caused this failure. Returns zero if the duration
    /// is unknown, for example because the peer refused the request.
    pub(crate) const fn waited(&self) -> Duration {
        match self {
            Self::Call(CallError::Timeout { limit, .. }) => *limit,
            _ => Duration::ZERO,
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
