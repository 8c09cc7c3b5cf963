//! Wraps the log that is given to openraft, in order to detect when the state machine has stopped.
//!
//! openraft's shutdown waits only for its core. Entries that the core has already queued are
//! applied afterwards, by a task that cannot be awaited. That task owns a log reader, which it
//! drops after the state machine, so tracking the reader reveals when the state machine is gone.

use std::fmt::Debug;
use std::io;
use std::ops::{RangeBounds, RangeInclusive};

use futures_util::Stream;
use openraft::storage::{
    IOFlushed, LeaderBoundedStreamResult, LogState, RaftLogReader, RaftLogStorage,
};
use openraft::type_config::alias::{LeaderIdOf, LogIdOf, VoteOf};
use openraft::{OptionalSend, RaftTypeConfig};
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

/// A log whose readers can be tracked.
pub(super) struct LentLog<L> {
    log: L,
    machine: TaskTracker,
}

/// A reader of a [`LentLog`].
pub(super) struct LentReader<R> {
    reader: R,
    _machine: Option<TaskTrackerToken>,
}

impl<L> LentLog<L> {
    /// Wraps `log`. Readers created before `machine` is closed belong to the state machine, and the
    /// tracker becomes empty when they are dropped. Close the tracker before the Raft runs, because
    /// later readers serve replication to other nodes.
    pub(super) const fn new(log: L, machine: TaskTracker) -> Self {
        Self { log, machine }
    }
}

impl<C, L> RaftLogStorage<C> for LentLog<L>
where
    C: RaftTypeConfig,
    L: RaftLogStorage<C>,
{
    type LogReader = LentReader<L::LogReader>;

    async fn get_log_state(&mut self) -> Result<LogState<C>, io::Error> {
        self.log.get_log_state().await
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        LentReader {
            reader: self.log.get_log_reader().await,
            _machine: (!self.machine.is_closed()).then(|| self.machine.token()),
        }
    }

    async fn save_vote(&mut self, vote: &VoteOf<C>) -> Result<(), io::Error> {
        self.log.save_vote(vote).await
    }

    async fn save_committed(&mut self, committed: Option<LogIdOf<C>>) -> Result<(), io::Error> {
        self.log.save_committed(committed).await
    }

    async fn read_committed(&mut self) -> Result<Option<LogIdOf<C>>, io::Error> {
        self.log.read_committed().await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = C::Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.log.append(entries, callback).await
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogIdOf<C>>) -> Result<(), io::Error> {
        self.log.truncate_after(last_log_id).await
    }

    async fn purge(&mut self, log_id: LogIdOf<C>) -> Result<(), io::Error> {
        self.log.purge(log_id).await
    }
}

impl<C, R> RaftLogReader<C> for LentReader<R>
where
    C: RaftTypeConfig,
    R: RaftLogReader<C>,
{
    async fn leader_bounded_stream<RB>(
        &mut self,
        leader: LeaderIdOf<C>,
        range: RB,
    ) -> impl Stream<Item = LeaderBoundedStreamResult<C>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.reader.leader_bounded_stream(leader, range).await
    }

    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<C::Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.reader.entries_stream(range).await
    }

    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<C::Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.reader.try_get_log_entries(range).await
    }

    async fn read_vote(&mut self) -> Result<Option<VoteOf<C>>, io::Error> {
        self.reader.read_vote().await
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<C::Entry>, io::Error> {
        self.reader.limited_get_log_entries(start, end).await
    }

    async fn get_key_log_ids(
        &mut self,
        range: RangeInclusive<LogIdOf<C>>,
    ) -> Result<Vec<LogIdOf<C>>, io::Error> {
        self.reader.get_key_log_ids(range).await
    }
}
