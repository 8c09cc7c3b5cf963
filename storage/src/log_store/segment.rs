//! One segment file of the log: its name, and how entries are read from it.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use bytes::Bytes;
use quicraft_transport::GroupId;

use super::error::LogStoreError;
use super::format::{Damage, HEADER_BYTES, Header, Kind, Record, to_usize};
use super::index::Place;
use crate::disk::{Disk, DiskFile};

/// The number of bytes that are copied in one step when a deleted segment is written again.
const COPY_BYTES: u32 = 1 << 20;

/// An open segment. It stays readable after its file is deleted.
pub(super) struct Segment {
    pub(super) header: Header,
    pub(super) path: PathBuf,
    /// The lock is taken for writing only to replace a deleted file.
    file: RwLock<Arc<dyn DiskFile>>,
    /// The length in bytes that the file is known to have had.
    length: AtomicU64,
    /// Whether the file has ever been found shorter than `length`. This is stored because a later
    /// write extends the file again, and leaves a hole.
    was_shortened: AtomicBool,
}

impl fmt::Debug for Segment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(f)
    }
}

/// Returns the final file name of the segment with the given number. The file has a temporary name
/// while it is being created.
pub(super) fn name(number: u32) -> String {
    format!("{number:010}.log")
}

/// Returns the segment number in `file`, or `None` if it is not a segment's file name.
pub(super) fn number_of(file: &str) -> Option<u32> {
    let number = file.strip_suffix(".log")?.parse().ok()?;
    // `parse` also accepts other spellings of the number, such as one without leading zeros.
    if name(number) != file {
        return None;
    }
    Some(number)
}

impl Segment {
    pub(super) const fn new(header: Header, path: PathBuf, file: Arc<dyn DiskFile>) -> Self {
        Self {
            header,
            path,
            file: RwLock::new(file),
            length: AtomicU64::new(0),
            was_shortened: AtomicBool::new(false),
        }
    }

    pub(super) fn file(&self) -> RwLockReadGuard<'_, Arc<dyn DiskFile>> {
        self.file.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Copies the deleted but still open file to a new file with the same name, and switches to the
    /// copy. Reads and writes of the segment wait meanwhile.
    pub(super) fn restore(&self, disk: &dyn Disk) -> io::Result<()> {
        let mut file = self.file.write().unwrap_or_else(PoisonError::into_inner);
        let name = name(self.header.number);
        let partial = format!("{name}.new");
        let copy = match copy_to(&**file, disk, &partial) {
            Ok(copy) => copy,
            Err(error) => {
                // If this fails too, the next start removes the file.
                drop(disk.remove(&partial));
                return Err(error);
            }
        };
        disk.rename(&partial, &name)?;
        // The name leads to the copy from here on, even if the sync fails.
        *file = copy;
        disk.sync()
    }

    /// Records that the file has at least `bytes` bytes.
    pub(super) fn raise_length(&self, bytes: u64) {
        self.length.fetch_max(bytes, Ordering::AcqRel);
    }

    /// Compares the file's length with the one that it is known to have had.
    pub(super) fn check_length(&self) -> io::Result<()> {
        let expected = self.length.load(Ordering::Acquire);
        if self.file().size()? < expected {
            self.was_shortened.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// Returns whether any [check](Self::check_length) has found the file too short.
    pub(super) fn was_shortened(&self) -> bool {
        self.was_shortened.load(Ordering::Acquire)
    }

    /// Returns whether the file still has its header, and has never been shortened.
    pub(super) fn is_complete(&self) -> io::Result<bool> {
        self.check_length()?;
        if self.was_shortened() {
            return Ok(false);
        }
        let mut header = [0; HEADER_BYTES];
        self.file().read(0, &mut header)?;
        Ok(Header::read(&header).is_ok_and(|header| header.salt == self.header.salt))
    }

    /// Reads and verifies the entry at `place`.
    pub(super) fn entry(
        &self,
        group: GroupId,
        index: u64,
        place: Place,
    ) -> Result<Bytes, LogStoreError> {
        let mut bytes = vec![0; to_usize(place.size)];
        self.file()
            .read(place.offset.into(), &mut bytes)
            .map_err(LogStoreError::io("read", &self.path))?;
        match Record::read(&bytes.into(), self.header.salt, place.offset) {
            Ok((record, _))
                if record.kind == Kind::Entry && record.group == group && record.index == index =>
            {
                Ok(record.body)
            }
            _ => Err(self.damaged(Damage {
                offset: place.offset,
                group: Some(group),
            })),
        }
    }

    pub(super) fn damaged(&self, damage: Damage) -> LogStoreError {
        LogStoreError::Damaged {
            path: self.path.clone(),
            offset: damage.offset.into(),
            group: damage.group,
        }
    }
}

/// Copies `file` to the new file `name`, and syncs that.
fn copy_to(file: &dyn DiskFile, disk: &dyn Disk, name: &str) -> io::Result<Arc<dyn DiskFile>> {
    let copy = disk.create(name)?;
    let size = u32::try_from(file.size()?).map_err(io::Error::other)?;
    for offset in (0..size).step_by(to_usize(COPY_BYTES)) {
        let mut bytes = vec![0; to_usize(COPY_BYTES.min(size - offset))];
        file.read(offset.into(), &mut bytes)?;
        copy.write(offset.into(), &bytes)?;
    }
    copy.sync()?;
    Ok(copy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_segment_names_are_recognized() {
        assert_eq!(name(12), "0000000012.log");
        assert_eq!(number_of("0000000012.log"), Some(12));
        assert_eq!(number_of(&name(u32::MAX)), Some(u32::MAX));
        for other in [
            "12.log",
            "0000000012.new",
            "lock",
            "+000000012.log",
            "9999999999.log",
        ] {
            assert_eq!(number_of(other), None, "{other}");
        }
    }
}
