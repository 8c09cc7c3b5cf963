//! Implements openraft's log storage for one group. The log is stored either in the database or in
//! files, depending on the layout of the data directory.
//!
//! Every log error is recorded as a failure of the whole store, which stops the node.

use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;

use futures_util::future::Either;
use futures_util::{Stream, TryStreamExt as _};
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use quicraft_manager::health::LogSizes;
use quicraft_manager::log_store::{self, LogStoreError};

use super::in_database::DatabaseLog;
use super::in_database::reader::DatabaseLogReader;
use super::inner::Inner;
use crate::kv::types::{Entry, LogId, TypeConfig, Vote};

/// The log and the vote of one group.
#[derive(Debug)]
pub struct GroupLog(Place<DatabaseLog, log_store::GroupLog<TypeConfig>>);

/// Reads the log of one group. The reader is cheap to clone.
#[derive(Debug, Clone)]
pub struct GroupLogReader(Place<DatabaseLogReader, log_store::GroupLogReader<TypeConfig>>);

#[derive(Debug, Clone)]
enum Place<D, F> {
    Database(D),
    Files(F, Arc<Inner>),
}

impl From<DatabaseLog> for GroupLog {
    fn from(log: DatabaseLog) -> Self {
        Self(Place::Database(log))
    }
}

impl GroupLog {
    pub(super) const fn in_files(log: log_store::GroupLog<TypeConfig>, store: Arc<Inner>) -> Self {
        Self(Place::Files(log, store))
    }

    /// Returns the sizes of the log's entries, or `None` if the log is in the database.
    pub fn sizes(&self) -> Option<Arc<dyn LogSizes>> {
        match &self.0 {
            Place::Database(_) => None,
            Place::Files(log, _) => Some(log.sizes()),
        }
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
        match &mut self.0 {
            Place::Database(log) => log.get_log_state().await,
            Place::Files(log, store) => log.get_log_state().await.map_err(noted(store)),
        }
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        GroupLogReader(match &mut self.0 {
            Place::Database(log) => Place::Database(log.get_log_reader().await),
            Place::Files(log, store) => Place::Files(log.get_log_reader().await, Arc::clone(store)),
        })
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        match &mut self.0 {
            Place::Database(log) => log.save_vote(vote).await,
            Place::Files(log, store) => log.save_vote(vote).await.map_err(noted(store)),
        }
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        match &mut self.0 {
            Place::Database(log) => log.save_committed(committed).await,
            Place::Files(log, store) => log.save_committed(committed).await.map_err(noted(store)),
        }
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        match &mut self.0 {
            Place::Database(log) => log.read_committed().await,
            Place::Files(log, store) => log.read_committed().await.map_err(noted(store)),
        }
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        match &mut self.0 {
            Place::Database(log) => log.append(entries, flushed).await,
            Place::Files(log, store) => log.append(entries, flushed).await.map_err(noted(store)),
        }
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        match &mut self.0 {
            Place::Database(log) => log.truncate_after(last).await,
            Place::Files(log, store) => log.truncate_after(last).await.map_err(noted(store)),
        }
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        match &mut self.0 {
            Place::Database(log) => log.purge(upto).await,
            Place::Files(log, store) => log.purge(upto).await.map_err(noted(store)),
        }
    }
}

impl RaftLogReader<TypeConfig> for GroupLogReader {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        match &mut self.0 {
            Place::Database(log) => log.try_get_log_entries(range).await,
            Place::Files(log, store) => log.try_get_log_entries(range).await.map_err(noted(store)),
        }
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        match &mut self.0 {
            Place::Database(log) => log.read_vote().await,
            Place::Files(log, store) => log.read_vote().await.map_err(noted(store)),
        }
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        match &mut self.0 {
            Place::Database(log) => log.limited_get_log_entries(start, end).await,
            Place::Files(log, store) => log
                .limited_get_log_entries(start, end)
                .await
                .map_err(noted(store)),
        }
    }

    async fn entries_stream<R>(
        &mut self,
        range: R,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        match &mut self.0 {
            Place::Database(log) => Either::Left(log.entries_stream(range).await),
            Place::Files(log, store) => {
                let entries = log.entries_stream(range).await;
                let store = Arc::clone(store);
                Either::Right(entries.map_err(move |error| note(&store, error)))
            }
        }
    }
}
