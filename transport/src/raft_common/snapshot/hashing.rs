//! Hashes snapshot data while the data is being sent, so that it is read only once.
//!
//! This module also verifies a partly received snapshot after a crash, by comparing the data with
//! the hashes (checkpoints) that were stored with it.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::error::Elapsed;
use tokio::time::timeout;

use crate::raft_limits::{SNAPSHOT_CHUNK_BYTES, SNAPSHOT_HASH_BYTES, SNAPSHOT_MARK_BYTES};

/// A checkpoint, which is the BLAKE3 hash of a snapshot's data up to a multiple of
/// [`SNAPSHOT_MARK_BYTES`].
pub(super) type SnapshotMark = [u8; SNAPSHOT_HASH_BYTES];

/// The length and running hash of the first bytes of a snapshot.
#[derive(Clone, Debug, Default)]
pub struct HashedPrefix {
    length: u64,
    /// The hasher takes 2 KiB. It is boxed so that groups without a snapshot transfer stay small.
    hasher: Box<blake3::Hasher>,
}

impl HashedPrefix {
    /// Verifies a partly received snapshot, and returns the length and hash of its intact prefix.
    ///
    /// `source` yields the stored data from the start. `marks` holds the checkpoint hashes that
    /// were stored with the data. The returned prefix ends at the last checkpoint that matches the
    /// data.
    ///
    /// The stored data is not trusted. If it is truncated, or is corrupt because it never reached
    /// the disk, the result is a shorter or empty prefix.
    ///
    /// # Errors
    ///
    /// Returns any I/O error from `source`. Reaching the end of `source` early is not an error.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops verification after the current chunk.
    pub async fn verify(
        source: &mut (impl AsyncRead + Unpin),
        marks: &[[u8; 32]],
    ) -> io::Result<Self> {
        Self::verify_each(source, marks, SNAPSHOT_MARK_BYTES).await
    }

    /// Returns the intact prefix of a partly received snapshot, given checkpoint hashes that were
    /// taken every `distance` bytes.
    pub(super) async fn verify_each(
        source: &mut (impl AsyncRead + Unpin),
        marks: &[SnapshotMark],
        distance: u64,
    ) -> io::Result<Self> {
        let mut verified = Self::default();
        let mut hashed = Self::default();
        let mut chunk = vec![0; SNAPSHOT_CHUNK_BYTES];
        for mark in marks {
            let end = verified.length + distance;
            while hashed.length < end {
                let count = hashed.read(source, &mut chunk, end).await?;
                if count == 0 {
                    return Ok(verified);
                }
            }
            if hashed.hash() != *mark {
                return Ok(verified);
            }
            verified.clone_from(&hashed);
        }
        Ok(verified)
    }

    /// Reads and hashes one chunk, without extending the prefix past `end`. Returns the number of
    /// bytes read, or 0 at the end of the source.
    async fn read(
        &mut self,
        source: &mut (impl AsyncRead + Unpin),
        chunk: &mut [u8],
        end: u64,
    ) -> io::Result<usize> {
        debug_assert!(
            self.length < end,
            "an empty read would look like the end of the source"
        );
        let left = usize::try_from(end - self.length).unwrap_or(usize::MAX);
        let want = left.min(chunk.len());
        let count = source.read(&mut chunk[..want]).await?;
        self.add(&chunk[..count]);
        // An in-memory source never waits, so yield to let other tasks run and to allow
        // cancellation.
        tokio::task::yield_now().await;
        Ok(count)
    }

    /// Returns the length of the prefix in bytes.
    pub const fn length(&self) -> u64 {
        self.length
    }

    /// Extends the prefix with `bytes`.
    pub(super) fn add(&mut self, bytes: &[u8]) {
        self.hasher.update(bytes);
        self.length += bytes.len() as u64;
    }

    /// Returns the hash of the prefix. `blake3::Hash` compares in constant time.
    pub(crate) fn hash(&self) -> blake3::Hash {
        self.hasher.finalize()
    }

    /// Returns how many more bytes must be hashed before the next checkpoint hash is due. The
    /// result is never 0.
    pub(super) fn bytes_to_next_mark(&self) -> usize {
        let left = SNAPSHOT_MARK_BYTES - self.length % SNAPSHOT_MARK_BYTES;
        usize::try_from(left).unwrap_or(usize::MAX)
    }
}

/// Reads and hashes the first `length` bytes of `source`.
///
/// # Errors
///
/// Returns [`Elapsed`] if a read takes longer than `stall_limit`. Such a timeout is not treated as
/// a storage failure. The inner result holds any I/O error, including an early end of the source.
///
/// # Cancel safety
///
/// Dropping the future stops hashing after the current chunk. The source cannot be reused
/// afterwards.
pub(crate) async fn hash_prefix(
    source: &mut (impl AsyncRead + Unpin),
    length: u64,
    stall_limit: Duration,
) -> Result<io::Result<HashedPrefix>, Elapsed> {
    let mut prefix = HashedPrefix::default();
    let mut chunk = vec![0; SNAPSHOT_CHUNK_BYTES];
    while prefix.length < length {
        match timeout(stall_limit, prefix.read(source, &mut chunk, length)).await? {
            Ok(0) => {
                let text = format!("the snapshot ended after {} bytes", prefix.length);
                return Ok(Err(io::Error::new(io::ErrorKind::UnexpectedEof, text)));
            }
            Ok(_) => {}
            Err(error) => return Ok(Err(error)),
        }
    }
    Ok(Ok(prefix))
}

/// A stream that yields the data of a snapshot in chunks, and then the BLAKE3 hash of the whole
/// snapshot.
///
/// The stream can start after a prefix that has already been hashed. It yields an error if the
/// source ends before the snapshot has `length` bytes, and it ignores any data beyond that length.
#[derive(Debug)]
pub(crate) struct HashedChunks<S> {
    chunks: S,
    length: u64,
    /// The length and hash of the data so far.
    read: HashedPrefix,
    is_finished: bool,
}

impl<S> HashedChunks<S> {
    /// Creates the stream for a snapshot of `length` bytes. `read` describes the prefix that has
    /// already been hashed, and `chunks` yields the data after that prefix.
    pub(crate) const fn after(read: HashedPrefix, chunks: S, length: u64) -> Self {
        Self {
            chunks,
            length,
            read,
            is_finished: false,
        }
    }
}

impl<S: Stream<Item = io::Result<Bytes>> + Unpin> Stream for HashedChunks<S> {
    type Item = io::Result<Bytes>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        let left = this.length.saturating_sub(this.read.length);
        if left == 0 {
            if this.is_finished {
                return Poll::Ready(None);
            }
            this.is_finished = true;
            let hash = Bytes::copy_from_slice(this.read.hash().as_bytes());
            return Poll::Ready(Some(Ok(hash)));
        }

        let item = match ready!(Pin::new(&mut this.chunks).poll_next(cx)) {
            Some(Ok(mut chunk)) => {
                chunk.truncate(usize::try_from(left).unwrap_or(usize::MAX));
                this.read.add(&chunk);
                Ok(chunk)
            }
            Some(Err(error)) => Err(error),
            None => {
                let text = format!(
                    "the snapshot ended after {} of {} bytes",
                    this.read.length, this.length
                );
                Err(io::Error::new(io::ErrorKind::UnexpectedEof, text))
            }
        };
        Poll::Ready(Some(item))
    }
}
