//! Reads a backup from a file, a pipe or standard input.

use std::path::Path;

use quicraft_manager::backup::{BackupError, BackupFile, BackupSummary};
use tempfile::NamedTempFile;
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
    _copy: Option<NamedTempFile>,
}

impl Input {
    pub(crate) async fn open(path: &Path, inspect: Inspect<'_>) -> Result<Self, FileError> {
        let is_pipe = |it: std::fs::Metadata| !it.is_file() && !it.is_dir();
        let copy = match is_standard_stream(path) || fs::metadata(path).await.is_ok_and(is_pipe) {
            true => Some(spool(open(path).await?).await?),
            false => None,
        };
        let file = BackupFile::open(copy.as_ref().map_or(path, |it| it.path()), inspect).await;
        Ok(Self {
            file: file.map_err(unusable(path))?,
            _copy: copy,
        })
    }
}

/// Copies `input` to a temporary file that only this user can read.
async fn spool(mut input: impl AsyncRead + Unpin) -> Result<NamedTempFile, FileError> {
    let copied = async {
        let copy = NamedTempFile::with_prefix("quicraft-backup-")?;
        tokio::io::copy(&mut input, &mut File::from_std(copy.reopen()?)).await?;
        Ok(copy)
    };
    let directory = std::env::temp_dir();
    copied
        .await
        .map_err(|source| FileError::Spool { directory, source })
}
