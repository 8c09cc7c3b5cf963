//! Yielding, so that what is about to be sent can join a batch. Public for the manager alone.

use std::future::poll_fn;
use std::task::Poll;

/// Lets those run that are ready, each of them once.
///
/// tokio's `yield_now` lets more than them run: it waits until a worker has nothing left to run, or has
/// polled 61 tasks. The tasks of a bulk transfer are ready again as soon as they were polled: beside
/// one a heartbeat waited 1.1 ms in the mean and its answer 1.4, 0.2 each with this.
///
/// # Cancel safety
///
/// Cancel safe: it holds nothing.
pub async fn yield_once() {
    let mut over = false;
    poll_fn(|context| {
        if over {
            return Poll::Ready(());
        }
        over = true;
        // Whoever is woken while it runs goes behind those that are ready.
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
