//! Remembers the nodes of another cluster that have dialled this node as one of their members.

use std::collections::BTreeMap;
use std::sync::Mutex;

use quicraft_identity::NodeId;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::lock::lock;

/// The maximum number of nodes that are remembered. Applications only need to know whether one node
/// or several have dialled.
const NODES_MAX: usize = 16;

/// The incoming dials that were addressed to this node's ID, but carried the ID of another cluster.
#[derive(Debug, Default)]
pub(crate) struct ExpectedBy {
    /// The cluster ID in the latest such dial.
    pub(crate) cluster: watch::Sender<Option<u128>>,
    /// The latest such dial of each node.
    nodes: Mutex<BTreeMap<NodeId, LastDial>>,
}

#[derive(Debug)]
struct LastDial {
    cluster_uid: u128,
    at: Instant,
}

impl ExpectedBy {
    pub(crate) fn record(&self, node: NodeId, cluster_uid: u128) {
        let mut nodes = lock(&self.nodes);
        if nodes.len() == NODES_MAX && !nodes.contains_key(&node) {
            nodes.pop_first();
        }
        nodes.insert(
            node,
            LastDial {
                cluster_uid,
                at: Instant::now(),
            },
        );
        drop(nodes);
        self.cluster.send_replace(Some(cluster_uid));
    }

    pub(crate) fn nodes_of(&self, cluster_uid: u128) -> Vec<NodeId> {
        lock(&self.nodes)
            .iter()
            .filter(|(_, dial)| dial.cluster_uid == cluster_uid)
            .map(|(&node, _)| node)
            .collect()
    }

    pub(crate) fn last_dial(&self, node: NodeId) -> Option<Instant> {
        lock(&self.nodes).get(&node).map(|dial| dial.at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_counted_once_per_cluster_up_to_the_limit() {
        let (expected, id) = (ExpectedBy::default(), |node| NodeId::new(node).unwrap());
        for (node, uid) in [(2, 7), (2, 7), (3, 8)] {
            expected.record(id(node), uid);
        }
        assert_eq!(expected.nodes_of(7), [id(2)]);
        for node in 1..=NODES_MAX as u64 + 1 {
            expected.record(id(node), 7);
        }
        assert_eq!(expected.nodes_of(7).len(), NODES_MAX);
    }
}
