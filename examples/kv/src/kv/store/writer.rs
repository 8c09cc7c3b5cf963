//! The writer thread. It batches the operations of all groups, so that they share one
//! fsync, and then notifies the waiting callers.
//!
//! Within a batch, entries are applied first, so that clients do not wait for an fsync.
//! All other operations are then committed in arrival order with one fsync.

use std::panic::{AssertUnwindSafe, catch_unwind};

use redb::Durability;
use tokio::sync::mpsc::{Receiver, error::TryRecvError};

use super::commits::Commits;
use super::error::StoreError;
use super::limits::{BATCH_BYTES, BATCH_OPERATIONS};
use super::operation::{Message, Operation, Queued};

/// The state of the writing thread.
pub(super) struct Writer {
    pub(super) receiver: Receiver<Message>,
    pub(super) commits: Commits,
}

#[derive(Default)]
struct Batch {
    applies: Vec<Queued>,
    rest: Vec<Queued>,
    bytes: usize,
    stop: bool,
}

impl Batch {
    fn add(&mut self, message: Message) {
        match message {
            Message::Work(queued) => {
                self.bytes = self.bytes.saturating_add(queued.bytes);
                if matches!(queued.operation, Operation::Apply { .. }) {
                    self.applies.push(queued);
                } else {
                    self.rest.push(queued);
                }
            }
            Message::Stop => self.stop = true,
        }
    }

    fn is_full(&self) -> bool {
        self.stop
            || self.bytes >= BATCH_BYTES
            || self.applies.len() + self.rest.len() >= BATCH_OPERATIONS
    }
}

impl Writer {
    /// Processes operations until the writer is stopped, all senders are dropped, a commit fails or
    /// a panic occurs.
    pub(super) fn run(mut self) {
        // `AssertUnwindSafe` is justified, because after a panic the writer only records the
        // failure and refuses the operations in its queue.
        let ended = catch_unwind(AssertUnwindSafe(|| self.work()));
        if let Err(error) = ended.unwrap_or(Err(StoreError::Panicked)) {
            self.commits.failure.note(&error);
            self.refuse_all(&error);
        }
    }

    fn work(&mut self) -> Result<(), StoreError> {
        while let Some(first) = self.next() {
            let mut batch = Batch::default();
            batch.add(first);
            while !batch.is_full() {
                match self.receiver.try_recv() {
                    Ok(message) => batch.add(message),
                    Err(TryRecvError::Empty | TryRecvError::Disconnected) => break,
                }
            }
            let stop = batch.stop;
            if stop {
                // Close the queue now, so that this thread exits even if this batch fails.
                // `Store::close` waits for the thread.
                self.receiver.close();
            }
            self.commit_all(batch)?;
            self.commits.poll_write_behind()?;
            if stop {
                break;
            }
        }
        self.commits.finish();
        Ok(())
    }

    /// Waits for the next message. While the queue is empty, uses the idle time to delete obsolete
    /// rows from the database.
    fn next(&mut self) -> Option<Message> {
        while self.commits.has_garbage() {
            match self.receiver.try_recv() {
                Ok(message) => return Some(message),
                Err(TryRecvError::Disconnected) => return None,
                Err(TryRecvError::Empty) => {}
            }
            if let Err(error) = self.commits.write(&mut [], Durability::None) {
                // The next commit will fail too, and its caller will get the error.
                tracing::error!(target: "quicraft::kv", error = %error, "cannot remove old rows");
                break;
            }
        }
        self.receiver.blocking_recv()
    }

    /// Executes a batch of queued operations. Its `Apply` operations run first, and then all its
    /// other operations are committed to the database.
    fn commit_all(&mut self, batch: Batch) -> Result<(), StoreError> {
        if let Err(error) = self.apply(batch.applies) {
            refuse(batch.rest, &error);
            return Err(error);
        }
        let has_only_flushes = !batch.rest.is_empty()
            && batch
                .rest
                .iter()
                .all(|queued| matches!(queued.operation, Operation::Flush { .. }));
        if has_only_flushes {
            return self.commits.write_behind(batch.rest);
        }
        self.commit(batch.rest)
    }

    /// Applies the entries in `work` and notifies the callers.
    fn apply(&mut self, mut work: Vec<Queued>) -> Result<(), StoreError> {
        if work.is_empty() {
            return Ok(());
        }
        let applied = self.apply_each(&mut work);
        let kept = applied.and_then(|()| self.commits.keep());
        complete_all(work, &kept);
        kept
    }

    /// Applies the entries of each operation, and stores the responses in it. Stops at the first
    /// error.
    fn apply_each(&mut self, work: &mut [Queued]) -> Result<(), StoreError> {
        for queued in work {
            if let Operation::Apply {
                entries,
                is_awaited,
                answers,
                ..
            } = &mut queued.operation
            {
                *answers = self
                    .commits
                    .applier
                    .apply(&queued.group, entries, *is_awaited)?;
            }
        }
        Ok(())
    }

    /// Commits `work` in one transaction and notifies the callers.
    fn commit(&mut self, mut work: Vec<Queued>) -> Result<(), StoreError> {
        if work.is_empty() {
            return Ok(());
        }
        let durable = work.iter().any(|queued| queued.operation.is_durable());
        let durability = if durable || self.commits.is_long_unsynced() {
            Durability::Immediate
        } else {
            Durability::None
        };
        let written = self.commits.write(&mut work, durability);
        if written.is_ok() {
            work.iter().for_each(publish);
        }
        complete_all(work, &written);
        written
    }

    /// Responds to every further operation with `error`, until the writer is told to stop. After a
    /// failed commit or a panic, it is unknown which data is on disk, so nothing more may be
    /// written.
    fn refuse_all(&mut self, error: &StoreError) {
        while let Some(message) = self.receiver.blocking_recv() {
            match message {
                Message::Work(queued) => queued.operation.complete(Err(error.clone())),
                Message::Stop => return,
            }
        }
    }
}

pub(super) fn refuse(work: Vec<Queued>, error: &StoreError) {
    complete_all(work, &Err(error.clone()));
}

pub(super) fn complete_all(work: Vec<Queued>, result: &Result<(), StoreError>) {
    for queued in work {
        queued.operation.complete(result.clone());
    }
}

/// Makes the result of a committed operation visible to readers. Call this before notifying the
/// task that submitted the operation.
fn publish(queued: &Queued) {
    if let Operation::Switch { machine, .. } = &queued.operation {
        queued.group.publish_machine(machine.clone());
    }
}
