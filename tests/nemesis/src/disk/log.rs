//! Implements openraft's log storage on a simulated disk. The power can fail at every await.

use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;

use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::{LogState, OptionalSend, RaftLogReader, RaftTypeConfig};

use super::journal::Write;
use super::{Disk, Notify};

impl<C: RaftTypeConfig<Entry: Clone>> RaftLogReader<C> for Disk<C> {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<EntryOf<C>>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.power.point().await?;
        let state = self.state();
        let found = state.journal.live.entries.range(range);
        Ok(found.map(|(_, entry)| entry.clone()).collect())
    }

    async fn read_vote(&mut self) -> Result<Option<VoteOf<C>>, io::Error> {
        self.power.point().await?;
        Ok(self.state().journal.live.vote.clone())
    }
}

impl<C: RaftTypeConfig<Entry: Clone>> RaftLogStorage<C> for Disk<C> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<C>, io::Error> {
        self.power.point().await?;
        let state = self.state();
        let live = &state.journal.live;
        let last = live.entries.values().next_back().map(RaftEntry::log_id);
        Ok(LogState {
            last_purged_log_id: live.purged.clone(),
            last_log_id: last.or_else(|| live.purged.clone()),
        })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<C>) -> Result<(), io::Error> {
        self.write_and_sync(Write::Vote(vote.clone())).await
    }

    async fn save_committed(&mut self, committed: Option<LogIdOf<C>>) -> Result<(), io::Error> {
        self.write(Write::Committed(committed)).await
    }

    async fn read_committed(&mut self) -> Result<Option<LogIdOf<C>>, io::Error> {
        self.power.point().await?;
        Ok(self.state().journal.live.committed.clone())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = EntryOf<C>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.power.point().await?;
        for entry in entries {
            self.state().journal.write(Write::Entry(entry));
            // A power loss can tear a batch.
            self.power.tick()?;
        }
        let written = self.state().journal.written();
        self.sync(written, Notify::Raft(callback));
        self.power.point().await
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogIdOf<C>>) -> Result<(), io::Error> {
        let first_gone = last_log_id.map_or(0, |id| id.index + 1);
        self.write(Write::Truncate(first_gone)).await
    }

    async fn purge(&mut self, log_id: LogIdOf<C>) -> Result<(), io::Error> {
        self.write(Write::Purge(log_id)).await
    }
}
