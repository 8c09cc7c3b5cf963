//! The file operations that the log and the snapshots need, as traits so that tests can simulate
//! a disk.

#[cfg(unix)]
#[path = "at_unix.rs"]
mod at;
#[cfg(windows)]
#[path = "at_windows.rs"]
mod at;
mod folder;
#[cfg(test)]
pub(crate) mod simulated;

use std::fmt::Debug;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

pub(crate) use folder::create_directory;

use crate::DiskWatch;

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
}
