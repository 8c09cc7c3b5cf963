//! Command-line options of the `rotate` job.

use clap::builder::RangedU64ValueParser;

use crate::kv::{SHARDS, VALUE_BYTES};

/// The flags of `kv-cluster rotate`.
#[derive(Debug, Clone, PartialEq, Eq, clap::Args)]
#[non_exhaustive]
pub struct RotateOptions {
    /// Number of node processes to start
    #[arg(long, default_value_t = 3, value_parser = RangedU64ValueParser::<u64>::new().range(2..=16))]
    pub nodes: u64,
    /// Number of Raft groups to shard the keys across; every node hosts every group
    #[arg(long, default_value_t = 4, value_parser = RangedU64ValueParser::<u64>::new().range(1..=SHARDS))]
    pub groups: u64,
    /// Total application calls (outside Raft) per second between nodes
    #[arg(long, default_value_t = 1_000, value_parser = RangedU64ValueParser::<u64>::new().range(16..=100_000))]
    pub calls: u64,
    /// Number of clients writing concurrently
    #[arg(long, default_value_t = 8, value_parser = RangedU64ValueParser::<usize>::new().range(1..=1024))]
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

impl RotateOptions {
    /// Returns the number of calls per second that each node makes.
    pub(crate) const fn calls_per_node(&self) -> u64 {
        self.calls.div_ceil(self.nodes)
    }
}
