//! Adapts the limit on the bytes in flight to one node, like a congestion window.
//!
//! The limit doubles with each round trip while it holds proposals back and their latency shows no
//! queueing. It halves while proposals are slow.

use std::time::Duration;

use tokio::time::Instant;

/// The initial limit, in bytes. It lets a small burst cross a long path in one round trip.
pub(super) const LIMIT_START: usize = 128 << 10;

/// The smallest limit, in bytes. It holds hundreds of small commands.
const LIMIT_MIN: usize = 32 << 10;

/// A proposal is slow if it is in flight for longer than its timeout divided by this number.
const SLOW_DIVISOR: u32 = 4;

/// The lower bound on the threshold for a slow proposal. It keeps a short timeout on a long path
/// from being mistaken for an overload.
const SLOW_MIN: Duration = Duration::from_secs(1);

/// The upper bound on the threshold for a slow proposal. It keeps a caller with a long timeout from
/// building a queue for everyone else.
const SLOW_MAX: Duration = Duration::from_millis(2_500);

/// The limit grows only while the queueing delay is at most the threshold for a slow proposal
/// divided by this number. The margin is wide because the limits of all nodes grow together.
const QUEUE_DIVISOR: u32 = 8;

/// The longest latency is remembered for twice its length, and at least this long.
const MEMORY_MIN: Duration = Duration::from_secs(1);

/// If the latest latency is this many times shorter than the longest one, the longest one counts as
/// an outlier and is forgotten sooner.
const OUTLIER_FACTOR: u32 = 4;

/// A proposal that is no longer in flight.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub(super) bytes: usize,
    /// The time for which the proposal was in flight.
    pub(super) took: Duration,
    pub(super) timeout: Duration,
    pub(super) is_applied: bool,
    /// Whether the limit has held back this proposal, or later ones of its group. The
    /// speed of any other proposal says nothing about the queue that the limit controls.
    pub(super) is_limited: bool,
}

/// The time for which an applied proposal was in flight, and when it ended.
#[derive(Clone, Copy, Debug)]
struct Measurement {
    latency: Duration,
    at: Instant,
}

impl Measurement {
    /// Returns whether `latest` replaces this measurement as the longest recent one.
    fn is_replaced_by(self, latest: Self) -> bool {
        let capped_latency = self.latency.min(OUTLIER_FACTOR * latest.latency);
        let memory = MEMORY_MIN.max(2 * capped_latency);
        latest.latency >= self.latency || latest.at - self.at > memory
    }
}

/// The limit for one node, and the latencies from which it is derived.
#[derive(Debug)]
pub(super) struct Limit {
    pub(super) bytes: usize,
    /// The shortest latency since proposals began to wait.
    base: Option<Duration>,
    longest: Option<Measurement>,
    latest: Option<Measurement>,
    /// The longest time in flight among the proposals that ended without being applied. Reset
    /// whenever a proposal is applied.
    overdue: Duration,
    /// The last deadline among the proposals of all groups, since proposals began to wait.
    last_deadline: Option<Instant>,
}

impl Default for Limit {
    fn default() -> Self {
        Self {
            bytes: LIMIT_START,
            base: None,
            longest: None,
            latest: None,
            overdue: Duration::ZERO,
            last_deadline: None,
        }
    }
}

impl Limit {
    /// Returns when the latest proposal was applied.
    pub(super) fn applied_at(&self) -> Option<Instant> {
        self.latest.map(|latest| latest.at)
    }

    /// Returns the time that a proposal should have left when it is admitted, which is at most `max`.
    ///
    /// In an overload, each proposal is admitted with just this time left. If the reserve is too
    /// short, no proposal is applied, so only `overdue` can show that the latency has risen.
    /// `overdue` can at most double the reserve, because an outage must not cause all waiting
    /// proposals to be refused.
    pub(super) fn reserve(&self, max: Duration, now: Instant) -> Duration {
        let (Some(longest), Some(latest)) = (self.longest, self.latest) else {
            return Duration::ZERO;
        };
        let expected = |latency: Duration| self.overdue.clamp(latency, longest.latency * 2);
        // The margin is wide, because the latency on a saturated path depends on how many streams
        // share it at the moment. While the overload lasts, a newer proposal is sent instead.
        let reserve = (expected(longest.latency) * 2).min(max);

        // Use a shorter reserve if this one would refuse every waiting proposal, which means that a
        // burst has ended. The latency is then unlikely to rise above its peak, and no other
        // proposal could use the room.
        if self.last_deadline.is_some_and(|last| last <= now + reserve) {
            let shorter = longest.latency.max(expected(latest.latency) * 3 / 2);
            return shorter.min(max);
        }
        reserve
    }

    /// Records that a proposal with this `deadline` has to wait.
    pub(super) fn record_waiting(&mut self, deadline: Instant) {
        self.last_deadline = self.last_deadline.max(Some(deadline));
    }

    /// Records that no proposal waits any more. The next queue may have another base latency.
    ///
    /// The longest latency stays until a later one replaces it. In an overload, the window is often empty
    /// for a moment, and the next queue would otherwise have no reserve if its first proposal failed.
    pub(super) const fn relax(&mut self) {
        self.base = None;
        self.last_deadline = None;
    }

    /// Adjusts the limit. `in_flight` is the number of bytes in flight, including the sample's.
    pub(super) fn update(&mut self, sample: Sample, in_flight: usize, now: Instant) {
        let Sample { bytes, took, .. } = sample;
        let slow = (sample.timeout / SLOW_DIVISOR).clamp(SLOW_MIN, SLOW_MAX);
        if took > slow {
            // Reduce from the bytes in use, because the unused part of the limit caused no delay.
            let in_use = self.bytes.min(in_flight);
            let reduced = in_use.saturating_sub(bytes / 2);
            self.bytes = reduced.max(LIMIT_MIN);
        }
        if !sample.is_applied {
            self.overdue = self.overdue.max(took);
            return;
        }

        let latest = Measurement {
            latency: took,
            at: now,
        };
        self.latest = Some(latest);
        self.overdue = Duration::ZERO;
        if self
            .longest
            .is_none_or(|longest| longest.is_replaced_by(latest))
        {
            self.longest = Some(latest);
        }

        if sample.is_limited {
            let base = match self.base {
                Some(base) => base.min(took),
                None => took,
            };
            self.base = Some(base);
            // Estimate the latency after the limit has grown, because even one more large proposal
            // delays all others.
            let growth = bytes as f64 / in_flight.max(1) as f64;
            let latency_after_growth = took.mul_f64(1.0 + growth);
            let has_short_queue = took <= base + slow / QUEUE_DIVISOR;
            if has_short_queue && latency_after_growth <= slow {
                self.bytes += bytes;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn sample(bytes: usize, millis: u32, is_limited: bool) -> Sample {
        Sample {
            bytes,
            took: millis * MS,
            timeout: 4_000 * MS,
            is_applied: true,
            is_limited,
        }
    }

    /// Finishes as many proposals as the limit holds, and returns the new limit.
    fn round_trip(limit: &mut Limit, millis: u32, is_limited: bool) -> usize {
        for _ in 0..limit.bytes / 1_024 {
            limit.update(
                sample(1_024, millis, is_limited),
                limit.bytes,
                Instant::now(),
            );
        }
        limit.bytes
    }

    #[test]
    fn limit_follows_the_load() {
        let limit = &mut Limit::default();
        assert_eq!(round_trip(limit, 1, false), LIMIT_START);
        assert_eq!(round_trip(limit, 1, true), 2 * LIMIT_START);
        assert_eq!(round_trip(limit, 126, true), 4 * LIMIT_START);
        assert_eq!(round_trip(limit, 127, true), 4 * LIMIT_START);
        limit.relax();
        assert_eq!(round_trip(limit, 900, true), 8 * LIMIT_START);
        for expected in [4 * LIMIT_START, 2 * LIMIT_START, LIMIT_START] {
            assert_eq!(round_trip(limit, 1_001, true), expected);
        }
        for expected in [2 * LIMIT_MIN, LIMIT_MIN, LIMIT_MIN] {
            assert_eq!(round_trip(limit, 1_001, false), expected);
        }
    }

    #[test]
    fn second_large_proposal_is_admitted_only_if_neither_would_be_slow() {
        for (millis, grows) in [(500, true), (501, false)] {
            let mut limit = Limit::default();
            limit.update(sample(1 << 20, millis, true), 1 << 20, Instant::now());
            assert_eq!(limit.bytes > 1 << 20, grows, "{millis} ms");
        }
    }

    /// Returns the reserve in ms after each of the latencies, which come with the time of their end.
    fn reserves(latencies: [(u32, u32); 3]) -> [u128; 3] {
        let (mut limit, start) = (Limit::default(), Instant::now());
        latencies.map(|(millis, at)| {
            let now = start + at * MS;
            limit.update(sample(1, millis, false), 1, now);
            limit.reserve(Duration::MAX, now).as_millis()
        })
    }

    #[test]
    fn reserve_covers_the_longest_recent_latency() {
        let latencies = [(600, 0), (200, 1_200), (400, 1_201)];
        assert_eq!(reserves(latencies), [1_200, 1_200, 800]);
    }

    #[test]
    fn end_of_a_burst_needs_no_margin_above_an_earlier_peak() {
        let now = Instant::now();
        let mut limit = after_a_peak(now);
        limit.record_waiting(now + 2_800 * MS);
        assert_eq!(limit.reserve(Duration::MAX, now), 1_400 * MS);

        limit.update(sample(1, 1_200, false), 1, now);
        assert_eq!(limit.reserve(Duration::MAX, now), 1_800 * MS);

        // One proposal that has the whole reserve left shows that the load continues.
        limit.record_waiting(now + 2_801 * MS);
        limit.record_waiting(now + 2_800 * MS);
        assert_eq!(limit.reserve(Duration::MAX, now), 2_800 * MS);
    }

    /// Returns a limit whose latency has fallen from 1.4 s to 0.9 s.
    fn after_a_peak(now: Instant) -> Limit {
        let mut limit = Limit::default();
        limit.update(sample(1, 1_400, false), 1, now);
        limit.update(sample(1, 900, false), 1, now);
        limit
    }

    #[test]
    fn new_proposal_with_a_short_timeout_is_not_the_end_of_a_burst() {
        let now = Instant::now();
        let mut limit = after_a_peak(now);
        limit.record_waiting(now + 2_000 * MS);
        assert_eq!(limit.reserve(1_800 * MS, now), 1_800 * MS);
    }

    #[test]
    fn patient_proposal_is_forgotten_with_its_queue() {
        let now = Instant::now();
        let mut limit = after_a_peak(now);
        limit.record_waiting(now + 60_000 * MS);
        limit.relax();
        limit.record_waiting(now + 2_000 * MS);
        assert_eq!(limit.reserve(Duration::MAX, now), 1_400 * MS);
    }

    #[test]
    fn pause_of_the_process_is_forgotten_after_a_second() {
        let latencies = [(8_000, 0), (2, 1_000), (4, 1_001)];
        assert_eq!(reserves(latencies), [16_000, 16_000, 8]);
    }

    #[test]
    fn reserve_outlasts_a_moment_without_a_queue() {
        let mut limit = Limit::default();
        limit.update(sample(1, 2_000, false), 1, Instant::now());
        limit.relax();
        assert_eq!(limit.reserve(Duration::MAX, Instant::now()), 4_000 * MS);
    }

    #[test]
    fn overdue_proposals_at_most_double_the_reserve_until_one_is_applied() {
        let (mut limit, now) = (Limit::default(), Instant::now());
        let ends = [
            (600, true),
            (1, false),
            (900, false),
            (4_000, false),
            (2, true),
        ];
        let reserves = ends.map(|(millis, is_applied)| {
            let sample = Sample {
                is_applied,
                ..sample(1, millis, false)
            };
            limit.update(sample, 1, now);
            limit.reserve(Duration::MAX, now).as_millis()
        });
        assert_eq!(reserves, [1_200, 1_200, 1_800, 2_400, 1_200]);
    }
}
