//! Command-line options of the `killed-changes` job.

use std::time::Duration;

use clap::builder::RangedU64ValueParser;

use crate::kv::{SHARDS, VALUE_BYTES};

/// Number of nodes that bootstrap the cluster. They are never removed, so one node can always be
/// down.
pub const FOUNDERS: u64 = 3;

/// The flags of `kv-cluster killed-changes`.
#[derive(Debug, Clone, PartialEq, Eq, clap::Args)]
#[non_exhaustive]
pub struct KilledChangesOptions {
    /// Number of changes whose driving node is killed, each at a random step of a random group
    #[arg(long, default_value_t = 20, value_parser = RangedU64ValueParser::<usize>::new().range(1..=10_000))]
    pub pairs: usize,
    /// Number of Raft groups to shard the keys across; every node hosts every group
    #[arg(long, default_value_t = 16, value_parser = RangedU64ValueParser::<u64>::new().range(1..=SHARDS))]
    pub groups: u64,
    /// Number of clients writing concurrently
    #[arg(long, default_value_t = 16, value_parser = RangedU64ValueParser::<usize>::new().range(1..=1024))]
    pub clients: usize,
    /// Maximum writes per second; writing continues until all changes are complete
    #[arg(long, default_value_t = 200, value_parser = RangedU64ValueParser::<u64>::new().range(1..=1_000_000))]
    pub rate: u64,
    /// Size of each value in bytes
    #[arg(long, default_value_t = 128, value_parser = RangedU64ValueParser::<usize>::new().range(0..=VALUE_BYTES))]
    pub value_bytes: usize,
    /// Seed for the abort points, keys and values
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Print the result as one JSON object on the last line of standard output
    #[arg(long)]
    pub json: bool,
}

impl KilledChangesOptions {
    /// Returns the delay between each client's writes that gives the requested total rate.
    pub fn pace(&self) -> Duration {
        Duration::from_secs_f64(self.clients as f64 / self.rate as f64)
    }
}
