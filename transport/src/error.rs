//! The errors that a call to a peer can return, classified by what the caller should do next.
//!
//! Each error records the peer, the group and the cause, and the address where that is relevant.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use quicraft_identity::NodeId;

use crate::{GroupId, Refusal};

/// An error from a call to a peer.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// The call was not sent. The peer is down, is unknown or has refused the connection, or the
    /// local send queue for that peer is full. Back off before retrying.
    #[error(
        "node {peer} is unreachable{}{}: {reason}",
        for_group(group),
        at(address)
    )]
    Unreachable {
        /// The peer that was called.
        peer: NodeId,
        /// The group of the call.
        group: GroupId,
        /// The address that was last tried.
        address: Option<SocketAddr>,
        /// The reason the peer is unreachable.
        reason: UnreachableReason,
    },
    /// The link or stream ended after the call was at least partly sent, so the peer may or may not
    /// have run the call. If the call is safe to repeat, check the `end` field to decide whether to
    /// retry immediately or back off.
    #[error(
        "a call{} to node {peer}{} was interrupted ({end}): {reason}",
        for_group(group),
        at(address)
    )]
    Cut {
        /// The peer that was called.
        peer: NodeId,
        /// The group of the call.
        group: GroupId,
        /// The remote address of the link.
        address: Option<SocketAddr>,
        /// Whether the link was lost, the link was replaced, or only the stream ended.
        end: LinkEnd,
        /// A description of the cause.
        reason: String,
    },
    /// The deadline passed. The peer may or may not have run the call.
    #[error(
        "node {peer} did not respond to a call{}{} within {limit:.1?}",
        for_group(group),
        at(address)
    )]
    Timeout {
        /// The peer that was called.
        peer: NodeId,
        /// The group of the call.
        group: GroupId,
        /// The remote address of the link, if there was a link.
        address: Option<SocketAddr>,
        /// How long the call waited.
        limit: Duration,
    },
    /// The peer refused the call. The [code](crate::RefusalCode) indicates whether the call may
    /// have run.
    #[error("node {peer} refused a call{}: {refusal}", for_group(group))]
    Refused {
        /// The peer that was called.
        peer: NodeId,
        /// The group of the call.
        group: GroupId,
        /// The peer's refusal.
        refusal: Refusal,
    },
    /// The body exceeds the frame size limit, so nothing was sent. The caller must split it.
    #[error("a body of {size} bytes for node {peer}, group {group}, is over the limit of {limit}")]
    TooLarge {
        /// The peer that was called.
        peer: NodeId,
        /// The group of the call.
        group: GroupId,
        /// The size of the body in bytes.
        size: usize,
        /// The maximum size in bytes.
        limit: usize,
    },
    /// The data for a snapshot transfer could not be read locally. The failure was not caused by
    /// the peer.
    #[error("the source of a transfer to node {peer}, group {group}, could not be read: {reason}")]
    Source {
        /// The peer that the transfer was addressed to.
        peer: NodeId,
        /// The group of the transfer.
        group: GroupId,
        /// The error from reading the source.
        reason: String,
    },
}

/// The lowest of the group IDs that address a service of the node itself.
const SERVICE_IDS_FROM: u64 = u64::MAX - 15;

/// Names the group of a call, unless its ID would mean nothing to an operator.
pub(crate) fn for_group(group: &GroupId) -> String {
    if group.get() >= SERVICE_IDS_FROM {
        return String::new();
    }
    format!(" for group {group}")
}

/// The way in which a call in flight was interrupted. In every case the peer may have run the call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum LinkEnd {
    /// The link was lost, and no other connection replaced it. The peer shut down, refused the
    /// connection or reset it, or the connection timed out. Retries fail until the peer is
    /// reconnected, so back off.
    Lost,
    /// A newer connection replaced the link, or the link was closed gracefully because it was idle.
    /// The peer is healthy, so retry immediately.
    Replaced,
    /// Only the call's stream ended, and the link is still up. Retry immediately.
    StreamOnly,
}

impl fmt::Display for LinkEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Lost => "the link is lost",
            Self::Replaced => "the link was replaced",
            Self::StreamOnly => "only the stream ended",
        })
    }
}

/// The reason a call could not be sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UnreachableReason {
    /// The peer is not in the roster. This variant is currently unused. A peer that the roster does
    /// not admit is reported as [`Down`](UnreachableReason::Down) instead, with the reason in the
    /// message.
    #[error("it is not in the roster")]
    Unknown,
    /// There is no link to the peer, so the call failed without waiting. This happens if the next
    /// dial is not due yet, the peer sent a fatal close code, the peer is shutting down, or the
    /// roster does not admit the peer.
    #[error("the link is down: {0}")]
    Down(String),
    /// No link was established before the deadline of the call.
    #[error("no link was established before the deadline")]
    Dialling,
    /// This node has reached a limit on queued or in-flight traffic for the call's lane.
    #[error("the {lane} lane is full ({limit} {unit})")]
    LaneFull {
        /// The lane's name.
        lane: &'static str,
        /// The limit that was reached.
        limit: usize,
        /// The unit in which `limit` is measured, such as "bytes" or "calls".
        unit: &'static str,
    },
    /// The peer was suspended by `suspend_peer`. This variant is currently unused: a suspended peer
    /// is reported as [`Down`](UnreachableReason::Down).
    #[error("the peer is suspended")]
    Suspended,
    /// This transport is shutting down.
    #[error("this transport is shutting down")]
    ShuttingDown,
    /// The call is addressed to the local node.
    #[error("it is the local node")]
    Myself,
}

fn at(address: &Option<SocketAddr>) -> String {
    address.map_or_else(String::new, |address| format!(" at {address}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_names_the_group_the_node_and_the_address() {
        let peer = NodeId::new(2).unwrap();
        let group = GroupId::new(3);
        let cut = |address, end| {
            let reason = "reset".to_owned();
            let cut = CallError::Cut {
                peer,
                group,
                address,
                end,
                reason,
            };
            cut.to_string()
        };
        let known = Some(SocketAddr::from(([10, 0, 0, 2], 7_000)));
        for (address, end, text) in [
            (
                known,
                LinkEnd::Lost,
                " at 10.0.0.2:7000 was interrupted (the link is lost)",
            ),
            (
                None,
                LinkEnd::Replaced,
                " was interrupted (the link was replaced)",
            ),
            (
                None,
                LinkEnd::StreamOnly,
                " was interrupted (only the stream ended)",
            ),
        ] {
            let expected = format!("a call for group 3 to node 2{text}: reset");
            assert_eq!(cut(address, end), expected);
        }
    }
}
