//! Command-line options of the `bad-days` job.

use clap::builder::RangedU64ValueParser;

use crate::kv::{SHARDS, VALUE_BYTES};

/// The flags of `kv-cluster bad-days`.
#[derive(Debug, Clone, PartialEq, Eq, clap::Args)]
#[non_exhaustive]
pub struct BadDaysOptions {
    /// Number of node processes to start
    #[arg(long, default_value_t = 3, value_parser = RangedU64ValueParser::<u64>::new().range(3..=16))]
    pub nodes: u64,
    /// Number of Raft groups to shard the keys across; every node hosts every group
    #[arg(long, default_value_t = 4, value_parser = RangedU64ValueParser::<u64>::new().range(1..=SHARDS))]
    pub groups: u64,
    /// Total number of events (kills, stops, pauses, resumes and restarts)
    #[arg(long, default_value_t = 200, value_parser = RangedU64ValueParser::<usize>::new().range(2..=100_000))]
    pub events: usize,
    /// Number of clients writing concurrently
    #[arg(long, default_value_t = 16, value_parser = RangedU64ValueParser::<usize>::new().range(1..=1024))]
    pub clients: usize,
    /// Size of each value in bytes
    #[arg(long, default_value_t = 128, value_parser = RangedU64ValueParser::<usize>::new().range(0..=VALUE_BYTES))]
    pub value_bytes: usize,
    /// Seed for the fault schedule, keys and values
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Print the nodes' URLs, leave them running until Ctrl-C, and keep their files afterwards
    #[arg(long)]
    pub keep: bool,
    /// Print the result as one JSON object on the last line of standard output
    #[arg(long)]
    pub json: bool,
}
