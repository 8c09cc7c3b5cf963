//! A view of the cluster's members and shards.

use std::collections::BTreeMap;

use quicraft_manager::zones::Zone;
use quicraft_manager::{GroupName, MetaState, NodeStanding};

/// The members and the shards of a cluster, from [`Node::topology`](crate::Node::topology). Both are
/// empty until the node has joined its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Topology {
    /// The nodes that have not been removed, by ID.
    pub members: BTreeMap<u64, Member>,
    /// The IDs of the nodes that have a replica of each shard.
    pub shards: BTreeMap<GroupName, Vec<u64>>,
}

/// One node in a [`Topology`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// The node's UDP addresses, each as `host:port`.
    pub addresses: Vec<String>,
    /// The node's [zone](crate::NodeBuilder::zone), if it has one.
    pub zone: Option<Zone>,
    /// Whether the node is joining, has joined, or is leaving.
    pub state: NodeStanding,
    /// Whether the node is a [read replica](crate::Node::add_read_replica).
    pub is_read_replica: bool,
}

impl Topology {
    pub(super) fn of(cluster: &MetaState) -> Self {
        let mut members = BTreeMap::new();
        for entry in cluster.admitted() {
            let member = Member {
                addresses: entry.record.addresses.clone(),
                zone: cluster.zone(entry.record.node).cloned(),
                state: entry.standing,
                is_read_replica: cluster.is_read_replica(entry.record.node),
            };
            members.insert(entry.record.node, member);
        }

        let shards = cluster
            .groups
            .keys()
            .filter(|&name| cluster.meta.as_ref() != Some(name))
            .map(|name| (name.clone(), cluster.holders(name).collect()))
            .collect();
        Self { members, shards }
    }
}
