//! Adds read replicas, and checks that they never vote or lead.

use std::collections::{BTreeMap, BTreeSet};

use super::Injector;
use super::outage::newest_replicas;

/// The nodes that the operator has asked to add as read replicas.
#[derive(Debug, Default)]
pub(super) struct ReadReplicas {
    pub(super) nodes: BTreeSet<u64>,
    /// The highest applied index that has been seen in each group, by group ID.
    applied: BTreeMap<u64, Option<u64>>,
}

impl ReadReplicas {
    pub(super) fn contains(&self, node: u64) -> bool {
        self.nodes.contains(&node)
    }

    /// Forgets the logs of the groups, which a disaster may have shortened.
    pub(super) fn start_over(&mut self) {
        self.applied.clear();
    }
}

impl Injector {
    /// Starts `node` if it is new, and asks a manager to add it as a read replica.
    pub(super) fn add_read_replica(&mut self, node: u64) {
        if node > self.nodes {
            self.nodes = node;
            self.members.insert(node);
            self.read_replicas.nodes.insert(node);
            self.start(node);
            self.repairs.count("read replicas");
        }
        self.change_member(node);
    }

    /// Describes the groups in which a read replica votes or leads, or is recorded as a voter.
    ///
    /// A read replica may lead during a repair, while no checks run. A lagging replica can show that
    /// membership afterwards, so only the most advanced view of each group counts.
    pub(in crate::simulation) fn watch_read_replicas(&mut self) -> Vec<String> {
        let ReadReplicas { nodes, applied } = &mut self.read_replicas;
        let mut problems = Vec::new();
        if nodes.is_empty() {
            return problems;
        }

        for node in self.cluster.nodes() {
            for (name, group) in &node.cluster_state().groups {
                for id in group.voters.intersection(nodes) {
                    problems.push(format!("read replica {id} is a recorded voter of {name}"));
                }
            }
        }
        for (group, sample) in newest_replicas(self.cluster.nodes()) {
            let status = &sample.status;
            let highest = applied.entry(group).or_default();
            if status.applied_index < *highest {
                continue;
            }
            *highest = status.applied_index;
            let voters = sample.voter_sets.iter().flatten();
            for id in voters.chain(&status.leader).filter(|id| nodes.contains(id)) {
                problems.push(format!(
                    "read replica {id} votes in or leads {}",
                    status.name
                ));
            }
        }
        problems
    }
}
