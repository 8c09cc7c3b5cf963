//! Decides whether a replica's local queries are encoded, or run in place because that is cheaper.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};

/// If encoding an output takes longer than this, it is cheaper to run the query in place.
const ENCODING_TIME_MAX: Duration = Duration::from_micros(25);

/// The encoding does not matter if the query takes this many times as long.
const QUERY_TIME_FACTOR: u32 = 4;

/// The number of consecutive outputs that must be costly to encode before queries run in place.
const COSTLY_OUTPUTS_MIN: u32 = 3;

/// While queries run in place, one in this many is still encoded, to notice when that is cheap again.
const SAMPLE_INTERVAL: u32 = 64;

/// The number of one replica's queries that run in place concurrently. Each occupies a thread that
/// does not count towards the node's limit on read threads.
const IN_PLACE_MAX: usize = 32;

/// The recent cost of encoding a replica's outputs.
#[derive(Debug)]
pub(crate) struct EncodingCost {
    costly_outputs: AtomicU32,
    queries: AtomicU32,
    in_place: Semaphore,
}

impl Default for EncodingCost {
    fn default() -> Self {
        Self {
            costly_outputs: AtomicU32::new(0),
            queries: AtomicU32::new(0),
            in_place: Semaphore::new(IN_PLACE_MAX),
        }
    }
}

impl EncodingCost {
    /// Returns whether the encoding of an output has made its query noticeably more expensive.
    pub(in crate::shard) fn is_costly(encoding_time: Duration, query_time: Duration) -> bool {
        encoding_time > ENCODING_TIME_MAX.max(query_time / QUERY_TIME_FACTOR)
    }

    /// Returns the permit to run a query in place, unless too many are running.
    pub(in crate::shard) fn try_in_place(&self) -> Option<SemaphorePermit<'_>> {
        self.in_place.try_acquire().ok()
    }

    pub(in crate::shard) fn record(&self, is_costly: bool) {
        let before = self.costly_outputs.load(Ordering::Relaxed);
        let after = if is_costly {
            COSTLY_OUTPUTS_MIN.min(before + 1)
        } else {
            0
        };
        if after != before {
            self.costly_outputs.store(after, Ordering::Relaxed);
        }
    }

    /// Returns whether the next query should run in place. Each call counts towards the next sample.
    pub(in crate::shard) fn is_too_high(&self) -> bool {
        if self.costly_outputs.load(Ordering::Relaxed) < COSTLY_OUTPUTS_MIN {
            return false;
        }
        let earlier_queries = self.queries.fetch_add(1, Ordering::Relaxed);
        let is_sample = earlier_queries % SAMPLE_INTERVAL == SAMPLE_INTERVAL - 1;
        !is_sample
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_run_in_place_only_while_their_outputs_stay_costly() {
        let cost = EncodingCost::default();
        let in_place = || (0..SAMPLE_INTERVAL).filter(|_| cost.is_too_high()).count();
        for is_costly in [true, true, false, true, true] {
            cost.record(is_costly);
            assert_eq!(in_place(), 0);
        }
        cost.record(true);
        assert_eq!(in_place(), SAMPLE_INTERVAL as usize - 1);
        cost.record(false);
        assert_eq!(in_place(), 0);
    }
}
