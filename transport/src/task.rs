//! Helpers for yielding to other tasks and for running blocking work. This module is public only so
//! that Quicraft's other crates can use it.

use std::cell::Cell;
use std::future::poll_fn;
use std::task::Poll;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;

thread_local! {
    static IS_INLINE: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work` on the blocking thread pool of the current runtime. All of Quicraft's blocking work
/// goes through this function or [`spawn_blocking_on`], so that a simulation can keep it on one
/// thread.
///
/// # Panics
///
/// If called outside a tokio runtime.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    spawn_blocking_on(&Handle::current(), work)
}

/// Runs `work` on the blocking thread pool of `runtime`.
pub fn spawn_blocking_on<T: Send + 'static>(
    runtime: &Handle,
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    if IS_INLINE.get() {
        return runtime.spawn(async move { work() });
    }
    runtime.spawn_blocking(work)
}

/// Makes the blocking work that this thread starts from now on run as an ordinary task. A second
/// thread would make a simulation nondeterministic.
pub fn run_blocking_work_inline() {
    IS_INLINE.set(true);
}

/// Yields so that every task that is currently ready runs once.
///
/// tokio's `yield_now` waits longer: until the worker has nothing left to run or has polled 61
/// tasks. The tasks of a bulk transfer are always ready, so that would delay a heartbeat and its
/// response by about a millisecond each.
///
/// # Cancel safety
///
/// This function is cancel safe.
pub async fn yield_once() {
    let mut over = false;
    poll_fn(|context| {
        if over {
            return Poll::Ready(());
        }
        over = true;
        // A task that is woken while it is running goes to the back of the run queue.
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
