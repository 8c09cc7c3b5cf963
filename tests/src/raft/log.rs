//! An in-memory Raft log whose simulated disk can be slow, fail or lose power.
//!
//! The log store of `quicraft-storage` cannot replace it, because all groups share that store's
//! writes. Tests delay, stall or fail the log of a single group.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::{LogState, OptionalSend, RaftLogReader, RaftTypeConfig};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::types::TypeConfig;
use crate::lock;

/// The log, vote and committed log ID of one group on one node.
///
/// Clones share the same log, so a test can keep one and pass another to each start of the node.
#[derive(Debug, Clone)]
pub struct MemLog<C: RaftTypeConfig = TypeConfig> {
    disk: Arc<Mutex<Disk<C>>>,
}

impl<C: RaftTypeConfig> Default for MemLog<C> {
    fn default() -> Self {
        Self {
            disk: Arc::default(),
        }
    }
}

#[derive(Debug)]
struct Disk<C: RaftTypeConfig> {
    vote: Option<VoteOf<C>>,
    committed: Option<LogIdOf<C>>,
    purged: Option<LogIdOf<C>>,
    entries: BTreeMap<u64, EntryOf<C>>,
    /// The first index that a power loss would discard.
    unflushed_from: u64,
    flush_delay: Duration,
    stall: Duration,
    /// Whether appends fail.
    failed: bool,
    /// When the most recent flush completes. Writes never complete out of order.
    flushed_at: Option<Instant>,
    /// The pending flushes, which are aborted when the last clone of the log is dropped.
    flushes: JoinSet<()>,
}

impl<C: RaftTypeConfig> Default for Disk<C> {
    fn default() -> Self {
        Self {
            vote: None,
            committed: None,
            purged: None,
            entries: BTreeMap::new(),
            unflushed_from: 0,
            flush_delay: Duration::ZERO,
            stall: Duration::ZERO,
            failed: false,
            flushed_at: None,
            flushes: JoinSet::new(),
        }
    }
}

impl<C: RaftTypeConfig> MemLog<C> {
    /// Creates an empty log that flushes immediately.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets how long appended entries take to become durable. Flushes overlap, as on a disk with
    /// high latency but ample bandwidth.
    ///
    /// Saving a vote has no delay of its own. It waits for earlier flushes, because openraft treats
    /// a saved vote as proof that they have completed.
    pub fn set_flush_delay(&self, delay: Duration) {
        lock(&self.disk).flush_delay = delay;
    }

    /// Sets how long the Raft core stalls after each immediately flushed append and after saving
    /// the committed log ID. During a stall, its metrics lag behind its actual state.
    pub fn set_stall(&self, stall: Duration) {
        lock(&self.disk).stall = stall;
    }

    /// Makes the disk fail. The next append stops the Raft, but the process keeps running.
    pub fn fail(&self) {
        lock(&self.disk).failed = true;
    }

    /// Appends entries and returns whether they were flushed immediately.
    fn append_and_flush(
        &self,
        entries: impl IntoIterator<Item = EntryOf<C>>,
        callback: IOFlushed<C>,
    ) -> bool {
        let now = Instant::now();
        let mut disk = lock(&self.disk);
        let last = disk.append(entries);
        let due = disk.flushed_at.unwrap_or(now).max(now + disk.flush_delay);
        if due <= now {
            if let Some(last) = last {
                disk.flushed_to(last);
            }
            drop(disk);
            callback.io_completed(Ok(()));
            return true;
        }

        disk.flushed_at = Some(due);
        while disk.flushes.try_join_next().is_some() {}
        let flushing = Arc::downgrade(&self.disk);
        disk.flushes.spawn(async move {
            sleep_until(due).await;
            let Some(disk) = flushing.upgrade() else {
                return;
            };
            if let Some(last) = last {
                lock(&disk).flushed_to(last);
            }
            callback.io_completed(Ok(()));
        });
        false
    }

    async fn stall(&self) {
        let stall = lock(&self.disk).stall;
        if !stall.is_zero() {
            sleep(stall).await;
        }
    }

    /// Simulates a power loss by discarding all unflushed entries. Their flushes never complete.
    ///
    /// A committed log ID beyond the remaining entries is discarded too, because it was written
    /// after them. Stop the node first, or it will assume that the entries still exist.
    pub fn lose_power(&self) {
        let mut disk = lock(&self.disk);
        disk.flushes.abort_all();
        disk.flushed_at = None;
        let unflushed_from = disk.unflushed_from;
        disk.entries.split_off(&unflushed_from);
        if disk
            .committed
            .as_ref()
            .is_some_and(|id| id.index >= unflushed_from)
        {
            disk.committed = None;
        }
    }

    /// Returns an independent copy, including unflushed entries, as a process crash would leave it.
    pub fn copy(&self) -> Self
    where
        C::Entry: Clone,
    {
        let disk = lock(&self.disk);
        let copy = Disk {
            vote: disk.vote.clone(),
            committed: disk.committed.clone(),
            purged: disk.purged.clone(),
            entries: disk.entries.clone(),
            unflushed_from: disk.unflushed_from,
            flush_delay: disk.flush_delay,
            stall: disk.stall,
            ..Disk::default()
        };
        Self {
            disk: Arc::new(Mutex::new(copy)),
        }
    }

    /// Returns the index of the last entry, whether or not it has been flushed.
    pub fn last_index(&self) -> Option<u64> {
        let disk = lock(&self.disk);
        let last = disk.entries.keys().next_back().copied();
        last.or_else(|| disk.purged.as_ref().map(|id| id.index))
    }

    /// Returns the number of entries that have been neither purged nor truncated.
    pub fn len(&self) -> usize {
        lock(&self.disk).entries.len()
    }

    /// Returns whether the log has no entries.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl<C: RaftTypeConfig> Disk<C> {
    fn append(&mut self, entries: impl IntoIterator<Item = EntryOf<C>>) -> Option<u64> {
        let mut last = None;
        for entry in entries {
            let index = entry.index();
            self.entries.insert(index, entry);
            last = Some(index);
        }
        last
    }

    /// Marks entries up to `index` as durable, except those that were truncated in the meantime.
    fn flushed_to(&mut self, index: u64) {
        let end = self.entries.keys().next_back().map_or(0, |last| last + 1);
        self.unflushed_from = self.unflushed_from.max((index + 1).min(end));
    }
}

impl<C: RaftTypeConfig<Entry: Clone>> RaftLogReader<C> for MemLog<C> {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<EntryOf<C>>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let disk = lock(&self.disk);
        Ok(disk
            .entries
            .range(range)
            .map(|(_, entry)| entry.clone())
            .collect())
    }

    async fn read_vote(&mut self) -> Result<Option<VoteOf<C>>, io::Error> {
        Ok(lock(&self.disk).vote.clone())
    }
}

impl<C: RaftTypeConfig<Entry: Clone>> RaftLogStorage<C> for MemLog<C> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<C>, io::Error> {
        let disk = lock(&self.disk);
        let last = disk.entries.values().next_back().map(RaftEntry::log_id);
        Ok(LogState {
            last_purged_log_id: disk.purged.clone(),
            last_log_id: last.or_else(|| disk.purged.clone()),
        })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<C>) -> Result<(), io::Error> {
        let flushed_at = lock(&self.disk).flushed_at;
        if let Some(flushed_at) = flushed_at
            && flushed_at > Instant::now()
        {
            sleep_until(flushed_at).await;
        }
        lock(&self.disk).vote = Some(vote.clone());
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogIdOf<C>>) -> Result<(), io::Error> {
        lock(&self.disk).committed = committed;
        self.stall().await;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogIdOf<C>>, io::Error> {
        Ok(lock(&self.disk).committed.clone())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = EntryOf<C>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        if lock(&self.disk).failed {
            return Err(io::Error::other("the disk has failed"));
        }
        let is_flushed = self.append_and_flush(entries, callback);
        if is_flushed {
            self.stall().await;
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogIdOf<C>>) -> Result<(), io::Error> {
        let first_gone = last_log_id.map_or(0, |id| id.index + 1);
        let mut disk = lock(&self.disk);
        disk.entries.split_off(&first_gone);
        disk.unflushed_from = disk.unflushed_from.min(first_gone);
        Ok(())
    }

    async fn purge(&mut self, log_id: LogIdOf<C>) -> Result<(), io::Error> {
        let mut disk = lock(&self.disk);
        let first_kept = log_id.index + 1;
        disk.purged = Some(log_id);
        disk.entries = disk.entries.split_off(&first_kept);
        disk.unflushed_from = disk.unflushed_from.max(first_kept);
        Ok(())
    }
}
