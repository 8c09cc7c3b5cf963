//! Decides which requests of a queue are still worth sending in an overload, and how often to retry.
//!
//! A queue is served in order, so in an overload each request would be sent just before its deadline, and
//! none would finish in time. A request is therefore refused once it has less than a *reserve* of time
//! left. This module performs no I/O.

use std::time::Duration;

use tokio::time::Instant;

/// The initial reserve for a leader whose state machine is behind. In an overload, that leader keeps its
/// backlog short enough for a proposal with this much time left.
pub(crate) const BEHIND_RESERVE: Duration = Duration::from_secs(1);

/// The time for which a leader counts as working after it has served a request.
const WORKING_TIME: Duration = Duration::from_secs(2);

/// While the leader is behind, a queue retries once per waiting proposal in this interval.
const CHANCE_INTERVAL: Duration = Duration::from_secs(4);

/// The number of additional attempts that every queue makes per `CHANCE_INTERVAL`, so that a node
/// with few clients is served too.
const EXTRA_CHANCES: u32 = 32;

/// The shortest mean pause, which limits the cost of the retries.
const PAUSE_MIN: Duration = Duration::from_millis(2);

/// A shorter read latency lowers the estimate by the difference divided by this number.
const LATENCY_PARTS: u32 = 16;

/// The recent progress of one queue.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// When a leader last served a request.
    served_at: Option<Instant>,
    /// The longest recent time for which a read or a query was in flight.
    read_latency: Duration,
    /// How often the reserve for a leader that is behind has been doubled.
    doublings: u32,
    /// The time since which no proposal has been served with that reserve.
    refused_since: Option<Instant>,
}

impl Pace {
    /// Records that no request is waiting any more.
    pub(super) const fn relax(&mut self) {
        self.doublings = 0;
        self.refused_since = None;
    }

    pub(super) const fn record_served(&mut self, now: Instant) {
        self.served_at = Some(now);
        self.refused_since = None;
    }

    /// Returns whether a leader has served any request since the time `since`.
    pub(super) fn has_served_since(&self, since: Instant) -> bool {
        self.served_at.is_some_and(|served_at| served_at >= since)
    }

    /// Records that a read or a query was in flight for the time `took`, whatever its result.
    /// Failures count too, because only they can show that the reserve is too short.
    pub(super) fn record_read(&mut self, took: Duration) {
        let excess = self.read_latency.saturating_sub(took);
        self.read_latency = took.max(self.read_latency - excess / LATENCY_PARTS);
    }

    /// Returns the time that a read or a query must have left after it has waited for the window.
    pub(super) fn read_reserve(&self) -> Duration {
        2 * self.read_latency
    }

    /// Records that a leader refused a proposal because its state machine is behind. The proposal
    /// had the time `left` remaining, out of its `timeout`.
    ///
    /// The clients of other nodes can keep the leader's backlog so long that the leader refuses
    /// every proposal that has only the reserve left. The reserve then grows, so that this queue is
    /// not starved.
    pub(super) fn record_behind(&mut self, left: Duration, timeout: Duration, now: Instant) {
        let reserve = self.behind_reserve(timeout);
        let has_time_to_spare = left > reserve * 3 / 2;
        if has_time_to_spare || reserve >= longest_reserve(timeout) {
            return;
        }
        let refused_since = *self.refused_since.get_or_insert(now);
        if now - refused_since > reserve {
            self.doublings += 1;
            self.refused_since = None;
        }
    }

    /// Returns the time that a proposal must have left to be sent to a leader that is behind.
    pub(super) fn behind_reserve(&self, timeout: Duration) -> Duration {
        let initial = BEHIND_RESERVE.min(timeout / 2);
        let doubled = initial.saturating_mul(2_u32.saturating_pow(self.doublings));
        doubled.min(longest_reserve(timeout))
    }

    /// Returns the mean pause between the attempts on a leader that is behind, or `None` for the usual
    /// backoff. `timeout` is that of the oldest of the `waiting` proposals.
    ///
    /// An attempt gets whatever backlog capacity the leader has freed since the last attempt from
    /// any node. A queue therefore retries in proportion to its length, so that all clients have
    /// the same chances.
    pub(super) fn behind_pause(
        &self,
        waiting: usize,
        timeout: Duration,
        now: Instant,
    ) -> Option<Duration> {
        let is_working = self
            .served_at
            .is_some_and(|served_at| now - served_at < WORKING_TIME);
        if !is_working {
            return None;
        }

        let waiting = u32::try_from(waiting).unwrap_or(u32::MAX);
        let pause = CHANCE_INTERVAL / waiting.saturating_add(EXTRA_CHANCES);
        // The leader's backlog must not run out during a pause, so the mean pause is at most a sixth of
        // the initial reserve.
        let longest = BEHIND_RESERVE.min(timeout / 2) / 6;
        Some(pause.min(longest).max(PAUSE_MIN))
    }
}

/// Returns the limit on the reserve, which is three quarters of a proposal's `timeout`.
fn longest_reserve(timeout: Duration) -> Duration {
    timeout / 4 * 3
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const TIMEOUT: Duration = Duration::from_secs(10);

    #[test]
    fn read_reserve_rises_immediately_and_falls_slowly() {
        let mut pace = Pace::default();
        let reserves = [10, 170, 10].map(|millis| {
            pace.record_read(millis * MS);
            pace.read_reserve().as_millis()
        });
        assert_eq!(reserves, [20, 340, 320]);
    }

    #[test]
    fn reserve_doubles_only_while_proposals_at_their_last_chance_are_starved() {
        let mut pace = Pace::default();
        let start = Instant::now();
        let refuse = |pace: &mut Pace, left: u32, at: u32| {
            pace.record_behind(left * MS, TIMEOUT, start + at * MS);
            pace.behind_reserve(TIMEOUT).as_millis()
        };
        assert_eq!(refuse(&mut pace, 9_000, 0), 1_000);
        assert_eq!(refuse(&mut pace, 1_100, 5_000), 1_000);
        pace.record_served(start + 5_500 * MS);
        assert_eq!(refuse(&mut pace, 1_100, 6_100), 1_000);
        assert_eq!(refuse(&mut pace, 1_100, 7_101), 2_000);
        for at in (8_000..60_000).step_by(1_000) {
            refuse(&mut pace, 1_100, at);
        }
        assert_eq!(pace.behind_reserve(TIMEOUT), 7_500 * MS);
        pace.relax();
        assert_eq!(pace.behind_reserve(TIMEOUT), BEHIND_RESERVE);
    }

    #[test]
    fn queue_retries_in_proportion_to_its_length_while_its_leader_works() {
        let mut pace = Pace::default();
        let now = Instant::now();
        assert_eq!(pace.behind_pause(80, TIMEOUT, now), None);
        pace.record_served(now);
        let pause = |waiting| pace.behind_pause(waiting, TIMEOUT, now).unwrap();
        let pauses = [2, 80, 400, 4_000].map(|waiting| pause(waiting).as_millis());
        assert_eq!(pauses, [117, 35, 9, 2]);
        assert_eq!(pace.behind_pause(80, TIMEOUT, now + WORKING_TIME), None);
    }
}
