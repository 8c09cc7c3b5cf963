//! The configuration of a simulated cluster.

use std::num::NonZeroU32;
use std::time::Duration;

use openraft::{Config, SnapshotPolicy};
use quicraft_manager::{GroupName, RaftManagerConfig};
use quicraft_tests::managed::orders;
use quicraft_tests::switch::{Conditions, SocketOptions};
use quicraft_transport::openraft_010::{NodeIds, RaftTiming};
use quicraft_transport::{GroupId, TransportConfig};

use super::state::Protocol;

/// Returns whether a group starts with one voter and then grows. Its log keeps the single-voter
/// entries until they are purged.
pub const fn begins_alone(group: u32) -> bool {
    group.is_multiple_of(2)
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
    /// Settings of every group.
    pub raft: Config,
    /// Settings of every transport.
    pub transport: TransportConfig,
    /// Settings of every manager.
    pub manager: RaftManagerConfig,
    /// The protocol versions that nodes first start with.
    pub protocol: Protocol,
    /// Whether the nodes start as a managed cluster. Otherwise their groups run unmanaged until a
    /// cluster takes them over.
    pub managed: bool,
    /// Whether nodes are configured with host names, which follow them when they move, instead of
    /// addresses.
    pub has_names: bool,
}

impl Plan {
    /// Describes a cluster whose nodes are 2 ms apart or in one rack, with the example
    /// applications' timing: heartbeat 200 ms, election timeout 1,000 to 2,000 ms. A snapshot is
    /// taken every 100 entries, so that every run has some.
    pub fn new(seed: u64, nodes: u64, groups: u32) -> Self {
        let raft = Config {
            snapshot_policy: SnapshotPolicy::LogsSinceLast(100),
            max_in_snapshot_log_to_keep: 20,
            enable_leader_restore: Some(false),
            ..quicraft_tests::raft::config()
        };
        let mut transport = TransportConfig::default().with_timing(RaftTiming::derive(&raft));
        // A snapshot then takes half a second, so that faults can hit it in flight.
        transport.snapshot_bytes_per_second = 128 << 10;
        // Test both distances: proposals and commits are batched for longer when all voters are
        // close.
        let delay_ms = if seed.is_multiple_of(3) { 0 } else { 2 };
        Self {
            seed,
            nodes,
            groups: (0..groups).map(orders).collect(),
            conditions: Conditions::delayed(Duration::from_millis(delay_ms)),
            transport,
            raft,
            manager: RaftManagerConfig::default(),
            protocol: Protocol::default(),
            managed: true,
            // Switch every 20 seeds, so that each kind of run occurs with and without host names.
            has_names: (seed / 20).is_multiple_of(2),
        }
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
