//! An in-memory Raft log for openraft 0.9, with an adjustable flush delay.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft09::{Entry, LogId, LogState, RaftLogReader, StorageError, Vote};
use tokio::time::sleep;

use super::Config09;

/// The log and vote of one group on one node. Clones share the same log, so a test can pass one to
/// each start of the node.
#[derive(Debug, Clone, Default)]
pub struct Log09(Arc<Mutex<Disk>>);

#[derive(Debug, Default)]
struct Disk {
    vote: Option<Vote<u64>>,
    purged: Option<LogId<u64>>,
    entries: BTreeMap<u64, Entry<Config09>>,
    flush_delay: Duration,
}

impl Log09 {
    /// Sets how long appended entries take to become durable.
    pub fn set_flush_delay(&self, delay: Duration) {
        self.disk().flush_delay = delay;
    }

    fn disk(&self) -> MutexGuard<'_, Disk> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RaftLogReader<Config09> for Log09 {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> Result<Vec<Entry<Config09>>, StorageError<u64>> {
        let disk = self.disk();
        Ok(disk
            .entries
            .range(range)
            .map(|(_, entry)| entry.clone())
            .collect())
    }
}

impl Log09 {
    pub(super) fn state(&self) -> Result<LogState<Config09>, StorageError<u64>> {
        let disk = self.disk();
        let last = disk.entries.values().next_back().map(|entry| entry.log_id);
        Ok(LogState {
            last_purged_log_id: disk.purged,
            last_log_id: last.or(disk.purged),
        })
    }

    pub(super) async fn save_vote(&self, vote: &Vote<u64>) -> Result<(), StorageError<u64>> {
        self.disk().vote = Some(*vote);
        Ok(())
    }

    pub(super) fn read_vote(&self) -> Result<Option<Vote<u64>>, StorageError<u64>> {
        Ok(self.disk().vote)
    }

    pub(super) async fn append(
        &self,
        entries: Vec<Entry<Config09>>,
    ) -> Result<(), StorageError<u64>> {
        let delay = {
            let mut disk = self.disk();
            let entries = entries.into_iter().map(|entry| (entry.log_id.index, entry));
            disk.entries.extend(entries);
            disk.flush_delay
        };
        if !delay.is_zero() {
            sleep(delay).await;
        }
        Ok(())
    }

    pub(super) async fn truncate(&self, log_id: LogId<u64>) -> Result<(), StorageError<u64>> {
        self.disk().entries.split_off(&log_id.index);
        Ok(())
    }

    pub(super) async fn purge(&self, log_id: LogId<u64>) -> Result<(), StorageError<u64>> {
        let mut disk = self.disk();
        disk.purged = Some(log_id);
        disk.entries = disk.entries.split_off(&(log_id.index + 1));
        Ok(())
    }
}
