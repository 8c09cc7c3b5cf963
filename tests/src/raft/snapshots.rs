//! Snapshot storage for a [`Machine`](super::Machine), in memory or in files.
//!
//! These are the two kinds of `SnapshotData` that a network must support.

use std::fmt::Debug;
use std::future::Future;
use std::io::{self, Cursor, SeekFrom};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use tempfile::TempDir;
use tokio::fs::File;
use tokio::io::{AsyncReadExt, AsyncSeekExt};

/// Converts between a snapshot's bytes and the handle that openraft uses for it.
pub trait SnapshotStore: Debug + Clone + Send + Sync + 'static {
    /// The snapshot handle that openraft and the network pass around.
    type Data: Send + 'static;

    /// Returns a handle that reads `bytes` from the start.
    ///
    /// # Errors
    ///
    /// If a file system operation fails.
    fn open(&self, bytes: &Bytes) -> impl Future<Output = io::Result<Self::Data>> + Send;

    /// Reads all of a received snapshot, regardless of the handle's current position.
    ///
    /// # Errors
    ///
    /// If a file system operation fails.
    fn read(&self, data: Self::Data) -> impl Future<Output = io::Result<Bytes>> + Send;
}

/// Snapshots as `Cursor<Vec<u8>>`.
#[derive(Debug, Clone, Copy, Default)]
pub struct InMemory;

impl SnapshotStore for InMemory {
    type Data = Cursor<Vec<u8>>;

    async fn open(&self, bytes: &Bytes) -> io::Result<Self::Data> {
        Ok(Cursor::new(bytes.to_vec()))
    }

    async fn read(&self, data: Self::Data) -> io::Result<Bytes> {
        Ok(data.into_inner().into())
    }
}

/// Snapshots as `tokio::fs::File`, in a temporary directory that is deleted with the last clone.
#[derive(Debug, Clone)]
pub struct InFiles {
    folder: Arc<TempDir>,
}

impl InFiles {
    /// Creates a store in a new temporary directory.
    ///
    /// # Errors
    ///
    /// If the directory cannot be created.
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            folder: Arc::new(TempDir::with_prefix("quicraft-snapshots-")?),
        })
    }

    /// Returns the snapshot directory, so that a network can receive snapshots into it.
    pub fn folder(&self) -> PathBuf {
        self.folder.path().to_owned()
    }
}

impl SnapshotStore for InFiles {
    type Data = File;

    /// Gives each handle its own file, so that readers do not share a position.
    async fn open(&self, bytes: &Bytes) -> io::Result<Self::Data> {
        let folder = Arc::clone(&self.folder);
        let bytes = bytes.clone();
        let file = tokio::task::spawn_blocking(move || {
            let mut file = tempfile::tempfile_in(folder.path())?;
            io::Write::write_all(&mut file, &bytes)?;
            io::Seek::rewind(&mut file)?;
            Ok::<_, io::Error>(file)
        });
        Ok(File::from_std(file.await??))
    }

    async fn read(&self, mut data: Self::Data) -> io::Result<Bytes> {
        data.seek(SeekFrom::Start(0)).await?;
        let mut bytes = Vec::new();
        data.read_to_end(&mut bytes).await?;
        Ok(bytes.into())
    }
}
