//! Receives a snapshot into the object that the state machine's `begin_receiving_snapshot` returns.

use std::fmt;
use std::io::{self, SeekFrom};

use openraft09::{Raft, RaftTypeConfig};
use tokio::io::{AsyncRead, AsyncSeek, AsyncSeekExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::raft_common::snapshot::{SnapshotIo, SnapshotSink, check_length};
use crate::raft_limits::FILE_SNAPSHOT_BYTES_MAX;

/// A [`SnapshotIo`] that lets the state machine provide the storage for incoming snapshots.
///
/// The received bytes are written to the object that the state machine's `begin_receiving_snapshot`
/// returns, and that object is then passed to `install_snapshot`. The chunked transport in openraft
/// 0.9 works in the same way.
///
/// Use this type if your state machine relies on that sequence, for example because
/// `install_snapshot` renames the file that `begin_receiving_snapshot` created. The snapshot data
/// must be readable, writable and seekable, as `tokio::fs::File` and `Cursor<Vec<u8>>` are.
///
/// Pass [`StateMachineSnapshots::sending`] to the [`RaftFactory`](super::RaftFactory), and
/// [`StateMachineSnapshots::receiving`] to [`serve`](super::serve).
///
/// An interrupted transfer resumes as long as the receiving process keeps running. After a restart,
/// the transfer starts over. The state machine is responsible for removing the files of abandoned
/// transfers.
#[must_use]
pub struct StateMachineSnapshots<C: RaftTypeConfig> {
    raft: Option<Raft<C>>,
    bytes_max: u64,
}

impl<C: RaftTypeConfig> StateMachineSnapshots<C> {
    /// Returns an instance that can send snapshots but cannot receive them. Pass it to the network
    /// factory, which has to be created before the `Raft` exists.
    pub const fn sending() -> Self {
        Self {
            raft: None,
            bytes_max: FILE_SNAPSHOT_BYTES_MAX,
        }
    }

    /// Returns an instance that receives snapshots into the state machine of `raft`.
    pub const fn receiving(raft: Raft<C>) -> Self {
        Self {
            raft: Some(raft),
            bytes_max: FILE_SNAPSHOT_BYTES_MAX,
        }
    }

    /// Refuses snapshots of more than `bytes_max` bytes. The default is 1 TiB, so set a lower limit
    /// if the snapshot data is kept in memory.
    pub const fn with_bytes_max(mut self, bytes_max: u64) -> Self {
        self.bytes_max = bytes_max;
        self
    }
}

impl<C> SnapshotIo for StateMachineSnapshots<C>
where
    C: RaftTypeConfig,
    C::SnapshotData: AsyncRead + AsyncWrite + AsyncSeek + Unpin,
{
    type Data = C::SnapshotData;
    type Source = C::SnapshotData;
    type Sink = StateMachineSnapshotSink<C::SnapshotData>;

    async fn open(&self, mut data: Self::Data) -> io::Result<(u64, Self::Source)> {
        let length = data.seek(SeekFrom::End(0)).await?;
        data.rewind().await?;
        Ok((length, data))
    }

    async fn receive(&self, length: u64) -> io::Result<Self::Sink> {
        let Some(raft) = &self.raft else {
            let text = "`StateMachineSnapshots::sending` cannot receive a snapshot: \
                        pass `StateMachineSnapshots::receiving` to `serve`";
            return Err(io::Error::new(io::ErrorKind::Unsupported, text));
        };
        check_length(length, self.bytes_max)?;
        let data = raft
            .begin_receiving_snapshot()
            .await
            .map_err(io::Error::other)?;
        Ok(StateMachineSnapshotSink {
            data: *data,
            written: 0,
        })
    }
}

impl<C: RaftTypeConfig> fmt::Debug for StateMachineSnapshots<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StateMachineSnapshots")
            .field("receiving", &self.raft.is_some())
            .field("bytes_max", &self.bytes_max)
            .finish()
    }
}

/// A sink that writes an incoming snapshot to the object returned by the state machine's
/// `begin_receiving_snapshot`.
#[derive(Debug)]
pub struct StateMachineSnapshotSink<D> {
    data: D,
    written: u64,
}

impl<D: AsyncWrite + AsyncSeek + Unpin + Send + 'static> SnapshotSink
    for StateMachineSnapshotSink<D>
{
    type Data = D;

    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        // While a transfer is interrupted, the application's own network may begin another one and
        // truncate the same file. Resuming would then leave a hole in the snapshot.
        let length = self.data.seek(SeekFrom::End(0)).await?;
        if length < self.written {
            return Err(io::Error::other(format!(
                "the snapshot was truncated from {} to {length} bytes while it was being received",
                self.written
            )));
        }
        self.data.seek(SeekFrom::Start(self.written)).await?;
        self.data.write_all(bytes).await?;
        self.data.flush().await?;
        self.written += bytes.len() as u64;
        Ok(())
    }

    async fn finish(mut self) -> io::Result<D> {
        self.data.shutdown().await?;
        Ok(self.data)
    }
}

#[cfg(test)]
mod tests {
    use tokio::fs::File;

    use super::*;

    #[tokio::test]
    async fn write_fails_after_the_file_was_truncated() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("incoming");
        let data = File::create(&path).await.unwrap();
        let mut sink = StateMachineSnapshotSink { data, written: 0 };
        sink.write(b"abc").await.unwrap();
        sink.write(b"def").await.unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"abcdef");

        File::create(&path).await.unwrap();
        let error = sink.write(b"ghi").await.unwrap_err();
        assert!(error.to_string().contains("from 6 to 0 bytes"), "{error}");
    }
}
