//! The configuration of a simulated cluster.

use std::num::NonZeroU32;
use std::time::Duration;

use openraft::{Config, SnapshotPolicy};
use quicraft_manager::log_store::LogStoreOptions;
use quicraft_manager::storage::internal::log_limits::SEGMENT_BYTES_MIN;
use quicraft_manager::zones::Zone;
use quicraft_manager::{GroupName, RaftManagerConfig, raft_config};
use quicraft_tests::managed::orders;
use quicraft_tests::switch::{Conditions, SocketOptions};
use quicraft_transport::openraft_010::{NodeIds, RaftTiming};
use quicraft_transport::{GroupId, TransportConfig};
use serde::{Deserialize, Serialize};

use super::features::Features;
use super::state::Protocol;

/// The family of all register groups.
pub const FAMILY: &str = "orders";
/// The set of one shard that only release 1 declares. It has a replication factor if [`FAMILY`] has
/// one, and its name sorts later, so it gets the last group ID.
pub const RETIRED: &str = "retired";
/// The set of one shard that only release 2 declares.
pub const CREATED: &str = "created";
/// The set of named shards. It has the replication factor of [`FAMILY`].
pub const TENANTS: &str = "tenants";
/// The size limit of a command in runs with named shards. It is low, so that a state can exceed it and
/// still be copied within a second.
pub const COMMAND_BYTES_MAX: usize = 32 << 10;
/// The initial replication factor, in runs that have one.
pub const REPLICAS: usize = 3;

/// Returns whether a group starts with one voter and then grows. Its log keeps the single-voter
/// entries until they are purged.
pub const fn begins_alone(group: u32) -> bool {
    group.is_multiple_of(2)
}

/// Returns the name of the register group that operators create and delete during a run.
pub fn scratch_group() -> GroupName {
    orders(99)
}

/// Returns the name of the shard in a set that has only one.
pub fn only_shard(set: &str) -> GroupName {
    let name = format!("{set}/0").parse();
    name.unwrap_or_else(|error| panic!("{set}: {error}"))
}

/// Returns the zone of a node. There are three zones, which nodes join in turn.
pub fn zone_of(node: u64) -> Zone {
    let zone = format!("zone-{}", node % 3).parse();
    zone.unwrap_or_else(|error| panic!("node {node}: {error}"))
}

/// The timeouts of a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Preset {
    /// A heartbeat of 200 ms and an election timeout of 1,000 to 2,000 ms.
    #[default]
    Slow,
    /// The timeouts of [`raft_config::datacenter`].
    Fast,
    /// Adaptive timing, with the timeouts of `Fast` towards nodes that have fixed timing.
    Adaptive,
}

impl Preset {
    /// Returns the settings of every group. A snapshot is taken every 100 entries, so that every
    /// run has some.
    pub fn raft(self) -> Config {
        let timeouts = match self {
            Self::Slow => quicraft_tests::raft::config(),
            Self::Fast | Self::Adaptive => raft_config::datacenter(),
        };
        Config {
            snapshot_policy: SnapshotPolicy::LogsSinceLast(100),
            max_in_snapshot_log_to_keep: 20,
            enable_leader_restore: Some(false),
            ..timeouts
        }
    }

    /// Returns the settings of the manager.
    pub(super) fn manager(self) -> RaftManagerConfig {
        match self {
            Self::Slow | Self::Fast => RaftManagerConfig::default(),
            Self::Adaptive => RaftManagerConfig::adaptive(),
        }
    }

    /// Returns the settings of the transport.
    pub(super) fn transport(self) -> TransportConfig {
        let timing = RaftTiming::derive(&self.raft());
        let mut transport = TransportConfig::default().with_timing(timing);
        // A snapshot then takes half a second, so that faults can hit it in flight.
        transport.snapshot_bytes_per_second = 128 << 10;
        transport
    }
}

/// Returns the mapping to openraft's node IDs. In half of the groups they start at 0.
pub(super) fn node_ids(group: GroupId) -> NodeIds<u64> {
    if group.get() % 4 < 2 {
        NodeIds::same()
    } else {
        NodeIds::from_zero()
    }
}

/// The configuration of a simulated cluster.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The seed for all random choices.
    pub seed: u64,
    /// The number of bootstrap nodes. IDs start at 1.
    pub nodes: u64,
    /// The register groups.
    pub groups: Vec<GroupName>,
    /// The network conditions on every path that has no fault.
    pub conditions: Conditions,
    /// The timeouts that nodes first start with.
    pub preset: Preset,
    /// Settings of every log store.
    pub log: LogStoreOptions,
    /// The protocol versions that nodes first start with.
    pub protocol: Protocol,
    /// Whether the nodes start as a managed cluster. Otherwise their groups run unmanaged until a
    /// cluster takes them over.
    pub managed: bool,
    /// Whether nodes are configured with host names, which follow them when they move, instead of
    /// addresses.
    pub has_names: bool,
    /// Whether some groups [start with one voter](begins_alone).
    pub grows: bool,
    /// Whether nodes are configured with [zones](zone_of).
    pub has_zones: bool,
    /// Whether the nodes run through the `quicraft` crate, instead of using the manager directly.
    pub uses_api: bool,
    /// The features of that crate that the nodes use. All are off unless `uses_api` is set.
    pub features: Features,
    /// Whether nodes that use the manager directly switch to the newest protocol version. The
    /// `quicraft` crate always does.
    pub switches_protocol: bool,
    /// Whether the manager keeps its default intervals, instead of ones that suit a short run.
    pub has_defaults: bool,
}

impl Plan {
    /// Describes a cluster whose nodes are 2 ms apart or in one rack.
    pub fn new(seed: u64, nodes: u64, groups: u32) -> Self {
        let mut log = LogStoreOptions::default();
        // Every run then starts new segments and compacts old ones.
        log.segment_bytes = SEGMENT_BYTES_MIN;
        if seed.is_multiple_of(7) {
            // Replication to a follower that lags then reads from the disk.
            log.cache_bytes = 8 << 10;
        }
        // Test both distances: proposals and commits are batched for longer when all voters are
        // close.
        let delay_ms = if seed.is_multiple_of(3) { 0 } else { 2 };
        Self {
            seed,
            nodes,
            groups: (0..groups).map(orders).collect(),
            conditions: Conditions::delayed(Duration::from_millis(delay_ms)),
            preset: Preset::default(),
            log,
            grows: true,
            has_zones: false,
            uses_api: false,
            features: Features::default(),
            switches_protocol: false,
            has_defaults: false,
            protocol: Protocol::default(),
            managed: true,
            // Switch every 40 seeds, so that each kind of run occurs with and without host names.
            has_names: (seed / 40).is_multiple_of(2),
        }
    }

    /// Returns whether the replicas of a node that stays down are rebuilt on other nodes.
    pub const fn rebuilds_lost_nodes(&self) -> bool {
        self.seed.is_multiple_of(3)
    }

    /// Returns the groups that are created or deleted during the run.
    pub fn transient_groups(&self) -> Vec<GroupName> {
        match (self.uses_api, self.features.changes_shards) {
            (false, _) => vec![scratch_group()],
            (true, false) => Vec::new(),
            (true, true) => [RETIRED, CREATED].map(only_shard).to_vec(),
        }
    }

    /// Returns the IDs of the meta group and of the groups that exist for the whole run.
    pub fn permanent_ids(&self) -> Vec<u64> {
        (1..=self.groups.len() as u64 + 1).collect()
    }

    /// Returns the socket behaviour of an incarnation. One in four rejects the segmented sends that
    /// it claims to support, and one in three has a send buffer that is often full.
    pub(super) fn socket(&self, node: u64, run: u64) -> SocketOptions {
        let variant = self.seed + node + run;
        SocketOptions {
            refuses_segments: variant.is_multiple_of(4),
            full_after: NonZeroU32::new(3).filter(|_| variant.is_multiple_of(3)),
            ..SocketOptions::default()
        }
    }
}
