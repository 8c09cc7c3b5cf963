//! Validates each incoming snapshot in full before passing it to openraft.
//!
//! openraft stops a group that fails to install a snapshot. Without this validation, a corrupt
//! snapshot on the leader's disk would therefore stop the group on healthy followers.
//!
//! With it, the follower refuses the transfer and keeps running. The leader retries at least once
//! per second, until a newer snapshot replaces the corrupt snapshot.

use std::io;

use bytes::Bytes;
use futures_util::Stream;
use quicraft_transport::GroupId;
use quicraft_transport::openraft_010::{
    FileSnapshotReader, FileSnapshotSink, FileSnapshots, HashedPrefix, LeftPart, SnapshotIo,
    SnapshotSink,
};
use tokio::fs::File;

use super::store::check_snapshot;

/// A wrapper around [`FileSnapshots`] that validates each received snapshot and refuses corrupt
/// snapshots.
#[derive(Debug, Clone)]
pub struct CheckedSnapshots(FileSnapshots);

impl CheckedSnapshots {
    /// Creates a wrapper that uses `files` to send and receive the snapshots.
    pub const fn new(files: FileSnapshots) -> Self {
        Self(files)
    }
}

impl SnapshotIo for CheckedSnapshots {
    type Data = File;
    type Source = FileSnapshotReader;
    type Sink = CheckedSink;

    async fn open(&self, data: File) -> io::Result<(u64, FileSnapshotReader)> {
        self.0.open(data).await
    }

    fn chunks(
        &self,
        source: FileSnapshotReader,
        length: u64,
    ) -> impl Stream<Item = io::Result<Bytes>> + Send + Unpin {
        self.0.chunks(source, length)
    }

    async fn receive(&self, length: u64) -> io::Result<CheckedSink> {
        self.0.receive(length).await.map(CheckedSink)
    }

    async fn receive_lasting(
        &self,
        group: GroupId,
        label: [u8; 32],
        length: u64,
    ) -> io::Result<CheckedSink> {
        let sink = self.0.receive_lasting(group, label, length).await;
        sink.map(CheckedSink)
    }

    async fn left(&self, group: GroupId) -> io::Result<Option<LeftPart<CheckedSink>>> {
        let left = self.0.left(group).await?;
        Ok(left.map(|LeftPart { label, sink }| LeftPart {
            label,
            sink: CheckedSink(sink),
        }))
    }

    async fn forget(&self, group: GroupId) -> io::Result<()> {
        self.0.forget(group).await
    }
}

/// A sink that receives one snapshot and validates it when the transfer finishes.
#[derive(Debug)]
pub struct CheckedSink(FileSnapshotSink);

impl SnapshotSink for CheckedSink {
    type Data = File;

    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write(bytes).await
    }

    async fn mark(&mut self, mark: [u8; 32]) -> io::Result<()> {
        self.0.mark(mark).await
    }

    async fn recover(&mut self, length: u64) -> io::Result<HashedPrefix> {
        self.0.recover(length).await
    }

    fn discard(self) {
        self.0.discard();
    }

    async fn finish(self) -> io::Result<File> {
        let file = self.0.finish().await?.into_std().await;
        let check = move || check_snapshot(&file).map(|()| File::from_std(file));
        let checked = tokio::task::spawn_blocking(check).await;
        checked.map_err(io::Error::other)?
    }
}
