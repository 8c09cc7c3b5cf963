//! Copies a node's directory while the node may still be writing, to simulate a crash or a clone.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use tempfile::TempDir;

/// The maximum number of attempts to copy a directory without a file disappearing meanwhile.
pub const TRIES: usize = 10;

/// Creates an empty temporary directory.
///
/// # Panics
///
/// If the directory cannot be created.
pub fn new_directory() -> TempDir {
    TempDir::with_prefix("quicraft-node-").expect("a temporary directory")
}

/// Copies the current contents of a directory that has no subdirectories.
///
/// A thread may still be finishing one of the node's writes, and rename a file while the others are
/// being copied. A copy that has the file under neither name does not match any state of the disk,
/// so the copy is retried.
///
/// # Panics
///
/// If the directory cannot be read, or a file disappears during every attempt.
pub fn copied(directory: &TempDir) -> TempDir {
    for _ in 0..TRIES {
        match copy_once(directory.path()) {
            Ok(copy) => return copy,
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => panic!("{} cannot be copied: {error}", directory.path().display()),
        }
    }
    panic!(
        "a file disappeared during every attempt to copy {}",
        directory.path().display()
    );
}

fn copy_once(directory: &Path) -> io::Result<TempDir> {
    let copy = TempDir::with_prefix("quicraft-copy-")?;
    for file in fs::read_dir(directory)? {
        let file = file?;
        fs::copy(file.path(), copy.path().join(file.file_name()))?;
    }
    Ok(copy)
}
