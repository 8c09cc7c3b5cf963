//! Follows one node over time, for the verdicts that depend on how long something has lasted. This
//! module does no I/O.

use std::time::Duration;

use tokio::time::Instant;

use crate::data::zones::Zone;

/// How long a node must work before its earlier failures are forgotten. A node that fails again
/// sooner, like one that its service manager keeps restarting, has not recovered.
const STEADY: Duration = Duration::from_secs(10);

/// How often the time for which a node is avoided can double.
const STRIKES_MAX: u32 = 6;

/// A node's join state and zone. Rebalancing waits for a while after either changes.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) has_joined: bool,
    pub(super) zone: Option<Zone>,
}

#[derive(Debug, Default)]
pub(super) struct History {
    /// The node's place, and the time at which it last changed.
    place: Option<(Place, Instant)>,
    failures: Option<Failures>,
    given_up: Option<GivenUp>,
}

/// The first and the latest failure since the node last worked steadily.
#[derive(Clone, Copy, Debug)]
struct Failures {
    first: Instant,
    latest: Instant,
}

/// The moves to one incarnation of a node that have been given up in a row.
#[derive(Clone, Copy, Debug)]
struct GivenUp {
    boot: Option<u128>,
    count: u32,
    latest: Instant,
}

impl History {
    /// Records the node's place, and returns the time since it last changed.
    pub(super) fn record_place(&mut self, place: Place, now: Instant) -> Duration {
        if let Some((known, since)) = &self.place
            && *known == place
        {
            return now - *since;
        }
        self.place = Some((place, now));
        Duration::ZERO
    }

    /// Records whether the node works. `limit` is the time after which a failing node counts as lost.
    pub(super) fn record_health(&mut self, is_working: bool, limit: Duration, now: Instant) {
        if !is_working {
            let first = self.failures.map_or(now, |failures| failures.first);
            self.failures = Some(Failures { first, latest: now });
        } else if let Some(failures) = self.failures
            && now - failures.latest >= STEADY.min(limit)
        {
            self.failures = None;
        }
    }

    /// Returns whether the node has been failing for at least `limit`.
    pub(super) fn has_failed_for(&self, limit: Duration) -> bool {
        self.failures
            .is_some_and(|failures| failures.latest - failures.first >= limit)
    }

    /// Records that a move to the incarnation `boot` of the node has been given up.
    pub(super) fn give_up(&mut self, boot: Option<u128>, now: Instant) {
        self.given_up = Some(GivenUp {
            boot,
            count: self.strikes().saturating_add(1).min(STRIKES_MAX),
            latest: now,
        });
    }

    /// Records that a move to the node has succeeded.
    pub(super) const fn succeed(&mut self) {
        self.given_up = None;
    }

    /// Returns the number of moves to the node that have been given up in a row.
    pub(super) fn strikes(&self) -> u32 {
        self.given_up.map_or(0, |given_up| given_up.count)
    }

    /// Returns whether the node should receive no replica for now. That lasts for `pause` after a
    /// move has been given up, twice as long after each further one, and ends with a restart.
    pub(super) fn is_avoided(
        &mut self,
        boot: impl FnOnce() -> Option<u128>,
        pause: Duration,
        now: Instant,
    ) -> bool {
        let Some(given_up) = self.given_up else {
            return false;
        };
        if given_up.boot != boot() {
            self.given_up = None;
            return false;
        }
        debug_assert!(
            (1..=STRIKES_MAX).contains(&given_up.count),
            "the number of strikes is in range"
        );
        let doublings = given_up.count - 1;
        let avoided_for = pause * 2_u32.pow(doublings);
        now - given_up.latest < avoided_for
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns the seconds at which a node counts as lost, if it works at the given seconds.
    fn lost(works: impl Fn(u32) -> bool) -> Vec<u32> {
        let (mut history, start) = (History::default(), Instant::now());
        let is_lost = |&at: &u32| {
            history.record_health(works(at), 15 * SECOND, start + at * SECOND);
            history.has_failed_for(15 * SECOND)
        };
        (0..40).filter(is_lost).collect()
    }

    #[test]
    fn node_is_lost_from_the_limit_until_it_has_worked_steadily() {
        assert_eq!(lost(|at| at > 14), [0; 0]);
        assert_eq!(lost(|at| at > 20), (15..30).collect::<Vec<_>>());
        assert_eq!(lost(|at| at % 5 != 0), (15..40).collect::<Vec<_>>());
        assert_eq!(lost(|at| at % 11 != 0), [0; 0]);
    }

    #[test]
    fn node_is_avoided_twice_as_long_after_each_failed_move_until_it_restarts() {
        let (mut history, now) = (History::default(), Instant::now());
        for seconds in [1, 2, 4, 8, 16, 32, 32] {
            history.give_up(Some(7), now);
            let end = now + seconds * SECOND;
            assert!(history.is_avoided(|| Some(7), SECOND, end - SECOND / 2));
            assert!(!history.is_avoided(|| Some(7), SECOND, end));
        }
        assert!(!history.is_avoided(|| Some(8), SECOND, now));
        assert_eq!(history.strikes(), 0);
    }
}
