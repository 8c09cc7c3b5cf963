//! Finds a path to a node's socket that is short enough for the operating system.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use crate::SOCKET;

/// The longest path of a socket that all Unix systems accept, in bytes.
const PATH_BYTES_MAX: usize = 103;

/// A path to the socket in a data directory. It is valid for as long as this value exists.
#[derive(Debug)]
pub(crate) struct SocketPath {
    pub(crate) path: PathBuf,
    _directory: Option<File>,
}

impl SocketPath {
    /// Returns a path to the socket in `directory`. If the normal path is too long, the result goes
    /// through `/proc/self/fd` where that is available.
    pub(crate) fn new(directory: &Path) -> Self {
        let path = directory.join(SOCKET);
        if path.as_os_str().len() > PATH_BYTES_MAX
            && let Ok(opened) = File::open(directory)
            && let Some(alias) = path_of(&opened)
        {
            return Self {
                path: alias.join(SOCKET),
                _directory: Some(opened),
            };
        }
        Self {
            path,
            _directory: None,
        }
    }
}

/// Returns a path with which this process can open `file` again, if the system has one.
pub(crate) fn path_of(file: &File) -> Option<PathBuf> {
    let path = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
    if path.exists() { Some(path) } else { None }
}
