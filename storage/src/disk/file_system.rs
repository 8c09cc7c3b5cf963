//! Implements the disk traits for a directory in the real file system.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quicraft_transport::certs::internal::{create_private_all, ignore_in_git};
use quicraft_transport::internal::descriptors::with_reserve;

use super::{Disk, DiskFile, at};

/// Creates a private directory and any missing parents durably, and keeps it out of git.
pub(crate) fn create_directory(path: &Path) -> io::Result<()> {
    create_private_all(path)?;
    ignore_in_git(path);
    Ok(())
}

impl Disk for PathBuf {
    fn path(&self, name: &str) -> PathBuf {
        self.join(name)
    }

    fn names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in with_reserve(|| fs::read_dir(self))? {
            // Skip names that are not valid Unicode. The store never creates any.
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(true);
        Ok(Arc::new(with_reserve(|| options.open(self.join(name)))?))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let path = self.join(name);
        // Fall back to read-only, because a directory being inspected may be on a read-only disk.
        let file = with_reserve(|| OpenOptions::new().read(true).write(true).open(&path))
            .or_else(|_| File::open(&path))?;
        Ok(Arc::new(file))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.join(from), self.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.join(name))
    }

    fn sync(&self) -> io::Result<()> {
        // A directory can be synced only on systems that can open it as a file.
        if cfg!(unix) {
            with_reserve(|| File::open(self))?.sync_all()?;
        }
        Ok(())
    }
}

impl DiskFile for File {
    fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        at::read(self, offset, buffer)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        at::write(self, offset, bytes)
    }

    fn cut(&self, size: u64) -> io::Result<()> {
        self.set_len(size)
    }

    /// Syncs the data but not the file's timestamps, which the store does not use.
    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn as_file(&self) -> Option<&File> {
        Some(self)
    }
}
