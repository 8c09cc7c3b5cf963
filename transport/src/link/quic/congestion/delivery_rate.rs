//! Measures the rate at which a path delivers data, once for each acknowledgement.
//!
//! A sample covers the round trip of the newest acknowledged packet, as in BBR
//! (draft-ietf-ccwg-bbr). quinn lets a controller keep no state for each packet, so the sampler
//! keeps a short history of acknowledgements instead.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The shortest interval that a measurement covers. A thread that had to wait for a CPU processes
/// its backlog in a burst, which would inflate the result of a shorter measurement.
pub(super) const INTERVAL_MIN: Duration = Duration::from_millis(10);

/// The number of acknowledgements that are recorded for each round trip.
const MARKS_PER_ROUND_TRIP: u32 = 16;

/// The maximum number of recorded acknowledgements. If the round trip suddenly grows so much that
/// the history is full, samples cover a longer interval.
const MARKS_MAX: usize = 128;

/// A recorded acknowledgement.
#[derive(Clone, Copy, Debug)]
struct Mark {
    acknowledged: Instant,
    /// When the newest acknowledged packet was sent.
    sent: Instant,
    /// The total number of bytes delivered up to this acknowledgement.
    delivered: u64,
}

/// The recent acknowledgements of one path.
#[derive(Clone, Debug, Default)]
pub(super) struct DeliveryRate {
    delivered: u64,
    marks: VecDeque<Mark>,
}

impl DeliveryRate {
    /// Records an acknowledgement of `bytes` whose newest packet was sent at `sent`. Returns the
    /// delivery rate in bytes per second, or 0 if the history is too short.
    pub(super) fn sample(&mut self, now: Instant, sent: Instant, bytes: u64) -> u64 {
        self.delivered = self.delivered.saturating_add(bytes);
        let interval = now.saturating_duration_since(sent).max(INTERVAL_MIN);
        let age = |mark: &Mark| now.saturating_duration_since(mark.acknowledged);
        while self.marks.get(1).is_some_and(|mark| age(mark) >= interval) {
            self.marks.pop_front();
        }

        let spacing = interval / MARKS_PER_ROUND_TRIP;
        let is_due = self.marks.back().is_none_or(|mark| age(mark) >= spacing);
        if is_due && self.marks.len() < MARKS_MAX {
            self.marks.push_back(Mark {
                acknowledged: now,
                sent,
                delivered: self.delivered,
            });
        }

        let Some(start) = self.marks.front() else {
            return 0;
        };
        if age(start) < interval {
            return 0;
        }
        // Acknowledgements that were delayed can arrive faster than the data was sent.
        let elapsed = age(start).max(sent.saturating_duration_since(start.sent));
        per_second(self.delivered - start.delivered, elapsed)
    }
}

/// Returns the rate in bytes per second at which `bytes` are delivered in `elapsed`.
pub(super) fn per_second(bytes: u64, elapsed: Duration) -> u64 {
    let rate = u128::from(bytes) * 1_000_000 / elapsed.as_micros().max(1);
    u64::try_from(rate).unwrap_or(u64::MAX)
}

/// Returns the number of bytes that are delivered in `time` at `rate` bytes per second.
pub(super) fn bytes_in(time: Duration, rate: u64) -> u64 {
    let bytes = u128::from(rate).saturating_mul(time.as_micros()) / 1_000_000;
    u64::try_from(bytes).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Acknowledges 1,000 bytes in each of 300 ms at a round trip of 100 ms. Returns the sampler
    /// and the time of the last acknowledgement.
    fn steady() -> (DeliveryRate, Instant) {
        let (mut rate, start) = (DeliveryRate::default(), tokio::time::Instant::now());
        let start = start.into_std();
        for ms in 0..=300 {
            let sent = start + ms * MS;
            let expected = if ms < 100 { 0 } else { 1_000_000 };
            assert_eq!(rate.sample(sent + 100 * MS, sent, 1_000), expected, "{ms}");
        }
        (rate, start + 400 * MS)
    }

    #[test]
    fn history_covers_about_one_round_trip() {
        let (rate, _) = steady();
        assert!(rate.marks.len() <= MARKS_PER_ROUND_TRIP as usize + 2);
    }

    #[test]
    fn burst_of_acknowledgements_does_not_exceed_the_sending_rate() {
        let (mut rate, now) = steady();
        // The data of 40 ms is acknowledged within 1 ms, because the round trip has dropped.
        let sample = rate.sample(now + MS, now - 60 * MS, 40_000);
        assert_eq!(sample, 1_000_000);
    }
}
