//! Decides what time it is, given the clocks of some nodes. This module does no I/O.
//!
//! Every value is an *offset*: the wall-clock time in microseconds at which this node's monotonic
//! clock showed zero. Offsets that were measured at different moments can be compared directly.

/// The largest difference in microseconds between clocks that count as equal.
const TOLERANCE: u64 = 100_000;

/// The difference in microseconds from which a clock counts as wrong, and not merely as inexact.
const WRONG_FROM: u64 = 1_000_000;

/// The difference in microseconds from the majority from which a node reports its clock as wrong.
const REPORTED_FROM: u64 = 5_000_000;

/// One node's response.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    /// The possible offsets of the node's wall clock. `earliest` assumes that the clock was read
    /// just as the response arrived, and `latest` that it was read just as the request was sent.
    pub(super) clock: Range,
    /// The earliest offset of the time that the node has agreed on before, if any.
    pub(super) agreed: Option<u64>,
}

/// A range of offsets. `earliest` is not after `latest`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Range {
    pub(super) earliest: u64,
    pub(super) latest: u64,
}

impl Range {
    /// Returns the range from the latest time that the clocks of a majority have reached to the
    /// earliest time that they have not passed. Returns `None` unless the `samples` are a majority
    /// of the `nodes`.
    pub(super) fn of_majority(samples: &[Sample], nodes: usize) -> Option<Self> {
        let mut earliest: Vec<u64> = samples.iter().map(|sample| sample.clock.earliest).collect();
        let mut latest: Vec<u64> = samples.iter().map(|sample| sample.clock.latest).collect();
        earliest.sort_unstable();
        latest.sort_unstable();
        // A majority consists of `half + 1` clocks.
        let half = nodes / 2;
        Some(Self {
            earliest: *earliest.iter().nth_back(half)?,
            latest: *latest.get(half)?,
        })
    }

    pub(super) const fn width(self) -> u64 {
        self.latest.saturating_sub(self.earliest)
    }

    /// Returns whether the range is so wide that one of the clocks that it comes from must be
    /// wrong.
    pub(super) const fn is_doubtful(self) -> bool {
        self.width() >= WRONG_FROM
    }

    /// Returns the number of microseconds by which a clock in this range is certainly ahead of a
    /// majority of the `nodes`, if that is large enough to report. The number is negative if the
    /// clock is behind. A late response only widens its sample, and so never increases the result.
    pub(super) fn error(self, samples: &[Sample], nodes: usize) -> Option<i64> {
        let majority = Self::of_majority(samples, nodes)?;
        let ahead = self.earliest.saturating_sub(majority.latest);
        let behind = majority.earliest.saturating_sub(self.latest);
        let error = ahead.max(behind);
        if error < REPORTED_FROM {
            return None;
        }
        let size = i64::try_from(error).unwrap_or(i64::MAX);
        Some(if ahead > behind { size } else { -size })
    }

    /// Returns the smallest range that contains this range and `other`.
    pub(super) fn spanning(self, other: Self) -> Self {
        Self {
            earliest: self.earliest.min(other.earliest),
            latest: self.latest.max(other.latest),
        }
    }

    /// Returns whether the clock of at least one sample is still close to this range.
    fn is_supported_by(self, samples: &[Sample]) -> bool {
        samples.iter().any(|Sample { clock, .. }| {
            let ahead = clock.earliest.saturating_sub(self.latest);
            let behind = self.earliest.saturating_sub(clock.latest);
            ahead.max(behind) < WRONG_FROM
        })
    }

    /// Moves and narrows this range just enough to fit into `bounds`.
    fn within(self, bounds: Self) -> Self {
        let earliest = self.earliest.min(bounds.latest).max(bounds.earliest);
        let latest = earliest.saturating_add(self.width()).min(bounds.latest);
        Self { earliest, latest }
    }
}

/// Returns whether further samples could change the result only slightly.
pub(super) fn are_enough(samples: &[Sample], nodes: usize) -> bool {
    let round_trip = samples.iter().map(|sample| sample.clock.width()).max();
    let tolerance = TOLERANCE.saturating_add(round_trip.unwrap_or(0));
    Range::of_majority(samples, nodes).is_some_and(|range| range.width() <= tolerance)
}

/// Returns the range to use from now on, or `None` if the `samples` neither support a known range
/// nor come from a majority.
///
/// The `current` range changes only as far as a majority demands, so two nodes whose clocks
/// disagree keep the time that they had. A node without a range continues with the time of its
/// peers. Both the `current` range and the peers' time are discarded once no clock supports them,
/// because the clocks of a majority must then have been set to another time.
pub(super) fn correct(current: Option<Range>, samples: &[Sample], nodes: usize) -> Option<Range> {
    let known = current
        .filter(|range| range.is_supported_by(samples))
        .or_else(|| suggested_by_peers(samples));
    match (known, Range::of_majority(samples, nodes)) {
        (Some(known), Some(bounds)) => Some(known.within(bounds)),
        (None, Some(bounds)) => Some(bounds),
        (known, None) => known,
    }
}

/// Returns the range that begins at the earliest time that any node has agreed on before, if a clock
/// still supports that time. The range has no end.
fn suggested_by_peers(samples: &[Sample]) -> Option<Range> {
    let earliest = samples.iter().filter_map(|sample| sample.agreed).min()?;
    let instant = Range {
        earliest,
        latest: earliest,
    };
    if !instant.is_supported_by(samples) {
        return None;
    }
    Some(Range {
        earliest,
        latest: u64::MAX,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000_000_000;
    const YEAR: u64 = 31_536_000_000_000;

    const fn range(earliest: u64, latest: u64) -> Range {
        Range { earliest, latest }
    }

    const fn clock(offset: u64) -> Sample {
        Sample {
            clock: range(offset, offset + 10),
            agreed: None,
        }
    }

    fn corrected(current: Option<u64>, clocks: &[u64], nodes: usize) -> Option<Range> {
        let samples: Vec<_> = clocks.iter().copied().map(clock).collect();
        correct(current.map(|it| clock(it).clock), &samples, nodes)
    }

    const EXACT: Option<Range> = Some(clock(NOW).clock);

    #[test]
    fn a_minority_of_wrong_clocks_has_no_effect() {
        for wrong in [NOW + YEAR, NOW - YEAR, 0, u64::MAX - 10] {
            assert_eq!(corrected(None, &[wrong, NOW, NOW], 3), EXACT);
            assert_eq!(corrected(Some(NOW), &[wrong, NOW], 3), EXACT);
            assert_eq!(corrected(None, &[wrong, wrong, NOW, NOW, NOW], 5), EXACT);
            assert_eq!(corrected(Some(NOW), &[wrong, wrong, NOW], 6), EXACT);
            assert_eq!(corrected(None, &[wrong, wrong], 4), None);
        }
    }

    #[test]
    fn a_majority_moves_the_time_in_either_direction() {
        assert_eq!(corrected(Some(NOW - YEAR), &[NOW, NOW], 3), EXACT);
        assert_eq!(corrected(Some(NOW + YEAR), &[NOW, NOW], 3), EXACT);
        assert_eq!(corrected(Some(NOW - 500), &[NOW, NOW], 3), EXACT);
    }

    #[test]
    fn drift_of_the_only_correct_clock_does_not_make_the_time_doubtful() {
        let drifted = corrected(Some(NOW + 500), &[NOW - YEAR, NOW], 3);
        assert_eq!(drifted, Some(range(NOW + 10, NOW + 10)));
    }

    #[test]
    fn time_that_no_clock_supports_is_given_up() {
        let set_back = corrected(Some(NOW), &[NOW - YEAR, NOW + YEAR], 3);
        assert_eq!(set_back, Some(range(NOW - YEAR, NOW + YEAR + 10)));
        assert_eq!(corrected(Some(NOW), &[NOW - YEAR], 3), None);
    }

    #[test]
    fn a_new_node_doubts_two_clocks_that_disagree_unless_a_peer_knows_better() {
        let mut samples = [clock(NOW), clock(NOW - YEAR)];
        assert!(!are_enough(&samples, 3));
        assert!(correct(None, &samples, 3).unwrap().is_doubtful());
        samples[1].agreed = Some(NOW - 5);
        assert_eq!(correct(None, &samples, 3), Some(range(NOW - 5, NOW + 10)));
        assert_eq!(correct(None, &samples, 5), Some(range(NOW - 5, u64::MAX)));
    }

    #[test]
    fn a_distant_majority_is_enough() {
        let (clock, agreed) = (range(NOW - 150_000, NOW + 150_000), None);
        assert!(are_enough(&[self::clock(NOW), Sample { clock, agreed }], 3));
    }

    #[test]
    fn clock_is_wrong_only_if_a_majority_is_on_one_side_of_it() {
        let error = |own, peers: &[u64], nodes| {
            let samples = peers
                .iter()
                .copied()
                .chain([own])
                .map(clock)
                .collect::<Vec<_>>();
            range(own, own).error(&samples, nodes)
        };
        let (ahead, behind) = (NOW + 10 + REPORTED_FROM, NOW - REPORTED_FROM);
        assert_eq!(error(ahead, &[NOW, NOW], 3), Some(5_000_000));
        assert_eq!(error(ahead - 1, &[NOW, NOW], 3), None);
        assert_eq!(error(behind, &[NOW, ahead], 3), Some(-5_000_000));
        assert_eq!(error(behind + 1, &[NOW, ahead], 3), None);
        assert_eq!(error(NOW, &[NOW - YEAR, NOW + YEAR], 3), None);
        assert_eq!(error(NOW, &[NOW + YEAR], 2), None);
        assert_eq!(error(NOW, &[NOW + YEAR], 3), None);
        assert_eq!(error(NOW, &[NOW + YEAR, NOW + YEAR], 5), None);
    }

    #[test]
    fn slow_link_or_pause_does_not_make_a_clock_wrong() {
        let (own, agreed) = (clock(NOW).clock, None);
        for clock in [range(NOW - YEAR, NOW), range(NOW, NOW + YEAR)] {
            assert_eq!(own.error(&[Sample { clock, agreed }; 2], 3), None);
        }
        // The monotonic clock of a suspended machine stops, so all later offsets are larger.
        let resumed = clock(NOW + YEAR);
        assert_eq!(own.spanning(resumed.clock).error(&[resumed; 2], 3), None);
    }
}
