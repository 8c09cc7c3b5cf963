//! The operations that groups send to the writer, with their completion callbacks.

use std::sync::Arc;

use bytes::Bytes;
use openraft::storage::IOFlushed;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::error::StoreError;
use super::group::Group;
use super::schema::Machine;
use super::sweep::Garbage;
use crate::kv::types::{Applied, Entry, LogId, TypeConfig, Vote};

/// The channel on which an operation reports its result.
pub(super) type Done<T> = oneshot::Sender<Result<T, StoreError>>;

/// openraft's callback for an append. Dropping it reports an error, so that a group does not hang
/// if the writer dies.
pub(super) struct Flushed(Option<IOFlushed<TypeConfig>>);

impl Flushed {
    pub(super) const fn new(callback: IOFlushed<TypeConfig>) -> Self {
        Self(Some(callback))
    }

    pub(super) fn complete(mut self, result: Result<(), StoreError>) {
        if let Some(callback) = self.0.take() {
            callback.io_completed(result.map_err(Into::into));
        }
    }
}

impl Drop for Flushed {
    fn drop(&mut self) {
        if let Some(callback) = self.0.take() {
            callback.io_completed(Err(StoreError::Closed.into()));
        }
    }
}

/// A write operation for one group.
pub(super) enum Operation {
    /// Appends encoded entries to the log. Durable.
    Append {
        entries: Vec<(u64, Vec<u8>)>,
        mark: u64,
        flushed: Flushed,
    },
    /// Removes the entries at and after the index `from`. Durable.
    Truncate { from: u64, done: Done<()> },
    /// Removes the entries up to and including `upto`. Durable, but the caller does not wait.
    Purge { upto: LogId },
    /// Saves a vote. Durable.
    Vote { vote: Vote, done: Done<()> },
    /// Applies entries. The result is visible but not durable.
    Apply {
        entries: Vec<Entry>,
        /// Whether a client is waiting for any of the entries. If not, no responses are produced.
        is_awaited: bool,
        answers: Vec<Applied>,
        done: Done<Vec<Applied>>,
    },
    /// Adds rows to a generation that is not visible yet. Not durable.
    Load {
        generation: u64,
        rows: Vec<(Bytes, Bytes)>,
        done: Done<()>,
    },
    /// Makes a loaded generation the current state. Durable.
    Switch { machine: Machine, done: Done<()> },
    /// Writes all previously applied entries to the database, and syncs them if `durable` is set.
    Flush { durable: bool, done: Done<()> },
    /// Removes obsolete rows. The caller does not wait.
    Remove { garbage: Garbage },
    /// Deletes the log, vote and state of a stopped group, and switches it to a new, empty
    /// generation. Durable.
    Erase { generation: u64, done: Done<()> },
}

impl Operation {
    /// Returns whether the operation must survive a crash.
    pub(super) const fn is_durable(&self) -> bool {
        match self {
            Self::Append { .. }
            | Self::Truncate { .. }
            | Self::Purge { .. }
            | Self::Vote { .. }
            | Self::Switch { .. }
            | Self::Erase { .. } => true,
            Self::Flush { durable, .. } => *durable,
            Self::Apply { .. } | Self::Load { .. } | Self::Remove { .. } => false,
        }
    }

    /// Returns the maximum number of rows that the operation adds.
    pub(super) fn rows(&self) -> usize {
        match self {
            Self::Append { entries, .. } => entries.len(),
            Self::Apply { entries, .. } => entries.len(),
            Self::Load { rows, .. } => rows.len(),
            Self::Truncate { .. }
            | Self::Purge { .. }
            | Self::Vote { .. }
            | Self::Switch { .. }
            | Self::Flush { .. }
            | Self::Remove { .. }
            | Self::Erase { .. } => 0,
        }
    }

    /// Sends `result` to the waiting caller, if there still is one.
    pub(super) fn complete(self, result: Result<(), StoreError>) {
        match self {
            Self::Append { flushed, .. } => flushed.complete(result),
            Self::Truncate { done, .. }
            | Self::Vote { done, .. }
            | Self::Load { done, .. }
            | Self::Switch { done, .. }
            | Self::Flush { done, .. }
            | Self::Erase { done, .. } => {
                drop(done.send(result));
            }
            Self::Apply { answers, done, .. } => drop(done.send(result.map(|()| answers))),
            Self::Purge { .. } | Self::Remove { .. } => {}
        }
    }
}

/// A queued operation with its share of the queue's byte budget.
pub(super) struct Queued {
    pub(super) group: Arc<Group>,
    pub(super) operation: Operation,
    pub(super) bytes: usize,
    pub(super) _permit: OwnedSemaphorePermit,
}

/// A message to the writer.
pub(super) enum Message {
    /// An operation.
    Work(Queued),
    /// Stops the writer after it has finished all earlier operations.
    Stop,
}
