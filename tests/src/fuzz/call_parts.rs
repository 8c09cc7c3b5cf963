//! Fuzzes the parts of calls that the transport parses itself: transfer headers, refusal texts and
//! the reason that accompanies a close code.

use std::time::Duration;

use bytes::Bytes;
use quicraft_transport::RefusalCode;
use quicraft_transport::internal::fuzzing;
use quicraft_transport::internal::limits::{FORGEABLE_RETRY, REFUSAL_TEXT_BYTES_MAX};

/// Parses `data` as the first body of a transfer.
///
/// # Panics
///
/// If an invariant is violated.
pub fn transfer_head(data: &[u8]) -> bool {
    let Some((length, head)) = fuzzing::transfer_head(Bytes::copy_from_slice(data)) else {
        assert!(data.len() < 8);
        return false;
    };
    assert_eq!([&length.to_be_bytes(), &head[..]].concat(), data);
    true
}

/// Parses `data` as a refusal: a two-byte code followed by text.
///
/// # Panics
///
/// If an invariant is violated.
pub fn refusal(data: &[u8]) -> bool {
    let Some((code, text)) = data.split_first_chunk::<2>() else {
        return false;
    };
    let number = u16::from_be_bytes(*code);
    let refusal = fuzzing::refusal(number, text);
    assert!(refusal.text.len() <= REFUSAL_TEXT_BYTES_MAX);
    if refusal.code != RefusalCode::Internal {
        assert_eq!(refusal.code.to_wire(), number);
    }
    true
}

/// Parses `data` as the reason that accompanies a close code.
///
/// # Panics
///
/// If the reason makes this node wait longer than it would have waited anyway.
pub fn close_text(data: &[u8]) -> bool {
    let wait = fuzzing::asked_wait(data);
    assert!(wait <= FORGEABLE_RETRY);
    let text = format!("retry_after_ms={}", wait.as_millis());
    wait > Duration::ZERO && data == text.as_bytes()
}
