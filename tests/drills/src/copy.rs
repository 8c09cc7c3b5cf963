//! Copies a node's data directory, as a backup or a cloned machine would.

use std::fs;
use std::path::{Path, PathBuf};

use crate::error::{ClusterError, file};

/// Recursively copies the directory `from` to `to`, which must not exist yet. Returns `to`.
///
/// Files that change during the copy may be inconsistent, as in any copy of a running machine's
/// disk.
///
/// # Errors
///
/// Returns [`ClusterError::File`] if a file or directory cannot be read or created.
pub fn copy(from: &Path, to: &Path) -> Result<PathBuf, ClusterError> {
    fs::create_dir(to).map_err(file("create", to))?;
    let entries = fs::read_dir(from).map_err(file("read", from))?;
    for entry in entries {
        let path = entry.map_err(file("read", from))?.path();
        let Some(name) = path.file_name() else {
            continue;
        };
        if path.is_dir() {
            copy(&path, &to.join(name))?;
        } else {
            fs::copy(&path, to.join(name)).map_err(file("copy", &path))?;
        }
    }
    Ok(to.to_owned())
}
