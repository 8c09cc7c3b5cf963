//! The writer thread. It collects the queued operations of all groups, writes them in one batch and
//! notifies each caller, so any number of appends share one sync.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::thread::{self, Thread};

use tokio::runtime::Handle;
use tokio::sync::mpsc::{Receiver, error::TryRecvError};
use tokio::time::Instant;

use super::completions::Completions;
use super::error::LogStoreError;
use super::ledger::Ledger;
use super::limits::{BATCH_BYTES, BATCH_OPERATIONS};
use super::queue::{Message, Queued, entry_bytes};
use super::wakeup::Woken;
use crate::runner::catch_panic;

/// The state of the writer thread.
pub(super) struct Writer {
    pub(super) ledger: Ledger,
    /// Whether the last sync was shared by several operations. If not, the next operation is
    /// probably alone too, and does not wait for others.
    pub(super) is_busy: Arc<AtomicBool>,
    receiver: Receiver<Message>,
    woken: Woken,
    /// Whether the last batch was full, so that more operations may be due.
    is_behind: bool,
    completions: Completions,
}

/// The operations of one write.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) work: Vec<Queued>,
    bytes: usize,
    /// Whether the store closes after this batch.
    pub(super) is_last: bool,
    /// The runtime on which the callers are notified.
    runtime: Option<Handle>,
}

impl Batch {
    /// Adds the next message from the queue, or `None` if the queue is closed.
    fn add(&mut self, message: Option<Message>) {
        match message {
            Some(Message::Work(queued)) => {
                self.bytes += entry_bytes(&queued.records);
                self.work.push(queued);
            }
            Some(Message::Stop) | None => self.is_last = true,
        }
    }

    fn is_full(&self) -> bool {
        self.is_last || self.bytes >= BATCH_BYTES || self.work.len() >= BATCH_OPERATIONS
    }
}

impl Writer {
    pub(super) fn new(ledger: Ledger, receiver: Receiver<Message>, woken: Woken) -> Self {
        Self {
            ledger,
            is_busy: Arc::default(),
            receiver,
            woken,
            is_behind: false,
            completions: Completions::default(),
        }
    }

    /// Writes until a stop message arrives, all senders are dropped, or a write fails.
    pub(super) fn run(mut self) {
        let ended = match catch_panic(|| Ok(self.work())) {
            Ok(result) => result,
            Err(panic) => Err(LogStoreError::from_io(
                "write",
                self.ledger.watch.path(),
                panic,
            )),
        };
        if let Err(error) = ended {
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
        let waker = Waker::from(Arc::new(Unpark(thread::current())));
        loop {
            let Poll::Ready(batch) = self.poll_batch(&mut Context::from_waker(&waker)) else {
                match self.ledger.erase_at() {
                    Some(at) => thread::park_timeout(at.saturating_duration_since(Instant::now())),
                    None => thread::park(),
                }
                continue;
            };
            let is_last = batch.is_last;
            self.write(batch)?;
            if is_last {
                return self.ledger.finish();
            }
        }
    }

    /// Waits until a write is due, and takes its operations from the queue. The caller must also poll
    /// at [`Ledger::erase_at`].
    pub(super) fn poll_batch(&mut self, context: &mut Context<'_>) -> Poll<Batch> {
        let mut batch = Batch::default();
        self.ledger.begin_erasure();
        let is_carrying = self.ledger.is_carrying();
        loop {
            if !self.is_behind && !is_carrying {
                match ready!(self.woken.poll_recv(context)) {
                    Some(runtime) => batch.runtime = runtime,
                    // The store was dropped, so only the rest of the queue remains.
                    None => batch.add(ready!(self.receiver.poll_recv(context))),
                }
            }
            self.fill(&mut batch);
            if batch.is_last || is_carrying || !batch.work.is_empty() {
                return Poll::Ready(batch);
            }
        }
    }

    /// Adds queued operations to `batch` until it is full or the queue is empty.
    fn fill(&mut self, batch: &mut Batch) {
        while !batch.is_full() {
            match self.receiver.try_recv() {
                Ok(message) => batch.add(Some(message)),
                Err(TryRecvError::Disconnected) => batch.add(None),
                Err(TryRecvError::Empty) => break,
            }
        }
        self.is_behind = batch.is_full();
    }

    /// Writes a batch without waiting until it is due, which the simulator needs for a shutdown.
    pub(super) fn write_queued(&mut self) -> Result<(), LogStoreError> {
        let mut batch = Batch::default();
        self.fill(&mut batch);
        self.write(batch)
    }

    /// Writes `batch` and notifies its callers.
    pub(super) fn write(&mut self, batch: Batch) -> Result<(), LogStoreError> {
        let Batch {
            mut work,
            runtime,
            is_last,
            ..
        } = batch;
        if let Err(error) = self.ledger.write(&work) {
            // Store the error before notifying callers, so that a retry sees the same error. Later
            // failures are only consequences of this one.
            drop(self.ledger.shared.failure.set(error.clone()));
            self.completions.run();
            for mut queued in work {
                queued.done.complete(Err(error.clone()));
            }
            return Err(error);
        }

        let synced = work.iter().filter(|queued| queued.is_durable()).count();
        let is_sync_shared = synced > 1;
        if synced > 0 {
            self.is_busy.store(is_sync_shared, Ordering::Relaxed);
        }

        let callbacks = work.iter_mut().map(|queued| mem::take(&mut queued.done));
        let runtime = if is_sync_shared && !is_last {
            runtime
        } else {
            None
        };
        self.completions.complete(callbacks, runtime);
        // Raise the watermark after notifying the callers, so that it does not delay them.
        self.ledger.raise_watermark()
    }
}

/// Wakes the writer thread.
struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
