//! The messages queued for the writer, and their completion callbacks.

use std::sync::Arc;

use tokio::sync::OwnedSemaphorePermit;

use super::error::LogStoreError;
use super::format::{Kind, Record};
use super::shared::Group;

type Callback = Box<dyn FnOnce(Result<(), LogStoreError>) + Send>;

/// The completion callback of a write. If this value is dropped before the write completes, the
/// callback is called with `LogStoreError::Closed`.
#[derive(Default)]
pub(super) struct Done(Option<Callback>);

impl Done {
    /// No callback, for a write that nothing waits for.
    pub(super) const NONE: Self = Self(None);

    pub(super) fn new(callback: impl FnOnce(Result<(), LogStoreError>) + Send + 'static) -> Self {
        Self(Some(Box::new(callback)))
    }

    pub(super) fn complete(&mut self, result: Result<(), LogStoreError>) {
        if let Some(callback) = self.0.take() {
            callback(result);
        }
    }
}

impl Drop for Done {
    fn drop(&mut self) {
        self.complete(Err(LogStoreError::Closed));
    }
}

/// One group's records that are waiting to be written.
pub(super) struct Queued {
    pub(super) group: Arc<Group>,
    pub(super) records: Vec<Record>,
    /// The store-wide sequence number of the append, or [`Self::NO_APPEND`].
    pub(super) append: u64,
    pub(super) done: Done,
    /// The permit that counts these records against the queue's size limit.
    pub(super) _permit: Option<OwnedSemaphorePermit>,
}

impl Queued {
    /// The `append` of records that are not an append. Sequence numbers start at 1.
    pub(super) const NO_APPEND: u64 = 0;

    /// Returns whether the records must be synced to disk before the caller is notified.
    ///
    /// Purge and commit records need no sync. A crash can lose such a record only together with all
    /// later records, and openraft then repeats the purge or commit.
    pub(super) fn is_durable(&self) -> bool {
        self.records
            .iter()
            .any(|record| !matches!(record.kind, Kind::Committed | Kind::Purge))
    }
}

/// Returns the total size of the entries in `records`. Other records are small enough to ignore.
pub(super) fn entry_bytes(records: &[Record]) -> usize {
    records
        .iter()
        .filter(|record| record.kind == Kind::Entry)
        .map(|entry| entry.body.len())
        .sum()
}

/// A message for the writer thread.
pub(super) enum Message {
    Work(Queued),
    /// Tells the writer to finish all earlier work and then stop.
    Stop,
}
