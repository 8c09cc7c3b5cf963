//! The transports under comparison: Quicraft, the alternatives that a user might choose, and an
//! upper bound.
//!
//! Each is a pair of nodes in this process on loopback, with mutual TLS 1.3 and the same
//! certificates. Each is tuned to be as fast as we know how to make it.

pub(crate) mod bare;
pub(crate) mod credentials;
pub(crate) mod framed;
pub(crate) mod frames;
pub(crate) mod own;
pub(crate) mod tls;
pub(crate) mod tonic;

use std::error::Error;
use std::fmt;
use std::future::Future;
use std::time::Duration;

use bytes::Bytes;

/// A call error that can be sent between tasks.
pub(crate) type PeerFailure = Box<dyn Error + Send + Sync>;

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
            Self::Tonic => "tonic gRPC",
            Self::Tls => "TLS over TCP",
            Self::Bare => "bare quinn",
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
    fn call(&mut self, request: Bytes) -> impl Future<Output = Result<Bytes, PeerFailure>> + Send;
}

/// Checks that the byte count reported by the receiver equals `sent`.
pub(crate) fn arrived(sent: u64, reported: &[u8]) -> Result<(), PeerFailure> {
    let reported = u64::from_be_bytes(reported.try_into()?);
    if reported != sent {
        return Err(format!("{reported} of {sent} bytes arrived").into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_that_did_not_arrive_are_an_error() {
        assert!(arrived(9, &9_u64.to_be_bytes()).is_ok());
        assert!(arrived(9, &8_u64.to_be_bytes()).is_err());
        assert!(arrived(9, b"nine").is_err());
    }
}
