//! Stores a partial snapshot on disk so that a transfer can resume after a restart.
//!
//! A partial snapshot consists of two files. The data file holds the received bytes. The marks file
//! holds a label that identifies the snapshot, followed by the checkpoint hashes of the data. Each
//! group has at most one partial snapshot, so the files are named after the group.
//!
//! The marks file is locked while it is in use. Two receivers therefore cannot write to the same
//! file, even if they share a directory by mistake or an old receiver is still shutting down.
//!
//! These functions block. They never sync the files to disk, because data left by a crash is
//! verified before it is used.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

use fs4::FileExt;

use super::hashing::SnapshotMark;
use crate::GroupId;
use crate::raft_limits::PARTIAL_SNAPSHOT_AGE_MAX;

const PREFIX: &str = "snapshot-";
const BYTES: &str = "partial";
const MARKS: &str = "marks";

/// The paths of the two files of a partial snapshot.
#[derive(Clone, Debug)]
pub(super) struct Names {
    bytes: PathBuf,
    marks: PathBuf,
}

impl Names {
    pub(super) fn of(directory: &Path, group: GroupId) -> Self {
        let name = |extension| directory.join(format!("{PREFIX}{:016x}.{extension}", group.get()));
        Self {
            bytes: name(BYTES),
            marks: name(MARKS),
        }
    }

    /// Removes both files of the partial snapshot. The checkpoint file (`marks`) is removed last,
    /// because a data file without a checkpoint file would be orphaned.
    pub(super) fn remove(&self) -> io::Result<()> {
        ignore_not_found(fs::remove_file(&self.bytes))?;
        ignore_not_found(fs::remove_file(&self.marks))?;
        Ok(())
    }
}

/// Owns the two files of a partial snapshot. Dropping this value releases the file lock. It also
/// removes the files, unless the `keep_on_drop` field is `true`.
#[derive(Debug)]
pub(super) struct Part {
    names: Names,
    /// The locked checkpoint file. It contains a label that identifies the snapshot, followed by
    /// the checkpoint hashes.
    pub(super) marks: tokio::fs::File,
    /// Whether the files are kept when this value is dropped. This is `true` once they hold enough
    /// data to resume a transfer.
    pub(super) keep_on_drop: bool,
}

impl Drop for Part {
    fn drop(&mut self) {
        if self.keep_on_drop {
            return;
        }
        // Unlinking is fast enough that it does not need a blocking task.
        if let Err(error) = self.names.remove() {
            tracing::warn!(
                target: "quicraft::snapshot",
                names = ?self.names, %error, "a partial snapshot could not be removed"
            );
        }
    }
}

impl Part {
    fn new(names: Names, marks: File, keep_on_drop: bool) -> Self {
        Self {
            names,
            marks: tokio::fs::File::from_std(marks),
            keep_on_drop,
        }
    }

    /// Creates the files for a new partial snapshot of `group`, replacing any existing files.
    /// `label` identifies the snapshot and is stored with it.
    ///
    /// Returns the empty data file and the `Part` that owns the files, or `None` if another
    /// receiver is using the existing files.
    pub(super) fn create(
        directory: &Path,
        group: GroupId,
        label: &SnapshotMark,
    ) -> io::Result<Option<(File, Self)>> {
        let names = Names::of(directory, group);
        let create = |path| read_and_write().create_new(true).open(path);

        // Create new files rather than truncating, so that writes through a stale handle have no
        // effect. The old checkpoint file stays locked until it has been removed.
        let old_marks = match open_locked(&names.marks)? {
            Opened::Locked(file) => Some(file),
            Opened::Missing => None,
            Opened::InUse => return Ok(None),
        };
        names.remove()?;
        drop(old_marks);

        let mut marks = create(&names.marks)?;
        let has_lock = lock(&marks)?;
        if !has_lock {
            return Ok(None);
        }
        marks.write_all(label)?;
        let bytes = create(&names.bytes)?;
        let keep_on_drop = false;
        Ok(Some((bytes, Self::new(names, marks, keep_on_drop))))
    }

    /// Opens the partial snapshot that was stored for `group` before a restart, if there is one.
    /// Returns the data file, the `Part` that owns the files, and the label that identifies the
    /// snapshot.
    pub(super) fn find(
        directory: &Path,
        group: GroupId,
    ) -> io::Result<Option<(File, Self, SnapshotMark)>> {
        let names = Names::of(directory, group);
        let Opened::Locked(mut marks) = open_locked(&names.marks)? else {
            return Ok(None);
        };

        let mut label = SnapshotMark::default();
        let data_file = marks
            .read_exact(&mut label)
            .and_then(|()| read_and_write().open(&names.bytes));
        match data_file {
            Ok(bytes) => {
                let keep_on_drop = true;
                Ok(Some((bytes, Self::new(names, marks, keep_on_drop), label)))
            }
            // The previous process crashed before it stored anything useful.
            Err(error)
                if matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::NotFound) =>
            {
                names.remove()?;
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}

/// Converts a `NotFound` error to `None`.
fn ignore_not_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Returns options that open a file for both reading and writing.
fn read_and_write() -> OpenOptions {
    let mut options = File::options();
    options.read(true).write(true);
    options
}

/// The result of [`open_locked`].
enum Opened {
    /// The file is open, and this handle holds its lock.
    Locked(File),
    /// Another receiver holds the lock.
    InUse,
    /// The file does not exist.
    Missing,
}

/// Opens and locks an existing file.
fn open_locked(path: &Path) -> io::Result<Opened> {
    let Some(file) = ignore_not_found(read_and_write().open(path))? else {
        return Ok(Opened::Missing);
    };
    let has_lock = lock(&file)?;
    if has_lock {
        Ok(Opened::Locked(file))
    } else {
        Ok(Opened::InUse)
    }
}

/// Locks `file` without waiting. Returns `false` if it is already locked.
fn lock(file: &File) -> io::Result<bool> {
    match FileExt::try_lock(file) {
        Ok(()) => Ok(true),
        Err(fs4::TryLockError::WouldBlock) => Ok(false),
        Err(fs4::TryLockError::Error(error)) => Err(error),
    }
}

/// Creates a file with a random name and unlinks it immediately, so that it disappears when closed.
pub(super) fn create_unlinked(directory: &Path) -> io::Result<File> {
    let path = directory.join(format!("{PREFIX}{:032x}.{BYTES}", rand::random::<u128>()));
    let file = read_and_write().create_new(true).open(&path)?;
    ignore_not_found(fs::remove_file(&path))?;
    Ok(file)
}

/// Removes partial snapshot files that have not been modified for [`PARTIAL_SNAPSHOT_AGE_MAX`], and
/// returns how many were removed.
///
/// The current time is taken from the file system, which may be on another machine.
pub(super) fn remove_stale(directory: &Path) -> io::Result<usize> {
    let now = create_unlinked(directory)?.metadata()?.modified()?;
    let mut removed = 0;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if is_part_file(Path::new(&entry.file_name())) {
            // A file modified after `now` was read counts as new.
            let age = now.duration_since(entry.metadata()?.modified()?);
            if age.unwrap_or_default() > PARTIAL_SNAPSHOT_AGE_MAX {
                ignore_not_found(fs::remove_file(entry.path()))?;
                removed += 1;
            }
        }
    }
    Ok(removed)
}

fn is_part_file(name: &Path) -> bool {
    let Some(extension) = name.extension() else {
        return false;
    };
    let has_part_extension = extension == BYTES || extension == MARKS;
    has_part_extension && name.to_str().is_some_and(|name| name.starts_with(PREFIX))
}
