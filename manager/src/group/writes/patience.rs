//! Decides whether a group takes part in the node's [cycles](super::cycle), and for how long it
//! waits for the batches of other groups.

use std::time::Duration;

use tokio::time::Instant;

/// The maximum time for which a group waits for an earlier cycle to end.
const PATIENCE_MAX: Duration = Duration::from_millis(25);

/// A voter counts as nearby if its minimum round-trip time is at most this value. A batch for
/// nearby voters spends its time on CPUs and disks, so submitting the next one early would only
/// make it wait elsewhere. With distant voters, waiting would cost part of an extra round trip.
const NEAR: Duration = Duration::from_millis(1);

/// The interval at which the voters' round-trip times are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The recent history of one group's batches.
#[derive(Debug, Default)]
pub(super) struct Patience {
    in_flight: usize,
    /// The time that the most recently completed batch took.
    latency: Duration,
    nearness: Option<Nearness>,
}

/// The result of a check of the voters' round-trip times.
#[derive(Clone, Copy, Debug)]
struct Nearness {
    is_near: bool,
    expires_at: Instant,
}

impl Patience {
    /// Returns how long the group waits for an earlier cycle to end, or `None` if the group takes
    /// no part in cycles.
    ///
    /// A cycle that takes much longer than the group's own batches consists of slow groups, and is
    /// not worth waiting for.
    pub(super) fn get(
        &mut self,
        now: Instant,
        are_voters_near: impl FnOnce() -> bool,
    ) -> Option<Duration> {
        let nearness = match self.nearness {
            Some(nearness) if now < nearness.expires_at => nearness,
            _ => Nearness {
                is_near: are_voters_near(),
                expires_at: now + CHECK_INTERVAL,
            },
        };
        self.nearness = Some(nearness);

        if !nearness.is_near {
            return None;
        }
        Some(PATIENCE_MAX.min(2 * self.latency))
    }

    /// Records the start of a batch, and returns whether it is expected to complete promptly.
    /// Returns `false` if an earlier batch is still in flight, because the group may be stuck.
    pub(super) const fn begin_batch(&mut self) -> bool {
        self.in_flight += 1;
        self.in_flight == 1
    }

    /// Records the end of a batch that took the time `latency`.
    pub(super) const fn end_batch(&mut self, latency: Duration) {
        debug_assert!(self.in_flight > 0, "a batch has ended that never began");
        self.in_flight -= 1;
        self.latency = latency;
    }
}

/// Returns whether a voter with the given minimum and current round-trip times counts as nearby.
/// The current time is checked too, because the minimum does not grow when the network route
/// becomes longer.
pub(super) fn is_near(min_rtt: Option<Duration>, rtt: Option<Duration>) -> bool {
    min_rtt.is_none_or(|min_rtt| min_rtt <= NEAR) && rtt.is_none_or(|rtt| rtt <= PATIENCE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voter_is_near_only_within_both_rtt_limits() {
        let past = Duration::from_nanos(1);
        assert!(is_near(None, None));
        assert!(is_near(Some(NEAR), Some(PATIENCE_MAX)));
        assert!(!is_near(Some(NEAR + past), Some(NEAR + past)));
        assert!(!is_near(Some(NEAR), Some(PATIENCE_MAX + past)));
    }

    #[test]
    fn group_leaves_the_cycles_at_the_next_check_once_its_voters_are_distant() {
        let (mut patience, now) = (Patience::default(), Instant::now());
        assert_eq!(patience.get(now, || true), Some(Duration::ZERO));
        assert!(patience.get(now + CHECK_INTERVAL / 2, || false).is_some());
        assert_eq!(patience.get(now + CHECK_INTERVAL, || false), None);
    }
}
