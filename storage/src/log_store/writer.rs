//! The writer thread. It collects the queued operations of all groups, writes them in one batch and
//! notifies each caller, so any number of appends share one sync.

use quicraft_transport::folder_lock::FolderLock;
use tokio::sync::mpsc::{Receiver, error::TryRecvError};

use super::error::LogStoreError;
use super::ledger::Ledger;
use super::limits::{BATCH_BYTES, BATCH_OPERATIONS};
use super::queue::{Message, Queued, entry_bytes};

/// The state of the writer thread.
pub(super) struct Writer {
    pub(super) ledger: Ledger,
    pub(super) receiver: Receiver<Message>,
    /// The directory lock, held until after the last write.
    pub(super) _lock: Option<FolderLock>,
}

impl Writer {
    /// Writes until a stop message arrives, all senders are dropped, or a write fails.
    pub(super) fn run(mut self) {
        if let Err(error) = self.work() {
            tracing::error!(target: "quicraft::log_store", "log store stopped writing: {error}");
            drop(self.ledger.shared.failure.set(error));
        }
        // Callers that already reserved a queue slot will still send, and must receive an error.
        self.receiver.close();
        while let Some(message) = self.receiver.blocking_recv() {
            if let Message::Work(mut queued) = message {
                queued.done.complete(Err(self.ledger.shared.ended()));
            }
        }
    }

    fn work(&mut self) -> Result<(), LogStoreError> {
        loop {
            let (mut work, mut bytes, mut is_last) = (Vec::new(), 0, false);
            while !is_last && bytes < BATCH_BYTES && work.len() < BATCH_OPERATIONS {
                let next = if work.is_empty() && !self.ledger.is_carrying() {
                    let message = self.receiver.blocking_recv();
                    message.ok_or(TryRecvError::Disconnected)
                } else {
                    self.receiver.try_recv()
                };
                match next {
                    Ok(Message::Work(queued)) => {
                        bytes += entry_bytes(&queued.records);
                        work.push(queued);
                    }
                    Ok(Message::Stop) | Err(TryRecvError::Disconnected) => is_last = true,
                    Err(TryRecvError::Empty) => break,
                }
            }
            self.write(work)?;
            if is_last {
                return self.ledger.finish();
            }
        }
    }

    pub(super) fn write(&mut self, work: Vec<Queued>) -> Result<(), LogStoreError> {
        let written = self.ledger.write(&work);
        if let Err(error) = &written {
            // Store the error before notifying callers, so that a retry sees the same error. Later
            // failures are only consequences of this one.
            drop(self.ledger.shared.failure.set(error.clone()));
        }
        for mut queued in work {
            queued.done.complete(written.clone());
        }
        written?;
        // This comes after the notifications, so that it does not delay them.
        self.ledger.raise_watermark()
    }
}
