//! Command-line options of the failover demo.

use std::time::Duration;

use clap::builder::RangedU64ValueParser;

use crate::kv::{SHARDS, VALUE_BYTES};

/// The openraft version, which determines the kind of node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
#[non_exhaustive]
pub enum OpenRaft {
    /// `kv09` nodes, which use only the transport
    #[cfg_attr(feature = "openraft-09", value(name = "0.9"))]
    #[cfg_attr(not(feature = "openraft-09"), value(skip))]
    V09,
    /// `kv` nodes, which use the multi-group manager
    #[default]
    #[value(name = "0.10")]
    V010,
}

impl OpenRaft {
    /// Returns the version number, such as `0.10`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::V09 => "0.9",
            Self::V010 => "0.10",
        }
    }

    /// Returns the hidden subcommand that runs a node of this version.
    pub const fn node_command(self) -> &'static str {
        match self {
            Self::V09 => "node-09",
            Self::V010 => "node",
        }
    }
}

/// The flags of `kv-cluster`.
#[derive(Debug, Clone, PartialEq, Eq, clap::Args)]
#[non_exhaustive]
pub struct Options {
    /// Number of node processes to start
    #[arg(long, default_value_t = 3, value_parser = RangedU64ValueParser::<u64>::new().range(2..=16))]
    pub nodes: u64,
    /// openraft version that the nodes run (0.9 requires the default features)
    #[arg(long, value_enum, default_value_t)]
    pub openraft: OpenRaft,
    /// Number of Raft groups to shard the keys across; every node hosts every group
    #[arg(long, default_value_t = 16, value_parser = RangedU64ValueParser::<u64>::new().range(1..=SHARDS))]
    pub groups: u64,
    /// Number of writes, each to a different key
    #[arg(long, default_value_t = 20_000, value_parser = RangedU64ValueParser::<u64>::new().range(1..))]
    pub writes: u64,
    /// Number of clients writing concurrently
    #[arg(long, default_value_t = 64, value_parser = RangedU64ValueParser::<usize>::new().range(1..=1024))]
    pub clients: usize,
    /// Size of each value in bytes
    #[arg(long, default_value_t = 128, value_parser = RangedU64ValueParser::<usize>::new().range(0..=VALUE_BYTES))]
    pub value_bytes: usize,
    /// Seed for generating keys and values
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Kill the node that leads the most groups partway through the writes, then restart it
    #[arg(long)]
    pub kill_leader: bool,
    /// Add this many nodes under load, then rebalance the leaders across all nodes
    #[arg(long, default_value_t = 0, value_name = "NODES", value_parser = RangedU64ValueParser::<u64>::new().range(0..=16))]
    pub grow: u64,
    /// Remove this many nodes under load, starting with the lowest ID
    #[arg(long, default_value_t = 0, value_name = "NODES", value_parser = RangedU64ValueParser::<u64>::new().range(0..=16))]
    pub shrink: u64,
    /// Restart the nodes one at a time under load, draining each first and waiting for it to catch
    /// up
    #[arg(long)]
    pub rolling_restart: bool,
    /// Run the nodes with even IDs from this other build of kv-cluster, to test a mixed cluster
    #[arg(long, value_name = "PATH")]
    pub mixed_with: Option<std::path::PathBuf>,
    /// Maximum writes per second with --grow, --shrink or --rolling-restart; writing continues
    /// until the changes are complete
    #[arg(long, default_value_t = 1_000, value_parser = RangedU64ValueParser::<u64>::new().range(1..=1_000_000))]
    pub rate: u64,
    /// Print the nodes' URLs, leave them running until Ctrl-C, and keep their files afterwards
    #[arg(long)]
    pub keep: bool,
    /// Print the result as one JSON object on the last line of standard output
    #[arg(long)]
    pub json: bool,
}

impl Options {
    /// Returns whether any nodes will be added, removed or gracefully restarted.
    pub const fn changes(&self) -> bool {
        self.grow > 0 || self.shrink > 0 || self.rolling_restart
    }

    /// Returns the interval between each client's writes that gives the requested total rate.
    pub fn period(&self) -> Duration {
        Duration::from_secs_f64(self.clients as f64 / self.rate as f64)
    }
}
