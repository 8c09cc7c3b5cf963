//! Command-line options of the `soak` job.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;

use crate::kv::{SHARDS, VALUE_BYTES};

/// The flags of `kv-cluster soak`.
#[derive(Debug, Clone, PartialEq, clap::Args)]
#[non_exhaustive]
pub struct SoakOptions {
    /// Duration of the load in minutes; fractions are allowed
    #[arg(long, default_value = "30", value_parser = minutes)]
    pub minutes: f64,
    /// Number of node processes to start; the first two are never killed
    #[arg(long, default_value_t = 5, value_parser = RangedU64ValueParser::<u64>::new().range(3..=16))]
    pub nodes: u64,
    /// Number of Raft groups to shard the keys across; every node hosts every group
    #[arg(long, default_value_t = 16, value_parser = RangedU64ValueParser::<u64>::new().range(1..=SHARDS))]
    pub groups: u64,
    /// Number of concurrent clients
    #[arg(long, default_value_t = 16, value_parser = RangedU64ValueParser::<usize>::new().range(1..=1024))]
    pub clients: usize,
    /// Total reads and writes per second across all clients
    #[arg(long, default_value_t = 120, value_parser = RangedU64ValueParser::<u64>::new().range(1..=100_000))]
    pub rate: u64,
    /// Size of a small value in bytes
    #[arg(long, default_value_t = 256, value_parser = RangedU64ValueParser::<usize>::new().range(8..=VALUE_BYTES))]
    pub value_bytes: usize,
    /// Size of a large value in bytes; one write in 32 is large
    #[arg(long, default_value_t = 64 * 1024, value_parser = RangedU64ValueParser::<usize>::new().range(8..=VALUE_BYTES))]
    pub large_bytes: usize,
    /// Heartbeat interval in milliseconds; the minimum election timeout is five times this.
    /// Increase it on a busy machine
    #[arg(long, default_value_t = 200, value_parser = RangedU64ValueParser::<u64>::new().range(50..=5_000))]
    pub heartbeat_ms: u64,
    /// Inject no faults, use the default timeouts and fail on any election. One node repeatedly
    /// leaves its groups and rejoins them from snapshots
    #[arg(long, conflicts_with = "heartbeat_ms")]
    pub calm: bool,
    /// Seconds between samples of all nodes
    #[arg(long, default_value_t = 5, value_parser = RangedU64ValueParser::<u64>::new().range(1..=60))]
    pub sample_seconds: u64,
    /// Fail if a node's memory grows by this percentage during the second half of the run. Applies
    /// only to runs of at least ten minutes
    #[arg(long, default_value_t = 5.0)]
    pub growth_percent: f64,
    /// Directory for the report, plots and samples
    #[arg(long, default_value = "target/soak")]
    pub out: PathBuf,
    /// Seed for the fault schedule, keys and values
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Print the result as one JSON object on the last line of standard output
    #[arg(long)]
    pub json: bool,
}

impl SoakOptions {
    /// Returns the duration of the load.
    pub(super) fn lasts(&self) -> Duration {
        Duration::from_secs_f64(self.minutes * 60.0)
    }

    /// Returns the interval between samples.
    pub(super) const fn every(&self) -> Duration {
        Duration::from_secs(self.sample_seconds)
    }

    /// Returns the interval between each client's operations that gives the requested total rate.
    pub(super) fn period(&self) -> Duration {
        Duration::from_secs_f64(self.clients as f64 / self.rate as f64)
    }
}

/// Parses a duration in minutes, from 0.1 (barely more than startup) to one week.
fn minutes(text: &str) -> Result<f64, String> {
    let minutes: f64 = text.parse().map_err(|error| format!("{error}"))?;
    if (0.1..=10_080.0).contains(&minutes) {
        Ok(minutes)
    } else {
        Err("must be between 0.1 and 10080 minutes".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minutes_outside_the_range_are_rejected() {
        assert_eq!((minutes("0.1"), minutes("10080")), (Ok(0.1), Ok(10_080.0)));
        for wrong in ["0.09", "10080.1", "NaN", "", "-3"] {
            assert!(minutes(wrong).is_err(), "{wrong}");
        }
    }
}
