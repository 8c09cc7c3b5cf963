//! Rate limiting for log lines about refused handshakes. Anyone who can reach the socket can cause
//! a handshake to be refused, so without a limit an attacker could fill the disk with log lines.

use std::sync::atomic::{AtomicU64, Ordering};

/// The maximum number of log lines per second about refused handshakes.
///
/// This is enough to show every refused peer of a large cluster after a faulty certificate
/// rotation. At about 200 bytes per line, an attack produces less than 200 MB of logs per day.
const LINES_PER_SECOND: u64 = 10;

/// A rate limiter that allows a few log lines per second, and counts the lines that it suppresses.
///
/// Its two counters are updated separately, so under contention it may allow one line too many or
/// too few. That is harmless.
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

    /// Decides whether a log line may be written. `now` is the current time in seconds, measured
    /// from any fixed origin.
    ///
    /// Returns `None` if the line should be suppressed. Otherwise, returns the number of lines that
    /// were suppressed before this line.
    pub fn admit(&self, now: u64) -> Option<u64> {
        let previous_second = self.second.swap(now, Ordering::AcqRel);
        if previous_second != now {
            let asked = self.asked.swap(1, Ordering::AcqRel);
            return Some(asked.saturating_sub(LINES_PER_SECOND));
        }
        let before = self.asked.fetch_add(1, Ordering::AcqRel);
        if before >= LINES_PER_SECOND {
            return None;
        }
        Some(0)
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
