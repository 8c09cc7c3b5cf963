//! Runs application code on the current thread, without letting it stall the runtime.
//!
//! Code that borrows from its caller cannot move to another thread, so the worker's other tasks move
//! instead.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use tokio::runtime::{Handle, RuntimeFlavor, worker_index};
use tokio::task::block_in_place;

thread_local! {
    /// Whether tokio has refused to move the tasks of this thread.
    static IS_REFUSED: Cell<bool> = const { Cell::new(false) };
}

/// Calls `work` on this thread. The other tasks of a multi-threaded runtime keep running however long
/// that takes, even if the runtime has only one worker.
pub(crate) fn shield<T>(work: impl FnOnce() -> T) -> T {
    // Use `block_in_place` only on a worker. It panics in a `LocalSet`, which never runs on one.
    let is_on_worker = worker_index().is_some()
        && Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread;
    if !is_on_worker || IS_REFUSED.get() {
        return work();
    }

    // The thread may also belong to a single-threaded runtime that has entered the handle of another one.
    // tokio reveals that only by panicking before it calls the function.
    let mut work = Some(work);
    let take_and_call = || {
        let work = work.take()?;
        Some(work())
    };
    let result = catch_unwind(AssertUnwindSafe(|| block_in_place(take_and_call)));

    // If the work is still here, tokio has panicked instead of calling it.
    if let Some(work) = work {
        IS_REFUSED.set(true);
        return work();
    }
    match result {
        Ok(Some(output)) => output,
        Ok(None) => unreachable!("the work is taken only when it is called"),
        Err(panic) => resume_unwind(panic),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use tokio::runtime::{Builder, Runtime};
    use tokio::task::{LocalSet, spawn_local};
    use tokio::time::sleep;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(20);

    fn runtime(workers: usize) -> Runtime {
        let mut runtime = Builder::new_multi_thread();
        runtime.worker_threads(workers).enable_time();
        runtime.build().unwrap()
    }

    #[test]
    fn timers_fire_while_any_number_of_calls_block() {
        for (workers, calls) in [(1, 1), (1, 16), (2, 2), (2, 16)] {
            let runtime = runtime(workers);
            let (begin, has_begun) = mpsc::channel();
            let (releases, blocked): (Vec<_>, Vec<_>) =
                (0..calls).map(|_| mpsc::channel::<()>()).unzip();
            for released in blocked {
                let begin = begin.clone();
                runtime.spawn(async move { shield(|| (begin.send(()), released.recv())) });
                has_begun.recv_timeout(LIMIT).unwrap();
            }
            let (fire, fired) = mpsc::channel();
            runtime.spawn(async move {
                sleep(Duration::from_millis(1)).await;
                fire.send(())
            });
            let outcome = fired.recv_timeout(LIMIT);
            drop(releases);
            outcome.unwrap();
        }
    }

    #[test]
    fn task_that_was_woken_just_before_a_call_runs_during_it() {
        let runtime = runtime(1);
        let has_run = runtime.spawn(async {
            let (run, has_run) = mpsc::channel();
            tokio::spawn(async move { run.send(()) });
            shield(|| has_run.recv_timeout(LIMIT))
        });
        runtime.block_on(has_run).unwrap().unwrap();
    }

    #[test]
    fn call_works_on_a_single_threaded_runtime_that_has_entered_another() {
        let workers = runtime(1);
        let single = Builder::new_current_thread().build().unwrap();
        let outputs = single.block_on(async {
            let _entered = workers.enter();
            [shield(|| 1), shield(|| 2)]
        });
        assert_eq!(outputs, [1, 2]);
    }

    #[test]
    fn call_works_in_a_local_set() {
        let calls = async { (shield(|| 1), spawn_local(async { shield(|| 2) }).await) };
        let (first, second) = LocalSet::new().block_on(&runtime(2), calls);
        assert_eq!((first, second.unwrap()), (1, 2));
    }
}
