//! Reads a backup from a file, a pipe or standard input.

use std::path::{Path, PathBuf};

use futures_util::future::BoxFuture;
use quicraft_manager::backup::{BackupError, BackupFile, BackupSummary};
use tempfile::{NamedTempFile, TempPath};
use tokio::fs::{self, File};
use tokio::io::AsyncRead;

use super::{FileError, Inspect, is_standard_stream};

fn unusable(path: &Path) -> impl Fn(BackupError) -> FileError {
    move |source| FileError::Input {
        path: path.to_owned(),
        source,
    }
}

async fn open(path: &Path) -> Result<Box<dyn AsyncRead + Send + Unpin>, FileError> {
    if is_standard_stream(path) {
        return Ok(Box::new(tokio::io::stdin()));
    }
    let file = File::open(path).await.map_err(BackupError::Read);
    Ok(Box::new(file.map_err(unusable(path))?))
}

/// Reads the whole backup at `path`, and returns its contents if it is intact.
///
/// # Errors
///
/// Returns [`FileError::Input`] if the backup cannot be read or is damaged.
///
/// # Cancel safety
///
/// This function is cancel safe.
pub async fn verify(path: &Path, inspect: Inspect<'_>) -> Result<BackupSummary, FileError> {
    let verified = quicraft_manager::backup::verify(open(path).await?, inspect).await;
    verified.map_err(unusable(path))
}

/// A verified backup that can be read repeatedly.
pub(crate) struct Input {
    pub(crate) file: BackupFile,
    /// The copy of a backup that has come through a pipe. It is deleted when it is dropped.
    _copy: Option<Spooled>,
}

/// A temporary file. Where possible it has no name, so that it is deleted even if the process is
/// killed.
struct Spooled {
    path: PathBuf,
    file: std::fs::File,
    _name: Option<TempPath>,
}

impl Spooled {
    fn new() -> std::io::Result<Self> {
        let (file, name) = NamedTempFile::with_prefix("quicraft-backup-")?.into_parts();
        #[cfg(unix)]
        if let Some(path) = crate::socket_path::path_of(&file) {
            return Ok(Self {
                path,
                file,
                _name: None,
            });
        }
        Ok(Self {
            path: name.to_path_buf(),
            file,
            _name: Some(name),
        })
    }
}

impl Input {
    pub(crate) fn open<'a>(
        path: &'a Path,
        inspect: Inspect<'a>,
    ) -> BoxFuture<'a, Result<Self, FileError>> {
        Box::pin(async move {
            let is_pipe = |it: std::fs::Metadata| !it.is_file() && !it.is_dir();
            let copy = match is_standard_stream(path) || fs::metadata(path).await.is_ok_and(is_pipe)
            {
                true => Some(spool(open(path).await?).await?),
                false => None,
            };
            let file = BackupFile::open(copy.as_ref().map_or(path, |it| &it.path), inspect).await;
            Ok(Self {
                file: file.map_err(unusable(path))?,
                _copy: copy,
            })
        })
    }
}

/// Copies `input` to a temporary file that only this user can read.
async fn spool(mut input: impl AsyncRead + Unpin) -> Result<Spooled, FileError> {
    let copied = async {
        let copy = Spooled::new()?;
        tokio::io::copy(&mut input, &mut File::from_std(copy.file.try_clone()?)).await?;
        Ok(copy)
    };
    let directory = std::env::temp_dir();
    copied
        .await
        .map_err(|source| FileError::Spool { directory, source })
}
