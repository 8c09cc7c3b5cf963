//! The node-wide rate limit for outgoing snapshots.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::limits::{SNAPSHOT_CHUNK_BYTES, SNAPSHOT_TURN_BYTES};
use crate::lock::lock;

/// The rate that turns the limit off.
const UNLIMITED: u64 = 0;

/// A rate limiter for snapshot bytes. It allows no bursts, and stores only the earliest time at
/// which the next chunk may be sent.
#[derive(Debug)]
pub(crate) struct SendRate {
    bytes_per_second: u64,
    next: Mutex<Option<Instant>>,
}

impl SendRate {
    pub(crate) const fn new(bytes_per_second: u64) -> Self {
        Self {
            bytes_per_second,
            next: Mutex::new(None),
        }
    }

    /// Returns the maximum number of snapshot bytes to send in one write. The size is smaller when
    /// a rate limit is configured.
    pub(crate) const fn piece(&self) -> usize {
        if self.bytes_per_second == UNLIMITED {
            SNAPSHOT_CHUNK_BYTES
        } else {
            SNAPSHOT_TURN_BYTES
        }
    }

    /// Waits until the rate limit allows sending `bytes` more bytes. All snapshot transfers from
    /// this node share the limit, and are served in the order in which they ask.
    pub(crate) async fn turn(&self, bytes: usize) {
        if self.bytes_per_second == UNLIMITED {
            return;
        }
        let start = {
            let now = Instant::now();
            let mut next = lock(&self.next);
            let start = next.unwrap_or(now).max(now);
            let cost = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
            *next = Some(start + cost);
            start
        };
        sleep_until(start).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn all_transfers_take_turns_at_the_rate() {
        let rate = SendRate::new(1_000);
        let start = Instant::now();
        rate.turn(500).await;
        assert_eq!(start.elapsed(), Duration::ZERO);
        rate.turn(1_000).await;
        assert_eq!(start.elapsed(), Duration::from_millis(500));
        rate.turn(1).await;
        assert_eq!(start.elapsed(), Duration::from_millis(1_500));
        let unlimited = SendRate::new(0);
        assert_eq!(
            (rate.piece(), unlimited.piece()),
            (SNAPSHOT_TURN_BYTES, SNAPSHOT_CHUNK_BYTES)
        );
        unlimited.turn(usize::MAX).await;
        unlimited.turn(usize::MAX).await;
        assert_eq!(start.elapsed(), Duration::from_millis(1_500));
    }
}
