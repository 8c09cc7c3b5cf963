//! The term of every group on every node.

use std::collections::BTreeMap;

use super::SimCluster;

/// A cluster's terms at one instant, by node and group. If two values are equal, no election took
/// place between them.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct Terms(BTreeMap<(u64, u64), u64>);

impl Terms {
    /// Captures the current terms.
    pub fn of(cluster: &SimCluster) -> Self {
        let nodes = cluster.nodes();
        Self(
            nodes
                .flat_map(|node| {
                    let groups = node.groups.keys();
                    groups.map(|&group| ((node.id, group), node.term(group)))
                })
                .collect(),
        )
    }

    /// Removes the terms of `group`.
    pub fn without(mut self, group: u64) -> Self {
        self.0.retain(|(_, each), _| *each != group);
        self
    }
}
