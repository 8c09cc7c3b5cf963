//! The errors from the files of an incarnation.

use std::io;
use std::path::{Path, PathBuf};

use crate::folder_lock::InUse;

/// An error from reading or writing an incarnation's data directory.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum IncarnationError {
    /// The data directory is already in use, either by another process or by another transport in
    /// this process.
    #[error("{}", InUse(.0))]
    Locked(PathBuf),
    /// The transport has been shut down, so the directory may now belong to another incarnation.
    #[error("the transport has been shut down and can no longer use the directory {0}")]
    ShutDown(PathBuf),
    /// A file has unexpected contents.
    #[error(
        "the file {path} holds {found:?} instead of {expected}; replace this node with one that has \
         a new node ID and an empty directory"
    )]
    Malformed {
        /// The path of the file.
        path: PathBuf,
        /// The contents of the file, truncated.
        found: String,
        /// A description of the expected contents.
        expected: &'static str,
    },
    /// Another program has changed a file while the node was running.
    #[error("{0} has been changed by another program")]
    Changed(PathBuf),
    /// An I/O operation failed.
    #[error("cannot {action} {path}")]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The path of the file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
}

pub(super) fn io_error(
    action: &'static str,
    path: &Path,
) -> impl FnOnce(io::Error) -> IncarnationError {
    let path = path.to_path_buf();
    move |source| IncarnationError::Io {
        action,
        path,
        source,
    }
}
