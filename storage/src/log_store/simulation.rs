//! Runs the store on another disk and without its writer thread, so that a simulator can decide
//! when each write happens. This module is for Quicraft's own tests and is not a stable API.
#![expect(
    clippy::missing_errors_doc,
    reason = "only the simulation calls these functions"
)]

use std::fmt;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use quicraft_transport::GroupId;
use tokio::time::{Sleep, sleep_until};

use super::queue::Queued;
use super::shared::lock;
use super::writer::{Batch, Writer};
use super::{LogStore, LogStoreError, LogStoreOptions};
pub use crate::disk::{Disk, DiskFile};

/// Opens a store on `disk`. The store writes only when the returned writer is called.
pub fn open(
    disk: &Arc<dyn Disk>,
    options: LogStoreOptions,
) -> Result<(LogStore, ManualWriter), LogStoreError> {
    options.check()?;
    let (store, writer) = LogStore::recover(disk, options)?;
    let writer = ManualWriter {
        writer,
        batch: Batch::default(),
        erasure: None,
    };
    Ok((store, writer))
}

/// Does the work of the writer thread, one batch at a time. Dropping it fails all queued writes.
pub struct ManualWriter {
    writer: Writer,
    batch: Batch,
    /// The timer for the next erasure.
    erasure: Option<Pin<Box<Sleep>>>,
}

impl fmt::Debug for ManualWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ManualWriter").finish_non_exhaustive()
    }
}

impl ManualWriter {
    /// Waits until the writer thread would take the next batch, and returns whether writing the
    /// batch needs a sync. Returns `None` once the store has been closed or dropped.
    pub fn poll_batch(&mut self, cx: &mut Context<'_>) -> Poll<Option<bool>> {
        self.batch = loop {
            if let Poll::Ready(batch) = self.writer.poll_batch(cx) {
                break batch;
            }
            ready!(self.poll_erasure(cx));
        };
        if self.batch.is_last && self.batch.work.is_empty() {
            return Poll::Ready(None);
        }
        let is_durable = self.batch.work.iter().any(Queued::is_durable);
        let needs_sync = is_durable || self.writer.ledger.is_carrying();
        Poll::Ready(Some(needs_sync))
    }

    /// Waits until the writer thread would wake up for an erasure.
    fn poll_erasure(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(at) = self.writer.ledger.erase_at() else {
            self.erasure = None;
            return Poll::Pending;
        };
        self.erasure.take_if(|timer| timer.deadline() != at);
        let timer = self
            .erasure
            .get_or_insert_with(|| Box::pin(sleep_until(at)));
        timer.as_mut().poll(cx)
    }

    /// Writes the batch and notifies its callers.
    pub fn write(&mut self) -> Result<(), LogStoreError> {
        self.writer.write(std::mem::take(&mut self.batch))
    }

    /// Writes everything that is queued and closes the log, as a graceful shutdown does.
    pub fn finish(mut self) -> Result<(), LogStoreError> {
        self.write()?;
        self.writer.write_queued()?;
        self.writer.ledger.finish()
    }
}

/// Returns the indexes and the encodings of a group's entries in `range`, as far as they are in the
/// cache. The disk is not used, so a simulation that checks the entries is not disturbed.
pub fn cached_entries(store: &LogStore, group: GroupId, range: Range<u64>) -> Vec<(u64, Bytes)> {
    let Some(group) = store.inner.shared.group(group) else {
        return Vec::new();
    };
    let state = lock(&group.state);
    let start = range.start.max(state.tail.range.start);
    let end = range.end.min(state.tail.range.end);

    let mut entries = Vec::new();
    for index in start..end {
        if let Some(entry) = state.tail.get(index) {
            entries.push((index, entry.clone()));
        }
    }
    entries
}
