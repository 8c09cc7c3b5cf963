//! The operations that groups send to the writer, with their completion callbacks.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::error::StoreError;
use super::group::Group;
use super::schema::Machine;
use super::sweep::Garbage;
use crate::kv::types::{Applied, Entry};

/// The channel on which an operation reports its result.
pub(super) type Done<T> = oneshot::Sender<Result<T, StoreError>>;

/// A write operation for one group.
pub(super) enum Operation {
    /// Applies entries to the state machine. Readers see the changes immediately, but the changes
    /// are not synced to disk yet.
    Apply {
        entries: Vec<Entry>,
        /// Whether a client is waiting for the result of any of these entries. If `false`, no
        /// responses are produced.
        is_awaited: bool,
        answers: Vec<Applied>,
        done: Done<Vec<Applied>>,
    },
    /// Adds rows from a snapshot to a new version (`generation`) of the group's data, which readers
    /// do not see yet. The rows are not synced to disk.
    Load {
        generation: u64,
        rows: Vec<(Bytes, Bytes)>,
        done: Done<()>,
    },
    /// Makes a fully loaded snapshot the group's current state, and syncs the change to disk.
    Switch { machine: Machine, done: Done<()> },
    /// Writes all previously applied entries to the database, and syncs them if `durable` is set.
    Flush { durable: bool, done: Done<()> },
    /// Deletes obsolete rows from the database. The caller does not wait for the result.
    Remove { garbage: Garbage },
    /// Deletes the state of a stopped group, and syncs the change to disk. The group
    /// switches to a new, empty version of its keys and values, identified by `generation`.
    Erase { generation: u64, done: Done<()> },
}

impl Operation {
    /// Returns whether the operation must be synced to disk before it is reported as complete.
    pub(super) const fn is_durable(&self) -> bool {
        match self {
            Self::Switch { .. } | Self::Erase { .. } => true,
            Self::Flush { durable, .. } => *durable,
            Self::Apply { .. } | Self::Load { .. } | Self::Remove { .. } => false,
        }
    }

    /// Returns the maximum number of rows that the operation adds.
    pub(super) fn rows(&self) -> usize {
        match self {
            Self::Apply { entries, .. } => entries.len(),
            Self::Load { rows, .. } => rows.len(),
            Self::Switch { .. } | Self::Flush { .. } | Self::Remove { .. } | Self::Erase { .. } => {
                0
            }
        }
    }

    /// Reports `result` to the caller that submitted this operation, if that caller is still
    /// waiting.
    pub(super) fn complete(self, result: Result<(), StoreError>) {
        match self {
            Self::Load { done, .. }
            | Self::Switch { done, .. }
            | Self::Flush { done, .. }
            | Self::Erase { done, .. } => {
                drop(done.send(result));
            }
            Self::Apply { answers, done, .. } => drop(done.send(result.map(|()| answers))),
            Self::Remove { .. } => {}
        }
    }
}

/// An operation in the writer's queue. It counts towards the queue's size limit until it is
/// dropped.
pub(super) struct Queued {
    pub(super) group: Arc<Group>,
    pub(super) operation: Operation,
    pub(super) bytes: usize,
    pub(super) _permit: OwnedSemaphorePermit,
}

/// A message to the writer.
pub(super) enum Message {
    /// An operation for the writer thread to execute.
    Work(Queued),
    /// Stops the writer after it has finished all earlier operations.
    Stop,
}
