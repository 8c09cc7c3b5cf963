//! Writes a backup to standard output, or to a file that has its final name only once it is complete
//! and synced.

use std::fs::{self, File};
use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

use quicraft_identity::internal::ignore_in_git;
use quicraft_manager::internal::SyncingFile;
use tempfile::{NamedTempFile, TempPath};
use tokio::io::{AsyncWrite, AsyncWriteExt as _, Stdout};

use super::FileError;

/// A backup that is being written. Dropping it removes the temporary file.
pub(crate) struct Output {
    stream: Stream,
    path: PathBuf,
}

enum Stream {
    File(Box<SyncingFile>),
    Standard(Stdout),
}

impl Output {
    /// Creates the temporary file for `path`, which must not exist. Only the owner can read it,
    /// because it holds all of the application's data.
    pub(crate) fn create(path: &Path) -> Result<Self, FileError> {
        let stream = Stream::create(path).map_err(|source| FileError::Output {
            path: path.to_owned(),
            source,
        })?;
        Ok(Self {
            stream,
            path: path.to_owned(),
        })
    }

    pub(crate) fn writer(&mut self) -> &mut (dyn AsyncWrite + Send + Unpin) {
        match &mut self.stream {
            Stream::File(file) => file,
            Stream::Standard(stdout) => stdout,
        }
    }

    /// Adds the path of the output to an error.
    #[cfg(feature = "client")]
    pub(super) fn error(&self, source: io::Error) -> FileError {
        FileError::Output {
            path: self.path.clone(),
            source,
        }
    }

    /// Flushes the output. A file is also synced, and gets its final name.
    pub(crate) async fn finish(self) -> Result<(), FileError> {
        let Self { stream, path } = self;
        let finished = match stream {
            Stream::File(file) => file.persist().await,
            Stream::Standard(mut stdout) => stdout.flush().await,
        };
        finished.map_err(|source| FileError::Output { path, source })
    }
}

impl Stream {
    fn create(path: &Path) -> io::Result<Self> {
        if !is_standard_stream(path) {
            let file = SyncingFile::new(create_part(path)?, path.to_owned())?;
            return Ok(Self::File(Box::new(file)));
        }
        if io::stdout().is_terminal() {
            let reason = "standard output is a terminal; redirect it, or name a file";
            return Err(io::Error::other(reason));
        }
        Ok(Self::Standard(tokio::io::stdout()))
    }
}

/// Creates and locks the file `PATH.part`. The name is fixed, so that the next attempt or a script can
/// remove what a killed command has left behind.
fn create_part(path: &Path) -> io::Result<NamedTempFile> {
    if path.try_exists()? || path.is_symlink() {
        return Err(io::Error::other("it already exists; choose another name"));
    }
    let mut part = path.as_os_str().to_owned();
    part.push(".part");
    let part = PathBuf::from(part);
    if part.is_symlink() {
        return Err(io::Error::other(
            "its temporary file is a symbolic link; remove that",
        ));
    }
    ignore_in_git(&part);
    // If the file exists and is not locked, a killed command left it behind. Replace it, because others
    // may be able to read it.
    match File::options().write(true).open(&part) {
        Ok(leftover) => {
            lock(&leftover)?;
            fs::remove_file(&part)?;
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }

    let mut options = File::options();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let file = options.write(true).create_new(true).open(&part)?;
    lock(&file)?;
    Ok(NamedTempFile::from_parts(
        file,
        TempPath::try_from_path(part)?,
    ))
}

/// Locks `file`, unless another command is using it or has just replaced it.
fn lock(file: &File) -> io::Result<()> {
    const IN_USE: &str = "another process is writing it";
    fs4::FileExt::try_lock(file).map_err(|error| io::Error::other(format!("{IN_USE}: {error}")))?;
    #[cfg(unix)]
    if std::os::unix::fs::MetadataExt::nlink(&file.metadata()?) == 0 {
        return Err(io::Error::other(IN_USE));
    }
    Ok(())
}

/// Returns whether `path` stands for standard input or standard output.
pub fn is_standard_stream(path: &Path) -> bool {
    ["-", "/dev/stdin", "/dev/stdout"]
        .iter()
        .any(|name| path.as_os_str() == *name)
}

#[cfg(all(test, unix))]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn leftover_file_is_replaced_by_a_private_one_that_git_ignores() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name| directory.path().join(name);
        fs::create_dir(path(".git")).unwrap();
        fs::write(path("night.part"), "old").unwrap();
        fs::set_permissions(path("night.part"), Permissions::from_mode(0o666)).unwrap();

        let part = create_part(&path("night")).unwrap();
        let metadata = part.as_file().metadata().unwrap();
        assert_eq!(metadata.permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read(path(".gitignore")).unwrap(), b"/night.part\n");
    }

    #[test]
    fn symbolic_links_are_neither_followed_nor_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name| directory.path().join(name);
        fs::write(path("other"), "kept").unwrap();
        symlink(path("other"), path("night.part")).unwrap();
        symlink(path("unmounted/day"), path("day")).unwrap();

        create_part(&path("night")).unwrap_err();
        create_part(&path("day")).unwrap_err();
        assert_eq!(fs::read(path("other")).unwrap(), b"kept");
    }
}
