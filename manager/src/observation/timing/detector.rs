//! Decides whether a peer is alive, from the responses to probes.

use std::time::Duration;

use super::limits::{PROBES_PER_TIMEOUT, ROUND_TRIP_MAX, TIMEOUT_ROUND_TRIPS};

/// Each response lowers the remembered round-trip time by one part in this many.
const DECAY_DIVISOR: u32 = 8;

/// A failure detector for one peer, whose timeout follows the round-trip time.
///
/// It measures silence in timer ticks rather than with a clock. While this process is paused or
/// overloaded its timers do not fire, so it does not blame the peer for responses that it has not
/// had time to read.
#[derive(Clone, Debug)]
pub(super) struct Detector {
    timeout_min: Duration,
    /// The longest recent round-trip time. It rises immediately and falls gradually.
    round_trip: Duration,
    /// The number of ticks since the last response.
    silent_ticks: u32,
}

impl Detector {
    pub(super) const fn new(timeout_min: Duration) -> Self {
        Self {
            timeout_min,
            round_trip: Duration::ZERO,
            silent_ticks: 0,
        }
    }

    /// Returns the time between ticks, which is also the time between probes.
    pub(super) fn interval(&self) -> Duration {
        (self.timeout_min / PROBES_PER_TIMEOUT).max(Duration::from_millis(1))
    }

    /// Records that one interval has passed. `round_trip` is the link's own estimate, which rises
    /// before a slow response to a probe arrives.
    pub(super) fn tick(&mut self, round_trip: Option<Duration>) {
        // Ignore the estimate once the peer has failed, because a longer timeout would make the
        // peer count as alive again without a response.
        if self.is_alive() {
            self.observe(round_trip.unwrap_or_default());
        }
        self.silent_ticks = self.silent_ticks.saturating_add(1);
    }

    /// Records a response that arrived `round_trip` after its probe was sent.
    pub(super) fn responded(&mut self, round_trip: Duration) {
        // Cap the sample, because a probe that was delayed by a partition or a pause does not
        // measure the path. With the cap, one response can at most triple the timeout. On a path
        // that really is slow, the next responses raise the timeout further.
        let round_trip = round_trip.min(self.timeout() / 2);
        self.silent_ticks = 0;
        self.round_trip -= self.round_trip / DECAY_DIVISOR;
        self.observe(round_trip);
    }

    fn observe(&mut self, round_trip: Duration) {
        self.round_trip = self.round_trip.max(round_trip.min(ROUND_TRIP_MAX));
    }

    pub(super) const fn round_trip(&self) -> Duration {
        self.round_trip
    }

    /// Returns how long the peer may be silent before it counts as failed.
    pub(super) fn timeout(&self) -> Duration {
        let slow = self.interval() + self.round_trip * TIMEOUT_ROUND_TRIPS;
        self.timeout_min.max(slow)
    }

    /// Returns an upper bound of the time since the last response.
    pub(super) fn silence(&self) -> Duration {
        let ticks = self.silent_ticks.saturating_add(1);
        self.interval().saturating_mul(ticks)
    }

    pub(super) fn is_alive(&self) -> bool {
        // Subtracting half an interval rounds the timeout to the nearest tick.
        self.silence() - self.interval() / 2 < self.timeout()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn with_round_trip(millis: u32) -> Detector {
        let mut detector = Detector::new(450 * MS);
        (0..3).for_each(|_| detector.responded(millis * MS));
        detector
    }

    fn ticks_until_failed(mut detector: Detector) -> u32 {
        let mut ticks = 0;
        while detector.is_alive() {
            detector.tick(None);
            ticks += 1;
        }
        ticks
    }

    #[test]
    fn timeout_is_the_minimum_nearby_and_grows_with_distance() {
        for (round_trip, timeout, ticks) in
            [(1, 450, 3), (50, 450, 3), (70, 570, 4), (300, 1_950, 13)]
        {
            let detector = with_round_trip(round_trip);
            assert_eq!(detector.timeout(), timeout * MS);
            assert_eq!(ticks_until_failed(detector), ticks, "{round_trip} ms");
        }
    }

    #[test]
    fn timeout_returns_to_the_minimum_after_a_slow_response() {
        let mut detector = with_round_trip(1_000);
        detector.responded(MS);
        assert!(detector.timeout() > 5_000 * MS);
        (0..25).for_each(|_| detector.responded(MS));
        assert_eq!(detector.timeout(), 450 * MS);
    }

    #[test]
    fn response_that_waited_out_a_partition_does_not_count_as_a_round_trip() {
        let mut detector = with_round_trip(1);
        detector.responded(7_000 * MS);
        assert_eq!(detector.timeout(), 1_500 * MS);
    }

    #[test]
    fn only_a_response_revives_a_failed_peer() {
        let mut detector = with_round_trip(1);
        (0..3).for_each(|_| detector.tick(None));
        detector.tick(Some(1_000 * MS));
        assert!(!detector.is_alive());
        detector.responded(MS);
        assert!(detector.is_alive());
    }

    #[test]
    fn timeout_is_bounded() {
        let mut detector = with_round_trip(1);
        (0..4).for_each(|_| detector.responded(Duration::MAX));
        assert_eq!(detector.timeout(), 30_150 * MS);
    }
}
