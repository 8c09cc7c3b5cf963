//! Runs the callbacks of completed writes, in the order of the writes.
//!
//! Each callback wakes a task. From the writer thread, every such wake-up would be a separate
//! hand-off, and the runtime would start on the first group before the others are ready. A batch of
//! callbacks is therefore run by one task on the runtime.

use std::sync::{Arc, Mutex};

use tokio::runtime::Handle;

use super::queue::Done;
use super::shared::lock;

/// The callbacks of successful writes that have not run yet. Dropping any clone runs them, so none
/// is lost if the runtime shuts down.
#[derive(Clone, Default)]
pub(super) struct Completions(Arc<Mutex<Vec<Done>>>);

impl Completions {
    /// Runs `callbacks` after all earlier ones: on `runtime` if one is given, and otherwise now.
    pub(super) fn complete(&self, callbacks: impl Iterator<Item = Done>, runtime: Option<Handle>) {
        lock(&self.0).extend(callbacks);
        match runtime {
            Some(runtime) => {
                // Dropping the clone runs the callbacks, even if the task is never polled.
                let pending = self.clone();
                drop(runtime.spawn(async move { drop(pending) }));
            }
            None => self.run(),
        }
    }

    /// Runs the pending callbacks now.
    pub(super) fn run(&self) {
        // The lock is held throughout, which keeps the callbacks in order.
        for mut done in lock(&self.0).drain(..) {
            done.complete(Ok(()));
        }
    }
}

impl Drop for Completions {
    fn drop(&mut self) {
        self.run();
    }
}
