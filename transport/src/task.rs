//! A helper for yielding to other tasks, so that outgoing messages can be batched. This module is
//! public only so that `quicraft-manager` can use it.

use std::future::poll_fn;
use std::task::Poll;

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
