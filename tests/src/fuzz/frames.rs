//! Fuzzes the frame reader with an arbitrary byte stream, split at arbitrary points.

use bytes::{Bytes, BytesMut};
use quicraft_transport::internal::frame::{Frame, FrameAssembler, FrameError};

/// The body size limit. It is small so that the fuzzer produces bodies both under and over it.
const BODY_BYTES_MAX: usize = 512;

/// Parses everything after the first byte as frames, once in one piece and once in chunks whose
/// length is given by the first byte.
///
/// Checks that both give the same result, that no body exceeds the limit, and that the frames
/// encode back to the original bytes.
///
/// # Panics
///
/// If an invariant is violated.
pub fn frame_reader(data: &[u8]) -> bool {
    let Some((chunk_bytes, stream)) = data.split_first() else {
        return false;
    };
    let whole = read(stream, stream.len().max(1));
    let chunked = read(stream, usize::from(*chunk_bytes).max(1));
    assert_eq!(whole, chunked, "chunking must not affect the result");

    let (frames, end) = whole;
    let mut again = BytesMut::new();
    for frame in &frames {
        assert!(frame.body.len() <= BODY_BYTES_MAX);
        assert_eq!(frame.body.len(), frame.header.body_bytes as usize);
        frame.header.encode(&mut again);
        again.extend_from_slice(&frame.body);
    }
    assert!(stream.starts_with(&again), "frames must round-trip");
    if let Err(FrameError::TooLarge { size, limit, .. }) = &end {
        assert!(*size > BODY_BYTES_MAX && *limit == BODY_BYTES_MAX);
    }
    if end.is_ok() {
        assert_eq!(
            again.len(),
            stream.len(),
            "a clean end must leave no unread bytes"
        );
    }
    end.is_ok() && !frames.is_empty()
}

/// Returns the frames in `stream`, read in chunks of `piece` bytes, and how the stream ended.
fn read(stream: &[u8], piece: usize) -> (Vec<Frame>, Result<(), FrameError>) {
    let mut assembler = FrameAssembler::new(BODY_BYTES_MAX);
    let mut frames = Vec::new();
    for piece in stream.chunks(piece) {
        assembler.push(Bytes::copy_from_slice(piece));
        loop {
            match assembler.next_frame() {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => break,
                Err(error) => return (frames, Err(error)),
            }
        }
    }
    let end = assembler.finish().map_err(|_| FrameError::Cut(0));
    (frames, end)
}
