//! The directory in which one replica's state machine keeps its files.
//!
//! The directory of a durable state has the extension `durable`, so that no release mistakes it for
//! one that may be emptied. A file with the extension `incomplete` exists from the moment that the
//! directory is emptied until the new state has been synced.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use quicraft_identity::internal::create_private;
use quicraft_transport::internal::descriptors::with_reserve;

#[derive(Clone, Debug)]
pub(super) struct Files {
    /// The directory of a state that is not durable.
    base: PathBuf,
}

impl Files {
    pub(super) const fn new(base: PathBuf) -> Self {
        Self { base }
    }

    pub(super) fn streaming(&self) -> &Path {
        &self.base
    }

    pub(super) fn durable(&self) -> PathBuf {
        self.base.with_extension("durable")
    }

    /// Returns the size in bytes of all files.
    pub(super) fn size(&self) -> u64 {
        size_of_files(&self.base) + size_of_files(&self.durable())
    }

    fn marker(&self) -> PathBuf {
        self.base.with_extension("incomplete")
    }

    fn parent(&self) -> &Path {
        self.base.parent().unwrap_or(&self.base)
    }

    /// Creates the parent if necessary. The data directory above it is never created, because that
    /// would put an empty directory in the place of one that has been renamed.
    fn create_parent(&self) -> io::Result<()> {
        match create_private(self.parent()) {
            Err(_) if self.parent().is_dir() => Ok(()),
            created => created,
        }
    }

    /// Returns whether the directory of a durable state exists and has been synced.
    pub(super) fn is_complete(&self) -> io::Result<bool> {
        Ok(self.durable().try_exists()? && !self.marker().try_exists()?)
    }

    /// Deletes all files, and creates the empty directory of a state that is not durable.
    pub(super) fn reset_streaming(&self) -> io::Result<()> {
        remove_directory(&self.base)?;
        self.create_parent()?;
        fs::create_dir(&self.base)
    }

    /// Deletes all files, and creates the empty, incomplete directory of a durable state.
    pub(super) fn reset_durable(&self) -> io::Result<()> {
        self.create_parent()?;
        with_reserve(|| File::create(self.marker()))?;
        sync_directory(self.parent())?;
        remove_directory(&self.base)?;
        remove_directory(&self.durable())?;
        fs::create_dir(self.durable())
    }

    /// Records that the files of a durable state have been synced.
    pub(super) fn complete(&self) -> io::Result<()> {
        if !self.marker().try_exists()? {
            return Ok(());
        }

        // The state's directory, its parent and the data directory may all be new.
        for directory in self.durable().ancestors().take(3) {
            if !directory.as_os_str().is_empty() {
                sync_directory(directory)?;
            }
        }
        fs::remove_file(self.marker())?;
        sync_directory(self.parent())
    }

    /// Deletes the files of either kind of state.
    pub(super) fn remove(&self) -> io::Result<()> {
        remove_directory(&self.base)?;
        remove_directory(&self.durable())?;
        ignore_missing(fs::remove_file(self.marker()))
    }
}

/// Removes a directory with all its contents, if it exists.
fn remove_directory(directory: &Path) -> io::Result<()> {
    ignore_missing(fs::remove_dir_all(directory))
}

fn ignore_missing(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn sync_directory(directory: &Path) -> io::Result<()> {
    // A directory can be synced only on systems that can open it as a file.
    if cfg!(unix) {
        with_reserve(|| File::open(directory))?.sync_all()?;
    }
    Ok(())
}

/// Returns the size in bytes of the files under `directory`. A file that cannot be read, usually
/// because it has just been deleted, counts as empty.
pub(crate) fn size_of_files(directory: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(directory) else {
        return 0;
    };
    entries
        .flatten()
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => size_of_files(&entry.path()),
            Ok(metadata) => metadata.len(),
            Err(_) => 0,
        })
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reset_does_not_create_a_data_directory_that_is_missing() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("data");
        let files = Files::new(data.join("state/2"));
        assert!(files.reset_streaming().is_err() && files.reset_durable().is_err());
        fs::create_dir(data).unwrap();
        files.reset_streaming().unwrap();
        files.reset_durable().unwrap();
    }
}
