//! An exclusive lock on a directory. Without the lock, two processes could share a data directory.
//! Each would then treat the other as a duplicate node, and their log stores would corrupt each
//! other's files.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::{File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use fs4::{FileExt, TryLockError};

/// The name of the lock file in a node's data directory.
pub const INCARNATION: &str = "incarnation.lock";

/// The files that this process has locked. A file lock does not reveal which process holds it, so
/// error messages use this set to report whether the current process is the holder.
static HELD: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

fn held() -> MutexGuard<'static, BTreeSet<PathBuf>> {
    HELD.lock().unwrap_or_else(PoisonError::into_inner)
}

/// An exclusive lock on a directory, released on drop.
#[derive(Debug)]
pub struct FolderLock {
    path: PathBuf,
    file: File,
}

impl FolderLock {
    /// Locks an existing directory using the file `name` inside it. Returns `None` if the lock is
    /// already held.
    ///
    /// # Errors
    ///
    /// Returns the I/O error if the file cannot be opened or locked for any other reason.
    pub fn take(directory: &Path, name: &str) -> io::Result<Option<Self>> {
        let path = directory.join(name);
        let file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&path)?;
        match FileExt::try_lock(&file) {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Ok(None),
            Err(TryLockError::Error(error)) => return Err(error),
        }

        let path = path.canonicalize()?;
        held().insert(path.clone());
        Ok(Some(Self { path, file }))
    }

    /// Returns whether the current process holds the lock.
    pub fn is_held_here(directory: &Path, name: &str) -> bool {
        directory
            .join(name)
            .canonicalize()
            .is_ok_and(|path| held().contains(&path))
    }
}

impl Drop for FolderLock {
    fn drop(&mut self) {
        held().remove(&self.path);
        // Unlock explicitly. Closing the file is not enough while another thread spawns a process,
        // because the child shares the lock until it executes its program. If unlocking fails,
        // closing the file is the fallback.
        drop(FileExt::unlock(&self.file));
    }
}

/// An error message that says which process is using a data directory and what to do about it.
pub(crate) struct InUse<'a>(pub(crate) &'a Path);

impl fmt::Display for InUse<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(path) = self;
        let (who, remedy) = if FolderLock::is_held_here(path, INCARNATION) {
            ("this process itself", "shut that transport down first")
        } else {
            ("another process", "stop it")
        };
        let directory = path.display();
        write!(
            f,
            "{who} uses the data directory {directory}; {remedy}, or give this node its own directory"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_lock_is_free_although_a_child_process_shares_its_file() {
        let directory = tempfile::tempdir().unwrap();
        let take = || FolderLock::take(directory.path(), "lock").unwrap();
        let lock = take().unwrap();
        let _inherited = lock.file.try_clone().unwrap();
        assert!(take().is_none());
        drop(lock);
        assert!(take().is_some());
    }
}
