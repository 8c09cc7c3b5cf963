//! A file that is synced while it is being written.

use std::io;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;
use quicraft_identity::internal::{ignore_in_git, sync_parent};
use quicraft_storage::limits::SNAPSHOT_SYNC_BYTES;
use quicraft_transport::task::{Blocking, spawn_blocking};
use tokio::fs::File;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};

/// A file for a backup, which is synced after every 16 MiB. One sync of gigabytes at the end would
/// delay the log's syncs on the same disk for seconds.
#[derive(Debug)]
pub struct SyncingFile {
    file: File,
    /// A second handle of the file, because tokio cannot poll for a sync.
    handle: Arc<std::fs::File>,
    unsynced: u64,
    sync: Option<Blocking<io::Result<()>>>,
}

impl SyncingFile {
    /// Wraps a file that is open for writing.
    ///
    /// # Errors
    ///
    /// Returns an error if the process cannot open another handle of the file.
    pub fn new(file: std::fs::File) -> io::Result<Self> {
        Ok(Self {
            handle: Arc::new(file.try_clone()?),
            file: File::from_std(file),
            unsynced: 0,
            sync: None,
        })
    }

    /// Syncs the complete file, renames it from `partial` to `path`, and syncs the directory if its
    /// file system can. In a git work tree, the file is added to the directory's `.gitignore`.
    ///
    /// # Errors
    ///
    /// Returns an error if a write, a sync or the rename has failed.
    pub async fn persist(&mut self, partial: &Path, path: &Path) -> io::Result<()> {
        self.persist_boxed(partial, path).await
    }

    fn persist_boxed<'a>(
        &'a mut self,
        partial: &'a Path,
        path: &'a Path,
    ) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            self.flush().await?;
            self.file.sync_all().await?;
            let partial = partial.to_owned();
            let path = path.to_owned();
            spawn_blocking(move || publish(&partial, &path)).await?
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

/// Gives a complete file its final name. This function blocks.
fn publish(partial: &Path, path: &Path) -> io::Result<()> {
    ignore_in_git(path);
    std::fs::rename(partial, path)?;
    sync_parent(path).map_err(|error| {
        let reason = format!(
            "the file is complete, but a crash may lose it, because its directory cannot be synced: \
             {error}"
        );
        io::Error::new(error.kind(), reason)
    })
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
    use super::*;

    /// Linux accepts writes to `/dev/null`, but refuses to sync it.
    #[tokio::test]
    async fn file_is_synced_at_the_limit_and_a_failed_sync_is_reported() {
        let null = std::fs::File::options().write(true).open("/dev/null");
        let mut file = SyncingFile::new(null.unwrap()).unwrap();
        let almost = vec![0; usize::try_from(SNAPSHOT_SYNC_BYTES).unwrap() - 1];
        file.write_all(&almost).await.unwrap();
        file.flush().await.unwrap();
        file.write_all(&[0]).await.unwrap();
        let error = file.write_all(&[0]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
    }
}
