//! Passes openraft's calls on to the real log, and records them for the observer. The power can fail
//! before and after every write.

use std::io;

use openraft::entry::RaftEntry as _;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::{EntryOf, LeaderIdOf};
use openraft::{LogState, OptionalSend, RaftLogReader as _, RaftTypeConfig};
use quicraft_manager::log_store::{GroupLog, GroupLogReader};
use quicraft_tests::managed::MetaTypes;

use super::group::{GroupDisk, LogId, Vote};
use super::lock;

/// The log of one group, whose contents show in [`GroupDisk::view`].
#[derive(Debug)]
pub struct ObservedLog<C: RaftTypeConfig> {
    log: GroupLog<C>,
    disk: GroupDisk,
    hash: fn(&EntryOf<C>) -> u64,
    /// Whether the log hides its committed log ID, which openraft does not require a log to store.
    /// A state machine that went back then stays behind until the node hears from a leader.
    pub hides_committed: bool,
}

impl<C> ObservedLog<C>
where
    C: RaftTypeConfig<LeaderId = LeaderIdOf<MetaTypes>, Vote = Vote>,
{
    /// Reads the whole log, and wraps it. `hash` returns the hash of an entry's payload.
    ///
    /// # Errors
    ///
    /// If the log cannot be read.
    pub async fn open(
        mut log: GroupLog<C>,
        disk: GroupDisk,
        hash: fn(&EntryOf<C>) -> u64,
    ) -> io::Result<Self> {
        let purged = log.get_log_state().await?.last_purged_log_id;
        let committed = log.read_committed().await?;
        let mut reader = log.get_log_reader().await;
        let vote = reader.read_vote().await?;
        let entries = reader.try_get_log_entries(..).await?;
        let log = Self {
            log,
            disk,
            hash,
            hides_committed: false,
        };
        log.record(&entries);
        let mut seen = lock(&log.disk.seen);
        (seen.vote, seen.synced_vote) = (vote, vote);
        (seen.purged, seen.committed) = (purged, committed);
        seen.mark_changed(0);
        drop(seen);
        Ok(log)
    }

    fn record(&self, entries: &[EntryOf<C>]) {
        let mut seen = lock(&self.disk.seen);
        for entry in entries {
            let id = entry.log_id();
            seen.entries.insert(id.index, (id, (self.hash)(entry)));
            seen.mark_changed(id.index);
        }
    }
}

impl<C> RaftLogStorage<C> for ObservedLog<C>
where
    C: RaftTypeConfig<LeaderId = LeaderIdOf<MetaTypes>, Vote = Vote>,
{
    type LogReader = GroupLogReader<C>;

    async fn get_log_state(&mut self) -> io::Result<LogState<C>> {
        self.disk.point().await?;
        self.log.get_log_state().await
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.log.get_log_reader().await
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.disk.point().await?;
        lock(&self.disk.seen).vote = Some(*vote);
        self.log.save_vote(vote).await?;
        lock(&self.disk.seen).synced_vote = Some(*vote);
        self.disk.point().await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.disk.point().await?;
        lock(&self.disk.seen).committed = committed;
        self.log.save_committed(committed).await
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        let committed = self.log.read_committed().await?;
        Ok(committed.filter(|_| !self.hides_committed))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<C>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.disk.point().await?;
        let entries: Vec<_> = entries.into_iter().collect();
        self.record(&entries);
        self.log.append(entries, callback).await?;
        self.disk.point().await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.disk.point().await?;
        {
            let (mut seen, from) = (lock(&self.disk.seen), last.map_or(0, |id| id.index + 1));
            seen.entries.split_off(&from);
            seen.mark_changed(from);
        }
        self.log.truncate_after(last).await?;
        self.disk.point().await
    }

    async fn purge(&mut self, last: LogId) -> io::Result<()> {
        self.disk.point().await?;
        {
            let mut seen = lock(&self.disk.seen);
            seen.entries = seen.entries.split_off(&(last.index + 1));
            seen.purged = Some(last);
        }
        self.log.purge(last).await?;
        self.disk.point().await
    }
}
