//! The transports under comparison: Quicraft, the alternatives that a user might choose, and an
//! upper bound.
//!
//! Each is a pair of nodes in this process on loopback, with mutual TLS 1.3 and the same
//! certificates. Each is tuned to be as fast as we know how to make it.

pub(crate) mod bare;
mod framed;
pub(crate) mod nodes;
pub(crate) mod own;
pub(crate) mod tls;
pub(crate) mod tonic;

use std::fmt;
use std::time::Duration;

use bytes::Bytes;

use crate::Failure;

/// The payload of every request.
pub(crate) const REQUEST: Bytes = Bytes::from_static(&[7; 256]);
/// The payload of every reply.
pub(crate) const REPLY: Bytes = Bytes::from_static(&[9; 64]);

/// Timeout for one call. It is reached only if something hangs.
pub(crate) const CALL_LIMIT: Duration = Duration::from_secs(20);

/// A transport under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum PeerName {
    /// Quicraft.
    Quicraft,
    /// gRPC over one channel.
    Tonic,
    /// Frames over a single TLS-over-TCP connection.
    Tls,
    /// Frames over plain quinn, as the upper bound.
    Bare,
}

impl PeerName {
    pub(crate) const ALL: [Self; 4] = [Self::Quicraft, Self::Tonic, Self::Tls, Self::Bare];

    /// Returns the name used in JSON keys.
    pub(crate) const fn key(self) -> &'static str {
        match self {
            Self::Quicraft => "quicraft",
            Self::Tonic => "tonic",
            Self::Tls => "tls",
            Self::Bare => "bare",
        }
    }
}

impl fmt::Display for PeerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Quicraft => "Quicraft",
            Self::Tonic => "gRPC",
            Self::Tls => "TLS over TCP",
            Self::Bare => "Bare quinn",
        })
    }
}

/// One of the concurrent callers on a connection.
pub(crate) trait Caller: Clone + Send + 'static {
    /// Returns the caller with the given index on the same connection.
    fn numbered(&self, _: usize) -> Self {
        self.clone()
    }

    /// Makes one call and returns the reply.
    fn call(&mut self, request: Bytes) -> impl Future<Output = Result<Bytes, Failure>> + Send;
}

/// Checks that the byte count reported by the receiver equals `sent`.
pub(crate) fn arrived(sent: u64, reported: &[u8]) -> Result<(), Failure> {
    let reported = u64::from_be_bytes(reported.try_into()?);
    if reported != sent {
        return Err(format!("{reported} of {sent} bytes arrived").into());
    }
    Ok(())
}
