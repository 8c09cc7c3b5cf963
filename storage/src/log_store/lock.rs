//! Locks a directory so that only one store can open it, and records which process holds the lock
//! for use in error messages.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use fs4::{FileExt, TryLockError};
use quicraft_transport::internal::folder_lock::FolderLock;
use sysinfo::System;

use super::error::LogStoreError;

pub(super) const LOCK: &str = "lock";
/// The name of the file that describes the process holding the lock. It is separate from the lock
/// file, because on some systems other processes cannot read a locked file.
pub(super) const HOLDER: &str = "holder";
/// The number of characters of that description that an error message shows.
const HOLDER_CHARS_MAX: usize = 200;

/// Locks a directory, or fails if another store has it open.
pub(super) fn lock_folder(folder: &Path) -> Result<FolderLock, LogStoreError> {
    let taken =
        FolderLock::take(folder, LOCK).map_err(LogStoreError::io("lock", folder.join(LOCK)))?;
    let Some(lock) = taken else {
        return Err(LogStoreError::InUse {
            folder: folder.to_owned(),
            holder: holder(folder),
        });
    };

    let host = System::host_name().unwrap_or_default();
    // Older versions use the first line to recognize their own process.
    let token = rand::random::<u64>();
    let process_id = std::process::id();
    let path = folder.join(HOLDER);
    fs::write(
        &path,
        format!("{token:016x}\nprocess {process_id} on {host}\n"),
    )
    .map_err(LogStoreError::io("write", path))?;
    Ok(lock)
}

/// Runs `read` while no store can open the directory, or fails if a store has it open. Unlike
/// [`lock_folder`], this creates and changes no file.
pub(super) fn while_closed<T>(
    folder: &Path,
    read: impl FnOnce() -> Result<T, LogStoreError>,
) -> Result<T, LogStoreError> {
    let path = folder.join(LOCK);
    let file = match File::open(&path) {
        Ok(file) => file,
        // A copy of a directory may lack the file.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return read(),
        Err(error) => return Err(LogStoreError::from_io("lock", path, error)),
    };
    match FileExt::try_lock_shared(&file) {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            return Err(LogStoreError::InUse {
                folder: folder.to_owned(),
                holder: holder(folder),
            });
        }
        Err(TryLockError::Error(error)) => return Err(LogStoreError::from_io("lock", path, error)),
    }

    let result = read();
    // Closing the file would not be enough while another thread spawns a process.
    drop(FileExt::unlock(&file));
    result
}

/// Returns a best-effort description of the process that holds the lock.
fn holder(folder: &Path) -> String {
    if FolderLock::is_held_here(folder, LOCK) {
        return "this same process".to_owned();
    }
    let text = fs::read_to_string(folder.join(HOLDER)).unwrap_or_default();
    match text.trim_end().split_once('\n') {
        Some((_token, name)) => name.chars().take(HOLDER_CHARS_MAX).collect(),
        None => "another process".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_lock_attempt_names_the_holder() {
        let folder = tempfile::tempdir().unwrap();
        let first = lock_folder(folder.path()).unwrap();
        let error = lock_folder(folder.path()).unwrap_err();
        assert!(error.to_string().contains("this same process"), "{error}");
        drop(first);
        lock_folder(folder.path()).unwrap();

        // Locking the file through a hard link simulates another process.
        let other = folder.path().join("other");
        fs::hard_link(folder.path().join(LOCK), other).unwrap();
        let _other = FolderLock::take(folder.path(), "other").unwrap().unwrap();
        fs::write(folder.path().join(HOLDER), "0\nprocess 7 on a\n").unwrap();
        let error = lock_folder(folder.path()).unwrap_err();
        assert!(error.to_string().contains("process 7 on a"), "{error}");
    }
}
