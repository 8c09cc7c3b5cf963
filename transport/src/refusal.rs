//! Refusals, which are the error responses to calls.
//!
//! The codes are part of the wire format (PROTOCOL.md, R clauses), so a number is never reused.

use std::fmt;

use crate::limits::REFUSAL_TEXT_BYTES_MAX;

/// The reason a peer refused a call.
///
/// The peer may have run the call if the code is `HandlerPanicked`, `DeadlinePassed`, `Stopped`,
/// `Internal` or `Application`. The same is true for `TooLarge` if it was the reply that exceeded
/// the limit. With any other code, the call did not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum RefusalCode {
    /// The peer has no service registered for the group.
    UnknownGroup,
    /// The service does not support this method for this kind of call.
    UnknownMethod,
    /// The body cannot be decoded, or contains something that no correct node sends.
    Undecodable,
    /// A frame or log entry exceeds the peer's size limit, or the reply exceeds the caller's size
    /// limit.
    TooLarge,
    /// The peer has reached one of its limits. Try again later.
    Busy,
    /// The deadline passed before the call completed.
    DeadlinePassed,
    /// The sender ID in the message differs from the ID of the authenticated node that sent the
    /// message.
    OriginMismatch,
    /// The handler panicked; the call may have had effects.
    HandlerPanicked,
    /// The group's service has stopped permanently on the peer.
    Stopped,
    /// The peer is shutting down.
    ShuttingDown,
    /// The bytes of a transfer do not match their announced length or hash.
    Corrupt,
    /// The handler failed. The refusal's text has the details.
    Internal,
    /// The peer does not have the earlier bytes needed to resume a transfer. Restart at offset 0.
    NotResumable,
    /// The peer runs the group on a different openraft version. All nodes of a group must use the
    /// same one, either 0.9 or 0.10.
    OtherOpenraft,
    /// An application-defined code, separate from the transport's own codes. Only the low 15 bits
    /// are transmitted.
    Application(u16),
}

impl RefusalCode {
    /// The lowest wire number used for application codes.
    const APPLICATION_BASE: u16 = 0x8000;

    /// Returns the code's number on the wire.
    pub const fn to_wire(self) -> u16 {
        match self {
            Self::UnknownGroup => 1,
            Self::UnknownMethod => 2,
            Self::Undecodable => 3,
            Self::TooLarge => 4,
            Self::Busy => 5,
            Self::DeadlinePassed => 6,
            Self::OriginMismatch => 7,
            Self::HandlerPanicked => 8,
            Self::Stopped => 9,
            Self::ShuttingDown => 10,
            Self::Corrupt => 11,
            Self::Internal => 12,
            Self::NotResumable => 13,
            Self::OtherOpenraft => 14,
            Self::Application(code) => Self::APPLICATION_BASE | code,
        }
    }

    /// Returns the code with the given number. Unknown numbers map to [`RefusalCode::Internal`].
    pub const fn from_wire(number: u16) -> Self {
        match number {
            1 => Self::UnknownGroup,
            2 => Self::UnknownMethod,
            3 => Self::Undecodable,
            4 => Self::TooLarge,
            5 => Self::Busy,
            6 => Self::DeadlinePassed,
            7 => Self::OriginMismatch,
            8 => Self::HandlerPanicked,
            9 => Self::Stopped,
            10 => Self::ShuttingDown,
            11 => Self::Corrupt,
            13 => Self::NotResumable,
            14 => Self::OtherOpenraft,
            code if code >= Self::APPLICATION_BASE => {
                Self::Application(code & !Self::APPLICATION_BASE)
            }
            _ => Self::Internal,
        }
    }
}

/// An error response to a call.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Refusal {
    /// The machine-readable reason.
    pub code: RefusalCode,
    /// The human-readable reason. At most 256 bytes are sent.
    pub text: String,
}

impl Refusal {
    /// Creates a refusal. Text longer than 256 bytes is truncated at a character boundary.
    pub fn new(code: RefusalCode, text: impl Into<String>) -> Self {
        let mut text = text.into();
        if text.len() > REFUSAL_TEXT_BYTES_MAX {
            let end = (0..=REFUSAL_TEXT_BYTES_MAX)
                .rev()
                .find(|end| text.is_char_boundary(*end))
                .unwrap_or(0);
            text.truncate(end);
        }
        Self { code, text }
    }

    /// Decodes a refusal from a frame's code and body. The body need not be valid UTF-8.
    pub(crate) fn from_wire(code: u16, text: &[u8]) -> Self {
        let text = String::from_utf8_lossy(text);
        Self::new(RefusalCode::from_wire(code), text)
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.code, self.text)
    }
}

impl std::error::Error for Refusal {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_codes_round_trip() {
        for number in (1..=14).chain([0x8000, 0x8001, 0xffff]) {
            assert_eq!(RefusalCode::from_wire(number).to_wire(), number);
        }
        for unknown in [0, 15, 0x7fff] {
            assert_eq!(RefusalCode::from_wire(unknown), RefusalCode::Internal);
        }
        // An application code may already have the top bit set.
        assert_eq!(RefusalCode::Application(0x8001).to_wire(), 0x8001);
    }

    #[test]
    fn text_is_truncated_only_above_the_limit() {
        let at = "x".repeat(REFUSAL_TEXT_BYTES_MAX);
        assert_eq!(Refusal::new(RefusalCode::Internal, at.clone()).text, at);
        let past = "x".repeat(REFUSAL_TEXT_BYTES_MAX + 1);
        assert_eq!(
            Refusal::new(RefusalCode::Internal, past).text.len(),
            REFUSAL_TEXT_BYTES_MAX
        );
        let wide = "é".repeat(REFUSAL_TEXT_BYTES_MAX);
        assert!(Refusal::new(RefusalCode::Internal, wide).text.len() <= REFUSAL_TEXT_BYTES_MAX);
    }
}
