//! Converts an application's snapshots to and from raw bytes.
//!
//! The application chooses the type of its snapshot data, and [`SnapshotIo`] defines the
//! conversion. Implementations are provided for memory ([`MemorySnapshots`]) and files
//! ([`FileSnapshots`]).
//!
//! Data is transferred and hashed in chunks, and the data from an interrupted transfer is kept for
//! a while. A whole snapshot is held in memory only if the application's snapshot type stores it
//! there.

mod claim;
mod file;
mod hashing;
mod keeper;
mod memory;
mod part_files;

use std::future::{Future, ready};
use std::io;

use bytes::Bytes;
use futures_util::Stream;
use tokio::io::AsyncRead;

pub(crate) use self::claim::{Claim, Offer};
pub use self::file::FileSnapshotSink;
pub use self::file::{FileSnapshotReader, FileSnapshots};
pub use self::hashing::HashedPrefix;
pub(crate) use self::hashing::{HashedChunks, hash_prefix};
pub(crate) use self::keeper::{SnapshotKeeper, Spawn};
#[cfg(feature = "openraft-09-network")]
pub(crate) use self::memory::check_length;
pub use self::memory::{MemoryData, MemorySnapshotSink, MemorySnapshots};
use crate::link::ReadChunks;
use crate::{GroupId, NodeId};

/// Converts a state machine's snapshot data to and from bytes.
///
/// Implement this for a custom `SnapshotData` type. Outgoing snapshots are read from a source, and
/// incoming snapshots are written to a [`SnapshotSink`].
pub trait SnapshotIo: Send + Sync + 'static {
    /// The `SnapshotData` type of the application's state machine.
    type Data: Send + 'static;
    /// A reader for the bytes of one outgoing snapshot.
    ///
    /// The source is read from the start even when a transfer resumes. In that case, the bytes that
    /// the receiver already has are hashed but not sent.
    type Source: AsyncRead + Send + Unpin;
    /// A writer for the bytes of one incoming snapshot.
    type Sink: SnapshotSink<Data = Self::Data>;

    /// Opens a snapshot for sending. Returns its length in bytes and a source that yields that many
    /// bytes.
    ///
    /// Any bytes beyond the length are not read. Several snapshots may be read concurrently.
    ///
    /// # Errors
    ///
    /// An error from this method or from the source, or a source that ends early, counts as a local
    /// storage failure. openraft then stops this leader so that another node can take over, unless
    /// [`SnapshotIo::replaces_unreadable`] returns `true`.
    fn open(
        &self,
        data: Self::Data,
    ) -> impl Future<Output = io::Result<(u64, Self::Source)>> + Send;

    /// Opens a snapshot for a transfer to `follower`. The default implementation calls
    /// [`SnapshotIo::open`].
    ///
    /// # Errors
    ///
    /// See [`SnapshotIo::open`].
    fn open_for(
        &self,
        data: Self::Data,
        follower: NodeId,
    ) -> impl Future<Output = io::Result<(u64, Self::Source)>> + Send {
        let _ = follower;
        self.open(data)
    }

    /// Reports the end of each attempt to transfer a snapshot to `follower`, even if the attempt
    /// was cancelled. If `is_complete` is `false`, a later attempt that sends the same snapshot can
    /// resume the transfer. The default implementation does nothing.
    fn transfer_ended(&self, follower: NodeId, is_complete: bool) {
        let _ = (follower, is_complete);
    }

    /// Returns whether the state machine builds a new snapshot when its current one cannot be read.
    /// If so, the leader keeps running after a read error, and retries the transfer after a pause.
    /// The default implementation returns `false`.
    fn replaces_unreadable(&self) -> bool {
        false
    }

    /// Returns whether [`SnapshotIo::open`] would first have to write the snapshot `data`. Such a
    /// snapshot is opened only for a peer that is connected. The default implementation returns
    /// `false`.
    ///
    /// If the snapshot that `open` writes is more recent than `data`, `open` must fail with
    /// [`io::ErrorKind::Interrupted`], and [`SnapshotIo::replaces_unreadable`] must return `true`.
    fn is_deferred(&self, data: &Self::Data) -> bool {
        let _ = data;
        false
    }

    /// Returns the next `length` bytes of `source` as a stream of chunks.
    ///
    /// The default implementation reads 256 KiB at a time. If the data is already in memory,
    /// override this method to avoid a copy. Each chunk is held until the peer has acknowledged it.
    ///
    /// # Errors
    ///
    /// Errors in the stream are handled like errors from [`SnapshotIo::open`].
    fn chunks(
        &self,
        source: Self::Source,
        length: u64,
    ) -> impl Stream<Item = io::Result<Bytes>> + Send + Unpin {
        ReadChunks::new(source, length)
    }

    /// Creates a sink for an incoming snapshot of `length` bytes.
    ///
    /// # Errors
    ///
    /// Return an error to refuse the snapshot, for example if `length` is too large. The leader
    /// retries later.
    fn receive(&self, length: u64) -> impl Future<Output = io::Result<Self::Sink>> + Send;

    /// Creates a sink for an incoming snapshot, like [`SnapshotIo::receive`], except that the
    /// written data may survive a restart.
    ///
    /// `label` identifies the snapshot. Store it with the data, because [`SnapshotIo::left`] must
    /// return both when it is called for `group` after a restart. The new sink replaces any data
    /// stored for the group. With the default implementation, no data survives a restart.
    ///
    /// # Errors
    ///
    /// Errors are handled like errors from [`SnapshotIo::receive`].
    fn receive_lasting(
        &self,
        group: GroupId,
        label: [u8; 32],
        length: u64,
    ) -> impl Future<Output = io::Result<Self::Sink>> + Send {
        let _ = (group, label);
        self.receive(length)
    }

    /// Returns the partial snapshot that was stored for `group` before a restart, if any.
    ///
    /// This is called when the group starts. The default implementation returns `None`.
    ///
    /// # Errors
    ///
    /// An error is logged, and the transfer starts over.
    fn left(
        &self,
        group: GroupId,
    ) -> impl Future<Output = io::Result<Option<LeftPart<Self::Sink>>>> + Send {
        let _ = group;
        ready(Ok(None))
    }

    /// Removes any snapshot data stored for `group`.
    ///
    /// This is called after the state machine has installed the snapshot. Call it yourself when you
    /// remove the group from this node. The default implementation does nothing.
    ///
    /// # Errors
    ///
    /// An error is logged and otherwise ignored.
    fn forget(&self, group: GroupId) -> impl Future<Output = io::Result<()>> + Send {
        let _ = group;
        ready(Ok(()))
    }
}

/// A partial snapshot that was stored before this node restarted.
#[derive(Debug)]
#[expect(clippy::exhaustive_structs, reason = "applications construct it")]
pub struct LeftPart<S> {
    /// The label that was passed to [`SnapshotIo::receive_lasting`].
    pub label: [u8; 32],
    /// The sink that holds the partial data. [`SnapshotSink::recover`] is called on it before any
    /// more data is written.
    pub sink: S,
}

/// Receives the bytes of one snapshot, in order.
///
/// Dropping the sink before `finish` must remove the stored data, unless the data is meant to
/// survive a restart (see [`SnapshotIo::left`]).
///
/// If the link fails, each group's sink is kept for up to ten minutes, so that the next transfer of
/// the same snapshot can continue writing to it. A link failure never cancels the sink's futures.
/// They are cancelled only when the transport stops.
pub trait SnapshotSink: Send + 'static {
    /// The `SnapshotData` type of the application's state machine.
    type Data: Send + 'static;

    /// Writes the next chunk, which is at most 128 KiB.
    ///
    /// # Errors
    ///
    /// An error refuses the snapshot, and the sink is dropped.
    fn write(&mut self, bytes: &[u8]) -> impl Future<Output = io::Result<()>> + Send;

    /// Stores a checkpoint, which is the hash of the snapshot data from the start up to this point.
    ///
    /// This is called once every 4 MiB. After a crash, [`HashedPrefix::verify`] uses the
    /// checkpoints to find out how much of the data is valid. The default implementation ignores
    /// them.
    ///
    /// # Errors
    ///
    /// Errors are handled like errors from [`SnapshotSink::write`].
    fn mark(&mut self, mark: [u8; 32]) -> impl Future<Output = io::Result<()>> + Send {
        let _ = mark;
        ready(Ok(()))
    }

    /// Prepares to resume a snapshot of `length` bytes that was partly stored before a restart.
    ///
    /// An implementation must verify the stored data, keep only the intact prefix, and return the
    /// length and hash of that prefix. Later writes append to the prefix. This method is called
    /// once, on the sink in a [`LeftPart`].
    ///
    /// # Errors
    ///
    /// An error is logged, the partial snapshot is discarded, and the transfer starts over.
    fn recover(&mut self, length: u64) -> impl Future<Output = io::Result<HashedPrefix>> + Send {
        let _ = length;
        ready(Ok(HashedPrefix::default()))
    }

    /// Removes the stored data, which is no longer needed. The default implementation just drops
    /// the sink.
    fn discard(self)
    where
        Self: Sized,
    {
    }

    /// Converts the received bytes to snapshot data.
    ///
    /// This is called only after all bytes have arrived and their hash has been verified. Data that
    /// survives restarts may be kept until [`SnapshotIo::forget`] is called.
    ///
    /// # Errors
    ///
    /// An error refuses the snapshot.
    fn finish(self) -> impl Future<Output = io::Result<Self::Data>> + Send;
}

/// An error while receiving a snapshot.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReceiveError {
    /// The data ended early.
    #[error("the snapshot ended after {received} of {length} bytes: {source}")]
    Short {
        /// The number of bytes received.
        received: u64,
        /// The announced length in bytes.
        length: u64,
        /// The I/O error from the reader.
        source: io::Error,
    },
    /// The data does not match the sender's hash.
    #[error("the {length}-byte snapshot does not match its hash")]
    WrongHash {
        /// The number of bytes received.
        length: u64,
    },
    /// This node could not store the data.
    #[error("the snapshot could not be stored: {0}")]
    Store(#[source] io::Error),
    /// The application's snapshot code panicked.
    #[error("storing the snapshot panicked")]
    Panicked,
    /// The sender tried to resume a transfer, but this node does not have the data before the
    /// starting offset.
    #[error(
        "cannot resume the snapshot at offset {offset}: the receiver does not have that prefix"
    )]
    NotKept {
        /// The offset at which the transfer starts.
        offset: u64,
    },
    /// The request was refused because a leader that was elected later is sending a snapshot to
    /// this group, or has already sent part of a snapshot.
    #[error("the receiver holds a snapshot from a later leader")]
    Outranked,
    /// This transfer was ended because a newer snapshot request arrived for the same group. That
    /// request either starts another transfer or asks how much data is stored.
    #[error("a newer snapshot transfer replaced this one")]
    Superseded,
    /// Too many snapshot requests for this group are already waiting to be processed.
    #[error("too many snapshot requests are waiting for this group")]
    Busy,
    /// The storage task was cancelled because the transport is stopping.
    #[error("this node is shutting down")]
    Stopped,
}

#[cfg(test)]
mod restart_tests;
#[cfg(test)]
mod resume_tests;
#[cfg(test)]
mod tests;
