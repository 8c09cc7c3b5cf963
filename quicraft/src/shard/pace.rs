//! Decides how far a shard's time moves at each log entry. This module does no I/O.
//!
//! A lease must not end early, so the time may pass at most 1 % faster than real time. Within that
//! limit, it follows the cluster's clock. There are two ways to prove how much real time has passed
//! between two entries:
//!
//! - If one leader has stamped both, its monotonic clock has counted the time.
//! - Otherwise, it is at least the distance from the latest time that the cluster's clock may have
//!   shown at the first entry to the earliest time that it may have shown at the second.
//!
//! The rule is part of the state machine, because a new leader stamps commands before it has applied
//! those of its predecessor. **Replicas would differ if it ever changed.**

use serde::{Deserialize, Serialize};

/// The shard's time runs fast or slow by at most `1 / SLEW`, until it agrees with the cluster's
/// clock.
pub(super) const SLEW: u64 = 100;

/// The leader's clocks at the moment when it accepted a command. All times are in microseconds. See
/// [`ClockReading`](quicraft_manager::ClockReading) for the fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reading {
    pub(crate) time: u64,
    pub(crate) uncertainty: u64,
    pub(crate) is_agreed: bool,
    pub(crate) clock_id: u64,
    pub(crate) uptime: u64,
}

/// A shard's time, and the reading from which it was derived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Pace {
    /// Microseconds since 1970, or 0 if the shard has no time yet.
    pub(super) time: u64,
    /// The latest time that the cluster's clock may have shown.
    latest: u64,
    pub(super) clock_id: u64,
    uptime: u64,
}

impl Pace {
    /// Continues from a `time` that was not derived from a reading.
    pub(super) const fn starting_at(time: u64) -> Self {
        Self {
            time,
            latest: time,
            clock_id: 0,
            uptime: 0,
        }
    }

    /// Returns how many microseconds before `reading` this pace was stamped, or `None` if another
    /// clock has stamped it.
    pub(super) const fn age_at(self, reading: Reading) -> Option<u64> {
        if reading.clock_id != self.clock_id {
            return None;
        }
        Some(reading.uptime.saturating_sub(self.uptime))
    }

    /// Returns the pace at an entry that was stamped with `reading`.
    pub(super) fn advance(self, reading: Reading) -> Self {
        let is_same_clock = reading.clock_id == self.clock_id;
        // A leader's commands may reach its log in another order than they were stamped.
        if is_same_clock && reading.uptime < self.uptime {
            return self;
        }

        // The monotonic clock of a new leader has counted nothing yet.
        let since = if is_same_clock {
            self.uptime
        } else {
            reading.uptime
        };
        let counted = reading.uptime - since;
        let steady = self.time.saturating_add(counted);
        let latest = if reading.is_agreed {
            reading.time.saturating_add(reading.uncertainty)
        } else {
            u64::MAX
        };

        let time = if self.time == 0 {
            reading.time
        } else if reading.is_agreed {
            // Divide before subtracting. On a busy shard, entries are so close together that
            // dividing their difference would always give 0.
            let slack = reading.uptime / SLEW - since / SLEW;
            debug_assert!(slack <= counted, "the time must not go back");
            let shown = reading.time.saturating_sub(self.latest);

            // Each of the two proofs of real time allows a step, and the longer one applies.
            let step_by_uptime = counted.saturating_add(slack);
            let step_by_cluster_clock = shown.saturating_add(shown / SLEW);
            let slowest = steady - slack;
            let longest_step = step_by_uptime.max(step_by_cluster_clock);
            let fastest = self.time.saturating_add(longest_step);

            let desired = steady.clamp(reading.time, latest);
            desired.clamp(slowest, fastest)
        } else {
            steady
        };
        Self {
            time,
            latest,
            clock_id: reading.clock_id,
            uptime: reading.uptime,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::micros::MICROS_PER_SECOND;

    /// Returns an exact reading of a leader that started when its cluster's clock showed 0 s.
    const fn reading(clock_id: u64, uptime: u64, time: u64) -> Reading {
        Reading {
            time: time * MICROS_PER_SECOND,
            uncertainty: 0,
            is_agreed: true,
            clock_id,
            uptime: uptime * MICROS_PER_SECOND,
        }
    }

    /// Returns the shard's time in seconds after each of `readings`.
    fn times<const N: usize>(readings: [Reading; N]) -> [u64; N] {
        let mut pace = Pace::default();
        readings.map(|reading| {
            pace = pace.advance(reading);
            pace.time / MICROS_PER_SECOND
        })
    }

    #[test]
    fn time_follows_the_clock_across_a_restart_and_a_jump_forward() {
        let readings = [(1, 5, 100), (1, 6, 101), (2, 1, 900), (2, 2, 5_000)];
        let readings = readings.map(|(id, uptime, time)| reading(id, uptime, time));
        assert_eq!(times(readings), [100, 101, 900, 5_000]);
    }

    #[test]
    fn time_slows_down_after_the_clocks_were_set_back_and_a_former_leader_cannot_move_it() {
        let readings = [
            (1, 0, 900),
            (1, 100, 400),
            (2, 7, 500),
            (1, 201, 501),
            (1, 301, 2_000),
        ];
        let readings = readings.map(|(id, uptime, time)| reading(id, uptime, time));
        assert_eq!(times(readings), [900, 999, 999, 999, 2_000]);
    }

    #[test]
    fn time_that_was_in_doubt_catches_up_slowly() {
        let doubtful = Reading {
            uncertainty: 1_200 * MICROS_PER_SECOND,
            ..reading(2, 0, 100)
        };
        let unagreed = Reading {
            is_agreed: false,
            ..reading(2, 0, 9_000)
        };
        for unsure in [doubtful, unagreed] {
            let [before, later] = [reading(1, 0, 100), reading(2, 100, 1_400)];
            let readings = [before, unsure, later, reading(2, 200_000, 201_300)];
            assert_eq!(times(readings), [100, 100, 201, 201_300]);
        }
    }

    #[test]
    fn busy_shard_catches_up_too() {
        let mut pace = Pace::default().advance(reading(1, 0, 100));
        for uptime in (0..=MICROS_PER_SECOND).step_by(10) {
            pace = pace.advance(Reading {
                uptime,
                ..reading(1, 0, 50)
            });
        }
        assert_eq!(pace.time, 100_990_000);
    }

    proptest! {
        /// The clocks are right or go back, and leaders know them only roughly, or not at all.
        #[test]
        fn time_never_passes_more_than_one_percent_faster_than_real_time(
            steps in prop::collection::vec(
                (0..5_000_000_u64, 1..4_u64, any::<[bool; 4]>(), any::<[u32; 2]>()),
                1..60,
            ),
        ) {
            let (mut real, mut clock) = (0, 1 << 50);
            let (mut pace, mut earlier) = (Pace::default(), Vec::new());
            for (passed, clock_id, [is_agreed, jumps, is_low, is_high], errors) in steps {
                let [below, above] = errors.map(u64::from);
                real += passed;
                clock = clock + passed - above * u64::from(jumps);
                let (below, above) = (below * u64::from(is_low), above * u64::from(is_high));
                let time = if is_agreed { clock - below } else { clock + above };
                let (uncertainty, uptime) = (below + above, real + clock_id * 12_345);
                pace = pace.advance(Reading { time, uncertainty, is_agreed, clock_id, uptime });
                for &(then, time) in &earlier {
                    let passed: u64 = real - then;
                    let allowed = time..=time + passed + passed / SLEW + earlier.len() as u64;
                    prop_assert!(allowed.contains(&pace.time));
                }
                earlier.push((real, pace.time));
            }
        }
    }
}
