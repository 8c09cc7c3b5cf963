//! The file of a backup or an export, which has its final name only once it is complete and synced.

use std::io;
use std::path::{self, Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;
use quicraft_identity::internal::{ignore_in_git, sync_parent};
use quicraft_storage::internal::limits::SNAPSHOT_SYNC_BYTES;
use quicraft_transport::internal::task::{Blocking, spawn_blocking};
use tempfile::{NamedTempFile, TempPath};
use tokio::fs::File;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};

/// A file for a backup, which is synced after every 16 MiB. One sync of gigabytes at the end would
/// delay the log's syncs on the same disk for seconds.
///
/// The file has a temporary name until it is [persisted](Self::persist), and is removed if it is dropped
/// before that.
#[derive(Debug)]
pub struct SyncingFile {
    /// This field comes first, so that the file is removed before any lock on it is released.
    partial: TempPath,
    path: PathBuf,
    file: File,
    /// A second handle of the file, because tokio cannot poll for a sync.
    handle: Arc<std::fs::File>,
    unsynced: u64,
    sync: Option<Blocking<io::Result<()>>>,
}

impl SyncingFile {
    /// Creates a temporary file with a random name next to `path`. Only the owner can read it, because
    /// it holds all of the application's data.
    ///
    /// # Errors
    ///
    /// Returns an error if the file cannot be created.
    pub fn create(path: &Path) -> BoxFuture<'static, io::Result<Self>> {
        let path = path.to_owned();
        Box::pin(async move { spawn_blocking(move || Self::new(partial_for(&path)?, path)).await? })
    }

    /// Wraps the empty file `partial`, whose final name will be `path`.
    ///
    /// # Errors
    ///
    /// Returns an error if the process cannot open another handle of the file.
    pub fn new(partial: NamedTempFile, path: PathBuf) -> io::Result<Self> {
        let handle = Arc::new(partial.as_file().try_clone()?);
        let (file, partial) = partial.into_parts();
        Ok(Self {
            partial,
            path,
            file: File::from_std(file),
            handle,
            unsynced: 0,
            sync: None,
        })
    }

    /// Syncs the complete file, gives it its final name, and syncs the directory if its file system
    /// can. In a git work tree, the file is added to the directory's `.gitignore`.
    ///
    /// # Errors
    ///
    /// Returns an error if a write, a sync or the rename has failed.
    pub fn persist(mut self) -> BoxFuture<'static, io::Result<()>> {
        Box::pin(async move {
            self.flush().await?;
            self.file.sync_all().await?;
            spawn_blocking(move || self.publish()).await?
        })
    }

    /// Gives the complete file its final name. This method blocks.
    fn publish(self) -> io::Result<()> {
        ignore_in_git(&self.path);
        self.partial.persist(&self.path)?;
        sync_parent(&self.path).map_err(|error| {
            let reason = format!(
                "the file is complete, but a crash may lose it, because its directory cannot be \
                 synced: {error}"
            );
            io::Error::new(error.kind(), reason)
        })
    }

    fn poll_sync_if_due(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.unsynced >= SNAPSHOT_SYNC_BYTES {
            ready!(Pin::new(&mut self.file).poll_flush(context))?;
            debug_assert!(self.sync.is_none(), "nothing is written during a sync");
            let handle = Arc::clone(&self.handle);
            self.sync = Some(spawn_blocking(move || handle.sync_data()));
            self.unsynced = 0;
        }
        let Some(sync) = &mut self.sync else {
            return Poll::Ready(Ok(()));
        };
        let synced = ready!(Pin::new(sync).poll(context));
        self.sync = None;
        Poll::Ready(synced?)
    }
}

/// Creates the file `PATH.RANDOM.partial`. This function blocks.
fn partial_for(path: &Path) -> io::Result<NamedTempFile> {
    let path = path::absolute(path)?;
    let (Some(directory), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::ErrorKind::IsADirectory.into());
    };
    let mut prefix = name.to_owned();
    prefix.push(".");

    // A crash leaves the file behind. In a pattern, each `?` stands for one random character.
    let mut pattern = prefix.clone();
    pattern.push("??????.partial");
    ignore_in_git(&directory.join(pattern));
    tempfile::Builder::new()
        .prefix(&prefix)
        .rand_bytes(6)
        .suffix(".partial")
        .tempfile_in(directory)
}

impl AsyncWrite for SyncingFile {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_sync_if_due(context))?;
        let written = ready!(Pin::new(&mut self.file).poll_write(context, bytes))?;
        self.unsynced += written as u64;
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_sync_if_due(context))?;
        Pin::new(&mut self.file).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(context)
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[tokio::test]
    async fn file_is_private_and_replaces_the_old_one_only_when_it_is_persisted() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("backup");
        fs::write(&path, "old").unwrap();

        let mut dropped = SyncingFile::create(&path).await.unwrap();
        let mut persisted = SyncingFile::create(&path).await.unwrap();
        dropped.write_all(b"dropped").await.unwrap();
        persisted.write_all(b"new").await.unwrap();
        drop(dropped);
        assert_eq!(fs::read(&path).unwrap(), b"old");

        persisted.persist().await.unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
        assert_eq!(directory.path().read_dir().unwrap().count(), 1);
    }

    /// Linux accepts writes to `/dev/null`, but refuses to sync it.
    #[tokio::test]
    async fn file_is_synced_at_the_limit_and_a_failed_sync_is_reported() {
        let null = fs::File::options().write(true).open("/dev/null").unwrap();
        let name = NamedTempFile::new().unwrap().into_temp_path();
        let partial = NamedTempFile::from_parts(null, name);
        let mut file = SyncingFile::new(partial, PathBuf::new()).unwrap();
        let almost = vec![0; usize::try_from(SNAPSHOT_SYNC_BYTES).unwrap() - 1];
        file.write_all(&almost).await.unwrap();
        file.flush().await.unwrap();
        file.write_all(&[0]).await.unwrap();
        let error = file.write_all(&[0]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
    }
}
