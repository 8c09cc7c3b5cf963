//! Maps transport errors to the error kinds that openraft acts on.
//!
//! openraft looks only at the kind. It backs off after `Unreachable`, retries immediately after
//! `Network` and `Timeout`, and stops the leader after `StorageError`. The matches here have no
//! wildcards, so a new variant does not compile until its kind has been chosen.
//!
//! A lost link is `Unreachable`, because there is no link to retry on. A replaced link or a single
//! broken stream is `Network`. A snapshot timeout is `Unreachable`, because openraft would
//! otherwise resend the whole snapshot immediately. A stopped remote Raft is also `Unreachable`,
//! because openraft has no error for that case.

use std::io;
use std::time::Duration;

use super::wire::{OversizedEntry, UnsendableEntry, WireError};
use crate::{CallError, GroupId, LinkEnd, Refusal, RefusalCode};

/// The kind of RPC that a call was made for.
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
    /// Returns the verdict for a call whose deadline has passed. openraft would resend a timed-out
    /// snapshot immediately and indefinitely, so for snapshots it must back off instead.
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
    /// openraft backs off before retrying.
    Unreachable,
    /// openraft retries immediately.
    Network,
    /// The call timed out, and openraft retries immediately.
    Timeout,
    /// Local storage failed, and openraft stops the leader. Only snapshots can report this.
    LocalStorage,
}

/// Returns the verdict for a transport error.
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
            // Only snapshots have a source. If another RPC had one, it would not be the Raft
            // storage.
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
    /// This node.
    pub(crate) own: u64,
    /// The peer.
    pub(crate) target: u64,
    /// The group.
    pub(crate) group: GroupId,
}

impl Route {
    /// Creates the error for a message that could not be encoded or decoded.
    pub(crate) fn wire(self, source: impl Into<WireError>) -> RaftCallError {
        RaftCallError::Wire(self, source.into())
    }

    /// Creates the error for an entry that cannot be sent.
    pub(crate) fn unsendable(self, entry: UnsendableEntry) -> RaftCallError {
        match entry {
            UnsendableEntry::TooLarge(entry) => RaftCallError::EntryTooLarge(self, entry),
            UnsendableEntry::Undecodable { index, reason } => {
                RaftCallError::EntryUndecodable(self, index, reason)
            }
        }
    }
}

/// A failure at the Raft message level, as opposed to a transport error.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RaftCallError {
    /// openraft tried to call this node itself, or a node that has no certificate ID (shown as 0).
    #[error("node {} is not a valid peer of node {} (group {})", .0.target, .0.own, .0.group)]
    NoPeer(Route),
    /// A log entry is too large for the peer, so replication cannot get past it.
    #[error(
        "entry {} of group {} has {} bytes, but node {} accepts at most {}",
        .1.index, .0.group, .1.size, .0.target, .1.limit
    )]
    EntryTooLarge(Route, OversizedEntry),
    /// The peer would fail to decode the entry at this index, or decode it incorrectly, so
    /// replication cannot get past it.
    #[error("entry {} of group {} cannot be sent to node {}: {}", .1, .0.group, .0.target, .2)]
    EntryUndecodable(Route, u64, String),
    /// A request could not be encoded, or a response could not be decoded.
    #[error("failed to encode or decode a message of group {} for node {}", .0.group, .0.target)]
    Wire(Route, #[source] WireError),
    /// The peer's partial snapshot, of the given length in bytes, differs from ours. The peer was
    /// told to discard it.
    #[error(
        "node {} had a different partial snapshot of group {}: the first {} bytes do not match",
        .0.target, .0.group, .1
    )]
    OtherBytes(Route, u64),
    /// The peer's offer changed while this node was hashing the offered prefix.
    #[error(
        "node {} no longer offers the same first {} bytes of the snapshot of group {}",
        .0.target, .1, .0.group
    )]
    OtherPart(Route, u64),
    /// There is still no link to the peer after a request was held for the given time.
    #[cfg_attr(
        not(feature = "openraft-010"),
        allow(dead_code, reason = "openraft 0.9 requests are never held")
    )]
    #[error("node {} of group {} is still unreachable after {:?}", .0.target, .0.group, .1)]
    StillAway(Route, Duration),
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
            | Self::EntryTooLarge(..)
            | Self::EntryUndecodable(..)
            | Self::Wire(..)
            | Self::StillAway(..) => Verdict::Unreachable,
            // A snapshot source can be read only once, so openraft must retry. The retry starts by
            // asking what the peer has.
            Self::OtherBytes(..) | Self::OtherPart(..) | Self::SessionEnded(..) => Verdict::Network,
        }
    }
}

/// Any failure of an RPC made for openraft.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(crate) enum CallFailure {
    /// A transport error.
    Call(#[from] CallError),
    /// An error at the Raft message level.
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

    /// Returns the timeout that expired, or zero if it is unknown, as it is for a refusal.
    pub(crate) const fn waited(&self) -> Duration {
        match self {
            Self::Call(CallError::Timeout { limit, .. }) => *limit,
            _ => Duration::ZERO,
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
