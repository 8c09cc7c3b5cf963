//! The small files in a running node's incarnation directory.
//!
//! Every such file is read and written through this module, which remembers its text. The files
//! that this incarnation has used therefore serve as the list of files that the next start needs.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use quicraft_identity::internal::{create_private, sync_parent};

use super::error::{IncarnationError, io_error};
use super::file::{read, replace, replace_privately};
use crate::descriptors::with_reserve;
use crate::lock::lock;

/// The text of a file, or `None` if it does not exist. The lock is held while the file is used.
type Known = Arc<Mutex<Option<String>>>;

/// The files that this incarnation has read or written.
#[derive(Debug)]
pub(crate) struct KeptFiles {
    directory: PathBuf,
    files: Mutex<BTreeMap<String, Known>>,
}

/// The result of comparing a file with the text that it should have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    Intact,
    /// The file is missing, shortened or unreadable.
    Lost,
    /// The file has different contents.
    Changed,
}

impl KeptFiles {
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self {
            directory,
            files: Mutex::default(),
        }
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    fn known(&self, name: &str) -> Known {
        Arc::clone(lock(&self.files).entry(name.to_owned()).or_default())
    }

    /// Reads a file. Returns `None` if it does not exist.
    pub(crate) fn read(&self, name: &str) -> Result<Option<String>, IncarnationError> {
        let known = self.known(name);
        let mut known = lock(&known);
        let text = read(&self.directory.join(name))?;
        if known.is_none() {
            known.clone_from(&text);
        }
        Ok(text)
    }

    /// Replaces a file atomically.
    pub(crate) fn replace(&self, name: &str, text: &str) -> Result<(), IncarnationError> {
        let known = self.known(name);
        let mut known = lock(&known);
        replace(&self.directory.join(name), text)?;
        *known = Some(text.to_owned());
        Ok(())
    }

    /// Appends to a file. A crash may leave a part of `text`. If appending fails, for example because the
    /// file is missing or has another length, the whole file is replaced.
    #[cfg(any(feature = "openraft-010", feature = "openraft-09-network"))]
    pub(crate) fn append(&self, name: &str, text: &str) -> Result<(), IncarnationError> {
        let known = self.known(name);
        let mut known = lock(&known);
        let path = self.directory.join(name);
        let earlier = known.as_deref().unwrap_or_default();
        if super::file::append(&path, earlier.len(), text).is_err() {
            replace(&path, &format!("{earlier}{text}"))?;
        }
        known.get_or_insert_default().push_str(text);
        Ok(())
    }

    /// Rewrites the files that are missing, truncated or unreadable.
    ///
    /// Nothing is written if any file has different contents. The directory may then have been
    /// replaced with an older copy, which the next start must be able to detect.
    pub(crate) fn restore(&self) -> Result<(), IncarnationError> {
        let files = lock(&self.files).clone();
        let mut lost = Vec::new();
        for (name, known) in &files {
            let path = self.directory.join(name);
            let condition = lock(known).as_deref().map(|text| compare(&path, text));
            match condition {
                None | Some(Condition::Intact) => {}
                Some(Condition::Lost) => lost.push((path, known)),
                Some(Condition::Changed) => return Err(IncarnationError::Changed(path)),
            }
        }

        for (path, known) in lost {
            self.create_directory()
                .map_err(io_error("restore", &path))?;
            if let Some(text) = &*lock(known) {
                // The error should name the lost file, and not the temporary one.
                replace_privately(&path, text).map_err(|error| match error {
                    IncarnationError::Io { source, .. } => IncarnationError::Io {
                        action: "restore",
                        path: path.clone(),
                        source,
                    },
                    other => other,
                })?;
            }
            tracing::warn!(
                target: "quicraft::link", path = %path.display(),
                "the file was missing or damaged, and has been written again"
            );
        }
        Ok(())
    }

    /// Creates the directory durably. Its parent is never created, because that would put an empty
    /// directory in the place of one that has been renamed.
    fn create_directory(&self) -> io::Result<()> {
        match create_private(&self.directory) {
            Err(_) if self.directory.is_dir() => {}
            created => created?,
        }
        with_reserve(|| sync_parent(&self.directory))
    }
}

fn compare(path: &Path, text: &str) -> Condition {
    match with_reserve(|| fs::read(path)) {
        Ok(stored) if stored == text.as_bytes() => Condition::Intact,
        Ok(stored) if !text.as_bytes().starts_with(&stored) => Condition::Changed,
        Ok(_) | Err(_) => Condition::Lost,
    }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    /// Returns a directory with one file that has been read, and one that has been written.
    fn two_files() -> (TempDir, KeptFiles) {
        let root = TempDir::new().unwrap();
        let files = KeptFiles::new(root.path().join("incarnation"));
        fs::create_dir(files.directory()).unwrap();
        fs::write(files.directory().join("read"), "12\n").unwrap();
        files.read("read").unwrap();
        assert_eq!(files.read("absent").unwrap(), None);
        files.replace("written", "old").unwrap();
        files.replace("written", "new").unwrap();
        (root, files)
    }

    fn texts(files: &KeptFiles) -> [Option<String>; 3] {
        ["read", "written", "absent"].map(|name| read(&files.directory().join(name)).unwrap())
    }

    #[test]
    fn shortened_files_and_a_deleted_directory_are_written_again() {
        let (_root, files) = two_files();
        let before = texts(&files);
        fs::write(files.directory().join("read"), "1").unwrap();
        fs::write(files.directory().join("written"), "").unwrap();
        files.restore().unwrap();
        assert_eq!(texts(&files), before);
        fs::remove_dir_all(files.directory()).unwrap();
        files.restore().unwrap();
        assert_eq!(texts(&files), before);
    }

    #[test]
    fn older_copy_is_reported_and_left_unchanged() {
        let (_root, files) = two_files();
        fs::remove_file(files.directory().join("read")).unwrap();
        fs::write(files.directory().join("written"), "old").unwrap();
        let error = files.restore().unwrap_err();
        assert!(matches!(error, IncarnationError::Changed(path) if path.ends_with("written")));
        assert_eq!(texts(&files), [None, Some("old".to_owned()), None]);
    }

    #[test]
    fn missing_parent_is_not_created() {
        let (root, files) = two_files();
        fs::remove_dir_all(root.path()).unwrap();
        files.restore().unwrap_err();
        assert!(!root.path().exists());
    }
}
