//! Lengthens the retry delay of a group's requests while many of them are waiting.
//!
//! While a group is overloaded or has no majority, thousands of requests wait until their deadline.
//! If each kept waking up at the usual rate, they would use up the CPU time that other groups need.
//! Together they still retry often enough to notice a recovery, which then ends all extra delays.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// The retry delay grows by its usual length each time that this many more requests are waiting.
const WAITING_PER_STEP: u32 = 16;

/// The maximum number of such steps. This limits the delay of a request that is left on its own
/// after the others have given up.
const STEPS_MAX: u32 = 7;

/// The delay of the requests that this node is about to repeat for one group.
#[derive(Debug, Default)]
pub(super) struct RetryDelay {
    waiting: AtomicU32,
    recovered: Notify,
}

impl RetryDelay {
    /// Waits for `pause`, and then for an extra delay if many other requests were waiting.
    pub(super) async fn wait(&self, pause: Duration) {
        // Created first, so that it also sees a recovery during the pause.
        let recovered = self.recovered.notified();
        let others = self.waiting.fetch_add(1, Ordering::Relaxed);
        let _waiting = Waiting(self);
        sleep(pause).await;
        let steps = (others / WAITING_PER_STEP).min(STEPS_MAX);
        if steps > 0 {
            drop(timeout(pause * steps, recovered).await);
        }
    }

    /// Ends the extra delays if any request is waiting and `has_recovered` returns `true`.
    pub(super) fn end_if(&self, has_recovered: impl FnOnce() -> bool) {
        if self.waiting.load(Ordering::Relaxed) > 0 && has_recovered() {
            self.recovered.notify_waiters();
        }
    }
}

/// Counts a request as waiting until it is dropped.
struct Waiting<'a>(&'a RetryDelay);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::task::unconstrained;
    use tokio::time::Instant;

    use super::*;

    const PAUSE: Duration = Duration::from_millis(100);

    /// Lets `count` requests wait concurrently, and returns how long each has waited.
    async fn waits(delay: &RetryDelay, count: usize) -> Vec<Duration> {
        let start = Instant::now();
        let wait = async |_| {
            delay.wait(PAUSE).await;
            start.elapsed()
        };
        unconstrained(join_all((0..count).map(wait))).await
    }

    #[tokio::test(start_paused = true)]
    async fn delay_grows_with_the_number_of_waiting_requests_up_to_a_limit() {
        let delay = RetryDelay::default();
        let waited = waits(&delay, 1_000).await;
        let expected = [PAUSE, PAUSE, 2 * PAUSE, 8 * PAUSE];
        assert_eq!([0, 15, 16, 999].map(|it| waited[it]), expected);
        assert_eq!(waits(&delay, 1).await, [PAUSE]);
    }

    #[tokio::test(start_paused = true)]
    async fn recovery_ends_the_extra_delay_but_not_the_pause() {
        for (after, has_recovered, expected) in [
            (PAUSE / 2, true, PAUSE),
            (3 * PAUSE, true, 3 * PAUSE),
            (3 * PAUSE, false, 7 * PAUSE),
        ] {
            let delay = RetryDelay::default();
            let (waited, ()) = tokio::join!(waits(&delay, 100), async {
                sleep(after).await;
                delay.end_if(|| has_recovered);
            });
            assert_eq!(waited[99], expected);
        }
    }
}
