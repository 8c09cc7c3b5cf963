//! Runs application code on an async worker, without letting it stall the runtime.
//!
//! Most calls take microseconds, so moving each one to another thread would multiply its cost. But
//! any call may turn out to be slow, and three rules then keep the other tasks running:
//!
//! - One worker never runs such code. A call that would occupy the last worker first passes that
//!   worker's tasks to a new thread.
//! - A watchdog wakes a second worker. tokio leaves idle workers asleep while a single task runs, so
//!   nothing would poll the sockets and timers.
//! - The worker first moves all its tasks to its run queue. No other worker can steal the most
//!   recently woken task, or the tasks that have yielded or used up their cooperative budget.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};

use quicraft_transport::task::spawn_blocking_on;
use tokio::runtime::{Builder, Handle};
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
        Some(Self(worker))
    }
}

impl Drop for Occupation<'_> {
    fn drop(&mut self) {
        self.0.is_occupied.store(false, Ordering::Release);
        OCCUPIED.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Moves all tasks that wait for this worker to its run queue, where other workers can steal them.
///
/// tokio does this only in `block_in_place`, which then asks the current runtime for a thread to take
/// over the worker. Waking a thread for every call is too expensive, so the request goes to a runtime
/// that has shut down. If tokio started the thread anyway, calls would be slower but still shielded.
fn expose_tasks() {
    static STOPPED: LazyLock<Option<Handle>> = LazyLock::new(|| {
        let runtime = Builder::new_current_thread().build().ok()?;
        let handle = runtime.handle().clone();
        runtime.shutdown_background();
        Some(handle)
    });
    let _entered = STOPPED.as_ref().map(Handle::enter);
    block_in_place(|| {});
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
        Some(_occupation) => {
            expose_tasks();
            work()
        }
        None => block_in_place(work),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use tokio::sync::oneshot;
    use tokio::task::yield_now;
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

    /// With this many workers, concurrent tests cannot make a call move to another thread.
    fn on_one_of_many_workers<T: Send + 'static>(
        task: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let runtime = Builder::new_multi_thread().worker_threads(32).build();
        let runtime = runtime.unwrap();
        runtime.block_on(runtime.spawn(task)).unwrap()
    }

    #[test]
    fn task_that_was_woken_just_before_a_call_runs_during_it() {
        let has_run = on_one_of_many_workers(async {
            let (run, has_run) = mpsc::channel();
            tokio::spawn(async move { run.send(()) });
            shield(|| has_run.recv_timeout(LIMIT))
        });
        has_run.unwrap();
    }

    #[test]
    fn task_that_yielded_just_before_a_call_runs_during_it() {
        let has_run = on_one_of_many_workers(async {
            let ((begin, has_begun), (run, has_run)) = (oneshot::channel(), mpsc::channel());
            tokio::spawn(async move {
                begin.send(()).unwrap();
                yield_now().await;
                run.send(())
            });
            has_begun.await.unwrap();
            shield(|| has_run.recv_timeout(LIMIT))
        });
        has_run.unwrap();
    }

    #[test]
    fn fast_calls_start_no_thread_except_the_watchdog() {
        let started = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&started);
        let runtime = Builder::new_multi_thread()
            .worker_threads(32)
            .on_thread_start(move || _ = count.fetch_add(1, Ordering::Relaxed))
            .build()
            .unwrap();
        let calls = runtime.spawn(async { (0..1_000).for_each(|_| shield(|| {})) });
        runtime.block_on(calls).unwrap();
        drop(runtime);
        assert_eq!(started.load(Ordering::Relaxed), 32 + 1);
    }

    #[test]
    fn timers_fire_while_any_number_of_calls_block() {
        [1, 2, 16].into_iter().for_each(timer_fires_during);
    }
}
