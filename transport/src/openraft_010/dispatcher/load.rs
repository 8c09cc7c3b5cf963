//! Detects whether this node is under load, which means that it receives at least
//! [`APPEND_LOAD_REQUESTS`] appends in one period. Delaying commit updates then saves a noticeable
//! amount of work.

use std::sync::Mutex;

use tokio::time::Instant;

use crate::lock::lock;
use crate::raft_limits::{APPEND_COMMIT_DELAY_MAX, APPEND_LOAD_REQUESTS};

/// Counts the append requests with entries that all groups of a node receive.
#[derive(Debug, Default)]
pub(crate) struct AppendLoad(Mutex<Option<Period>>);

/// A period that lasts for [`APPEND_COMMIT_DELAY_MAX`].
#[derive(Clone, Copy, Debug)]
struct Period {
    end: Instant,
    requests: usize,
    /// The number of requests in the preceding period.
    previous: usize,
}

impl Period {
    fn start(now: Instant, previous: usize) -> Self {
        Self {
            end: now + APPEND_COMMIT_DELAY_MAX,
            requests: 0,
            previous,
        }
    }
}

impl AppendLoad {
    /// Counts a request if it has entries, and returns whether the node is under load.
    pub(super) fn record(&self, has_entries: bool, now: Instant) -> bool {
        let mut current = lock(&self.0);
        let mut period = match *current {
            Some(period) if now < period.end => period,
            Some(ended) if now < ended.end + APPEND_COMMIT_DELAY_MAX => {
                Period::start(now, ended.requests)
            }
            // No request has arrived for at least a complete period.
            _ => Period::start(now, 0),
        };
        if has_entries {
            period.requests += 1;
        }
        *current = Some(period);
        period.requests.max(period.previous) >= APPEND_LOAD_REQUESTS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_begins_at_the_threshold_and_ends_after_a_quiet_period() {
        let (load, start) = (AppendLoad::default(), Instant::now());
        let after = |periods| start + APPEND_COMMIT_DELAY_MAX * periods;
        for (begin, quiet) in [(0, 2), (10, 1)] {
            assert!((1..APPEND_LOAD_REQUESTS).all(|_| !load.record(true, after(begin))));
            assert!(!load.record(false, after(begin)));
            assert!(load.record(true, after(begin)));
            assert_eq!(load.record(false, after(begin + quiet)), quiet == 1);
            assert!(!load.record(true, after(begin + quiet + 1)));
        }
    }
}
