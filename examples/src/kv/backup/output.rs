//! Creates a backup file, so that a file with the final name is always complete and synced.

use std::fs::{self, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use tokio::fs::File;
use tokio::io::AsyncWriteExt as _;

use super::TaskError;
use crate::kv::folder::sync_folder;

/// A file that is being written under a temporary name. Dropping it removes the temporary file.
pub(super) struct Output {
    pub(super) file: File,
    path: PathBuf,
    /// The temporary name, until the file is renamed.
    part: Option<PathBuf>,
}

impl Output {
    /// Creates the temporary file for `path`, which must not exist. Only the owner can read it,
    /// because it holds all keys and values.
    pub(super) fn create(path: &Path) -> Result<Self, TaskError> {
        let mut part = path.as_os_str().to_owned();
        part.push(".part");
        let create = || {
            if path.try_exists()? {
                return Err(io::Error::other("it already exists; choose another name"));
            }
            let mut options = OpenOptions::new();
            #[cfg(unix)]
            std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
            let file = options
                .write(true)
                .create(true)
                .truncate(false)
                .open(&part)?;
            // A temporary file that is not locked was left by a command that was killed.
            let busy = |error| io::Error::other(format!("another process is writing it: {error}"));
            file.try_lock().map_err(busy)?;
            file.set_len(0)?;
            Ok(file)
        };
        Ok(Self {
            file: File::from_std(create().map_err(failed(path))?),
            path: path.to_owned(),
            part: Some(part.into()),
        })
    }

    /// Syncs the file and gives it its final name.
    pub(super) async fn finish(mut self) -> Result<(), TaskError> {
        self.file.flush().await.map_err(failed(&self.path))?;
        self.file.sync_all().await.map_err(failed(&self.path))?;
        if let Some(part) = &self.part {
            fs::rename(part, &self.path).map_err(failed(&self.path))?;
        }
        self.part = None;
        let directory = self.path.parent().filter(|it| !it.as_os_str().is_empty());
        let synced = sync_folder(directory.unwrap_or_else(|| Path::new(".")));
        synced.map_err(|error| failed(&self.path)(io::Error::other(error)))
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        // The next attempt overwrites a file that cannot be removed.
        drop(self.part.take().map(fs::remove_file));
    }
}

/// Returns a function that adds the path of the output to an error.
pub(super) fn failed(path: &Path) -> impl Fn(io::Error) -> TaskError {
    move |source| TaskError::Output {
        path: path.to_owned(),
        source,
    }
}
