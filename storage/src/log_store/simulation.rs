//! Runs the store on another disk and without its writer thread, so that a simulator can decide
//! when each write happens. This module is for Quicraft's own tests and is not a stable API.

use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use super::limits::BATCH_OPERATIONS;
use super::queue::{Message, Queued};
use super::writer::Writer;
use super::{LogStore, LogStoreError, LogStoreOptions};
pub use crate::disk::{Disk, DiskFile};

/// Opens a store on `disk`. The store writes only when the returned writer is called.
pub fn open(
    disk: &Arc<dyn Disk>,
    options: LogStoreOptions,
) -> Result<(LogStore, ManualWriter), LogStoreError> {
    options.check()?;
    let (store, writer) = LogStore::recover(disk, options, None)?;
    let batch = Vec::new();
    Ok((store, ManualWriter { writer, batch }))
}

/// Does the work of the writer thread, one batch at a time. Dropping it fails all queued writes.
pub struct ManualWriter {
    writer: Writer,
    batch: Vec<Queued>,
}

impl fmt::Debug for ManualWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ManualWriter").finish_non_exhaustive()
    }
}

impl ManualWriter {
    /// Moves the queued operations into the next batch, and returns whether writing the batch needs
    /// a sync. Returns `None` once all handles to the store have been dropped.
    pub fn poll_batch(&mut self, cx: &mut Context<'_>) -> Poll<Option<bool>> {
        let is_carrying = self.writer.ledger.is_carrying();
        let (receiver, mut messages) = (&mut self.writer.receiver, Vec::new());
        if !(is_carrying && receiver.is_empty())
            && ready!(receiver.poll_recv_many(cx, &mut messages, BATCH_OPERATIONS)) == 0
        {
            return Poll::Ready(None);
        }
        for message in messages {
            if let Message::Work(queued) = message {
                self.batch.push(queued);
            }
        }
        let needs_sync = is_carrying || self.batch.iter().any(Queued::is_durable);
        Poll::Ready(Some(needs_sync))
    }

    /// Writes the batch and notifies its callers.
    pub fn write(&mut self) -> Result<(), LogStoreError> {
        self.writer.write(std::mem::take(&mut self.batch))
    }

    /// Writes the batch and closes the log, as a graceful shutdown does.
    pub fn finish(mut self) -> Result<(), LogStoreError> {
        self.write()?;
        self.writer.ledger.finish()
    }
}
