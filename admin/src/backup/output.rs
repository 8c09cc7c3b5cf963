//! Writes a backup to standard output, or to a file that has its final name only once it is complete
//! and synced.

use std::fs::{self, OpenOptions};
use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

use quicraft_manager::backup::SyncingFile;
use tokio::io::{AsyncWrite, AsyncWriteExt as _, Stdout};

use super::{FileError, is_standard_stream};

/// A backup that is being written. Dropping it removes the temporary file.
pub(crate) struct Output {
    stream: Stream,
    path: PathBuf,
    /// The temporary name, until the file is renamed.
    part: Option<PathBuf>,
}

enum Stream {
    File(SyncingFile),
    Standard(Stdout),
}

impl Output {
    /// Creates the temporary file for `path`, which must not exist. Only the owner can read it,
    /// because it holds all of the application's data.
    pub(crate) fn create(path: &Path) -> Result<Self, FileError> {
        let mut output = Self {
            stream: Stream::Standard(tokio::io::stdout()),
            path: path.to_owned(),
            part: None,
        };
        if is_standard_stream(path) {
            if io::stdout().is_terminal() {
                let reason = "standard output is a terminal; redirect it, or name a file";
                return Err(output.error(io::Error::other(reason)));
            }
            return Ok(output);
        }

        let mut part = path.as_os_str().to_owned();
        part.push(".part");
        let file = create_locked(path, part.as_ref()).map_err(|error| output.error(error))?;
        output.part = Some(part.into());
        let file = SyncingFile::new(file).map_err(|error| output.error(error))?;
        output.stream = Stream::File(file);
        Ok(output)
    }

    pub(crate) fn writer(&mut self) -> &mut (dyn AsyncWrite + Send + Unpin) {
        match &mut self.stream {
            Stream::File(file) => file,
            Stream::Standard(stdout) => stdout,
        }
    }

    /// Adds the path of the output to an error.
    pub(super) fn error(&self, source: io::Error) -> FileError {
        FileError::Output {
            path: self.path.clone(),
            source,
        }
    }

    /// Flushes the output. A file is also synced, and gets its final name.
    pub(crate) async fn finish(mut self) -> Result<(), FileError> {
        let finished = match (&mut self.stream, &self.part) {
            (Stream::File(file), Some(part)) => file.persist(part, &self.path).await,
            _ => self.writer().flush().await,
        };
        finished.map_err(|error| self.error(error))?;
        self.part = None;
        Ok(())
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        if let Some(part) = &self.part {
            // If the file cannot be removed, the next attempt overwrites it.
            drop(fs::remove_file(part));
        }
    }
}

fn create_locked(path: &Path, part: &Path) -> io::Result<fs::File> {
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
        .open(part)?;
    // If the temporary file already exists and is not locked, a killed command left it behind, so
    // it can be overwritten.
    fs4::FileExt::try_lock(&file)
        .map_err(|error| io::Error::other(format!("another process is writing it: {error}")))?;
    file.set_len(0)?;
    Ok(file)
}
