//! The drop-tail queue at the bottleneck of a path.

use std::time::Duration;

use tokio::time::Instant;

use crate::conditions::Conditions;

const NANOS_PER_SECOND: u128 = 1_000_000_000;

/// A queue that drains at the path's bandwidth.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    /// When the last queued byte will have been transmitted.
    free_at: Option<Instant>,
    /// The peak length in bytes.
    pub(crate) longest_bytes: u64,
}

impl Queue {
    /// Returns when the queue will be empty if nothing is added after `now`.
    pub(crate) fn free_at(&self, now: Instant) -> Instant {
        self.free_at.map_or(now, |free_at| free_at.max(now))
    }

    /// Adds a packet of `bytes`. Returns when it leaves the queue, or `None` if it does not fit.
    pub(crate) fn push(
        &mut self,
        now: Instant,
        bytes: usize,
        conditions: &Conditions,
    ) -> Option<Instant> {
        let Some(bandwidth) = conditions.bandwidth else {
            return Some(now);
        };
        let starts = self.free_at(now);
        let waiting = bytes_in(starts - now, bandwidth) + bytes as u64;
        if waiting > conditions.queue_limit().unwrap_or(u64::MAX) {
            return None;
        }
        self.longest_bytes = self.longest_bytes.max(waiting);
        self.free_at = Some(starts + time_for(bytes, bandwidth));
        self.free_at
    }
}

/// Returns the bytes transmitted in `time`, rounded up so that a queue is never underestimated.
fn bytes_in(time: Duration, bandwidth: u64) -> u64 {
    let bytes = (time.as_nanos() * u128::from(bandwidth)).div_ceil(NANOS_PER_SECOND);
    u64::try_from(bytes).unwrap_or(u64::MAX)
}

/// Returns the time needed to transmit `bytes`, rounded down to a nanosecond.
fn time_for(bytes: usize, bandwidth: u64) -> Duration {
    let nanos = bytes as u128 * NANOS_PER_SECOND / u128::from(bandwidth);
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}
