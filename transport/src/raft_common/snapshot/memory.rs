//! Snapshot I/O for applications that keep snapshots in memory.

use std::io::{self, Cursor};
use std::marker::PhantomData;

use bytes::{Buf, Bytes};
use futures_util::{Stream, stream};

use super::{SnapshotIo, SnapshotSink};
use crate::raft_limits::{FILE_READ_BYTES, MEMORY_SNAPSHOT_BYTES_MAX, SNAPSHOT_CHUNK_BYTES};

/// Snapshot data that can be converted to and from a byte vector.
pub trait MemoryData: Send + 'static {
    /// Returns all of the bytes, regardless of any cursor position.
    fn into_bytes(self) -> Vec<u8>;
    /// Creates snapshot data from `bytes`, with any cursor at the start.
    fn from_bytes(bytes: Vec<u8>) -> Self;
}

impl MemoryData for Vec<u8> {
    fn into_bytes(self) -> Vec<u8> {
        self
    }

    fn from_bytes(bytes: Vec<u8>) -> Self {
        bytes
    }
}

impl MemoryData for Cursor<Vec<u8>> {
    fn into_bytes(self) -> Vec<u8> {
        self.into_inner()
    }

    fn from_bytes(bytes: Vec<u8>) -> Self {
        Self::new(bytes)
    }
}

/// A [`SnapshotIo`] for in-memory snapshots, stored as `Cursor<Vec<u8>>`, `Vec<u8>` or your own
/// [`MemoryData`].
#[derive(Clone, Debug)]
pub struct MemorySnapshots<D = Cursor<Vec<u8>>> {
    bytes_max: u64,
    data: PhantomData<fn() -> D>,
}

impl<D> MemorySnapshots<D> {
    /// Creates snapshot I/O that accepts snapshots of up to 1 GiB.
    pub const fn new() -> Self {
        Self::with_bytes_max(MEMORY_SNAPSHOT_BYTES_MAX)
    }

    /// Creates snapshot I/O that accepts snapshots of up to `bytes_max` bytes. Larger snapshots are
    /// refused before any data is received.
    pub const fn with_bytes_max(bytes_max: u64) -> Self {
        Self {
            bytes_max,
            data: PhantomData,
        }
    }
}

impl<D> Default for MemorySnapshots<D> {
    fn default() -> Self {
        Self::new()
    }
}

impl<D: MemoryData> SnapshotIo for MemorySnapshots<D> {
    type Data = D;
    type Source = Cursor<Vec<u8>>;
    type Sink = MemorySnapshotSink<D>;

    async fn open(&self, data: D) -> io::Result<(u64, Cursor<Vec<u8>>)> {
        let bytes = data.into_bytes();
        Ok((bytes.len() as u64, Cursor::new(bytes)))
    }

    fn chunks(
        &self,
        source: Cursor<Vec<u8>>,
        _: u64,
    ) -> impl Stream<Item = io::Result<Bytes>> + Send + Unpin {
        let position = usize::try_from(source.position()).unwrap_or(usize::MAX);
        let mut bytes = Bytes::from(source.into_inner());
        bytes.advance(position.min(bytes.len()));
        stream::iter(std::iter::from_fn(move || {
            if bytes.is_empty() {
                return None;
            }
            let length = bytes.len().min(FILE_READ_BYTES);
            Some(Ok(bytes.split_to(length)))
        }))
    }

    async fn receive(&self, length: u64) -> io::Result<MemorySnapshotSink<D>> {
        check_length(length, self.bytes_max)?;
        // Allocate the rest as it arrives, so that an announced length alone uses no memory.
        let capacity = usize::try_from(length)
            .unwrap_or(usize::MAX)
            .min(SNAPSHOT_CHUNK_BYTES);
        Ok(MemorySnapshotSink {
            bytes: Vec::with_capacity(capacity),
            data: PhantomData,
        })
    }
}

/// Returns an error if the snapshot size `length` exceeds the application's limit `bytes_max`.
pub(crate) fn check_length(length: u64, bytes_max: u64) -> io::Result<()> {
    if length <= bytes_max {
        return Ok(());
    }
    let text = format!("a snapshot of {length} bytes is over the limit of {bytes_max}");
    Err(io::Error::new(io::ErrorKind::FileTooLarge, text))
}

/// A sink that collects an incoming snapshot in memory.
#[derive(Debug)]
pub struct MemorySnapshotSink<D> {
    bytes: Vec<u8>,
    data: PhantomData<fn() -> D>,
}

impl<D: MemoryData> SnapshotSink for MemorySnapshotSink<D> {
    type Data = D;

    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    async fn finish(self) -> io::Result<D> {
        Ok(D::from_bytes(self.bytes))
    }
}
