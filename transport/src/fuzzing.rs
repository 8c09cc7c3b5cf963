//! Entry points into the private code that parses input from peers, for the fuzz targets and the
//! instruction count checks. They require the `fuzzing` feature, are not part of the public API,
//! and may change in any version.

use std::time::Duration;

use bytes::Bytes;

use crate::Refusal;
use crate::frame::{Frame, HANDSHAKE_PREFIX_BYTES, HandshakeError, handshake_length};

pub use crate::frame::HandshakeMessage;
pub use crate::openraft_010::fuzzing::{RaftMessage, append_frame, append_request, encoded_again};

/// Extracts the fields of the expected handshake message from the start of `stream`. Returns `None`
/// if more bytes are needed.
///
/// # Errors
///
/// Returns [`HandshakeError`] if the prefix is invalid or announces too many bytes.
pub fn handshake_fields(
    message: HandshakeMessage,
    stream: &[u8],
) -> Result<Option<&[u8]>, HandshakeError> {
    let Some((prefix, rest)) = stream.split_first_chunk::<HANDSHAKE_PREFIX_BYTES>() else {
        return Ok(None);
    };
    let size = handshake_length(*prefix, message)?;
    Ok(rest.get(..size))
}

/// Splits the body of a snapshot transfer's first frame into the transfer's length and the header
/// that is passed to the service.
pub fn transfer_head(body: Bytes) -> Option<(u64, Bytes)> {
    crate::link::split_head(body)
}

/// Decodes a refusal from a frame's code and body.
pub fn refusal(code: u16, text: &[u8]) -> Refusal {
    Refusal::from_wire(code, text)
}

/// Parses the retry delay from the text that accompanies a close code.
pub fn asked_wait(text: &[u8]) -> Duration {
    crate::link::asked_wait(text)
}

/// Passes `frames` through a lane's send queue and returns the chunks that would be written to the
/// stream.
pub async fn leaving(frames: Vec<Frame>) -> Vec<Bytes> {
    crate::link::leaving(frames).await
}
