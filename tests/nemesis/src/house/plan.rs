//! What a cluster is made of.

use std::num::NonZeroU32;
use std::time::Duration;

use openraft::{Config, SnapshotPolicy};
use quicraft_manager::{GroupName, RaftManagerConfig};
use quicraft_tests::managed::orders;
use quicraft_tests::switch::{Conditions, SocketOptions};
use quicraft_transport::openraft_010::{NodeIds, RaftTiming};
use quicraft_transport::{GroupId, TransportConfig};

use super::home::Protocol;

/// Whether a group begins with one voter, and grows: its log tells of that time for as long as it is kept.
pub const fn begins_alone(group: u32) -> bool {
    group.is_multiple_of(2)
}

/// The ids that openraft has for the nodes of a group: in half of the groups they count from 0.
pub(super) fn node_ids(group: GroupId) -> NodeIds<u64> {
    if group.get() % 4 < 2 {
        NodeIds::same()
    } else {
        NodeIds::from_zero()
    }
}

/// How a cluster is built.
#[derive(Debug, Clone)]
pub struct Plan {
    /// Everything that is drawn.
    pub seed: u64,
    /// Nodes that found it, with ids from 1.
    pub nodes: u64,
    /// The groups of registers.
    pub groups: Vec<GroupName>,
    /// What every path does to datagrams while nothing else is said.
    pub conditions: Conditions,
    /// Settings of every group.
    pub raft: Config,
    /// Settings of every transport.
    pub transport: TransportConfig,
    /// Settings of every manager.
    pub manager: RaftManagerConfig,
    /// What nodes speak at their first start.
    pub protocol: Protocol,
    /// Whether the nodes begin as a cluster. Otherwise their groups run by themselves, until a cluster takes them over.
    pub managed: bool,
    /// Whether nodes are configured with names, which move with them, or with addresses.
    pub has_names: bool,
}

impl Plan {
    /// So many nodes and groups, 2 ms apart or in one rack, with the timing of the hosts (heartbeat 200 ms, election
    /// 1,000 to 2,000 ms). A snapshot is taken every 100 entries, so that each day has some.
    pub fn new(seed: u64, nodes: u64, groups: u32) -> Self {
        let raft = Config {
            snapshot_policy: SnapshotPolicy::LogsSinceLast(100),
            max_in_snapshot_log_to_keep: 20,
            enable_leader_restore: Some(false),
            ..quicraft_tests::raft::config()
        };
        let mut transport = TransportConfig::default().with_timing(RaftTiming::derive(&raft));
        // Half a second for each, so that faults meet it on its way.
        transport.snapshot_bytes_per_second = 128 << 10;
        // Proposals and commits wait longer for others where all voters are near.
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
            // Days of each kind have both.
            has_names: (seed / 20).is_multiple_of(2),
        }
    }

    /// What the kernel and the network card of a run are like: one of four refuses the large sends that it has
    /// promised to take, and one of three has a send buffer that is often full.
    pub(super) fn socket(&self, node: u64, run: u64) -> SocketOptions {
        let drawn = self.seed + node + run;
        SocketOptions {
            refuses_segments: drawn.is_multiple_of(4),
            full_after: NonZeroU32::new(3).filter(|_| drawn.is_multiple_of(3)),
            ..SocketOptions::default()
        }
    }
}
