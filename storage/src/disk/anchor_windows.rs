//! Refers to a directory by its path. Windows does not move a directory that has open files.

use std::io;
use std::path::{self, Path, PathBuf};
use std::sync::Arc;

use super::{Disk, DiskFile, Location};

/// A directory that is in use.
#[derive(Debug)]
pub(crate) struct Anchor(PathBuf);

impl Anchor {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        path::absolute(path.join(".")).map(Self)
    }

    /// Returns the files of the subdirectory `name`, or those of this directory if `name` is empty.
    pub(crate) fn disk(&self, name: &str) -> Arc<dyn Disk> {
        Arc::new(self.0.join(name))
    }

    /// Returns whether the file `name` still exists. Windows has no stable API for a file's identity.
    pub(crate) fn holds(&self, name: &str, _: &dyn DiskFile) -> io::Result<bool> {
        self.0.join(name).try_exists()
    }

    /// Returns what has become of the directory's path.
    pub(crate) fn locate(&self) -> io::Result<Location> {
        if self.0.try_exists()? {
            Ok(Location::Unchanged)
        } else {
            Ok(Location::Lost)
        }
    }
}
