//! Tracks the time of the last progress, to distinguish a slow peer from a dead one. A wait times
//! out only after a full timeout period without progress.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

/// The time of the last progress on an append stream, a transfer or a whole lane.
#[derive(Debug)]
pub(crate) struct LastProgress {
    start: Instant,
    /// Nanoseconds from `start` to the last progress. A `u64` holds 584 years.
    last_ns: AtomicU64,
}

impl LastProgress {
    /// Creates a tracker that treats the current time as the time of the last progress.
    pub(crate) fn new() -> Self {
        Self {
            start: Instant::now(),
            last_ns: AtomicU64::new(0),
        }
    }

    /// Records progress at the current time.
    pub(crate) fn record(&self) {
        self.record_in(Duration::ZERO);
    }

    /// Records progress at a time `delay` from now, which postpones the timeouts.
    pub(crate) fn record_in(&self, delay: Duration) {
        let since = self.start.elapsed().saturating_add(delay).as_nanos();
        let since = u64::try_from(since).unwrap_or(u64::MAX);
        self.last_ns.fetch_max(since, Ordering::AcqRel);
    }

    /// Records progress at the current time, even if [`Self::record_in`] has recorded a later time.
    pub(crate) fn end_postponement(&self) {
        let since = u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX);
        self.last_ns.store(since, Ordering::Release);
    }

    /// Returns the time of the last progress.
    pub(crate) fn last(&self) -> Instant {
        self.start + Duration::from_nanos(self.last_ns.load(Ordering::Acquire))
    }

    /// Waits for the given future to complete and returns its output. Returns `None` if no progress
    /// is recorded for the duration `limit`. The start of the wait counts as progress, so the wait
    /// never times out in less than `limit`.
    ///
    /// This method is cancel safe if the given future is cancel safe.
    pub(crate) async fn wait<T>(
        &self,
        limit: Duration,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        let began = Instant::now();
        let mut future = std::pin::pin!(future);
        loop {
            let deadline = began.max(self.last()) + limit;
            if let Ok(value) = timeout_at(deadline, future.as_mut()).await {
                return Some(value);
            }
            // Keep waiting if there was progress in the meantime.
            if began.max(self.last()) + limit <= Instant::now() {
                return None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(5);
    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn wait_times_out_exactly_at_the_limit() {
        let last_progress = LastProgress::new();
        tokio::time::sleep(LIMIT).await;
        let start = Instant::now();
        let waited = last_progress
            .wait(LIMIT, std::future::pending::<()>())
            .await;
        assert_eq!((waited, start.elapsed()), (None, LIMIT));
        // Completing exactly at the limit is still in time.
        let waited = last_progress.wait(LIMIT, tokio::time::sleep(LIMIT)).await;
        assert_eq!(waited, Some(()));
        let waited = last_progress
            .wait(LIMIT, tokio::time::sleep(LIMIT + MS))
            .await;
        assert_eq!(waited, None);
    }

    #[tokio::test(start_paused = true)]
    async fn progress_restarts_the_timeout() {
        let last_progress = LastProgress::new();
        let start = Instant::now();
        let moving = async {
            for _ in 0..10 {
                tokio::time::sleep(LIMIT - MS).await;
                last_progress.record();
            }
            std::future::pending::<()>().await;
        };
        let waited = tokio::select! {
            waited = last_progress.wait(LIMIT, std::future::pending::<()>()) => waited,
            () = moving => unreachable!("it never ends"),
        };
        assert_eq!((waited, start.elapsed()), (None, (LIMIT - MS) * 10 + LIMIT));
    }
}
