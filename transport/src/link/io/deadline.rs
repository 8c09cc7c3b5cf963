//! Converts between local deadlines and the remaining time in milliseconds. Frames carry the
//! remaining time instead of a deadline, so that nodes never have to compare their clocks.

use std::time::Duration;

use tokio::time::Instant;

use crate::frame::FrameHeader;
use crate::limits::CALL_DEADLINE_DEFAULT;

/// Returns the milliseconds left until `deadline`, at least 1.
///
/// The value is rounded up. On a fast link, the peer could otherwise report a timeout before the
/// deadline, which the caller would mistake for a failure of the link.
pub(crate) fn remaining_ms(deadline: Instant, now: Instant) -> u32 {
    let left = deadline.saturating_duration_since(now);
    let rounded_up = left
        .saturating_add(Duration::from_nanos(999_999))
        .as_millis();
    u32::try_from(rounded_up).unwrap_or(u32::MAX).max(1)
}

/// Returns the deadline of an incoming call, given the call's header and the time at which the
/// header arrived.
pub(crate) fn deadline(header: &FrameHeader, arrived: Instant) -> Instant {
    // Protocol rule L12: the timeout starts when the header arrives.
    let timeout = match header.deadline_ms {
        0 => CALL_DEADLINE_DEFAULT,
        ms => Duration::from_millis(u64::from(ms)),
    };
    arrived + timeout
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remaining_time_is_rounded_up() {
        let now = Instant::now();
        for (nanos, millis) in [(0, 1), (1_000_000, 1), (1_000_001, 2), (1_999_999, 2)] {
            let deadline = now + Duration::from_nanos(nanos);
            assert_eq!(remaining_ms(deadline, now), millis, "{nanos} ns");
        }
    }
}
