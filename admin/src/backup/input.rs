//! Reads a backup from a file, a pipe or standard input.

use std::path::{Path, PathBuf};

use futures_util::future::BoxFuture;
use quicraft_manager::backup::{BackupError, BackupFile, BackupSummary};
use tempfile::{NamedTempFile, TempPath};
use tokio::fs::{self, File};
use tokio::io::AsyncRead;

use super::{FileError, Inspect};
use crate::backup::output::is_standard_stream;

fn unusable(path: &Path, source: BackupError) -> FileError {
    FileError::Input {
        path: path.to_owned(),
        source,
    }
}

async fn open(path: &Path) -> Result<Box<dyn AsyncRead + Send + Unpin>, FileError> {
    if is_standard_stream(path) {
        return Ok(Box::new(tokio::io::stdin()));
    }
    match File::open(path).await {
        Ok(file) => Ok(Box::new(file)),
        Err(error) => Err(unusable(path, BackupError::Read(error))),
    }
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
    let input = open(path).await?;
    quicraft_manager::backup::verify(input, inspect)
        .await
        .map_err(|error| unusable(path, error))
}

/// A verified backup that can be read repeatedly.
#[derive(Debug)]
pub struct Input {
    file: BackupFile,
    /// The copy of a backup that has come through a pipe. It is deleted when it is dropped.
    _copy: Option<Spooled>,
}

/// A temporary file. Where possible it has no name, so that it is deleted even if the process is
/// killed.
#[derive(Debug)]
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
    /// Returns the backup, which can be read until this value is dropped.
    pub const fn file(&self) -> &BackupFile {
        &self.file
    }

    /// Verifies the backup at `path`. A pipe is first copied to a temporary file.
    ///
    /// # Errors
    ///
    /// Returns a [`FileError`] if the backup cannot be read or copied, or is damaged.
    pub fn open<'a>(
        path: &'a Path,
        inspect: Inspect<'a>,
    ) -> BoxFuture<'a, Result<Self, FileError>> {
        Box::pin(async move {
            let copy = if is_standard_stream(path) || is_pipe(path).await {
                Some(spool(open(path).await?).await?)
            } else {
                None
            };
            let readable_path = match &copy {
                Some(copy) => copy.path.as_path(),
                None => path,
            };
            let file = BackupFile::open(readable_path, inspect)
                .await
                .map_err(|error| unusable(path, error))?;
            Ok(Self { file, _copy: copy })
        })
    }
}

/// Returns whether `path` is something that can be read only once.
async fn is_pipe(path: &Path) -> bool {
    fs::metadata(path)
        .await
        .is_ok_and(|metadata| !metadata.is_file() && !metadata.is_dir())
}

/// Copies `input` to a temporary file that only this user can read.
async fn spool(mut input: impl AsyncRead + Unpin) -> Result<Spooled, FileError> {
    let spool_error = |source| FileError::Spool {
        directory: std::env::temp_dir(),
        source,
    };
    let copy = Spooled::new().map_err(spool_error)?;
    let mut file = File::from_std(copy.file.try_clone().map_err(spool_error)?);
    tokio::io::copy(&mut input, &mut file)
        .await
        .map_err(spool_error)?;
    Ok(copy)
}
