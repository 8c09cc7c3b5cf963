//! Runs application code on an async worker, without letting it stall the runtime.
//!
//! Most calls take microseconds, so moving each one to another thread would multiply its cost. But
//! any call may turn out to be slow, and three rules then keep the other tasks running:
//!
//! - One worker never runs such code. A call that would occupy the last worker first passes that
//!   worker's tasks to a new thread.
//! - A watchdog wakes a second worker. tokio leaves idle workers asleep while a single task runs, so
//!   nothing would poll the sockets and timers.
//! - The worker's LIFO slot is emptied first. tokio keeps the most recently woken task there, where no
//!   other worker can steal it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use quicraft_transport::task::spawn_blocking_on;
use tokio::runtime::Handle;
use tokio::task::block_in_place;

use crate::limits::WATCHDOG_INTERVAL;

/// The number of workers that run application code. All runtimes of the process share the count,
/// which at worst moves a call to another thread unnecessarily.
static OCCUPIED: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static WORKER: Arc<Worker> = Arc::default();
}

/// The state that a worker shares with its watchdog.
#[derive(Default)]
struct Worker {
    is_occupied: AtomicBool,
    /// Whether a call has begun since the watchdog's last check.
    was_used: AtomicBool,
    is_watched: AtomicBool,
}

impl Worker {
    /// Wakes another worker at intervals while this one is occupied. Returns once it is unused.
    #[expect(clippy::disallowed_methods, reason = "tokio's timers may be stalled")]
    fn watch(&self, runtime: &Handle) {
        loop {
            std::thread::sleep(WATCHDOG_INTERVAL);
            if self.is_occupied.load(Ordering::SeqCst) {
                drop(runtime.spawn(async {}));
            } else if !self.was_used.swap(false, Ordering::SeqCst) {
                self.is_watched.store(false, Ordering::SeqCst);
                // A call that has just begun may still rely on this watchdog.
                let is_needed = self.is_occupied.load(Ordering::SeqCst);
                if !is_needed || self.is_watched.swap(true, Ordering::SeqCst) {
                    return;
                }
            }
        }
    }
}

/// Marks a worker as occupied until it is dropped.
struct Occupation<'a>(&'a Worker);

impl<'a> Occupation<'a> {
    /// Occupies `worker`, unless `limit` workers are already occupied.
    fn new(worker: &'a Arc<Worker>, runtime: &Handle, limit: usize) -> Option<Self> {
        let increment = |count| (count < limit).then_some(count + 1);
        let counted = OCCUPIED.fetch_update(Ordering::Relaxed, Ordering::Relaxed, increment);
        counted.ok()?;
        worker.was_used.store(true, Ordering::Relaxed);
        worker.is_occupied.store(true, Ordering::SeqCst);
        if !worker.is_watched.swap(true, Ordering::SeqCst) {
            let (worker, handle) = (Arc::clone(worker), runtime.clone());
            drop(spawn_blocking_on(runtime, move || worker.watch(&handle)));
        }
        // The new task takes the LIFO slot, and moves any task in it to the run queue.
        drop(runtime.spawn(async {}));
        Some(Self(worker))
    }
}

impl Drop for Occupation<'_> {
    fn drop(&mut self) {
        self.0.is_occupied.store(false, Ordering::Release);
        OCCUPIED.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Calls `work` on this thread. The runtime's other tasks keep running however long that takes,
/// provided that the runtime has several workers.
///
/// A task that `work` itself wakes may have to wait until `work` returns.
///
/// This must be called from a spawned task, and not from a `LocalSet`.
pub(crate) fn shield<T>(work: impl FnOnce() -> T) -> T {
    let runtime = Handle::current();
    let spare = runtime.metrics().num_workers() - 1;
    if spare == 0 {
        return work();
    }
    WORKER.with(|worker| match Occupation::new(worker, &runtime, spare) {
        Some(_occupation) => work(),
        None => block_in_place(work),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use tokio::runtime::Builder;
    use tokio::time::sleep;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(20);

    /// Blocks in `calls` calls that a timer starts, and checks that a later timer still fires.
    fn timer_fires_during(calls: usize) {
        let mut runtime = Builder::new_multi_thread();
        let runtime = runtime.worker_threads(2).enable_time().build().unwrap();
        let (releases, blocked): (Vec<_>, Vec<_>) =
            (0..calls).map(|_| mpsc::channel::<()>()).unzip();
        for released in blocked {
            runtime.spawn(async move {
                sleep(Duration::from_millis(20)).await;
                shield(|| released.recv())
            });
        }
        let (fire, fired) = mpsc::channel();
        runtime.spawn(async move {
            sleep(Duration::from_millis(200)).await;
            fire.send(())
        });
        let outcome = fired.recv_timeout(LIMIT);
        drop(releases);
        outcome.unwrap();
    }

    #[test]
    fn task_that_was_woken_just_before_a_call_runs_during_it() {
        // With this many workers, concurrent tests cannot make the call move to another thread.
        let runtime = Builder::new_multi_thread().worker_threads(32).build();
        let runtime = runtime.unwrap();
        let call = runtime.spawn(async {
            let (run, has_run) = mpsc::channel();
            tokio::spawn(async move { run.send(()) });
            shield(|| has_run.recv_timeout(LIMIT))
        });
        runtime.block_on(call).unwrap().unwrap();
    }

    #[test]
    fn timers_fire_while_any_number_of_calls_block() {
        [1, 2, 16].into_iter().for_each(timer_fires_during);
    }
}
