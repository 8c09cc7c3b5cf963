//! Separate statistics for one phase of a load, which show how an operation affected clients.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use hdrhistogram::Histogram;
use tokio::time::Instant;

use super::client::Written;
use super::limits::SERVED;
use super::load::histogram;

/// The write statistics of one phase.
#[derive(Debug)]
pub struct Phase {
    counts: Mutex<Counts>,
}

#[derive(Debug)]
struct Counts {
    latency: Histogram<u64>,
    began: Instant,
    last: Instant,
    writes: u64,
    failed: Vec<String>,
}

impl Phase {
    pub(super) fn new() -> Self {
        let began = Instant::now();
        let counts = Counts {
            latency: histogram(),
            began,
            last: began,
            writes: 0,
            failed: Vec::new(),
        };
        let counts = Mutex::new(counts);
        Self { counts }
    }

    /// Records an acknowledged write. It counts as failed if it was too slow or had an attempt with
    /// an unknown outcome, because an application would not have received a result.
    pub(super) fn saw(&self, number: u64, written: &Written) {
        let mut counts = self.lock();
        let micros = u64::try_from(written.took.as_micros()).unwrap_or(u64::MAX);
        counts.latency.saturating_record(micros);
        counts.writes += 1;
        counts.last = Instant::now();
        if written.took > SERVED || written.unknown > 0 {
            let (took, unknown) = (written.took, written.unknown);
            let why = written.last.as_deref().unwrap_or("no attempt failed");
            counts.failed.push(format!(
                "write {number} took {took:?}, {unknown} attempts with unknown outcome ({why})"
            ));
        }
    }

    /// Returns the number of acknowledged writes.
    pub fn writes(&self) -> u64 {
        self.lock().writes
    }

    /// Returns the write rate between the start of the phase and the last acknowledgement.
    pub fn writes_per_second(&self) -> f64 {
        let counts = self.lock();
        counts.writes as f64 / (counts.last - counts.began).as_secs_f64().max(0.001)
    }

    /// Returns a description of each write that counts as failed.
    pub fn failed(&self) -> Vec<String> {
        self.lock().failed.clone()
    }

    /// Returns the 99th percentile write latency.
    pub fn p99(&self) -> Duration {
        Duration::from_micros(self.lock().latency.value_at_quantile(0.99))
    }

    /// Locks the counts. Poisoning is ignored because no code panics while holding the lock.
    fn lock(&self) -> std::sync::MutexGuard<'_, Counts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_or_unknown_writes_count_as_failed() {
        let phase = Phase::new();
        let now = Instant::now();
        let written = |took, unknown| Written {
            attempted: now,
            acknowledged: now,
            took,
            retries: 1,
            unknown,
            last: None,
        };
        phase.saw(1, &written(SERVED, 0));
        assert_eq!((phase.writes(), phase.failed().len()), (1, 0));
        phase.saw(2, &written(SERVED + Duration::from_millis(1), 0));
        phase.saw(3, &written(Duration::ZERO, 1));
        assert_eq!((phase.writes(), phase.failed().len()), (3, 2));
        assert!(phase.p99() >= SERVED);
    }
}
