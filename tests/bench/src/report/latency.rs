//! A histogram of call latencies, with quantiles.

use std::time::Duration;

use hdrhistogram::Histogram;

use crate::pair::Failure;

/// The largest recordable latency, one minute. Three significant digits give 0.1% precision.
const NANOS_MAX: u64 = 60_000_000_000;

/// The latencies of one round.
#[derive(Debug)]
pub(crate) struct Latencies(Histogram<u64>);

impl Latencies {
    pub(crate) fn new() -> Result<Self, Failure> {
        Ok(Self(Histogram::new_with_bounds(1, NANOS_MAX, 3)?))
    }

    /// Records a latency, capped at one minute.
    pub(crate) fn add(&mut self, latency: Duration) {
        let nanos = u64::try_from(latency.as_nanos()).unwrap_or(NANOS_MAX);
        self.0.saturating_record(nanos);
    }

    /// Returns the number of recorded latencies.
    pub(crate) fn count(&self) -> u64 {
        self.0.len()
    }

    /// Returns the latency at quantile `share` (0 to 1), in microseconds.
    pub(crate) fn micros_at(&self, share: f64) -> f64 {
        self.0.value_at_quantile(share) as f64 / 1_000.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_match_the_recorded_latencies() {
        let mut latencies = Latencies::new().unwrap();
        for micros in 1..=1_000 {
            latencies.add(Duration::from_micros(micros));
        }
        latencies.add(Duration::from_secs(3_600));
        assert_eq!(latencies.count(), 1_001);
        let near = |share: f64, micros: f64| {
            let found = latencies.micros_at(share);
            assert!((found / micros - 1.0).abs() < 0.003, "{share}: {found}");
        };
        near(0.5, 501.0);
        near(0.99, 991.0);
        near(1.0, 60_000_000.0);
    }
}
