//! Limits how often this node repeats the proposals that a group's leader has refused.
//!
//! A leader with a slow state machine may refuse thousands of proposals for seconds. If each retried
//! on its own, the retries would use up the CPU time and the bandwidth that other groups need. One
//! refusal therefore holds back the retries of all refused proposals of the group.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::lock::lock;

/// The time until which the refused proposals of one group skip their retries.
#[derive(Debug, Default)]
pub(super) struct RetryGate(Mutex<Option<Instant>>);

impl RetryGate {
    /// Records a refusal, after which the refused proposal waits for `pause`. The gate is closed for
    /// only half of that time, so that a proposal that is always refused cannot lock the others out.
    pub(super) fn record_refusal(&self, now: Instant, pause: Duration) {
        let mut closed_until = lock(&self.0);
        *closed_until = (*closed_until).max(Some(now + pause / 2));
    }

    pub(super) fn is_closed(&self, now: Instant) -> bool {
        Some(now) < *lock(&self.0)
    }

    pub(super) fn has_been_open_for(&self, period: Duration, now: Instant) -> bool {
        lock(&self.0).is_none_or(|opened| opened + period <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn gate_is_closed_for_half_of_the_longest_pause() {
        let (gate, start) = (RetryGate::default(), Instant::now());
        assert!(!gate.is_closed(start));
        gate.record_refusal(start, 200 * MS);
        gate.record_refusal(start + MS, 20 * MS);
        let is_closed = [99, 100].map(|millis| gate.is_closed(start + millis * MS));
        assert_eq!(is_closed, [true, false]);
    }

    #[test]
    fn open_period_starts_when_the_gate_opens() {
        let (gate, start) = (RetryGate::default(), Instant::now());
        let is_open = |millis: u32| gate.has_been_open_for(50 * MS, start + millis * MS);
        assert!(is_open(0));
        gate.record_refusal(start, 200 * MS);
        assert_eq!([0, 149, 150].map(is_open), [false, false, true]);
    }
}
