//! Reads frames from a quinn stream, and writes batches of frames to one.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use quinn::{ReadError, RecvStream, SendStream, WriteError};

use crate::close::StreamCode;
use crate::frame::{Frame, FrameAssembler, FrameError, FrameHeader};
use crate::limits::READ_CHUNK_BYTES_MAX;
use crate::link::io::partial_frames::{PartialFrame, PartialFrames};

/// The size in bytes of the largest frame body that is copied before writing. Small bodies and
/// their headers are copied into one buffer, so that many frames become a single chunk. Below 4
/// KiB, copying is cheaper than adding another chunk to quinn's send buffer.
const COPY_BYTES_MAX: usize = 4 * 1024;

/// The maximum number of chunks to fetch from quinn in one read. Each chunk holds the stream data
/// of one packet, so a full read is about 45 KiB with ordinary datagrams. Reading chunks one at a
/// time would take the connection lock for every chunk and delay packet processing.
const BATCH_CHUNKS: usize = 32;

/// Makes quinn return the chunks of a stream in order.
const ORDERED: bool = true;

/// An error from reading a frame.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FrameReadError {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Stream(#[from] ReadError),
}

/// The result of one read step on a stream.
#[derive(Debug)]
pub(crate) enum Step {
    /// A complete frame.
    Frame(Frame),
    /// More bytes of an incomplete frame arrived, so the peer is making progress.
    Piece,
    /// The peer finished the stream on a frame boundary.
    End,
}

/// Reads frames from a stream.
#[derive(Debug)]
pub(crate) struct FrameReader {
    stream: RecvStream,
    assembler: FrameAssembler,
    partial_frames: PartialFrame,
    taken: u64,
}

impl FrameReader {
    /// Creates a reader that rejects bodies larger than `body_bytes_max` bytes. The reader adds the
    /// bytes that it buffers for incomplete frames to the per-link counter `link`.
    pub(crate) fn new(
        link: &Arc<PartialFrames>,
        stream: RecvStream,
        body_bytes_max: usize,
    ) -> Self {
        Self {
            stream,
            assembler: FrameAssembler::new(body_bytes_max),
            partial_frames: PartialFrame::new(link),
            taken: 0,
        }
    }

    /// Returns the number of bytes read from the stream so far.
    pub(crate) const fn taken(&self) -> u64 {
        self.taken
    }

    /// Waits for the header of the next frame without consuming the frame. Returns `None` if the
    /// peer finished the stream on a frame boundary.
    ///
    /// Cancel safe: any bytes read stay buffered in the reader.
    pub(crate) async fn header(&mut self) -> Result<Option<FrameHeader>, FrameReadError> {
        loop {
            if let Some(header) = self.assembler.header()? {
                return Ok(Some(header));
            }
            let chunk = self
                .stream
                .read_chunk(READ_CHUNK_BYTES_MAX, ORDERED)
                .await?;
            if !self.push(chunk)? {
                return Ok(None);
            }
        }
    }

    /// Reads from the stream until a frame is complete or no more bytes are immediately available.
    /// If no bytes are available at all, this first waits for some to arrive.
    ///
    /// This method is cancel safe. Any bytes read stay buffered in the reader.
    pub(crate) async fn step(&mut self) -> Result<Step, FrameReadError> {
        let mut has_read = false;
        loop {
            if let Some(frame) = self.assembler.next_frame()? {
                self.partial_frames.set(0);
                return Ok(Step::Frame(frame));
            }

            let read = self.stream.read_chunk(READ_CHUNK_BYTES_MAX, ORDERED);
            // A frame that has fully arrived is one step, however many packets carried it.
            let chunk = if has_read {
                match read.now_or_never() {
                    Some(chunk) => chunk?,
                    None => return Ok(Step::Piece),
                }
            } else {
                self.partial_frames.set(self.assembler.held());
                read.await?
            };
            if !self.push(chunk)? {
                return Ok(Step::End);
            }
            has_read = true;
        }
    }

    /// Reads the available bytes, waiting if there are none, and appends any complete frames to
    /// `frames`. Returns `false` if the peer finished the stream on a frame boundary.
    ///
    /// On error, the frames that were appended are still valid.
    ///
    /// Cancel safe: any bytes read stay buffered in the reader.
    pub(crate) async fn batch(
        &mut self,
        frames: &mut VecDeque<Frame>,
    ) -> Result<bool, FrameReadError> {
        // An earlier read may have left complete frames in the buffer.
        self.take_complete(frames)?;
        if !frames.is_empty() {
            return Ok(true);
        }

        let mut chunks = [const { Bytes::new() }; BATCH_CHUNKS];
        let Some(count) = self.stream.read_chunks(&mut chunks).await? else {
            self.assembler.finish()?;
            return Ok(false);
        };
        for chunk in &mut chunks[..count] {
            self.taken += chunk.len() as u64;
            self.assembler.push(std::mem::take(chunk));
        }
        self.take_complete(frames)?;
        Ok(true)
    }

    fn take_complete(&mut self, frames: &mut VecDeque<Frame>) -> Result<(), FrameError> {
        while let Some(frame) = self.assembler.next_frame()? {
            frames.push_back(frame);
        }
        self.partial_frames.set(self.assembler.held());
        Ok(())
    }

    /// Returns the header of a partly received frame, if there is one.
    pub(crate) const fn arriving(&self) -> Option<&FrameHeader> {
        self.assembler.arriving()
    }

    /// Buffers a chunk that was read from the stream. Returns `false` if `chunk` is `None`, which
    /// marks the end of the stream.
    fn push(&mut self, chunk: Option<quinn::Chunk>) -> Result<bool, FrameError> {
        let Some(chunk) = chunk else {
            self.assembler.finish()?;
            return Ok(false);
        };
        self.taken += chunk.bytes.len() as u64;
        self.assembler.push(chunk.bytes);
        Ok(true)
    }

    /// Returns the next frame, or `None` if the peer finished the stream on a frame boundary.
    ///
    /// Cancel safe: any bytes read stay buffered in the reader.
    pub(crate) async fn next(&mut self) -> Result<Option<Frame>, FrameReadError> {
        loop {
            match self.step().await? {
                Step::Frame(frame) => return Ok(Some(frame)),
                Step::Piece => {}
                Step::End => return Ok(None),
            }
        }
    }

    /// Asks the peer to stop sending.
    pub(crate) fn stop(&mut self, code: StreamCode) {
        // Stopping fails harmlessly if the stream has already ended.
        drop(self.stream.stop(code.varint()));
    }

    /// Converts the reader into its parts, so that the rest of the stream can be read as unframed
    /// bytes. Returns the bytes that were buffered after the last frame, and the stream itself.
    pub(crate) fn into_raw(self) -> (Bytes, RecvStream) {
        (self.assembler.into_rest(), self.stream)
    }
}

/// Writes frames in a single call so that they can share packets. Returns the number of bytes
/// written.
///
/// Not cancel safe: a dropped write may have written part of a frame, so the stream must be reset.
pub(crate) async fn write_frames<'a>(
    stream: &mut SendStream,
    frames: impl Iterator<Item = &'a Frame> + Clone,
) -> Result<usize, WriteError> {
    let mut chunks = gather(frames);
    let bytes = chunks.iter().map(Bytes::len).sum();
    stream.write_all_chunks(&mut chunks).await?;
    Ok(bytes)
}

/// Encodes frames into a list of byte chunks to write. Headers and small bodies are copied into
/// shared chunks. Each large body becomes its own chunk without being copied.
pub(crate) fn gather<'a>(frames: impl Iterator<Item = &'a Frame> + Clone) -> Vec<Bytes> {
    let mut copied_bytes = 0;
    for frame in frames.clone() {
        copied_bytes += frame.header.encoded_bytes();
        if frame.body.len() <= COPY_BYTES_MAX {
            copied_bytes += frame.body.len();
        }
    }

    let mut buffer = BytesMut::with_capacity(copied_bytes);
    let mut chunks = Vec::with_capacity(1);
    for frame in frames {
        frame.header.encode(&mut buffer);
        if frame.body.len() <= COPY_BYTES_MAX {
            buffer.extend_from_slice(&frame.body);
        } else {
            chunks.push(buffer.split().freeze());
            chunks.push(frame.body.clone());
        }
    }
    if !buffer.is_empty() {
        chunks.push(buffer.freeze());
    }
    chunks
}

/// A wrapper that resets a send stream when dropped, unless the `finish_on_drop` field is `true`.
#[derive(Debug)]
pub(crate) struct WriteStream {
    pub(crate) stream: SendStream,
    /// Whether to finish the stream gracefully on drop instead of resetting it. This must be
    /// `false` while a frame is partly written, or if the calls on the stream have been abandoned.
    pub(crate) finish_on_drop: bool,
}

impl Drop for WriteStream {
    fn drop(&mut self) {
        if !self.finish_on_drop {
            // Resetting fails harmlessly if the stream has already ended.
            drop(self.stream.reset(StreamCode::Cancelled.varint()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::{FrameKind, HEADER_BYTES, Lane};

    fn frame(size: usize) -> Frame {
        Frame::new(
            FrameKind::Call,
            Lane::Call,
            0,
            1,
            Bytes::from(vec![1; size]),
        )
    }

    #[test]
    fn small_frames_share_one_chunk_and_large_bodies_are_not_copied() {
        assert_eq!(
            gather([frame(10), frame(COPY_BYTES_MAX), frame(0)].iter()).len(),
            1
        );
        let large = frame(COPY_BYTES_MAX + 1);
        let chunks = gather([frame(10), large.clone(), frame(5)].iter());
        let sizes: Vec<_> = chunks.iter().map(Bytes::len).collect();
        assert_eq!(
            sizes,
            [2 * HEADER_BYTES + 10, COPY_BYTES_MAX + 1, HEADER_BYTES + 5]
        );
        assert_eq!(chunks[1].as_ptr(), large.body.as_ptr());
    }
}
