//! Command-line options of the `fire` job.

use std::time::Duration;

use clap::builder::RangedU64ValueParser;

use crate::kv::SHARDS;
use crate::mixed::Mix;

/// The flags of `kv-cluster fire`.
#[derive(Debug, Clone, PartialEq, Eq, clap::Args)]
#[non_exhaustive]
pub struct FireOptions {
    /// Run only this category of drills (default: all)
    #[arg(long, value_enum)]
    pub only: Option<Place>,
    /// Number of Raft groups to shard the keys across; every node hosts every group
    #[arg(long, default_value_t = 4, value_parser = RangedU64ValueParser::<u64>::new().range(1..=SHARDS))]
    pub groups: u64,
    /// Number of concurrent clients
    #[arg(long, default_value_t = 8, value_parser = RangedU64ValueParser::<usize>::new().range(1..=1024))]
    pub clients: usize,
    /// Total reads and writes per second across all clients
    #[arg(long, default_value_t = 80, value_parser = RangedU64ValueParser::<u64>::new().range(1..=100_000))]
    pub rate: u64,
    /// Seed for the network faults, keys and values
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Print the result as one JSON object on the last line of standard output
    #[arg(long)]
    pub json: bool,
}

/// A category of drills. Each runs on its own cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
#[non_exhaustive]
pub enum Place {
    /// Kill a process, pause it, and exhaust its file descriptors
    Processes,
    /// Fill a disk, then make it fail
    Disk,
    /// Drop, delay, reorder and block packets with a proxy
    Path,
    /// Disconnect a virtual cable between network namespaces
    Cables,
}

impl Place {
    pub(super) const ALL: [Self; 4] = [Self::Processes, Self::Disk, Self::Path, Self::Cables];
}

impl FireOptions {
    pub(super) fn mix(&self) -> Mix {
        Mix {
            seed: self.seed,
            clients: self.clients,
            period: Duration::from_secs_f64(self.clients as f64 / self.rate as f64),
            value_bytes: 256,
            large_bytes: 64 * 1024,
        }
    }
}
