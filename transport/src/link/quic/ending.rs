//! Extracts the close code from a quinn connection error, and describes the error for logs and
//! status.

use quinn::ConnectionError;

use crate::close::CloseCode;

/// The longest description of a fault that is sent or accepted, in bytes.
pub(crate) const FAULT_BYTES_MAX: usize = 512;

/// Returns the description of the fault that a peer reported when it shut down. Control characters
/// are replaced with spaces.
pub(crate) fn fault(error: &ConnectionError) -> Option<String> {
    let ConnectionError::ApplicationClosed(close) = error else {
        return None;
    };
    if close_code(error) != Some(CloseCode::Shutdown) || close.reason.is_empty() {
        return None;
    }
    let text = &close.reason[..close.reason.len().min(FAULT_BYTES_MAX)];
    Some(String::from_utf8_lossy(text).replace(char::is_control, " "))
}

/// Returns the peer's close code, if it is one of this protocol's codes.
pub(crate) fn close_code(error: &ConnectionError) -> Option<CloseCode> {
    match error {
        ConnectionError::ApplicationClosed(close) => {
            CloseCode::from_wire(close.error_code.into_inner())
        }
        _ => None,
    }
}

/// Returns the TLS alert with which either side ended a connection, if any.
pub(crate) fn tls_alert(error: &ConnectionError) -> Option<u8> {
    let code = match error {
        ConnectionError::TransportError(error) => error.code,
        ConnectionError::ConnectionClosed(close) => close.error_code,
        _ => return None,
    };
    // QUIC adds 0x100 to the number of an alert (RFC 9001, 4.8).
    let alert = u64::from(code).checked_sub(0x100)?;
    u8::try_from(alert).ok()
}

/// Describes which side ended a connection and why.
pub(crate) fn describe(error: &ConnectionError) -> String {
    if let Some(code) = close_code(error) {
        return format!("closed by the peer: {code}");
    }
    // The text comes from the remote side, which may be unauthenticated.
    let (code, text) = match error {
        ConnectionError::ApplicationClosed(close) => {
            (format!("code {}", close.error_code), &close.reason)
        }
        ConnectionError::ConnectionClosed(close) => (close.error_code.to_string(), &close.reason),
        other => return other.to_string(),
    };
    format!("closed by the peer: {code}{}", excerpt(text))
}

/// Formats a peer's text for logs and status: quoted, escaped and truncated to 128 characters.
fn excerpt(text: &[u8]) -> String {
    const LIMIT: usize = 128;
    if text.is_empty() {
        return String::new();
    }
    let text = String::from_utf8_lossy(text);
    let truncated: String = text.chars().take(LIMIT).collect();
    let ellipsis = if truncated.len() < text.len() {
        "..."
    } else {
        ""
    };
    format!(": {truncated:?}{ellipsis}")
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quinn::{ConnectionClose, TransportErrorCode};

    use super::*;

    #[test]
    fn only_crypto_errors_carry_a_tls_alert() {
        let from_peer = |error_code| {
            ConnectionError::ConnectionClosed(ConnectionClose {
                error_code,
                frame_type: None,
                reason: Bytes::new(),
            })
        };
        assert_eq!(
            tls_alert(&from_peer(TransportErrorCode::crypto(44))),
            Some(44)
        );
        assert_eq!(
            tls_alert(&from_peer(TransportErrorCode::CONNECTION_REFUSED)),
            None
        );

        let local = ConnectionError::TransportError(TransportErrorCode::crypto(48).into());
        assert_eq!(tls_alert(&local), Some(48));
        assert_eq!(tls_alert(&ConnectionError::TimedOut), None);
    }
}
