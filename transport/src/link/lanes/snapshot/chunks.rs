//! Reads a snapshot as a stream of chunks, in pooled buffers. A buffer is reused once the peer has
//! acknowledged its contents, because allocating one per chunk would take about a twelfth of a
//! transfer's CPU time.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::Stream;
use tokio::io::{AsyncRead, AsyncReadExt, Take};
use tokio_util::io::poll_read_buf;

use crate::limits::SNAPSHOT_CHUNK_BYTES;

/// A pool of the chunks that have been written to a stream, oldest first, kept so that their
/// buffers can be reused. The pool never holds more chunks than were in flight at the same time.
#[derive(Debug, Default)]
pub(crate) struct Chunks(VecDeque<Bytes>);

impl Chunks {
    /// Returns a buffer with a capacity of at least `bytes`. A reused buffer still has its old
    /// contents.
    pub(crate) fn room(&mut self, bytes: usize) -> BytesMut {
        if let Some(oldest) = self.0.pop_front() {
            // The conversion succeeds only once quinn has dropped its reference to the chunk.
            match oldest.try_into_mut() {
                Ok(buffer) if buffer.capacity() >= bytes => return buffer,
                Ok(_too_small) => {}
                Err(in_flight) => self.0.push_front(in_flight),
            }
        }
        BytesMut::with_capacity(bytes)
    }

    /// Records that `chunk` is in flight, so that its buffer can be reused later.
    pub(crate) fn sent(&mut self, chunk: &Bytes) {
        self.0.push_back(chunk.clone());
    }
}

/// A stream of chunks read from `R`. A chunk's buffer is reused once the peer has acknowledged the
/// chunk's data.
#[derive(Debug)]
pub(crate) struct ReadChunks<R> {
    reader: Take<R>,
    memory: Chunks,
    /// The chunk currently being filled.
    chunk: BytesMut,
}

impl<R: AsyncRead> ReadChunks<R> {
    /// Creates a stream of the next `length` bytes of `reader`. It never reads beyond them.
    pub(crate) fn new(reader: R, length: u64) -> Self {
        Self {
            reader: reader.take(length),
            memory: Chunks::default(),
            chunk: BytesMut::new(),
        }
    }
}

impl<R: AsyncRead + Unpin> Stream for ReadChunks<R> {
    type Item = io::Result<Bytes>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if this.chunk.capacity() == 0 {
            this.chunk = this.memory.room(SNAPSHOT_CHUNK_BYTES);
            this.chunk.clear();
        }

        while this.chunk.len() < SNAPSHOT_CHUNK_BYTES {
            let missing = SNAPSHOT_CHUNK_BYTES - this.chunk.len();
            let mut room = (&mut this.chunk).limit(missing);
            match poll_read_buf(Pin::new(&mut this.reader), cx, &mut room) {
                Poll::Ready(Ok(0)) if this.chunk.is_empty() => return Poll::Ready(None),
                Poll::Ready(Ok(0)) => break,
                Poll::Ready(Ok(_)) => {}
                Poll::Ready(Err(error)) => return Poll::Ready(Some(Err(error))),
                Poll::Pending if this.chunk.is_empty() => return Poll::Pending,
                // Send what a slow reader has produced so far. Copy it, so that a few bytes do not
                // pin a whole buffer.
                Poll::Pending => {
                    let part = Bytes::copy_from_slice(&this.chunk);
                    this.chunk.clear();
                    return Poll::Ready(Some(Ok(part)));
                }
            }
        }

        let chunk = std::mem::take(&mut this.chunk).freeze();
        this.memory.sent(&chunk);
        Poll::Ready(Some(Ok(chunk)))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, StreamExt};
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[test]
    fn buffer_is_reused_once_no_other_reference_remains() {
        let mut chunks = Chunks::default();
        let mut next = |bytes: usize| {
            let mut room = chunks.room(bytes);
            assert!(room.capacity() >= bytes);
            room.resize(bytes, 7);
            let chunk = room.freeze();
            chunks.sent(&chunk);
            chunk
        };
        let (first, second) = (next(1_000), next(1_000));
        let place = first.as_ptr();
        assert_ne!(second.as_ptr(), place);
        drop(first);
        assert_eq!(next(900).as_ptr(), place);
        // The second chunk is still in flight, so neither it nor later buffers are reused.
        assert_ne!(next(900).as_ptr(), second.as_ptr());
        drop(second);
        assert_eq!(next(2_000).len(), 2_000);
    }

    #[tokio::test]
    async fn yields_full_chunks_and_stops_at_the_length() {
        let bytes = vec![7; 2 * SNAPSHOT_CHUNK_BYTES + 9];
        let mut reader = &bytes[..];
        let length = bytes.len() as u64 - 4;
        let chunks = ReadChunks::new(&mut reader, length).map(|chunk| chunk.unwrap().len());
        let expected = [SNAPSHOT_CHUNK_BYTES, SNAPSHOT_CHUNK_BYTES, 5];
        assert_eq!(chunks.collect::<Vec<_>>().await, expected);
        assert_eq!(reader.len(), 4);
    }

    #[tokio::test]
    async fn partial_chunk_is_yielded_when_the_reader_is_slow() {
        let (mut gives, reader) = tokio::io::duplex(8);
        let mut chunks = ReadChunks::new(reader, 100);
        assert!(chunks.next().now_or_never().is_none());
        for given in [&b"abc"[..], b"d"] {
            gives.write_all(given).await.unwrap();
            assert_eq!(chunks.next().await.unwrap().unwrap(), given);
        }
        drop(gives);
        assert!(chunks.next().await.is_none());
    }
}
