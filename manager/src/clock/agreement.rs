//! Decides what time it is, given the clocks of some nodes. This module does no I/O.
//!
//! Every value is an *offset*: the wall-clock time in microseconds at which this node's monotonic
//! clock showed zero. Offsets that were measured at different moments can be compared directly.

/// The largest difference in microseconds between clocks that count as equal.
const TOLERANCE: u64 = 100_000;

/// One node's response.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    /// The offset of the node's wall clock, if it was read just as the response arrived.
    pub(super) earliest: u64,
    /// The offset of the node's wall clock, if it was read just as the request was sent.
    pub(super) latest: u64,
    /// The earliest offset of the time that the node has agreed on before, if any.
    pub(super) agreed: Option<u64>,
}

/// The range of times that a majority of the nodes does not contradict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Agreement {
    /// The latest time that the clocks of a majority have reached.
    reached: u64,
    /// The earliest time that the clocks of a majority have not passed.
    not_passed: u64,
    /// The earliest time that another node has agreed on before.
    suggested: Option<u64>,
}

impl Agreement {
    /// Combines the `samples` of some of the `nodes`. Returns `None` unless they are a majority.
    pub(super) fn of(samples: &[Sample], nodes: usize) -> Option<Self> {
        let sorted = |value: fn(&Sample) -> u64| {
            let mut values: Vec<_> = samples.iter().map(value).collect();
            values.sort_unstable();
            values
        };
        Some(Self {
            reached: *sorted(|it| it.earliest).iter().nth_back(nodes / 2)?,
            not_passed: *sorted(|it| it.latest).get(nodes / 2)?,
            suggested: samples.iter().filter_map(|it| it.agreed).min(),
        })
    }

    /// Returns whether further samples could change the result only slightly.
    pub(super) const fn is_close(&self) -> bool {
        self.not_passed.saturating_sub(self.reached) <= TOLERANCE
    }

    /// Returns the offset to use from now on. The `current` one changes only as far as a majority
    /// demands, so two nodes whose clocks disagree keep the time that they had.
    pub(super) fn correct(&self, current: Option<u64>) -> u64 {
        let offset = current.or(self.suggested).unwrap_or(self.reached);
        offset.min(self.not_passed).max(self.reached)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000_000_000;
    const YEAR: u64 = 31_536_000_000_000;

    const fn clock(offset: u64) -> Sample {
        Sample {
            earliest: offset,
            latest: offset + 10,
            agreed: None,
        }
    }

    fn corrected(current: Option<u64>, clocks: &[u64], nodes: usize) -> Option<u64> {
        let samples: Vec<_> = clocks.iter().copied().map(clock).collect();
        Agreement::of(&samples, nodes).map(|it| it.correct(current))
    }

    #[test]
    fn a_minority_of_wrong_clocks_has_no_effect() {
        for wrong in [NOW + YEAR, NOW - YEAR, 0, u64::MAX - 10] {
            assert_eq!(corrected(None, &[wrong, NOW, NOW], 3), Some(NOW));
            assert_eq!(corrected(Some(NOW), &[wrong, NOW], 3), Some(NOW));
            assert_eq!(
                corrected(None, &[wrong, wrong, NOW, NOW, NOW], 5),
                Some(NOW)
            );
            assert_eq!(corrected(Some(NOW), &[wrong, wrong], 4), None);
        }
    }

    #[test]
    fn a_majority_moves_the_time_in_either_direction() {
        assert_eq!(corrected(Some(NOW - YEAR), &[NOW, NOW], 3), Some(NOW));
        assert_eq!(corrected(Some(NOW + YEAR), &[NOW, NOW], 3), Some(NOW + 10));
    }

    #[test]
    fn a_new_node_takes_the_earlier_of_two_clocks_unless_a_peer_knows_better() {
        assert_eq!(corrected(None, &[NOW + YEAR, NOW], 3), Some(NOW));
        let mut samples = [clock(NOW), clock(NOW - YEAR)];
        samples[1].agreed = Some(NOW - 5);
        let agreement = Agreement::of(&samples, 3).unwrap();
        assert!(!agreement.is_close());
        assert_eq!(agreement.correct(None), NOW - 5);
    }
}
