//! Reads the logs of a store that is not open, without writing to its directory.
//!
//! Opening a store would truncate a torn write, delete obsolete files and start compaction, which
//! destroys evidence. Reading also works on a disk that is mounted read-only.

use std::ops::Range;
use std::path::{Path, PathBuf};

use openraft::RaftTypeConfig;
use openraft::type_config::alias::{EntryOf, LogIdOf};
use quicraft_transport::GroupId;

use super::codec::{decode, decode_entry};
use super::error::LogStoreError;
use super::lock::while_closed;
use super::recover::{self, Recovered};

/// The logs in a directory, as they were when [`StoppedLogs::open`] read them. All methods block.
#[derive(Debug)]
pub struct StoppedLogs(Recovered);

impl StoppedLogs {
    /// Reads the directory `folder`, and keeps its files open. A store can open the directory again as
    /// soon as this function has returned.
    ///
    /// # Errors
    ///
    /// Returns a [`LogStoreError`] if the directory is open in a store, is missing or is damaged.
    pub fn open(folder: &Path) -> Result<Self, LogStoreError> {
        let disk = PathBuf::from(folder);
        while_closed(folder, || recover::read(&disk)).map(Self)
    }

    /// Returns whether anything is stored for `group`.
    pub fn has(&self, group: GroupId) -> bool {
        self.0.groups.contains_key(&group)
    }

    /// Returns the indexes of the entries of `group`.
    pub fn indexes(&self, group: GroupId) -> Range<u64> {
        let written = self.0.groups.get(&group);
        match written.and_then(|written| written.places.ends()) {
            Some((first, last)) => first..last + 1,
            None => 0..0,
        }
    }

    /// Returns the last entry of `group` that was recorded as committed.
    ///
    /// # Errors
    ///
    /// Returns a [`LogStoreError`] if the group has other types.
    pub fn committed<C: RaftTypeConfig>(
        &self,
        group: GroupId,
    ) -> Result<Option<LogIdOf<C>>, LogStoreError> {
        let written = self.0.groups.get(&group);
        let Some(record) = written.and_then(|written| written.committed.as_ref()) else {
            return Ok(None);
        };
        decode(&record.body).map_err(LogStoreError::unreadable(group, "committed log id"))
    }

    /// Reads and verifies one entry.
    ///
    /// # Errors
    ///
    /// Returns a [`LogStoreError`] if the entry is missing or damaged, or has another type.
    pub fn entry<C: RaftTypeConfig>(
        &self,
        group: GroupId,
        index: u64,
    ) -> Result<EntryOf<C>, LogStoreError> {
        let hole = || LogStoreError::Hole { group, index };
        let written = self.0.groups.get(&group).ok_or_else(hole)?;
        let place = written.places.get(index).ok_or_else(hole)?;
        let segment = self.0.segments.get(&place.segment).ok_or_else(hole)?;
        let bytes = segment.entry(group, index, place)?;
        decode_entry::<C>(&bytes).map_err(LogStoreError::unreadable(group, "log entry"))
    }
}
