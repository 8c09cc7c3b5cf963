//! Decides when the writer thread wakes up.
//!
//! If the first append woke the thread, its sync would cover only that append, and the appends that
//! other groups are about to make would need another. On a busy node, the thread is therefore woken
//! once all groups have [added their work](quicraft_transport::batch).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use quicraft_transport::batch;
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
    /// Whether a task is about to wake the writer, for [`When::WithBatch`] and for [`When::Later`].
    is_scheduled: [AtomicBool; 2],
}

impl Wakeup {
    pub(super) fn new() -> (Arc<Self>, Woken) {
        let (sender, woken) = mpsc::channel(1);
        let is_scheduled = Default::default();
        let wakeup = Self {
            sender,
            is_scheduled,
        };
        (Arc::new(wakeup), woken)
    }

    /// Makes the writer take everything that has been queued so far, no later than `when`.
    pub(super) fn wake(self: &Arc<Self>, when: When) {
        let slot = match when {
            When::Now => return self.send(None),
            When::WithBatch => 0,
            When::Later => 1,
        };
        if self.is_scheduled[slot].swap(true, Ordering::AcqRel) {
            return;
        }
        let mut scheduled = Scheduled {
            wakeup: Arc::downgrade(self),
            slot,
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

    fn send(&self, runtime: Option<Handle>) {
        // If the channel is full, the writer is about to wake up anyway.
        drop(self.sender.try_send(runtime));
    }
}

/// Wakes the writer when it is dropped, so that a runtime that shuts down strands no record.
struct Scheduled {
    wakeup: Weak<Wakeup>,
    slot: usize,
    runtime: Option<Handle>,
}

impl Drop for Scheduled {
    fn drop(&mut self) {
        if let Some(wakeup) = self.wakeup.upgrade() {
            // Reading the flag makes the records of the callers that found it set visible here.
            wakeup.is_scheduled[self.slot].swap(false, Ordering::AcqRel);
            wakeup.send(self.runtime.take());
        }
    }
}
