//! The file operations that the log and the snapshots need, as traits so that tests can simulate
//! a disk.

#[cfg_attr(unix, path = "anchor_unix.rs")]
#[cfg_attr(windows, path = "anchor_windows.rs")]
mod anchor;
#[cfg(unix)]
#[path = "at_unix.rs"]
mod at;
#[cfg(windows)]
#[path = "at_windows.rs"]
mod at;
mod file_system;
#[cfg(test)]
pub(crate) mod simulated;

use std::fmt::Debug;
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

pub(crate) use anchor::Anchor;
pub(crate) use file_system::create_directory;

use crate::DiskWatch;

/// What has become of the path of an open directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    /// The path still leads to the directory.
    Unchanged,
    /// The directory or a parent has been renamed or deleted, and nothing has taken its place.
    #[cfg_attr(windows, expect(dead_code, reason = "Windows prevents the move"))]
    Moved,
    /// Another directory has taken its place or that of a parent, or its file system is unmounted.
    Lost,
}

/// A directory of files.
#[doc(hidden)]
pub trait Disk: Debug + Send + Sync {
    /// Returns the path of a file, for use in messages.
    fn path(&self, name: &str) -> PathBuf;
    /// Creates a watch for the free space of this disk.
    fn watch(&self) -> DiskWatch {
        DiskWatch::new(self.path(""))
    }
    /// Returns the names of all files.
    fn names(&self) -> io::Result<Vec<String>>;
    /// Creates an empty file, replacing any existing file of that name.
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;
    /// Opens an existing file.
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Makes all earlier file creations, renames and removals durable.
    fn sync(&self) -> io::Result<()>;
}

/// An open file that several threads may read while one thread writes to it.
#[doc(hidden)]
pub trait DiskFile: Debug + Send + Sync {
    fn size(&self) -> io::Result<u64>;
    /// Fills `buffer` with the bytes that start at `offset`.
    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    fn cut(&self, size: u64) -> io::Result<()>;
    /// Makes all earlier writes durable.
    fn sync(&self) -> io::Result<()>;
    /// Returns the real file, unless the disk is simulated.
    fn as_file(&self) -> Option<&File> {
        None
    }
}
