//! Notices that another program has deleted the files of a durable state.
//!
//! Only the application knows which of its files it needs, and it may delete or empty any of them.
//! This module therefore reports only what no healthy state can cause: its directory is missing or
//! unreadable, or holds no data although the state has synced its bookmarks.
//!
//! No file is opened, because closing it would release the application's POSIX locks on it. No file
//! is named either, because its name may come from a command.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};

use quicraft_storage::internal::restart::LostFile;
use quicraft_transport::internal::descriptors::{is_exhausted, with_reserve};

use super::files::Files;

/// The check of one state's directory.
#[derive(Debug)]
pub(super) struct DurableFiles {
    files: Files,
    /// Whether the previous check found a problem.
    was_suspect: AtomicBool,
}

impl DurableFiles {
    pub(super) const fn new(files: Files) -> Self {
        Self {
            files,
            was_suspect: AtomicBool::new(false),
        }
    }

    /// Checks the directory. `has_synced` is whether the state has synced a commit. This function
    /// blocks.
    pub(super) fn check(&self, has_synced: bool) -> Result<(), LostFile> {
        let directory = self.files.durable();
        // The directory is incomplete, and may be empty, while a snapshot replaces the state.
        let needs_data = || has_synced && self.files.is_complete().unwrap_or(false);
        let problem = match may_have_data(&directory) {
            Ok(false) if needs_data() => Some("has lost the data of all its files".to_owned()),
            Ok(_) => None,
            Err(error) if is_exhausted(&error) => None,
            Err(error) => Some(format!("cannot be read: {error}")),
        };

        // A listing is not atomic, so only a problem that two checks find is reported.
        let was_suspect = self.was_suspect.swap(problem.is_some(), Ordering::Relaxed);
        match problem {
            Some(problem) if was_suspect => Err(LostFile::new(directory, problem)),
            _ => Ok(()),
        }
    }
}

/// Returns `false` only if every file under `directory` is known to be empty.
fn may_have_data(directory: &Path) -> io::Result<bool> {
    for entry in with_reserve(|| fs::read_dir(directory))? {
        let entry = entry?;
        let is_empty = match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => matches!(may_have_data(&entry.path()), Ok(false)),
            Ok(metadata) => metadata.len() == 0,
            // The application has just renamed or deleted the file.
            Err(_) => false,
        };
        if !is_empty {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_loss_of_all_synced_data_is_reported() {
        let root = tempfile::tempdir().unwrap();
        let files = Files::new(root.path().join("2"));
        let directory = files.durable();
        let check = DurableFiles::new(files.clone());
        let is_lost = |has_synced| {
            drop(check.check(has_synced));
            check.check(has_synced).is_err()
        };

        files.reset_durable().unwrap();
        assert!(!is_lost(true), "a snapshot is being loaded");
        files.complete().unwrap();
        assert!(!is_lost(false), "the first commits may be buffered");

        fs::create_dir(directory.join("tables")).unwrap();
        for name in ["tables/1", "journal", "temporary"] {
            fs::write(directory.join(name), "data").unwrap();
        }
        assert!(!is_lost(true));
        let _still_open = fs::File::open(directory.join("temporary")).unwrap();
        fs::remove_file(directory.join("temporary")).unwrap();
        fs::write(directory.join("journal"), "").unwrap();
        assert!(!is_lost(true), "a database does both itself");

        fs::remove_file(directory.join("tables/1")).unwrap();
        assert_eq!(check.check(true), Ok(()), "one listing is no proof");
        assert_eq!(check.check(true).unwrap_err().path, directory);
        fs::remove_dir_all(&directory).unwrap();
        assert!(is_lost(false));
    }
}
