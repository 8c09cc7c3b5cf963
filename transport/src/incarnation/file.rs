//! Reads small files, and replaces them atomically.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::Path;

use super::error::{IncarnationError, io_error};
use crate::descriptors::with_reserve;

/// The most bytes that [`parse`] reads. Every valid file is shorter.
const PARSED_BYTES_MAX: u64 = 128;

/// The most characters of a malformed file that an error quotes.
const QUOTED_CHARS_MAX: usize = 40;

/// Reads and parses a small file. Returns `None` if the file does not exist.
pub(super) fn parse<T>(
    path: &Path,
    expected: &'static str,
    parse: impl FnOnce(&str) -> Option<T>,
) -> Result<Option<T>, IncarnationError> {
    let Some(file) = if_exists(File::open(path), "open", path)? else {
        return Ok(None);
    };
    let mut bytes = Vec::new();
    file.take(PARSED_BYTES_MAX)
        .read_to_end(&mut bytes)
        .map_err(io_error("read", path))?;

    let text = String::from_utf8_lossy(&bytes);
    match parse(text.trim_end()) {
        Some(value) => Ok(Some(value)),
        None => Err(IncarnationError::Malformed {
            path: path.to_path_buf(),
            found: text.chars().take(QUOTED_CHARS_MAX).collect(),
            expected,
        }),
    }
}

/// Maps a `NotFound` error to `None`, and adds the action and path to any other error.
pub(super) fn if_exists<T>(
    result: io::Result<T>,
    action: &'static str,
    path: &Path,
) -> Result<Option<T>, IncarnationError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(IncarnationError::Io {
            action,
            path: path.to_path_buf(),
            source,
        }),
    }
}

/// Reads a file to a string. Returns `None` if the file does not exist.
pub(super) fn read(path: &Path) -> Result<Option<String>, IncarnationError> {
    if_exists(fs::read_to_string(path), "read", path)
}

/// Replaces a file atomically, so that after a crash it holds either the old or the new text.
pub(super) fn replace(path: &Path, text: &str) -> Result<(), IncarnationError> {
    replace_in(path, text, |partial| with_reserve(|| File::create(partial)))
}

/// Durably appends `text` to a file of `length` bytes. A crash may leave a part of the text.
#[cfg(any(feature = "openraft-010", feature = "openraft-09-network"))]
pub(super) fn append(path: &Path, length: usize, text: &str) -> io::Result<()> {
    let mut file = with_reserve(|| OpenOptions::new().append(true).open(path))?;
    if file.metadata()?.len() != length as u64 {
        return Err(io::ErrorKind::InvalidData.into());
    }
    file.write_all(text.as_bytes())?;
    file.sync_data()
}

/// Replaces a file atomically, using `create` to create the temporary file.
fn replace_in(
    path: &Path,
    text: &str,
    create: impl FnOnce(&Path) -> io::Result<File>,
) -> Result<(), IncarnationError> {
    let partial = path.with_extension("partial");
    let mut file = create(&partial).map_err(io_error("create", &partial))?;
    file.write_all(text.as_bytes())
        .map_err(io_error("write", &partial))?;
    file.sync_all().map_err(io_error("sync", &partial))?;
    fs::rename(&partial, path).map_err(io_error("rename", path))?;

    // A directory can be synced only on systems that can open it as a file.
    if cfg!(unix)
        && let Some(directory) = path.parent()
    {
        let file = with_reserve(|| File::open(directory)).map_err(io_error("open", directory))?;
        file.sync_all().map_err(io_error("sync", directory))?;
    }
    Ok(())
}

/// Works like [`replace`], but only the file's owner can read the new file.
pub(super) fn replace_privately(path: &Path, text: &str) -> Result<(), IncarnationError> {
    // A temporary file left by a crash may have the wrong permissions.
    let partial = path.with_extension("partial");
    if_exists(fs::remove_file(&partial), "remove", &partial)?;
    replace_in(path, text, |partial| {
        with_reserve(|| create_private(partial))
    })
}

/// Creates a file with mode 0600. Fails if the file already exists.
#[cfg(unix)]
fn create_private(path: &Path) -> io::Result<File> {
    use std::os::unix::fs::OpenOptionsExt;
    OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
}

/// Creates a file that is protected by the directory's access rules. Fails if the file already
/// exists.
#[cfg(not(unix))]
fn create_private(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create_new(true).open(path)
}
