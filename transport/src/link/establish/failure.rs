//! The ways in which a dial or handshake can fail, and how each failure affects the next dial.
//!
//! Only an authenticated close code from the node that was dialled is treated as fatal, which makes
//! this node redial the peer only rarely. An error that anyone on the network path can forge is
//! never treated as fatal, and neither is a refusal by another node at the peer's address.

use std::time::Duration;

use quicraft_identity::internal::RefusalNote;
use quicraft_identity::{CertificateRefusal, NodeId};
use quinn::{ConnectError, ConnectionError, TransportErrorCode};

use crate::admission::AdmissionRefusal;
use crate::close::{CloseClass, CloseCode};
use crate::connection_state::DialError;
use crate::frame::HandshakeError;
use crate::limits::{FORGEABLE_RETRY, RETRY_AFTER};
use crate::link::lookups::LookupError;
use crate::link::quic::config::QuicSetupError;
use crate::link::quic::ending::{close_code, describe, tls_alert};

/// The prefix of a close reason that requests a retry delay in milliseconds.
const RETRY_AFTER_TEXT: &str = "retry_after_ms=";

/// The TLS alert `certificate_required`, sent to a dialer without a certificate (RFC 8446, 6.2).
const CERTIFICATE_REQUIRED: u8 = 116;

/// The reason a handshake failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeFailure {
    /// This node refused the peer.
    #[error("refused: {0}")]
    Refused(#[from] AdmissionRefusal),
    /// This node rejected the remote certificate during the TLS handshake. The remote side is
    /// unauthenticated, so the failure cannot be attributed to any particular node.
    #[error("refused: {0}")]
    Certificate(CertificateRefusal),
    /// The peer refused this node with a close code.
    #[error("the peer refused us: {code}")]
    ByPeer {
        /// The close code that the peer sent.
        code: CloseCode,
        /// The retry delay that the peer requested, capped at `FORGEABLE_RETRY`.
        retry_after: Duration,
    },
    /// The connection ended without one of this protocol's close codes. Such a failure is not
    /// authenticated, so anyone on the network path could have caused it.
    #[error("{text}")]
    Lost {
        /// A description of the error.
        text: String,
        /// `true` if TLS or QUIC rejected the connection, or `false` if the connection was merely
        /// lost.
        refused: bool,
        /// The TLS alert that ended the connection, if any.
        tls_alert: Option<u8>,
    },
    /// There was no address to dial, or the dial could not be started.
    #[error("no address: {0}")]
    NoAddress(#[from] AddressError),
    #[error(
        "no answer; the node is down or at another address, or its packets are being dropped: the \
         path must carry UDP with 1,200 bytes of payload"
    )]
    NoAnswer,
    #[error("the peer's addresses in the roster have changed")]
    Outdated,
}

/// The reason there is no address to dial, or a dial could not be started.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AddressError {
    #[error("the roster has none")]
    NotListed,
    #[error(transparent)]
    Lookup(LookupError),
    #[error("the socket is IPv4 and the peer has only IPv6 addresses; bind the socket to [::]")]
    FamilyMismatch,
    #[error("none is usable")]
    NoneUsable,
    #[error("this node is shutting down")]
    ShuttingDown,
    #[error(transparent)]
    Setup(#[from] QuicSetupError),
    #[error(transparent)]
    Connect(#[from] ConnectError),
}

/// A handshake message that cannot be decoded is refused with `BAD_HELLO`.
impl From<HandshakeError> for HandshakeFailure {
    fn from(error: HandshakeError) -> Self {
        refusal(CloseCode::BadHello, error.to_string())
    }
}

impl HandshakeFailure {
    /// Classifies the failure for the purpose of scheduling the next dial.
    pub(crate) fn dial_error(&self) -> DialError {
        let (code, retry_after) = match self {
            Self::Refused(refusal) => (refusal.code, refusal.retry_after),
            Self::ByPeer { code, retry_after } => (*code, *retry_after),
            Self::Certificate(_) | Self::Lost { refused: true, .. } => {
                return DialError::RetryAfter(RETRY_AFTER);
            }
            _ => return DialError::Retry,
        };
        if code == CloseCode::Superseded {
            return DialError::Superseded;
        }

        match code.class() {
            CloseClass::Retry => DialError::Retry,
            CloseClass::Fatal if matches!(self, Self::ByPeer { .. }) => DialError::Fatal(code),
            // A local refusal is never fatal, because another node may use this address later.
            CloseClass::Fatal | CloseClass::RetryAfter => DialError::RetryAfter(retry_after),
        }
    }

    /// Returns whether the dial failed without getting any response, either because it timed out or
    /// because there was no address to dial.
    pub(crate) const fn is_silence(&self) -> bool {
        matches!(self, Self::NoAddress(_) | Self::NoAnswer)
    }

    /// Returns the TLS alert that ended the handshake, unless this node rejected a certificate.
    pub(crate) const fn tls_alert(&self) -> Option<u8> {
        match self {
            Self::Lost { tls_alert, .. } => *tls_alert,
            _ => None,
        }
    }

    /// Returns this failure, but turns a fatal close code into a retryable failure if an attacker
    /// could have forged the code.
    pub(crate) fn unless_forged(self, quic: &quinn::Connection) -> Self {
        self.unless_forged_before(quic.stats().frame_rx.handshake_done > 0)
    }

    /// Turns a fatal close code into a retryable failure if the accepting node has not yet
    /// confirmed the TLS handshake (RFC 9001, 4.1.2). Until that confirmation, a close can arrive
    /// in an Initial packet, which anyone can forge because its keys are public. The next dial
    /// shows whether the refusal was genuine.
    fn unless_forged_before(self, confirmed: bool) -> Self {
        match self {
            Self::ByPeer { code, .. } if code.class() == CloseClass::Fatal && !confirmed => {
                Self::forgeable(format!(
                    "closed by the peer: {code}, before TLS was confirmed"
                ))
            }
            other => other,
        }
    }

    /// Returns this failure, but turns a fatal close code into a local `WRONG_TARGET` refusal if
    /// the node that sent it (`responder`) is not the node that was dialled (`wanted`).
    pub(crate) fn unless_misdialled(self, wanted: NodeId, responder: NodeId) -> Self {
        match self {
            Self::ByPeer { code, .. }
                if code.class() == CloseClass::Fatal && responder != wanted =>
            {
                let detail =
                    format!("dialled node {wanted}, but node {responder} answered with {code}");
                refusal(CloseCode::WrongTarget, detail)
            }
            other => other,
        }
    }

    /// Creates a failure that carries only a description.
    pub(crate) const fn lost(text: String) -> Self {
        Self::Lost {
            text,
            refused: false,
            tls_alert: None,
        }
    }

    /// Creates the failure for a refusal that anyone on the network path could have sent.
    const fn forgeable(text: String) -> Self {
        Self::Lost {
            text,
            refused: true,
            tls_alert: None,
        }
    }

    /// Creates the failure for a handshake stream that could not be read or written. If the
    /// connection has ended, the failure describes why. Otherwise the peer ended only the stream,
    /// and the result is a `BAD_HELLO` refusal.
    pub(crate) fn broken(connection: &quinn::Connection, stream: &dyn std::fmt::Display) -> Self {
        match connection.close_reason() {
            Some(error) => Self::ended(&error),
            None => refusal(CloseCode::BadHello, stream.to_string()),
        }
    }

    /// Creates the failure for a connection that ended during the TLS handshake. If this node
    /// rejected the peer's certificate, `note` holds the reason.
    pub(crate) fn in_tls(error: &ConnectionError, note: &RefusalNote) -> Self {
        if let Some(refusal) = note.refusal() {
            return Self::Certificate(refusal.clone());
        }

        let required = TransportErrorCode::crypto(CERTIFICATE_REQUIRED);
        match error {
            // Protocol rule C3: Initial packets can carry a close code, and their keys are public.
            ConnectionError::ApplicationClosed(_) => Self::forgeable(describe(error)),
            // TLS rejects a dialer without a certificate before calling the verifier, so there is
            // no note.
            ConnectionError::TransportError(refused) if refused.code == required => {
                Self::Certificate(CertificateRefusal::NoCertificate)
            }
            _ => Self::ended(error),
        }
    }

    /// Creates the failure for a connection that has ended with `error`.
    pub(crate) fn ended(error: &ConnectionError) -> Self {
        if let ConnectionError::ApplicationClosed(close) = error
            && let Some(code) = close_code(error)
        {
            let retry_after = asked_wait(&close.reason);
            return Self::ByPeer { code, retry_after };
        }

        let refused = match error {
            // A node at its handshake limit sends the first of these codes. A node that stops
            // during TLS sends the second, because application codes are not allowed yet (RFC 9000,
            // 10.2.3). Both warrant an ordinary retry.
            ConnectionError::ConnectionClosed(close) => !matches!(
                close.error_code,
                TransportErrorCode::CONNECTION_REFUSED | TransportErrorCode::APPLICATION_ERROR
            ),
            ConnectionError::TransportError(_) | ConnectionError::VersionMismatch => true,
            _ => false,
        };
        Self::Lost {
            text: describe(error),
            refused,
            tls_alert: tls_alert(error),
        }
    }
}

/// Formats a close reason that asks the dialer to wait before retrying.
pub(crate) fn wait_text(wait: Duration) -> String {
    format!("{RETRY_AFTER_TEXT}{}", wait.as_millis())
}

/// Parses the retry delay that a peer requested in its close reason. Returns `RETRY_AFTER` if the
/// text holds no delay, and never returns more than `FORGEABLE_RETRY`.
pub(crate) fn asked_wait(text: &[u8]) -> Duration {
    let requested = std::str::from_utf8(text)
        .ok()
        .and_then(|text| text.strip_prefix(RETRY_AFTER_TEXT))
        .and_then(|text| text.parse().ok())
        .map(Duration::from_millis);
    requested.map_or(RETRY_AFTER, |wait| wait.min(FORGEABLE_RETRY))
}

pub(crate) fn refusal(code: CloseCode, detail: impl Into<String>) -> HandshakeFailure {
    HandshakeFailure::Refused(AdmissionRefusal::new(code, detail))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use quinn::{ApplicationClose, ConnectionClose};

    const RETRY_SOON: DialError = DialError::RetryAfter(RETRY_AFTER);

    fn refused_by_transport(error_code: TransportErrorCode) -> DialError {
        let close = ConnectionClose {
            error_code,
            frame_type: None,
            reason: Bytes::new(),
        };
        HandshakeFailure::ended(&ConnectionError::ConnectionClosed(close)).dial_error()
    }

    fn closed(code: CloseCode, text: &'static str) -> ConnectionError {
        ConnectionError::ApplicationClosed(ApplicationClose {
            error_code: code.varint(),
            reason: Bytes::from_static(text.as_bytes()),
        })
    }

    fn refused_by_peer(code: CloseCode, text: &'static str) -> DialError {
        HandshakeFailure::ended(&closed(code, text)).dial_error()
    }

    /// Protocol rule C3: an error that anyone on the network path can forge is never treated as
    /// fatal.
    #[test]
    fn transport_errors_are_never_fatal() {
        let refused = refused_by_transport(TransportErrorCode::CONNECTION_REFUSED);
        assert_eq!(refused, DialError::Retry);
        let stopped = refused_by_transport(TransportErrorCode::APPLICATION_ERROR);
        assert_eq!(stopped, DialError::Retry);
        let alert = refused_by_transport(TransportErrorCode::crypto(49));
        assert_eq!(alert, RETRY_SOON);
        let violation = refused_by_transport(TransportErrorCode::PROTOCOL_VIOLATION);
        assert_eq!(violation, RETRY_SOON);
        let lost = |error| HandshakeFailure::ended(&error).dial_error();
        assert_eq!(lost(ConnectionError::Reset), DialError::Retry);
        assert_eq!(lost(ConnectionError::TimedOut), DialError::Retry);
        assert_eq!(lost(ConnectionError::VersionMismatch), RETRY_SOON);
    }

    #[test]
    fn peer_codes_keep_their_class_and_local_refusals_are_never_fatal() {
        let removed = refused_by_peer(CloseCode::Removed, "");
        assert_eq!(removed, DialError::Fatal(CloseCode::Removed));
        let superseded = refused_by_peer(CloseCode::Superseded, "");
        assert_eq!(superseded, DialError::Superseded);
        let ours = |code| refusal(code, "we refuse it").dial_error();
        assert_eq!(ours(CloseCode::Removed), DialError::RetryAfter(RETRY_AFTER));
        assert_eq!(ours(CloseCode::Superseded), DialError::Superseded);
    }

    /// Protocol rule C3: a close code is treated as fatal only if the close is authenticated.
    #[test]
    fn fatal_code_is_trusted_only_after_tls_is_confirmed() {
        let after = |code, confirmed| {
            let ended = HandshakeFailure::ended(&closed(code, ""));
            ended.unless_forged_before(confirmed).dial_error()
        };
        let fatal = DialError::Fatal(CloseCode::Removed);
        assert_eq!(after(CloseCode::Removed, true), fatal);
        assert_eq!(after(CloseCode::Removed, false), RETRY_SOON);
        assert_eq!(after(CloseCode::Superseded, false), DialError::Superseded);
    }

    /// Protocol rule C3: a close code is treated as fatal only if the dialled node sent it.
    #[test]
    fn fatal_code_from_another_node_does_not_park_the_peer() {
        let code = CloseCode::VersionMismatch;
        let from = |responder| {
            let (wanted, responder) = (NodeId::new(2).unwrap(), NodeId::new(responder).unwrap());
            HandshakeFailure::ended(&closed(code, "")).unless_misdialled(wanted, responder)
        };
        assert_eq!(from(2).dial_error(), DialError::Fatal(code));
        assert_eq!(from(3).dial_error(), RETRY_SOON);
        assert_eq!(
            from(3).to_string(),
            "refused: WRONG_TARGET: dialled node 2, but node 3 answered with VERSION_MISMATCH"
        );
    }

    #[test]
    fn failures_during_tls_never_park_the_peer() {
        let in_tls = |error| HandshakeFailure::in_tls(&error, &RefusalNote::new());
        let code = in_tls(closed(CloseCode::Removed, ""));
        assert_eq!(code.dial_error(), RETRY_SOON);
        let alert =
            |alert| ConnectionError::TransportError(TransportErrorCode::crypto(alert).into());
        let none = in_tls(alert(CERTIFICATE_REQUIRED)).to_string();
        let refused = HandshakeFailure::Certificate(CertificateRefusal::NoCertificate);
        assert_eq!(none, refused.to_string());
        let other = in_tls(alert(CERTIFICATE_REQUIRED - 1));
        assert!(matches!(
            other,
            HandshakeFailure::Lost { refused: true, .. }
        ));
        let reset = in_tls(ConnectionError::Reset);
        assert_eq!(reset.dial_error(), DialError::Retry);
    }

    /// Protocol rules C2, C4: the close reason carries the retry delay, and the delay is capped.
    #[test]
    fn requested_retry_delay_is_parsed_and_capped() {
        let wait = |text| refused_by_peer(CloseCode::Busy, text);
        let ms = |ms| DialError::RetryAfter(Duration::from_millis(ms));
        assert_eq!(wait("retry_after_ms=250"), ms(250));
        assert_eq!(wait("retry_after_ms=30000"), ms(30_000));
        assert_eq!(wait("retry_after_ms=30001"), ms(30_000));
        for text in ["", "retry_after_ms=", "retry_after_ms=-1", "250"] {
            assert_eq!(wait(text), DialError::RetryAfter(RETRY_AFTER), "{text}");
        }
        let text = wait_text(Duration::from_millis(250));
        assert_eq!(text, "retry_after_ms=250");
    }
}
