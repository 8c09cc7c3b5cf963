//! Rate limiting for log lines about refused handshakes. Anyone who can reach the socket can
//! cause refusals, and must not be able to fill the disk that way.

use std::sync::atomic::{AtomicU64, Ordering};

/// The maximum number of log lines per second. This is enough to show every refused peer of a large
/// cluster after a bad rotation. At about 200 bytes per line, an attack produces less than 200 MB
/// per day.
const LINES_PER_SECOND: u64 = 10;

/// Allows a few log lines per second and counts the suppressed ones.
///
/// The two counters are not updated atomically together, so under contention the limit may be off
/// by a line. That is harmless.
#[derive(Debug, Default)]
pub struct LogLimit {
    second: AtomicU64,
    asked: AtomicU64,
}

impl LogLimit {
    pub(crate) const fn new() -> Self {
        Self {
            second: AtomicU64::new(0),
            asked: AtomicU64::new(0),
        }
    }

    /// Returns `None` if this line should be suppressed, and otherwise the number of lines
    /// suppressed before it. `now` is the current time in seconds, from any fixed origin.
    pub fn admit(&self, now: u64) -> Option<u64> {
        if self.second.swap(now, Ordering::AcqRel) != now {
            let asked = self.asked.swap(1, Ordering::AcqRel);
            return Some(asked.saturating_sub(LINES_PER_SECOND));
        }
        let before = self.asked.fetch_add(1, Ordering::AcqRel);
        (before < LINES_PER_SECOND).then_some(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_over_the_limit_are_suppressed_and_counted() {
        let limit = LogLimit::new();
        for _ in 0..LINES_PER_SECOND {
            assert_eq!(limit.admit(7), Some(0));
        }
        assert_eq!(limit.admit(7), None);
        assert_eq!(limit.admit(7), None);
        assert_eq!(limit.admit(8), Some(2));
        assert_eq!(limit.admit(9), Some(0));
    }
}
