//! Decides when the writer thread wakes up.
//!
//! If the first append woke the thread, its sync would cover only that append, and the appends that
//! other groups are about to make would need another. On a busy node, the thread is therefore woken
//! once all groups have [added their work](quicraft_transport::internal::batch).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use quicraft_transport::internal::batch;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::limits::COMMIT_RECORD_DELAY;

/// The writer's end of a [`Wakeup`]. A message may name the runtime whose groups have queued a
/// batch. The channel closes when the store is dropped.
pub(super) type Woken = mpsc::Receiver<Option<Handle>>;

/// The time at which the writer is woken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum When {
    Now,
    /// Once the other groups have added their work.
    WithBatch,
    /// After [`COMMIT_RECORD_DELAY`].
    Later,
}

/// Wakes the writer thread.
#[derive(Debug)]
pub(super) struct Wakeup {
    sender: mpsc::Sender<Option<Handle>>,
    /// Whether a task will wake the writer with the current batch.
    is_batch_scheduled: AtomicBool,
    /// Whether a task will wake the writer after the delay.
    is_delay_scheduled: AtomicBool,
}

impl Wakeup {
    pub(super) fn new() -> (Arc<Self>, Woken) {
        let (sender, woken) = mpsc::channel(1);
        let wakeup = Self {
            sender,
            is_batch_scheduled: AtomicBool::new(false),
            is_delay_scheduled: AtomicBool::new(false),
        };
        (Arc::new(wakeup), woken)
    }

    /// Makes the writer take everything that has been queued so far, no later than `when`.
    pub(super) fn wake(self: &Arc<Self>, when: When) {
        if when == When::Now {
            self.send(None);
            return;
        }
        let was_scheduled = self.is_scheduled(when).swap(true, Ordering::AcqRel);
        if was_scheduled {
            return;
        }

        // Without a runtime, dropping this value wakes the writer immediately.
        let mut scheduled = Scheduled {
            wakeup: Arc::downgrade(self),
            when,
            runtime: None,
        };
        let Ok(runtime) = Handle::try_current() else {
            return;
        };
        drop(runtime.spawn(async move {
            match when {
                When::Later => sleep(COMMIT_RECORD_DELAY).await,
                _ => batch::collect().await,
            }
            scheduled.runtime = Some(Handle::current());
            drop(scheduled);
        }));
    }

    fn is_scheduled(&self, when: When) -> &AtomicBool {
        debug_assert_ne!(when, When::Now, "an immediate wake-up is never scheduled");
        match when {
            When::Later => &self.is_delay_scheduled,
            _ => &self.is_batch_scheduled,
        }
    }

    fn send(&self, runtime: Option<Handle>) {
        // If the channel is full, the writer is about to wake up anyway.
        drop(self.sender.try_send(runtime));
    }
}

/// Wakes the writer when it is dropped, so that a runtime that shuts down strands no record.
struct Scheduled {
    wakeup: Weak<Wakeup>,
    when: When,
    runtime: Option<Handle>,
}

impl Drop for Scheduled {
    fn drop(&mut self) {
        if let Some(wakeup) = self.wakeup.upgrade() {
            // Use `swap` rather than `store`. Its acquiring read makes visible the records of the
            // callers that found the flag already set.
            wakeup.is_scheduled(self.when).swap(false, Ordering::AcqRel);
            wakeup.send(self.runtime.take());
        }
    }
}
