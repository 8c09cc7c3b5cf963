//! The configuration of a managed cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::Config;
use quicraft_manager::zones::Zone;
use quicraft_manager::{GroupName, RaftManagerConfig};
use quicraft_transport::TransportConfig;
use quicraft_transport::internal::frame::Versions;
use quicraft_transport::openraft_010::{NodeIds, RaftTiming};

use crate::switch::Conditions;

/// The configuration of a managed cluster. Set the fields before creating the cluster.
#[derive(Debug, Clone)]
pub struct ManagedSpec {
    /// The IDs of the bootstrap nodes.
    pub founders: Vec<u64>,
    /// The nodes that bootstrap without waiting for responses from all the others.
    pub forced: Vec<u64>,
    /// The initial groups, in addition to the meta group.
    pub groups: Vec<GroupName>,
    /// The nodes that replicate the initial groups without voting.
    pub learners: Vec<u64>,
    /// The seed for the network and the load.
    pub seed: u64,
    /// The network conditions on every path.
    pub conditions: Conditions,
    /// Settings of every group.
    pub raft: Config,
    /// Settings of every transport.
    pub transport: TransportConfig,
    /// Settings of every manager.
    pub manager: RaftManagerConfig,
    /// The protocol versions of each node that does not use this build's default.
    pub versions: BTreeMap<u64, Versions>,
    /// The application release of each node that reports one.
    pub releases: BTreeMap<u64, u64>,
    /// The configured zone of each node that has one.
    pub zones: BTreeMap<u64, Zone>,
    /// The mapping to openraft's node IDs in application groups.
    pub ids: NodeIds<u64>,
    /// Whether the transports have a data directory.
    pub persisted: bool,
}

impl ManagedSpec {
    /// Describes a cluster of these nodes with `groups` groups of the `orders` family, on a
    /// lossless network with a 10 ms round trip. The timing is that of the example applications:
    /// heartbeat 200 ms, election timeout 1,000 to 2,000 ms.
    pub fn new(founders: impl IntoIterator<Item = u64>, groups: u32) -> Self {
        let raft = crate::raft::config();
        Self {
            founders: founders.into_iter().collect(),
            forced: Vec::new(),
            groups: (0..groups).map(orders).collect(),
            learners: Vec::new(),
            seed: 1,
            conditions: Conditions::delayed(Duration::from_millis(5)),
            transport: TransportConfig::default().with_timing(RaftTiming::derive(&raft)),
            raft,
            manager: RaftManagerConfig::default(),
            versions: BTreeMap::new(),
            releases: BTreeMap::new(),
            zones: BTreeMap::new(),
            ids: NodeIds::same(),
            persisted: true,
        }
    }

    /// Changes the settings of every manager.
    pub fn with_manager(mut self, change: impl FnOnce(&mut RaftManagerConfig)) -> Self {
        change(&mut self.manager);
        self
    }

    /// Describes the nodes 1 to `nodes` without any groups, on a network with this round trip.
    pub fn without_groups(nodes: u64, round_trip: Duration) -> Self {
        Self {
            conditions: Conditions::delayed(round_trip / 2),
            ..Self::new(1..=nodes, 0)
        }
    }
}

/// Returns the name of the meta group.
pub fn meta_name() -> GroupName {
    name("meta")
}

/// Returns the name of a group in the `orders` family.
pub fn orders(shard: u32) -> GroupName {
    name(&format!("orders/{shard}"))
}

fn name(text: &str) -> GroupName {
    GroupName::parse(text).unwrap_or_else(|error| panic!("{error}"))
}
