//! The close codes of a link: what each code means, its number on the wire, and how the dialling
//! node reacts to it.
//!
//! The numbers are QUIC application close codes (PROTOCOL.md, C clauses). Each code is specific, so
//! that operators on both sides can see why a link was closed. The text sent with a code reveals no
//! further details. Only these codes can be treated as fatal, because anyone on the network path
//! can forge a TLS alert or a QUIC transport error.
//!
//! A code is never fatal if dialling a wrong address could cause it. Addresses get reused and DNS
//! lags, so the next lookup may already lead to the right node.

use std::fmt;

use quinn::VarInt;

/// Describes how the dialling node reacts when a connection is refused or a link is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum CloseClass {
    /// Dial again with the ordinary backoff.
    Retry,
    /// Dial again after the delay that the peer requested.
    RetryAfter,
    /// Dial the peer only rarely from now on (the peer is "parked"). A dial cannot succeed until an
    /// operator fixes the cause.
    Fatal,
}

macro_rules! close_codes {
    ($($(#[$doc:meta])* $name:ident = $number:literal, $class:ident, $label:literal;)*) => {
        /// The reason one side closed a link or refused a connection.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum CloseCode {
            $($(#[$doc])* $name,)*
        }

        impl CloseCode {
            /// All codes, in numerical order.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            /// Returns the code's number on the wire.
            pub const fn to_wire(self) -> u32 {
                match self { $(Self::$name => $number,)* }
            }

            /// Returns the code with the given number, or `None` if the number is unknown.
            pub const fn from_wire(number: u64) -> Option<Self> {
                match number { $($number => Some(Self::$name),)* _ => None }
            }

            /// Returns how the dialer reacts to this code.
            pub const fn class(self) -> CloseClass {
                match self { $(Self::$name => CloseClass::$class,)* }
            }

            /// Returns the name used in logs, metrics and documentation.
            pub const fn label(self) -> &'static str {
                match self { $(Self::$name => $label,)* }
            }
        }
    };
}

close_codes! {
    /// The process or the transport is shutting down gracefully.
    Shutdown = 0x100, Retry, "SHUTDOWN";
    /// Another connection between the same two processes takes priority over this connection.
    Superseded = 0x101, Retry, "SUPERSEDED";
    /// This node did not respond to a liveness probe, so the peer replaced it with a newer process
    /// that has the same node ID.
    Replaced = 0x102, Fatal, "REPLACED";
    /// The connection was replaced and has finished draining.
    Retired = 0x103, Retry, "RETIRED";
    /// The link was unused for longer than `idle_link_timeout`.
    Idle = 0x104, Retry, "IDLE";
    /// An operator has suspended the peer.
    Suspended = 0x105, RetryAfter, "SUSPENDED";
    /// A handshake message could not be decoded.
    BadHello = 0x110, Fatal, "BAD_HELLO";
    /// A handshake message did not arrive in time.
    HelloTimeout = 0x111, Retry, "HELLO_TIMEOUT";
    /// The two nodes have no protocol version in common, or none that the cluster still allows.
    VersionMismatch = 0x112, Fatal, "VERSION_MISMATCH";
    /// The peer belongs to a cluster with a different name, or to a separately bootstrapped cluster
    /// with the same name.
    WrongCluster = 0x113, RetryAfter, "WRONG_CLUSTER";
    /// The node that answered is not the node that was dialled.
    WrongTarget = 0x114, RetryAfter, "WRONG_TARGET";
    /// The node ID in the handshake does not match the certificate.
    IdMismatch = 0x115, Fatal, "ID_MISMATCH";
    /// The two nodes use different codecs.
    CodecMismatch = 0x116, Fatal, "CODEC_MISMATCH";
    /// The two nodes use different versions of the Raft message format.
    RaftWireMismatch = 0x117, Fatal, "RAFT_WIRE_MISMATCH";
    /// This node is not in the peer's roster, possibly because it has not been added yet.
    NotMember = 0x120, RetryAfter, "NOT_MEMBER";
    /// This node was removed from the cluster.
    Removed = 0x121, Fatal, "REMOVED";
    /// The certificate was revoked.
    Revoked = 0x122, Fatal, "REVOKED";
    /// The certificate has expired.
    CertificateExpired = 0x123, Fatal, "CERTIFICATE_EXPIRED";
    /// The node's key differs from the key pinned in the roster.
    KeyNotPinned = 0x124, Fatal, "KEY_NOT_PINNED";
    /// The certificate chain is no longer trusted.
    Untrusted = 0x125, Fatal, "UNTRUSTED";
    /// Another process with this node's identity is alive and responding.
    DuplicateNode = 0x130, RetryAfter, "DUPLICATE_NODE";
    /// The peer has already seen a newer incarnation (a later start) of this node.
    StaleIncarnation = 0x131, Fatal, "STALE_INCARNATION";
    /// The peer presented the local node's own identity. Usually the node has dialled itself,
    /// because another node's name still resolves to this node's address.
    SelfId = 0x132, RetryAfter, "SELF_ID";
    /// The peer is still deciding whether to admit another connection that uses this node's ID. Try
    /// again later.
    Busy = 0x133, RetryAfter, "BUSY";
    /// This node has finished a restore that the peer has missed. The peer still remembers an incarnation
    /// from before that restore.
    MissedRestore = 0x134, Fatal, "MISSED_RESTORE";
    /// There are too many handshakes in progress, or the link has too much data buffered.
    Overloaded = 0x140, RetryAfter, "OVERLOADED";
    /// A message violated the protocol.
    ProtocolError = 0x150, RetryAfter, "PROTOCOL_ERROR";
    /// A frame on the Control lane exceeded the size limit.
    FrameTooLarge = 0x151, RetryAfter, "FRAME_TOO_LARGE";
}

impl CloseCode {
    pub(crate) fn varint(self) -> VarInt {
        VarInt::from_u32(self.to_wire())
    }
}

impl fmt::Display for CloseCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.label())
    }
}

/// Codes for resetting or stopping a single stream while the link stays up (PROTOCOL.md, S
/// clauses).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub(crate) enum StreamCode {
    /// The caller dropped the call, or the receiver no longer needs the stream.
    Cancelled,
    /// The stream carried a frame or a body that the protocol does not allow there.
    Malformed,
    /// A frame exceeded the size limit.
    TooLarge,
}

impl StreamCode {
    pub(crate) fn varint(self) -> VarInt {
        // Protocol rule S1: stream codes are numbered from 0x200.
        VarInt::from_u32(0x200 + self as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn close_codes_are_unique_and_round_trip() {
        let mut numbers: Vec<_> = CloseCode::ALL.iter().map(|code| code.to_wire()).collect();
        numbers.dedup();
        assert_eq!(numbers.len(), CloseCode::ALL.len());
        for code in CloseCode::ALL {
            assert_eq!(CloseCode::from_wire(u64::from(code.to_wire())), Some(*code));
        }
        assert_eq!(CloseCode::from_wire(0), None);
        assert_eq!(CloseCode::from_wire(u64::MAX), None);
    }

    /// Protocol rule S1: stream codes do not overlap with link close codes.
    #[test]
    fn stream_codes_are_stable_and_distinct_from_close_codes() {
        let codes = [
            (StreamCode::Cancelled, 0x200),
            (StreamCode::Malformed, 0x201),
            (StreamCode::TooLarge, 0x202),
        ];
        for (code, number) in codes {
            assert_eq!(code.varint().into_inner(), number);
            assert_eq!(CloseCode::from_wire(number), None);
        }
    }

    /// Protocol rule C2: only codes that need an operator's intervention are fatal.
    #[test]
    fn codes_that_need_an_operator_are_fatal() {
        assert_eq!(CloseCode::Removed.class(), CloseClass::Fatal);
        assert_eq!(CloseCode::StaleIncarnation.class(), CloseClass::Fatal);
        // A lagging node may not know a new member yet, and a duplicate may go away.
        assert_eq!(CloseCode::NotMember.class(), CloseClass::RetryAfter);
        assert_eq!(CloseCode::DuplicateNode.class(), CloseClass::RetryAfter);
        // The next lookup may return the right address.
        assert_eq!(CloseCode::SelfId.class(), CloseClass::RetryAfter);
        assert_eq!(CloseCode::WrongCluster.class(), CloseClass::RetryAfter);
    }
}
