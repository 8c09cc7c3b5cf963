//! Reassembles frames from the chunks that a stream delivers.
//!
//! A body that lies within one chunk is returned as a slice of that chunk, without a copy. Memory
//! is allocated as bytes arrive, never in advance based on the length in a header.

use bytes::{Buf, Bytes, BytesMut};

use super::header::{Frame, FrameError, FrameHeader, HEADER_BYTES, TRACE_BYTES};
use crate::TraceContext;

/// Reassembles the chunks of a stream into frames.
#[derive(Debug)]
pub struct FrameAssembler {
    body_bytes_max: usize,
    /// Bytes that have been received but not yet returned.
    pieces: Pieces,
    /// The header of a frame whose body is still incomplete.
    header: Option<FrameHeader>,
}

impl FrameAssembler {
    /// Creates an assembler that rejects bodies larger than `body_bytes_max` bytes.
    pub fn new(body_bytes_max: usize) -> Self {
        Self {
            body_bytes_max,
            pieces: Pieces::default(),
            header: None,
        }
    }

    /// Appends the next chunk of the stream.
    pub fn push(&mut self, piece: Bytes) {
        self.pieces.push(piece);
    }

    /// Returns the next complete frame, or `None` if more bytes are needed.
    ///
    /// # Errors
    ///
    /// Returns [`FrameError`] if the bytes are not a valid frame or the body exceeds the limit. The
    /// stream cannot be read any further.
    pub fn next_frame(&mut self) -> Result<Option<Frame>, FrameError> {
        let header = match self.header.take() {
            Some(header) => header,
            None => match self.next_header()? {
                Some(header) => header,
                None => return Ok(None),
            },
        };

        let Some(body) = self.pieces.take(header.body_bytes as usize) else {
            // The body is still incomplete.
            self.header = Some(header);
            return Ok(None);
        };
        Ok(Some(Frame { header, body }))
    }

    /// Returns the header of the next frame, even if its body has not arrived yet. The frame is not
    /// consumed, so [`FrameAssembler::next_frame`] still returns it.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`FrameAssembler::next_frame`].
    pub fn header(&mut self) -> Result<Option<FrameHeader>, FrameError> {
        if self.header.is_none() {
            self.header = self.next_header()?;
        }
        Ok(self.header)
    }

    /// Returns the header of the frame being received, if that header has already been parsed.
    pub const fn arriving(&self) -> Option<&FrameHeader> {
        self.header.as_ref()
    }

    /// Returns the number of buffered bytes, excluding a header that has already been parsed.
    pub const fn held(&self) -> usize {
        self.pieces.len
    }

    fn next_header(&mut self) -> Result<Option<FrameHeader>, FrameError> {
        let Some(fixed) = self.pieces.peek::<HEADER_BYTES>() else {
            return Ok(None);
        };
        let (mut header, traced) = FrameHeader::decode(&fixed)?;

        // Check the limit before allocating anything for the body.
        let size = header.body_bytes as usize;
        if size > self.body_bytes_max {
            return Err(FrameError::TooLarge {
                header: Box::new(header),
                size,
                limit: self.body_bytes_max,
            });
        }

        if traced {
            let Some(mut head) = self.pieces.take(HEADER_BYTES + TRACE_BYTES) else {
                return Ok(None);
            };
            head.advance(HEADER_BYTES);
            let mut trace = TraceContext::new([0; 16], [0; 8]);
            head.copy_to_slice(&mut trace.trace_id);
            head.copy_to_slice(&mut trace.span_id);
            header.trace = Some(trace);
        } else {
            self.pieces.skip(HEADER_BYTES);
        }
        Ok(Some(header))
    }

    /// Checks that the stream ended on a frame boundary.
    ///
    /// # Errors
    ///
    /// Returns [`FrameError::Cut`] if the stream ended in the middle of a frame.
    pub const fn finish(&self) -> Result<(), FrameError> {
        if self.header.is_none() && self.pieces.len == 0 {
            Ok(())
        } else {
            Err(FrameError::Cut(self.pieces.len))
        }
    }

    /// Returns the bytes that follow the last frame, for a stream that continues with raw bytes.
    pub fn into_rest(mut self) -> Bytes {
        let len = self.pieces.len;
        self.pieces.take(len).unwrap_or_default()
    }
}

/// A queue of received bytes. It holds either a single chunk, which is read without copying, or
/// several chunks that have been copied into one buffer.
///
/// The first chunk is copied into the buffer as soon as a second chunk arrives. Waiting until the
/// frame is complete could mean copying 8 MiB in one go, which would block the thread for
/// milliseconds.
#[derive(Debug, Default)]
struct Pieces {
    front: Bytes,
    back: BytesMut,
    len: usize,
}

impl Pieces {
    fn push(&mut self, piece: Bytes) {
        self.len += piece.len();
        if self.front.is_empty() && self.back.is_empty() {
            self.front = piece;
        } else {
            self.back
                .extend_from_slice(&std::mem::take(&mut self.front));
            self.back.extend_from_slice(&piece);
        }
    }

    /// Returns a copy of the first `N` bytes, or `None` if fewer are buffered.
    fn peek<const N: usize>(&self) -> Option<[u8; N]> {
        if let Some(bytes) = self.front.first_chunk() {
            return Some(*bytes);
        }
        self.back.first_chunk().copied()
    }

    /// Discards the first `size` bytes. Does nothing if fewer are buffered.
    fn skip(&mut self, size: usize) {
        if self.front.len() >= size {
            self.front.advance(size);
            self.len -= size;
        } else {
            self.take(size);
        }
    }

    /// Removes and returns the first `size` bytes, or returns `None` if fewer are buffered. Does
    /// not copy if one chunk holds them all.
    fn take(&mut self, size: usize) -> Option<Bytes> {
        debug_assert_eq!(
            self.len,
            self.front.len() + self.back.len(),
            "`len` counts both buffers"
        );
        debug_assert!(
            self.front.is_empty() || self.back.is_empty(),
            "only one buffer is in use"
        );
        if self.len < size {
            return None;
        }
        self.len -= size;
        if self.front.is_empty() {
            self.front = self.back.split().freeze();
        }
        Some(self.front.split_to(size))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::GroupId;
    use crate::frame::{FrameKind, Lane};
    use proptest::prelude::*;

    fn encoded(frame: &Frame) -> Vec<u8> {
        let mut buffer = BytesMut::new();
        frame.header.encode(&mut buffer);
        buffer.extend_from_slice(&frame.body);
        buffer.to_vec()
    }

    fn call(size: usize, traced: bool) -> Frame {
        let body = Bytes::from(vec![7; size]);
        let mut frame =
            Frame::new(FrameKind::Call, Lane::Call, 5, 9, body).for_group(GroupId::new(3));
        frame.header.trace = traced.then(|| TraceContext::new([1; 16], [2; 8]));
        frame
    }

    proptest! {
        #[test]
        fn frames_are_reassembled_from_any_chunking(
            sizes in proptest::collection::vec((0_usize..300, any::<bool>()), 1..8),
            cuts in proptest::collection::vec(1_usize..70, 1..64),
        ) {
            let frames: Vec<_> = sizes.iter().map(|(size, traced)| call(*size, *traced)).collect();
            let bytes: Vec<u8> = frames.iter().flat_map(encoded).collect();
            let mut assembler = FrameAssembler::new(300);
            let (mut got, mut rest, mut cut) = (Vec::new(), &bytes[..], cuts.iter().cycle());
            while !rest.is_empty() {
                let (piece, tail) = rest.split_at((*cut.next().unwrap()).min(rest.len()));
                assembler.push(Bytes::copy_from_slice(piece));
                rest = tail;
                while let Some(frame) = assembler.next_frame().unwrap() {
                    got.push(frame);
                }
            }
            prop_assert_eq!(got, frames);
            prop_assert!(assembler.finish().is_ok());
        }

        #[test]
        fn arbitrary_bytes_yield_a_frame_or_an_error(pieces in proptest::collection::vec(
            proptest::collection::vec(any::<u8>(), 0..80), 0..8)) {
            let mut assembler = FrameAssembler::new(64);
            for piece in pieces {
                assembler.push(Bytes::from(piece));
                while let Ok(Some(frame)) = assembler.next_frame() {
                    prop_assert!(frame.body.len() <= 64);
                }
            }
        }
    }

    /// Protocol rule F5: a body that is exactly at the size limit is accepted. A larger body is
    /// rejected as soon as its header arrives.
    #[test]
    fn body_is_accepted_at_the_limit_and_rejected_above_it() {
        let mut assembler = FrameAssembler::new(100);
        assembler.push(encoded(&call(100, false)).into());
        assert!(assembler.next_frame().unwrap().is_some());
        assembler.push(Bytes::copy_from_slice(
            &encoded(&call(101, false))[..HEADER_BYTES],
        ));
        let error = assembler.next_frame().unwrap_err();
        assert!(matches!(
            error,
            FrameError::TooLarge {
                size: 101,
                limit: 100,
                ..
            }
        ));
    }

    /// Protocol rule F5: memory use depends on the bytes received, not on the announced length.
    #[test]
    fn an_announced_length_allocates_nothing() {
        let mut assembler = FrameAssembler::new(usize::MAX);
        let mut frame = call(0, false);
        frame.header.body_bytes = u32::MAX;
        assembler.push(encoded(&frame).into());
        assert_eq!(assembler.next_frame(), Ok(None));
        assembler.push(Bytes::from_static(b"few"));
        assert_eq!(assembler.next_frame(), Ok(None));
        assert!(assembler.pieces.back.capacity() + assembler.pieces.front.len() < 1024);
    }

    #[test]
    fn a_body_in_one_piece_is_not_copied() {
        let bytes = Bytes::from(encoded(&call(200, false)));
        let inside = bytes.slice(HEADER_BYTES..).as_ptr();
        let mut assembler = FrameAssembler::new(200);
        assembler.push(bytes);
        assert_eq!(
            assembler.next_frame().unwrap().unwrap().body.as_ptr(),
            inside
        );
    }

    #[test]
    fn finish_reports_a_truncated_frame() {
        let mut assembler = FrameAssembler::new(200);
        let bytes = encoded(&call(200, false));
        assembler.push(Bytes::copy_from_slice(&bytes[..bytes.len() - 1]));
        assert_eq!(assembler.next_frame(), Ok(None));
        assert!(matches!(assembler.finish(), Err(FrameError::Cut(199))));
        // End the stream inside a header, right after a header, and after a complete frame.
        for (end, expected) in [
            (HEADER_BYTES - 1, Err(FrameError::Cut(HEADER_BYTES - 1))),
            (HEADER_BYTES, Err(FrameError::Cut(0))),
            (bytes.len(), Ok(())),
        ] {
            let mut assembler = FrameAssembler::new(200);
            assembler.push(Bytes::copy_from_slice(&bytes[..end]));
            let whole = assembler.next_frame().unwrap().is_some();
            assert_eq!(whole, end == bytes.len(), "{end}");
            assert_eq!(assembler.finish(), expected, "{end}");
        }
    }

    #[test]
    fn header_can_be_peeked_before_the_body_arrives() {
        let frame = call(5, true);
        let bytes = encoded(&frame);
        let mut assembler = FrameAssembler::new(5);
        assembler.push(Bytes::copy_from_slice(&bytes[..HEADER_BYTES]));
        assert_eq!(assembler.header(), Ok(None), "the trace context is missing");
        assembler.push(Bytes::copy_from_slice(
            &bytes[HEADER_BYTES..bytes.len() - 1],
        ));
        assert_eq!(
            assembler.arriving(),
            None,
            "the header has not been parsed yet"
        );
        assert_eq!(assembler.header(), Ok(Some(frame.header)));
        assert_eq!(
            assembler.header(),
            Ok(Some(frame.header)),
            "the header is not consumed"
        );
        assert_eq!(assembler.arriving(), Some(&frame.header));
        assert_eq!(assembler.next_frame(), Ok(None));
        assembler.push(Bytes::copy_from_slice(&bytes[bytes.len() - 1..]));
        assert_eq!(assembler.next_frame(), Ok(Some(frame)));
        assert_eq!(assembler.arriving(), None);
    }

    /// Protocol rule L8: in a snapshot transfer, the first frame is followed by unframed bytes,
    /// which the assembler must return.
    #[test]
    fn into_rest_returns_the_bytes_after_the_last_frame() {
        let mut assembler = FrameAssembler::new(5);
        assembler.push([encoded(&call(5, false)), b"raw".to_vec()].concat().into());
        assert!(assembler.next_frame().unwrap().is_some());
        assembler.push(Bytes::from_static(b" bytes"));
        assert_eq!(assembler.into_rest(), Bytes::from_static(b"raw bytes"));
        assert!(FrameAssembler::new(5).into_rest().is_empty());
    }
}
