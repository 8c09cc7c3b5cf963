//! Records when a log reached each index, in order to convert a lag in entries into a lag in
//! seconds.

use std::collections::VecDeque;

use tokio::time::Instant;

/// The maximum number of samples to keep.
///
/// At the limit, every second sample in the older half is dropped. This makes old times less
/// precise, but keeps the oldest time exact. 64 samples use 1.5 KiB per group, and accumulate only
/// while a follower lags far behind.
const ENDS_MAX: usize = 64;

/// The history of a leader's last log index, as pairs of time and index, oldest first.
#[derive(Debug, Default)]
pub(crate) struct LogEnds {
    ends: VecDeque<(Instant, u64)>,
}

impl LogEnds {
    /// Records that the last log index is `last` at the time `now`.
    pub(crate) fn note(&mut self, now: Instant, last: Option<u64>) {
        let Some(last) = last else { return };
        if self.ends.back().is_some_and(|&(_, known)| known >= last) {
            return;
        }
        if self.ends.len() == ENDS_MAX {
            // Make room by dropping every second sample of the older half.
            let mut position = 0;
            self.ends.retain(|_| {
                position += 1;
                let is_in_newer_half = position > ENDS_MAX / 2;
                let is_odd = position % 2 == 1;
                is_in_newer_half || is_odd
            });
        }
        self.ends.push_back((now, last));
        debug_assert!(self.ends.len() <= ENDS_MAX, "the samples are bounded");
    }

    /// Returns the time at which the log first had an entry after the index `matched`, or `None` if
    /// the log has no such entry.
    pub(crate) fn lacking_since(&self, matched: Option<u64>) -> Option<Instant> {
        self.ends
            .iter()
            .find(|&&(_, end)| matched.is_none_or(|matched| end > matched))
            .map(|&(at, _)| at)
    }

    /// Drops the samples up to the index `matched`. The caller passes an index that every follower
    /// has reached.
    pub(crate) fn forget(&mut self, matched: u64) {
        while self.ends.len() > 1 && self.ends.front().is_some_and(|&(_, end)| end <= matched) {
            self.ends.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const S: Duration = Duration::from_secs(1);

    #[test]
    fn the_oldest_entry_that_is_lacking_counts() {
        let start = Instant::now();
        let mut ends = LogEnds::default();
        assert_eq!(ends.lacking_since(None), None);
        ends.note(start, Some(10));
        ends.note(start + S, Some(10));
        ends.note(start + S * 2, Some(20));
        assert_eq!(ends.lacking_since(None), Some(start));
        assert_eq!(ends.lacking_since(Some(9)), Some(start));
        assert_eq!(ends.lacking_since(Some(10)), Some(start + S * 2));
        assert_eq!(ends.lacking_since(Some(20)), None);
        ends.forget(10);
        assert_eq!(ends.lacking_since(Some(9)), Some(start + S * 2));
        // The newest sample is always kept.
        ends.forget(20);
        assert_eq!(ends.ends.len(), 1);
    }

    /// Every sample is kept until the limit is reached. After that, some old samples are dropped,
    /// and recent samples are kept.
    #[test]
    fn long_history_uses_bounded_memory() {
        let start = Instant::now();
        let mut ends = LogEnds::default();
        for second in 0..ENDS_MAX as u64 {
            ends.note(start + S * u32::try_from(second).unwrap(), Some(second));
        }
        assert_eq!(ends.ends.len(), ENDS_MAX);
        assert_eq!(ends.lacking_since(None), Some(start));
        for second in ENDS_MAX as u64..10_000 {
            let at = start + S * u32::try_from(second).unwrap();
            ends.note(at, Some(second));
            assert!(ends.ends.len() <= ENDS_MAX);
            assert_eq!(ends.lacking_since(Some(second - 1)), Some(at));
        }
        assert_eq!(ends.lacking_since(None), Some(start));
        let at = ends.lacking_since(Some(5_000)).unwrap();
        assert!(at >= start + S * 5_001, "the lag is never overestimated");
    }
}
