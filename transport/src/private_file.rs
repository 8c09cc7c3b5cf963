//! Creates files that only their owner can read, from the moment they exist.
//!
//! This is one of the few modules with platform-specific code.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::Path;

/// Creates a file with mode 0600. Fails if the file already exists.
#[cfg(unix)]
pub(crate) fn create(path: &Path) -> io::Result<File> {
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
pub(crate) fn create(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create_new(true).open(path)
}
