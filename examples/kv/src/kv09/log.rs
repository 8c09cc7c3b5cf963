//! A group's log and vote storage for openraft 0.9.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds, RangeInclusive};

use openraft09::{
    AnyError, Entry, LogId, LogState, OptionalSend, RaftLogReader, StorageError, StorageIOError,
    Vote,
};
use serde::de::DeserializeOwned;

use super::TypeConfig;
use super::store::{LOG, RECORDS, Store, decode, encode};

const VOTE: u8 = 1;
const PURGED: u8 = 2;

/// The log of one group. Clones share the same log.
#[derive(Clone)]
pub(super) struct GroupLog {
    store: Store,
    group: u64,
    /// This node's ID.
    node: u64,
}

impl GroupLog {
    pub(super) const fn new(store: Store, group: u64, node: u64) -> Self {
        Self { store, group, node }
    }

    /// Reads a range of log entries. The read runs on the calling thread, because reads are short
    /// and are almost always served from the cache.
    fn entries(&self, range: impl RangeBounds<u64>) -> io::Result<Vec<Entry<TypeConfig>>> {
        let first = match range.start_bound() {
            Bound::Included(&first) => first,
            Bound::Excluded(&before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let last = match range.end_bound() {
            Bound::Included(&last) => Bound::Included((self.group, last)),
            Bound::Excluded(&end) => Bound::Excluded((self.group, end)),
            Bound::Unbounded => Bound::Included((self.group, u64::MAX)),
        };
        let read = || {
            let table = self.store.read()?.open_table(LOG)?;
            let rows = table.range((Bound::Included((self.group, first)), last))?;
            rows.map(|row| {
                let (_key, entry) = row?;
                Ok(entry.value().to_vec())
            })
            .collect::<Result<Vec<_>, redb::Error>>()
        };
        let rows = read().map_err(io::Error::other)?;
        rows.iter().map(|row| decode(row)).collect()
    }

    fn last(&self) -> io::Result<Option<LogId<u64>>> {
        let read = || {
            let table = self.store.read()?.open_table(LOG)?;
            let mut rows = table.range((self.group, 0)..=(self.group, u64::MAX))?;
            let last = rows.next_back().transpose()?;
            Ok::<_, redb::Error>(last.map(|(_key, entry)| entry.value().to_vec()))
        };
        let last = read().map_err(io::Error::other)?;
        let Some(row) = last else {
            return Ok(None);
        };
        let entry: Entry<TypeConfig> = decode(&row)?;
        Ok(Some(entry.log_id))
    }

    fn record<T: DeserializeOwned>(&self, field: u8) -> io::Result<Option<T>> {
        let read = || {
            let table = self.store.read()?.open_table(RECORDS)?;
            let row = table.get((self.group, field))?;
            Ok::<_, redb::Error>(row.map(|row| row.value().to_vec()))
        };
        let row = read().map_err(io::Error::other)?;
        row.map(|row| decode(&row)).transpose()
    }

    async fn keep(&self, field: u8, record: Vec<u8>) -> io::Result<()> {
        let group = self.group;
        self.store
            .write_synced(move |tables| {
                tables
                    .open_table(RECORDS)?
                    .insert((group, field), record.as_slice())?;
                Ok(())
            })
            .await
    }
}

fn unreadable(error: io::Error) -> StorageError<u64> {
    StorageIOError::read_logs(AnyError::new(&error)).into()
}

fn unwritable(error: io::Error) -> StorageError<u64> {
    StorageIOError::write_logs(AnyError::new(&error)).into()
}

impl RaftLogReader<TypeConfig> for GroupLog {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> Result<Vec<Entry<TypeConfig>>, StorageError<u64>> {
        self.entries(range).map_err(unreadable)
    }
}

impl GroupLog {
    pub(super) fn state(&self) -> Result<LogState<TypeConfig>, StorageError<u64>> {
        let last_purged_log_id = self.record(PURGED).map_err(unreadable)?;
        Ok(LogState {
            last_purged_log_id,
            last_log_id: self.last().map_err(unreadable)?.or(last_purged_log_id),
        })
    }

    pub(super) async fn save_vote(&self, vote: &Vote<u64>) -> Result<(), StorageError<u64>> {
        let vote = encode(vote).map_err(unwritable)?;
        self.keep(VOTE, vote).await.map_err(unwritable)
    }

    /// Reads the stored vote at startup. If this node was the leader, the vote is returned as
    /// uncommitted, so that the node has to win a new election.
    ///
    /// Otherwise, openraft 0.9 would resume leading immediately. A restarted leader learns the
    /// commit index only from its followers, so it could serve reads that miss acknowledged writes.
    /// It could also reuse the log IDs of entries that its disk has lost.
    pub(super) fn read_vote(&self) -> Result<Option<Vote<u64>>, StorageError<u64>> {
        let mut vote: Option<Vote<u64>> = self.record(VOTE).map_err(unreadable)?;
        if let Some(vote) = &mut vote
            && vote.leader_id.voted_for() == Some(self.node)
        {
            vote.committed = false;
        }
        Ok(vote)
    }

    pub(super) async fn append(
        &self,
        entries: Vec<Entry<TypeConfig>>,
    ) -> Result<(), StorageError<u64>> {
        let mut rows = Vec::new();
        for entry in &entries {
            rows.push((entry.log_id.index, encode(entry).map_err(unwritable)?));
        }
        let group = self.group;
        self.store
            .write_synced(move |tables| {
                let mut log = tables.open_table(LOG)?;
                for (index, entry) in &rows {
                    log.insert((group, *index), entry.as_slice())?;
                }
                Ok(())
            })
            .await
            .map_err(unwritable)?;
        self.store.appended();
        Ok(())
    }

    pub(super) async fn truncate(&self, log_id: LogId<u64>) -> Result<(), StorageError<u64>> {
        let rows = (self.group, log_id.index)..=(self.group, u64::MAX);
        self.remove(rows).await.map_err(unwritable)
    }

    pub(super) async fn purge(&self, log_id: LogId<u64>) -> Result<(), StorageError<u64>> {
        let purged = encode(&log_id).map_err(unwritable)?;
        self.keep(PURGED, purged).await.map_err(unwritable)?;
        let rows = (self.group, 0)..=(self.group, log_id.index);
        self.remove(rows).await.map_err(unwritable)
    }

    async fn remove(&self, rows: RangeInclusive<(u64, u64)>) -> io::Result<()> {
        self.store
            .write_synced(move |tables| {
                Ok(tables.open_table(LOG)?.retain_in(rows, |_, _| false)?)
            })
            .await
    }
}
