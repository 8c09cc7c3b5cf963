//! Limits the share of time that groups spend without a leader for the sake of balance.
//!
//! A transfer normally takes one round trip. With slow disks it takes seconds, and an even load is
//! not worth one such outage after another.

use std::sync::Mutex;

use quicraft_transport::internal::lock;
use tokio::time::{Instant, sleep_until};

/// The length of the rest after a transfer, as a multiple of the transfer's duration.
const REST_FACTOR: u32 = 20;

/// The earliest time at which the next balancing pass should begin.
#[derive(Debug)]
pub(crate) struct Rest(Mutex<Instant>);

/// A transfer in progress. Dropping it extends the rest, so a cancelled transfer counts too.
pub(super) struct Timed<'a> {
    rest: &'a Rest,
    started: Instant,
}

impl Rest {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(Instant::now()))
    }

    pub(super) fn time_transfer(&self) -> Timed<'_> {
        Timed {
            rest: self,
            started: Instant::now(),
        }
    }

    /// Waits until `earliest`, or until the rest has ended if that is later.
    pub(crate) async fn wait(&self, earliest: Instant) {
        let until = earliest.max(*lock(&self.0));
        sleep_until(until).await;
    }
}

impl Drop for Timed<'_> {
    fn drop(&mut self) {
        let mut until = lock(&self.rest.0);
        *until = (*until).max(self.started + self.started.elapsed() * REST_FACTOR);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_slow_transfer_delays_the_next_pass() {
        for (transfer, expected) in [(5, 2_005), (3_000, 60_000)] {
            let (rest, started) = (Rest::new(), Instant::now());
            let timed = rest.time_transfer();
            tokio::time::advance(Duration::from_millis(transfer)).await;
            drop(timed);
            rest.wait(Instant::now() + Duration::from_secs(2)).await;
            assert_eq!(started.elapsed().as_millis(), expected);
        }
    }
}
