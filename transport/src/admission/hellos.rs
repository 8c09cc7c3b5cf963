//! Limits the connections that have presented a valid certificate but not yet sent their `Hello`.
//! There is a per-node limit as well as a total, so that one node's key is not enough to lock out
//! all other nodes.

use std::collections::HashMap;

use quicraft_identity::NodeId;

/// Counts the connections that have completed TLS but whose `Hello` message has not been checked
/// yet.
#[derive(Debug)]
pub(crate) struct Hellos {
    max: usize,
    of_node_max: usize,
    all: usize,
    /// The number of connections from each node that are still waiting for their `Hello` to be
    /// checked. The map has at most `max` entries.
    of_node: HashMap<NodeId, usize>,
}

impl Hellos {
    /// Creates a counter that allows `max` pending connections in total and `of_node_max` per node.
    pub(crate) fn new(max: usize, of_node_max: usize) -> Self {
        Self {
            max,
            of_node_max,
            all: 0,
            of_node: HashMap::new(),
        }
    }

    /// Counts one more pending connection from `node`. Returns `false` if that would exceed a
    /// limit.
    #[must_use = "call `give_back` only if this returned `true`"]
    pub(crate) fn take(&mut self, node: NodeId) -> bool {
        let of_node = self.of_node.get(&node).copied().unwrap_or(0);
        if self.all >= self.max || of_node >= self.of_node_max {
            return false;
        }

        self.all += 1;
        self.of_node.insert(node, of_node + 1);
        true
    }

    /// Stops counting one pending connection from `node`. Call this after the connection's `Hello`
    /// has been checked or the connection has ended.
    pub(crate) fn give_back(&mut self, node: NodeId) {
        let Some(of_node) = self.of_node.get_mut(&node) else {
            return;
        };

        self.all -= 1;
        *of_node -= 1;
        if *of_node == 0 {
            self.of_node.remove(&node);
        }
        debug_assert_eq!(
            self.all,
            self.of_node.values().sum::<usize>(),
            "the total is the sum of the nodes' counts"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(node: u64) -> NodeId {
        NodeId::new(node).unwrap()
    }

    #[test]
    fn total_and_per_node_limits_are_enforced() {
        let mut hellos = Hellos::new(5, 2);
        for (node, fits) in [
            (1, true),
            (1, true),
            (1, false),
            (2, true),
            (2, true),
            (3, true),
            (4, false),
        ] {
            assert_eq!(hellos.take(id(node)), fits, "{node}");
        }
        hellos.give_back(id(1));
        // Releasing a node with no pending connection has no effect.
        hellos.give_back(id(4));
        assert!(!hellos.take(id(2)));
        assert!(hellos.take(id(1)));
        for node in [1, 1, 2, 2, 3] {
            hellos.give_back(id(node));
        }
        assert!(hellos.all == 0 && hellos.of_node.is_empty());
    }
}
