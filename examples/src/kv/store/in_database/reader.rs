//! Reads a group's Raft log. Recent entries come from memory, and older entries come from the
//! database.

use std::fmt::Debug;
use std::io;
use std::ops::{Range, RangeBounds};
use std::sync::Arc;

use futures_util::{Stream, stream};
use openraft::OptionalSend;
use openraft::storage::RaftLogReader;
use quicraft_manager::log_store::half_open;
use redb::ReadTransaction;

use super::super::error::StoreError;
use super::super::group::Group;
use super::super::inner::{Inner, blocking};
use super::super::limits::READ_BYTES;
use super::super::schema::{LOG, decode};
use super::tail::Found;
use crate::kv::types::{Entry, TypeConfig, Vote};

/// Reads the log of one group. The reader is cheap to clone.
#[derive(Debug, Clone)]
pub(in crate::kv::store) struct DatabaseLogReader {
    store: Arc<Inner>,
    group: Arc<Group>,
}

impl DatabaseLogReader {
    pub(super) const fn new(store: Arc<Inner>, group: Arc<Group>) -> Self {
        Self { store, group }
    }

    /// Reads the log entries whose indexes are in `start..end`. Stops before the total size would
    /// exceed `limit` bytes, but always includes the first entry.
    async fn read(&self, start: u64, end: u64, limit: usize) -> Result<Vec<Entry>, StoreError> {
        let found = self.group.tail.find(start, end, limit);
        if !found.needs_disk() {
            return Ok(found.held.into_iter().map(|(entry, _)| entry).collect());
        }
        let reader = self.clone();
        blocking(move || reader.read_disk(start, end, limit)).await
    }

    fn read_disk(&self, start: u64, end: u64, limit: usize) -> Result<Vec<Entry>, StoreError> {
        // Do not hold the tail's lock here: redb may be in an fsync, and the group must keep
        // appending.
        let (found, tx) = loop {
            let found = self.group.tail.find(start, end, limit);
            let tx = self.store.read()?;
            if self.group.tail.truncations() == found.truncations {
                break (found, tx);
            }
            // A truncation happened in between, so the tail and the transaction disagree. This is
            // rare; retry.
        };
        let mut taken = Taken {
            group: self.group.id,
            limit,
            bytes: 0,
            entries: Vec::new(),
        };
        let has_room = taken.take_disk(&tx, &found)?;
        if has_room {
            for (entry, bytes) in found.held {
                let was_taken = taken.take(entry, bytes)?;
                if !was_taken {
                    break;
                }
            }
        }
        Ok(taken.entries)
    }
}

/// The entries that a read has collected so far.
struct Taken {
    group: u64,
    limit: usize,
    bytes: usize,
    entries: Vec<Entry>,
}

impl Taken {
    /// Adds the requested entries that are no longer in memory, reading them from the database.
    /// Returns `false` if the size limit was reached.
    fn take_disk(&mut self, tx: &ReadTransaction, found: &Found) -> Result<bool, StoreError> {
        let log = tx
            .open_table(LOG)
            .map_err(StoreError::database("open the log"))?;
        let range = log
            .range((self.group, found.disk.start)..(self.group, found.disk.end))
            .map_err(StoreError::database("read the log"))?;
        for row in range {
            let (_key, value) = row.map_err(StoreError::database("read the log"))?;
            let bytes = value.value();
            if !self.has_room(bytes.len()) {
                return Ok(false);
            }
            let entry = decode(self.group, "log entry", bytes)?;
            self.take(entry, bytes.len())?;
        }
        Ok(true)
    }

    fn has_room(&self, bytes: usize) -> bool {
        self.entries.is_empty() || self.bytes.saturating_add(bytes) <= self.limit
    }

    /// Adds `entry` to the result, or returns `false` if that would exceed the size limit. Fails if
    /// the entry's index does not directly follow the index of the previous entry.
    fn take(&mut self, entry: Entry, bytes: usize) -> Result<bool, StoreError> {
        if !self.has_room(bytes) {
            return Ok(false);
        }
        if let Some(last) = self.entries.last()
            && entry.log_id.index != last.log_id.index + 1
        {
            return Err(StoreError::Hole {
                group: self.group,
                index: last.log_id.index + 1,
            });
        }
        self.bytes += bytes;
        self.entries.push(entry);
        Ok(true)
    }
}

impl RaftLogReader<TypeConfig> for DatabaseLogReader {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let Range { start, end } = half_open(&range);
        self.read(start, end, usize::MAX)
            .await
            .map_err(|error| self.store.fatal(error))
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.group.vote())
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        self.read(start, end, READ_BYTES)
            .await
            .map_err(|error| self.store.fatal(error))
    }

    /// Returns a stream of the log entries in `range`. The entries are read in chunks, so that a
    /// long log is never loaded into memory in full.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let Range { start, end } = half_open(&range);
        let reader = self.clone();
        let pieces = stream::try_unfold(start, move |next| {
            let reader = reader.clone();
            async move {
                if next >= end {
                    return Ok(None);
                }
                let piece = reader
                    .read(next, end, READ_BYTES)
                    .await
                    .map_err(|error| reader.store.fatal(error))?;
                let Some(last) = piece.last() else {
                    return Ok(None);
                };
                let after = last.log_id.index + 1;
                let entries = stream::iter(piece.into_iter().map(Ok));
                Ok::<_, io::Error>(Some((entries, after)))
            }
        });
        Box::pin(futures_util::TryStreamExt::try_flatten(pieces))
    }
}
