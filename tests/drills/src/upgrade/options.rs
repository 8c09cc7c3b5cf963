//! Command-line options of the `upgrade` job.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;

use crate::kv::{SHARDS, VALUE_BYTES};

/// The flags of `kv-cluster upgrade`.
#[derive(Debug, Clone, PartialEq, Eq, clap::Args)]
#[non_exhaustive]
pub struct UpgradeOptions {
    /// Commit to upgrade from. It is built in target/upgrade, so run this command inside the
    /// repository
    #[arg(long, value_name = "COMMIT", required_unless_present = "from_program")]
    pub from: Option<String>,
    /// Prebuilt `kv-cluster` executable to upgrade from, instead of --from
    #[arg(long, value_name = "PATH", conflicts_with = "from")]
    pub from_program: Option<PathBuf>,
    /// Number of node processes to start
    #[arg(long, default_value_t = 3, value_parser = RangedU64ValueParser::<u64>::new().range(3..=16))]
    pub nodes: u64,
    /// Number of Raft groups to shard the keys across; every node hosts every group
    #[arg(long, default_value_t = 16, value_parser = RangedU64ValueParser::<u64>::new().range(1..=SHARDS))]
    pub groups: u64,
    /// Writes per second throughout the upgrade
    #[arg(long, default_value_t = 500, value_parser = RangedU64ValueParser::<u64>::new().range(1..=100_000))]
    pub rate: u64,
    /// Number of clients writing concurrently
    #[arg(long, default_value_t = 64, value_parser = RangedU64ValueParser::<usize>::new().range(1..=1024))]
    pub clients: usize,
    /// Size of each value in bytes
    #[arg(long, default_value_t = 128, value_parser = RangedU64ValueParser::<usize>::new().range(0..=VALUE_BYTES))]
    pub value_bytes: usize,
    /// Seed for generating keys and values
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Print the result as one JSON object on the last line of standard output
    #[arg(long)]
    pub json: bool,
}

impl UpgradeOptions {
    /// Returns the interval between each client's writes that gives the requested total rate.
    pub(super) fn period(&self) -> Duration {
        Duration::from_secs_f64(self.clients as f64 / self.rate as f64)
    }
}
