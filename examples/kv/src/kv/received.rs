//! Validates each incoming snapshot in full before passing it to openraft, and each outgoing
//! snapshot as it is sent.
//!
//! openraft stops a group that fails to install a snapshot, so a corrupt snapshot on the leader's
//! disk would stop its healthy followers. The follower therefore refuses the snapshot instead. The
//! leader detects the damage while it sends the snapshot, and builds a new one for its next
//! attempt. The leader does not abort the transfer itself, because a read error would stop its own
//! group.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt as _};
use quicraft_transport::GroupId;
use quicraft_transport::openraft_010::{
    FileSnapshotReader, FileSnapshotSink, FileSnapshots, HashedPrefix, LeftPart, SnapshotIo,
    SnapshotSink,
};
use tokio::fs::File;
use tokio::io::{AsyncRead, ReadBuf};

use super::store::{DamageFlag, GroupMachine, SnapshotCheck, check_snapshot};

/// A wrapper around [`FileSnapshots`] that validates each received snapshot and refuses corrupt
/// snapshots.
#[derive(Debug, Clone)]
pub struct CheckedSnapshots {
    files: FileSnapshots,
    damage: Option<DamageFlag>,
}

impl CheckedSnapshots {
    /// Wraps `files`, which does the sending and receiving.
    pub const fn new(files: FileSnapshots) -> Self {
        Self {
            files,
            damage: None,
        }
    }

    /// Returns a copy of this wrapper that reports snapshot damage to `machine`. If a snapshot
    /// turns out to be damaged while it is being sent, `machine` builds a new snapshot.
    #[must_use]
    pub fn for_machine(&self, machine: &GroupMachine) -> Self {
        Self {
            files: self.files.clone(),
            damage: Some(machine.snapshot_damage()),
        }
    }
}

impl SnapshotIo for CheckedSnapshots {
    type Data = File;
    type Source = CheckedSource;
    type Sink = CheckedSink;

    async fn open(&self, data: File) -> io::Result<(u64, CheckedSource)> {
        let (length, file) = self.files.open(data).await?;
        let check = SnapshotCheck::new(length, self.damage.clone().unwrap_or_default());
        Ok((length, CheckedSource { file, check }))
    }

    fn chunks(
        &self,
        source: CheckedSource,
        length: u64,
    ) -> impl Stream<Item = io::Result<Bytes>> + Send + Unpin {
        let CheckedSource { file, mut check } = source;
        let chunks = self.files.chunks(file, length);
        chunks.inspect_ok(move |chunk| check.update(chunk))
    }

    async fn receive(&self, length: u64) -> io::Result<CheckedSink> {
        self.files.receive(length).await.map(CheckedSink)
    }

    async fn receive_lasting(
        &self,
        group: GroupId,
        label: [u8; 32],
        length: u64,
    ) -> io::Result<CheckedSink> {
        self.files
            .receive_lasting(group, label, length)
            .await
            .map(CheckedSink)
    }

    async fn left(&self, group: GroupId) -> io::Result<Option<LeftPart<CheckedSink>>> {
        let left = self.files.left(group).await?;
        Ok(left.map(|LeftPart { label, sink }| LeftPart {
            label,
            sink: CheckedSink(sink),
        }))
    }

    async fn forget(&self, group: GroupId) -> io::Result<()> {
        self.files.forget(group).await
    }
}

/// A reader for a snapshot that is being sent to a follower. It verifies the snapshot's hash as the
/// data is read.
#[derive(Debug)]
pub struct CheckedSource {
    file: FileSnapshotReader,
    check: SnapshotCheck,
}

/// When a transfer is resumed, the part of the snapshot that the follower already has is read with
/// `poll_read`. Those bytes must be hashed too, so that the whole file is verified.
impl AsyncRead for CheckedSource {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.file).poll_read(cx, buffer))?;
        self.check.update(&buffer.filled()[before..]);
        Poll::Ready(Ok(()))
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
        tokio::task::spawn_blocking(move || {
            check_snapshot(&file)?;
            Ok(File::from_std(file))
        })
        .await
        .map_err(io::Error::other)?
    }
}
