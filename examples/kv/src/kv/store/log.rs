//! Implements openraft's log storage for one group.
//!
//! Every log error is recorded as a failure of the whole store, which stops the node.

use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;

use futures_util::{Stream, TryStreamExt as _};
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use quicraft_manager::health::LogSizes;
use quicraft_manager::log_store::{self, LogStoreError};

use super::inner::Inner;
use crate::kv::types::{Entry, LogId, TypeConfig, Vote};

/// The log and the vote of one group.
#[derive(Debug)]
pub struct GroupLog {
    log: log_store::GroupLog<TypeConfig>,
    store: Arc<Inner>,
}

/// Reads the log of one group. The reader is cheap to clone.
#[derive(Debug, Clone)]
pub struct GroupLogReader {
    log: log_store::GroupLogReader<TypeConfig>,
    store: Arc<Inner>,
}

impl GroupLog {
    pub(super) const fn new(log: log_store::GroupLog<TypeConfig>, store: Arc<Inner>) -> Self {
        Self { log, store }
    }

    /// Returns the sizes of the log's entries.
    pub fn sizes(&self) -> Arc<dyn LogSizes> {
        self.log.sizes()
    }
}

/// Marks the whole store as failed if `error` came from the log files. This makes the node stop, and
/// not only the affected group.
fn note(store: &Inner, error: io::Error) -> io::Error {
    match error.downcast::<LogStoreError>() {
        Ok(error) => store.fatal(error.into()),
        Err(error) => error,
    }
}

/// Returns [`note`] as a function for `map_err`.
fn noted(store: &Inner) -> impl Fn(io::Error) -> io::Error {
    |error| note(store, error)
}

impl RaftLogStorage<TypeConfig> for GroupLog {
    type LogReader = GroupLogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        self.log.get_log_state().await.map_err(noted(&self.store))
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        GroupLogReader {
            log: self.log.get_log_reader().await,
            store: Arc::clone(&self.store),
        }
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.log.save_vote(vote).await.map_err(noted(&self.store))
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.log
            .save_committed(committed)
            .await
            .map_err(noted(&self.store))
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        self.log.read_committed().await.map_err(noted(&self.store))
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.log
            .append(entries, flushed)
            .await
            .map_err(noted(&self.store))
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.log
            .truncate_after(last)
            .await
            .map_err(noted(&self.store))
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.log.purge(upto).await.map_err(noted(&self.store))
    }
}

impl RaftLogReader<TypeConfig> for GroupLogReader {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.log
            .try_get_log_entries(range)
            .await
            .map_err(noted(&self.store))
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        self.log.read_vote().await.map_err(noted(&self.store))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.log
            .limited_get_log_entries(start, end)
            .await
            .map_err(noted(&self.store))
    }

    async fn entries_stream<R>(
        &mut self,
        range: R,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let entries = self.log.entries_stream(range).await;
        let store = Arc::clone(&self.store);
        entries.map_err(move |error| note(&store, error))
    }
}
