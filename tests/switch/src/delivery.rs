//! The switch's only task, which delivers datagrams when they are due.
//!
//! `Switch::new` starts it, and it is aborted when the last clone of the switch is dropped. It owns
//! only the timer. Having a single task makes the order of delivery deterministic.

use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::state::State;

/// State shared by the switch, its sockets and its task.
#[derive(Debug)]
pub(crate) struct Shared {
    state: Mutex<State>,
    /// Notified when a datagram becomes due earlier than the task's current deadline.
    earlier: Notify,
}

impl Shared {
    pub(crate) fn new(state: State) -> Self {
        Self {
            state: Mutex::new(state),
            earlier: Notify::new(),
        }
    }

    /// Locks the state. The guard must not be held across an await or a wake-up.
    ///
    /// Poisoning is ignored, so that a test's original panic is not buried under follow-up panics.
    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn wake_delivery(&self) {
        self.earlier.notify_one();
    }

    /// Delivers all due datagrams and returns when the next one is due.
    fn deliver(&self) -> Option<Instant> {
        let (readers, next_due) = {
            let mut state = self.lock();
            (state.deliver(Instant::now()), state.next_due())
        };
        for reader in readers {
            reader.wake();
        }
        next_due
    }

    /// Delivers datagrams until the task is aborted.
    pub(crate) async fn deliver_forever(&self) {
        loop {
            let Some(due) = self.deliver() else {
                self.earlier.notified().await;
                continue;
            };
            // Use a biased select, because a random choice would differ between runs.
            tokio::select! {
                biased;
                () = sleep_until(due) => {}
                () = self.earlier.notified() => {}
            }
        }
    }
}
