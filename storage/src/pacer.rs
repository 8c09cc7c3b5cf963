//! Spaces out background jobs by their cost. This module performs no I/O.

use std::time::Duration;

use tokio::time::Instant;

/// Decides when the next of a series of jobs may begin.
///
/// Each job owes a pause. Time without a job pays for a limited number of later pauses, so that a
/// few jobs run promptly, and many do not exceed the budget.
#[derive(Debug)]
pub struct Pacer {
    /// The number of pauses that have been paid in advance.
    spare: u32,
    spare_max: u32,
    ready_at: Instant,
}

impl Pacer {
    /// Creates a pacer that omits up to `spare_max` pauses in a row.
    pub fn new(spare_max: u32) -> Self {
        Self {
            spare: spare_max,
            spare_max,
            ready_at: Instant::now(),
        }
    }

    /// Returns the time from which the next job may begin.
    pub const fn ready_at(&self) -> Instant {
        self.ready_at
    }

    /// Records a job that `began` at that time, has just ended, and owes `pause`.
    pub fn record(&mut self, began: Instant, pause: Duration) {
        let unused = began.saturating_duration_since(self.ready_at);
        let earned = unused.as_nanos() / pause.as_nanos().max(1);
        let earned = u32::try_from(earned).unwrap_or(u32::MAX);
        self.spare = self.spare.saturating_add(earned).min(self.spare_max);

        self.ready_at = Instant::now();
        match self.spare.checked_sub(1) {
            Some(left) => self.spare = left,
            None => self.ready_at += pause,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{sleep, sleep_until};

    use super::*;

    /// Runs five jobs that each owe 10 s, and returns the second at which each begins.
    async fn beginnings(pacer: &mut Pacer) -> Vec<u64> {
        let first = Instant::now();
        let mut seconds = Vec::new();
        for _ in 0..5 {
            sleep_until(pacer.ready_at()).await;
            seconds.push(first.elapsed().as_secs());
            pacer.record(Instant::now(), Duration::from_secs(10));
        }
        seconds
    }

    #[tokio::test(start_paused = true)]
    async fn time_without_jobs_pays_for_a_limited_number_of_pauses() {
        let mut pacer = Pacer::new(2);
        assert_eq!(beginnings(&mut pacer).await, [0, 0, 0, 10, 20]);
        sleep(Duration::from_secs(20)).await;
        assert_eq!(beginnings(&mut pacer).await, [0, 0, 10, 20, 30]);
        sleep(Duration::from_secs(1_000)).await;
        assert_eq!(beginnings(&mut pacer).await, [0, 0, 0, 10, 20]);
    }
}
