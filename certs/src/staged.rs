//! Crash-safe file writes, which leave either the old or the new version of each file.

#[cfg(unix)]
use std::fs::File;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
#[cfg(unix)]
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use thiserror::Error;

use crate::internal::{create_private_all, ignore_all_in, ignore_in_git, sync_parent};

/// The set of users who may read a new file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Audience {
    /// Only the owner may read the file, which is created with mode 0600 and ignored by git. Use
    /// this for private keys and for a CA's record of issued certificates.
    Owner,
    /// Everyone may read the file, subject to the umask of the process. Use this for certificates,
    /// signing requests and CRLs.
    Everybody,
}

/// What to do when a file that should be written already exists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Overwrite {
    /// Keep existing files and write nothing. This is the default.
    #[default]
    Never,
    /// Replace existing files.
    Replace,
}

/// A set of files that are all written and synced before any of them gets its final name.
///
/// Each file is first written to `NAME.XXXXXXXX.new` in the target directory and synced to disk.
/// [`StagedFiles::commit`] then atomically renames each file, in the order they were added. A
/// reader always sees either the old or the new file in full, even after a crash. A crash during
/// the commit may leave only the first files updated, in which case the remaining temporary files
/// stay in the target directory.
///
/// Dropping this value without committing removes the temporary files.
#[derive(Debug)]
pub struct StagedFiles {
    overwrite: Overwrite,
    files: Vec<Staged>,
    /// The directories that were created for the files.
    new_directories: Vec<PathBuf>,
}

#[derive(Debug)]
struct Staged {
    temporary: PathBuf,
    target: PathBuf,
    progress: Progress,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// Only the temporary file exists.
    Temporary,
    /// The target file did not exist before this commit. It is removed again if the commit fails.
    Created,
    /// The new file has replaced an older file, which cannot be restored.
    Replaced,
}

impl StagedFiles {
    /// The suffix in the name of a temporary file that has not been committed yet.
    pub const SUFFIX: &'static str = ".new";

    /// Creates an empty set of files with the given overwrite policy.
    pub const fn new(overwrite: Overwrite) -> Self {
        Self {
            overwrite,
            files: Vec::new(),
            new_directories: Vec::new(),
        }
    }

    /// Writes `text` to a temporary file next to `target`. The directory is created with mode 0700
    /// if needed.
    ///
    /// A file that replaces another one gets that file's owner, group and mode, so that the process
    /// that reads the file can still do so. A file for [`Audience::Owner`] never gets permissions
    /// for all users. It is covered by a `.gitignore` if its directory is new or in a git work tree.
    ///
    /// # Errors
    ///
    /// Returns [`WriteError::Exists`] if `target` exists and may not be overwritten, and
    /// [`WriteError::Io`] if the write fails.
    pub fn add(&mut self, target: &Path, text: &str, audience: Audience) -> Result<(), WriteError> {
        if self.overwrite == Overwrite::Never && target.symlink_metadata().is_ok() {
            return Err(exists(target));
        }
        let name = target.file_name().ok_or_else(|| {
            let source = io::Error::new(io::ErrorKind::InvalidInput, "the path has no file name");
            failed(target, source)
        })?;
        let dir = directory_of(target);
        if create_private_all(dir).map_err(|source| failed(dir, source))? {
            self.new_directories.push(dir.to_path_buf());
        }
        if audience == Audience::Owner {
            if self.new_directories.iter().any(|new| new == dir) {
                ignore_all_in(dir).map_err(|source| failed(dir, source))?;
            } else {
                ignore_in_git(target);
            }
        }

        let mut temporary_name = name.to_owned();
        // The random part prevents concurrent commands from writing to the same file.
        temporary_name.push(format!(".{:08x}{}", rand::random::<u32>(), Self::SUFFIX));
        let temporary = dir.join(temporary_name);

        let mut options = OpenOptions::new();
        options.write(true).create_new(true);
        // On other platforms, the file inherits the permissions of its directory.
        #[cfg(unix)]
        if audience == Audience::Owner {
            options.mode(0o600);
        }
        let mut file = options
            .open(&temporary)
            .map_err(|source| failed(target, source))?;
        self.files.push(Staged {
            temporary,
            target: target.to_path_buf(),
            progress: Progress::Temporary,
        });

        #[cfg(unix)]
        inherit_access(&file, target, audience).map_err(|source| failed(target, source))?;
        file.write_all(text.as_bytes())
            .and_then(|()| file.sync_all())
            .map_err(|source| failed(target, source))
    }

    /// Returns the target paths in the order they were added.
    pub fn targets(&self) -> impl Iterator<Item = &Path> {
        self.files.iter().map(|file| file.target.as_path())
    }

    /// Moves all files to their target paths and syncs the directories.
    ///
    /// # Errors
    ///
    /// Returns a [`WriteError`] that names the file that failed. Any target files that did not
    /// exist before this call are removed. If this call had already replaced existing files, those
    /// files keep their new content, and the remaining temporary files are left in place.
    pub fn commit(mut self) -> Result<(), WriteError> {
        let overwrite = self.overwrite;
        for file in &mut self.files {
            file.progress = file.move_to_target(overwrite)?;
        }
        for file in &self.files {
            let dir = directory_of(&file.target);
            sync_parent(&file.target).map_err(|source| failed(dir, source))?;
        }
        self.files.clear();
        Ok(())
    }
}

impl Staged {
    fn move_to_target(&self, overwrite: Overwrite) -> Result<Progress, WriteError> {
        debug_assert_eq!(
            self.progress,
            Progress::Temporary,
            "a file is moved only once"
        );

        let Self {
            temporary, target, ..
        } = self;
        let io_error = |source| failed(target, source);
        if overwrite == Overwrite::Replace {
            let progress = if target.symlink_metadata().is_ok() {
                Progress::Replaced
            } else {
                Progress::Created
            };
            fs::rename(temporary, target).map_err(io_error)?;
            return Ok(progress);
        }
        // A rename would replace a file created in the meantime, whereas a hard link fails if the
        // target exists.
        match fs::hard_link(temporary, target) {
            Ok(()) => fs::remove_file(temporary).map_err(io_error)?,
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                return Err(exists(target));
            }
            // Some file systems have no hard links. Fall back to checking again and renaming.
            Err(_) if target.symlink_metadata().is_ok() => return Err(exists(target)),
            Err(_) => fs::rename(temporary, target).map_err(io_error)?,
        }
        Ok(Progress::Created)
    }
}

impl Drop for StagedFiles {
    fn drop(&mut self) {
        let is_torn = self
            .files
            .iter()
            .any(|file| file.progress == Progress::Replaced);
        for file in &self.files {
            let leftover = match file.progress {
                Progress::Temporary if !is_torn => &file.temporary,
                Progress::Created => &file.target,
                // A replaced file cannot be restored. If there is one, keep the remaining temporary
                // files too, because they belong with its new content.
                Progress::Temporary | Progress::Replaced => continue,
            };
            if let Err(error) = fs::remove_file(leftover) {
                tracing::warn!(
                    target: "quicraft::link",
                    file = %leftover.display(),
                    "failed to remove a file after an incomplete write: {error}"
                );
            }
        }
    }
}

/// Gives `file` the owner, group and mode of `target`, if that exists.
#[cfg(unix)]
fn inherit_access(file: &File, target: &Path, audience: Audience) -> io::Result<()> {
    let new = file.metadata()?;
    let Ok(old) = target.metadata() else {
        return Ok(());
    };

    if old.uid() != new.uid() || old.gid() != new.gid() {
        fchown(file, Some(old.uid()), Some(old.gid())).map_err(|error| {
            let reason =
                format!("cannot keep its owner, so run this as that user or as root: {error}");
            io::Error::new(error.kind(), reason)
        })?;
    }

    // If all users could access the old private file, keep only the owner's permissions.
    let was_open_to_all = old.mode() & 0o007 != 0;
    let was_exposed = audience == Audience::Owner && was_open_to_all;
    let mask = if was_exposed { 0o700 } else { 0o777 };
    file.set_permissions(fs::Permissions::from_mode(old.mode() & mask))
}

/// Returns the directory that contains `path`, which is `.` for a bare file name.
fn directory_of(path: &Path) -> &Path {
    match path.parent() {
        Some(dir) if !dir.as_os_str().is_empty() => dir,
        _ => Path::new("."),
    }
}

fn exists(path: &Path) -> WriteError {
    WriteError::Exists {
        file: path.to_path_buf(),
    }
}

fn failed(path: &Path, source: io::Error) -> WriteError {
    WriteError::Io {
        file: path.to_path_buf(),
        source,
    }
}

/// An error from writing files.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum WriteError {
    /// The file already exists. It is not overwritten, because it may be a key that is in use.
    #[error("{} already exists and was not overwritten; move it away first", file.display())]
    Exists {
        /// The path of the existing file.
        file: PathBuf,
    },
    /// The file cannot be written.
    #[error("{} cannot be written", file.display())]
    Io {
        /// The path that could not be written.
        file: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<String> = fs::read_dir(dir)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn targets_do_not_exist_before_commit() {
        let dir = tempfile::tempdir().unwrap();
        let (one, two) = (dir.path().join("one"), dir.path().join("two"));
        let mut files = StagedFiles::new(Overwrite::Never);
        files.add(&one, "1", Audience::Owner).unwrap();
        files.add(&two, "2", Audience::Everybody).unwrap();
        assert!(!one.exists() && !two.exists());
        assert!(names(dir.path()).iter().all(|name| name.ends_with(".new")));
        files.commit().unwrap();
        assert_eq!(names(dir.path()), ["one", "two"]);
        assert_eq!(fs::read(&one).unwrap(), b"1");
    }

    #[test]
    fn drop_without_commit_removes_temporary_files() {
        let dir = tempfile::tempdir().unwrap();
        let mut files = StagedFiles::new(Overwrite::Replace);
        files
            .add(&dir.path().join("one"), "1", Audience::Owner)
            .unwrap();
        drop(files);
        assert!(names(dir.path()).is_empty());
    }

    #[test]
    fn commit_rolls_back_if_a_target_appeared_after_staging() {
        let dir = tempfile::tempdir().unwrap();
        let (one, two) = (dir.path().join("one"), dir.path().join("two"));
        let mut files = StagedFiles::new(Overwrite::Never);
        files.add(&one, "1", Audience::Owner).unwrap();
        files.add(&two, "2", Audience::Owner).unwrap();
        fs::write(&two, "theirs").unwrap();
        let refused = files.commit();
        assert!(matches!(refused, Err(WriteError::Exists { file }) if file == two));
        assert_eq!(names(dir.path()), ["two"]);
        assert_eq!(fs::read(&two).unwrap(), b"theirs");
    }

    #[test]
    fn failed_commit_keeps_temporary_files_after_a_replacement() {
        let dir = tempfile::tempdir().unwrap();
        let (key, certificate) = (dir.path().join("key"), dir.path().join("cert"));
        fs::write(&key, "old").unwrap();
        let mut files = StagedFiles::new(Overwrite::Replace);
        files.add(&key, "new", Audience::Owner).unwrap();
        files.add(&certificate, "new", Audience::Everybody).unwrap();
        // Make the second rename fail: a file cannot replace a directory.
        fs::create_dir(&certificate).unwrap();
        let refused = files.commit();
        assert!(matches!(refused, Err(WriteError::Io { file, .. }) if file == certificate));
        assert_eq!(fs::read(&key).unwrap(), b"new");
        let names = names(dir.path());
        assert_eq!(names.len(), 3, "{names:?}");
        assert!(names[1].starts_with("cert.") && names[1].ends_with(".new"));
    }

    #[test]
    fn missing_directories_are_created() {
        let dir = tempfile::tempdir().unwrap();
        let deep = dir.path().join("a/b/c/file");
        let mut files = StagedFiles::new(Overwrite::Never);
        files.add(&deep, "1", Audience::Owner).unwrap();
        files.commit().unwrap();
        assert_eq!(fs::read(&deep).unwrap(), b"1");
    }

    #[test]
    fn replaced_file_gets_the_requested_mode() {
        let dir = tempfile::tempdir().unwrap();
        let key = dir.path().join("key");
        fs::write(&key, "old").unwrap();
        let mut refused = StagedFiles::new(Overwrite::Never);
        assert!(matches!(
            refused.add(&key, "new", Audience::Owner),
            Err(WriteError::Exists { .. })
        ));
        let mut files = StagedFiles::new(Overwrite::Replace);
        files.add(&key, "new", Audience::Owner).unwrap();
        assert_eq!(fs::read(&key).unwrap(), b"old");
        files.commit().unwrap();
        assert_eq!(fs::read(&key).unwrap(), b"new");
        #[cfg(unix)]
        {
            use std::os::unix::fs::PermissionsExt;
            let mode = fs::metadata(&key).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600);
        }
    }
}
