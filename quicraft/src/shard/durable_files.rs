//! Notices that another program has deleted or emptied the files of a durable state, or made them
//! unreadable.
//!
//! Only the application knows which of its files it needs, and it may delete or empty any of them itself. A
//! file therefore counts as lost only in ways that a database rarely causes:
//!
//! - It has been deleted while it is still open, which only Linux shows.
//! - It has been deleted or emptied, and no file with any data is left.
//! - It has been emptied, although no other file has been written since the previous check. SQLite's truncating
//!   checkpoint can look the same, and is then reported until the next write.
//! - Its owner may not read it.
//!
//! The files are never opened, because closing one would release the application's POSIX locks on it.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::SystemTime;

use quicraft_storage::restart::LostFile;
use quicraft_transport::descriptors::{is_exhausted, with_reserve};

/// The check of one state's directory.
#[derive(Debug)]
pub(super) struct DurableFiles {
    directory: PathBuf,
    history: Mutex<History>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Facts {
    bytes: u64,
    modified: Option<SystemTime>,
    is_readable: bool,
}

type Listing = BTreeMap<PathBuf, Facts>;

/// The way in which a file has lost its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Suspicion {
    /// The file has been deleted or emptied, perhaps by the application.
    Possible,
    /// The file has been emptied while the application wrote nothing.
    Emptied,
}

#[derive(Debug, Default)]
struct History {
    listing: Listing,
    /// The files that had data once, and may still be needed.
    suspects: BTreeMap<PathBuf, Suspicion>,
}

impl DurableFiles {
    /// Starts with the files that `directory` has now.
    pub(super) fn new(directory: PathBuf) -> Self {
        let history = Mutex::new(History {
            listing: list(&directory).unwrap_or_default(),
            suspects: BTreeMap::new(),
        });
        Self { directory, history }
    }

    /// Compares the files with those of the previous check. This function blocks.
    pub(super) fn check(&self) -> Result<(), LostFile> {
        let listing = match list(&self.directory) {
            Ok(listing) => listing,
            Err(error) if is_exhausted(&error) => return Ok(()),
            Err(error) => {
                return Err(LostFile::new(
                    &self.directory,
                    format!("cannot be read: {error}"),
                ));
            }
        };
        let mut history = self.history.lock().unwrap_or_else(PoisonError::into_inner);
        history.update(listing, is_still_open)
    }
}

impl History {
    fn update(
        &mut self,
        listing: Listing,
        is_still_open: impl Fn(&Path) -> bool,
    ) -> Result<(), LostFile> {
        let before = std::mem::replace(&mut self.listing, listing);
        let listing = &self.listing;
        let has_data = |path: &Path| listing.get(path).is_some_and(|facts| facts.bytes > 0);
        let has_any_data = listing.keys().any(|path| has_data(path));
        let was_written = listing
            .iter()
            .any(|(path, facts)| facts.bytes > 0 && before.get(path) != Some(facts));

        // A database may keep a deleted file open for a moment, so only a second check reports it.
        self.suspects.retain(|path, suspicion| {
            if has_data(path) {
                return false;
            }
            let is_needed = *suspicion == Suspicion::Emptied && listing.contains_key(path);
            is_needed || !has_any_data || is_still_open(path)
        });
        let lost = self.suspects.keys().next().cloned();

        for (path, facts) in &before {
            let has_lost_data = facts.bytes > 0 && !has_data(path);
            if !has_lost_data {
                continue;
            }
            let is_emptied = listing.contains_key(path) && !was_written;
            let suspicion = if is_emptied {
                Suspicion::Emptied
            } else {
                Suspicion::Possible
            };
            self.suspects.insert(path.clone(), suspicion);
        }

        if let Some(path) = lost {
            return Err(LostFile::new(path, "has been deleted or emptied"));
        }
        match listing.iter().find(|(_, facts)| !facts.is_readable) {
            Some((path, _)) => Err(LostFile::new(path, "cannot be read by its owner")),
            None => Ok(()),
        }
    }
}

/// Lists the files under `directory`. A directory that is missing counts as empty.
fn list(directory: &Path) -> std::io::Result<Listing> {
    let entries = match with_reserve(|| fs::read_dir(directory)) {
        Ok(entries) => entries,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Listing::new()),
        Err(error) => return Err(error),
    };
    let mut listing = Listing::new();
    for entry in entries.flatten() {
        match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => listing.append(&mut list(&entry.path())?),
            Ok(metadata) => {
                listing.insert(entry.path(), Facts::of(&metadata));
            }
            // The application has just deleted the file.
            Err(_) => {}
        }
    }
    Ok(listing)
}

impl Facts {
    fn of(metadata: &Metadata) -> Self {
        #[cfg(unix)]
        let is_readable = std::os::unix::fs::MetadataExt::mode(metadata) & 0o400 != 0;
        #[cfg(not(unix))]
        let is_readable = true;
        Self {
            bytes: metadata.len(),
            modified: metadata.modified().ok(),
            is_readable,
        }
    }
}

/// Returns whether this process has a file open that was at `path` and has been deleted.
fn is_still_open(path: &Path) -> bool {
    // Linux shows the canonical path with a suffix.
    let Some(canonical) = canonicalize_deleted(path) else {
        return false;
    };
    let mut deleted = canonical.into_os_string();
    deleted.push(" (deleted)");

    let Ok(descriptors) = with_reserve(|| fs::read_dir("/proc/self/fd")) else {
        return false;
    };
    descriptors
        .flatten()
        .filter_map(|descriptor| fs::read_link(descriptor.path()).ok())
        .any(|target| target.as_os_str() == deleted)
}

/// Returns the canonical path of a deleted file, whose directory may be gone too.
fn canonicalize_deleted(path: &Path) -> Option<PathBuf> {
    for ancestor in path.ancestors().skip(1) {
        if let Ok(canonical) = ancestor.canonicalize()
            && let Ok(rest) = path.strip_prefix(ancestor)
        {
            return Some(canonical.join(rest));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the file that is lost after a directory has had each of these listings, and the last one twice.
    fn lost_after(listings: &[&[(&str, u64)]], open: &str) -> Option<PathBuf> {
        let facts = |bytes| Facts {
            bytes,
            modified: None,
            is_readable: true,
        };
        let mut history = History::default();
        let results = listings.iter().chain(listings.last()).map(|files| {
            let listing = files
                .iter()
                .map(|&(name, bytes)| (name.into(), facts(bytes)));
            history.update(listing.collect(), |path| path == Path::new(open))
        });
        results.fold(None, |_, result| result.err().map(|lost| lost.path))
    }

    #[test]
    fn compactions_and_checkpoints_are_no_loss() {
        assert_eq!(lost_after(&[&[("1", 5), ("2", 5)], &[("2", 5)]], ""), None);
        assert_eq!(
            lost_after(
                &[&[("db", 5), ("wal", 5)], &[("db", 9), ("wal", 0)]],
                "wal-2"
            ),
            None
        );
        assert_eq!(lost_after(&[&[("db", 5)], &[], &[("db", 5)]], ""), None);
        assert_eq!(lost_after(&[&[], &[]], ""), None);
    }

    #[test]
    fn file_is_lost_if_it_is_still_open_or_was_the_last_or_was_emptied_alone() {
        let lost = Some(PathBuf::from("db"));
        assert_eq!(
            lost_after(&[&[("db", 5), ("wal", 5)], &[("wal", 9)]], "db"),
            lost
        );
        assert_eq!(
            lost_after(&[&[("db", 5), ("lock", 0)], &[("lock", 0)]], ""),
            lost
        );
        assert_eq!(
            lost_after(&[&[("db", 5), ("wal", 5)], &[("db", 0), ("wal", 5)]], ""),
            lost
        );
    }
}
