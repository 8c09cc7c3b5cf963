//! Applies the commands of a repair to the cluster state.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Intent;
use crate::data::meta::{GroupRole, MetaRefusal, MetaState, NodeStanding};

/// The record of a group that was continued without its majority, and may have lost writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Repaired {
    /// The ID of the repair.
    pub operation: u64,
    /// The node whose data the group has continued with.
    pub source: u64,
}

impl MetaState {
    /// Adds the nodes of the running repair to a new repair `request`. The request also takes over
    /// the running repair's backup, so that the sources stay the same, unless the node that holds
    /// the backup is lost too.
    pub(crate) fn with_running_repair(&self, mut request: Intent) -> Intent {
        if let Intent::Repair { nodes, backup } = &mut request
            && let Some(running) = self.operations.repair()
            && let Intent::Repair {
                nodes: running_nodes,
                backup: running_backup,
            } = &running.intent
        {
            nodes.extend(running_nodes);
            if let Some((holder, _)) = running_backup
                && self.is_joining_or_member(*holder)
                && !nodes.contains(holder)
            {
                backup.clone_from(running_backup);
            }
        }
        request
    }

    /// Removes `nodes` immediately, even from groups that depend on them.
    pub(crate) fn remove_lost(&mut self, nodes: &BTreeSet<u64>) -> Result<(), MetaRefusal> {
        for &node in nodes {
            let entry = self.entry_mut(node)?;
            entry.standing = NodeStanding::Removed;
            let is_registered = entry.seated;
            for group in self.groups.values_mut() {
                // Mark the group as bootstrapped, because the lost node may have done that already,
                // and a group must never be bootstrapped twice.
                if is_registered && group.founder == node {
                    group.founded = true;
                }
                group.place(node, None);
            }
        }

        let Some(member) = self
            .nodes
            .keys()
            .copied()
            .find(|&node| self.is_full_member(node) && !self.is_read_replica(node))
        else {
            return Err(MetaRefusal::Invalid("no member would remain".into()));
        };
        for group in self
            .groups
            .values_mut()
            .filter(|group| group.voters.is_empty())
        {
            let mut candidates = group.learners.difference(&self.read_replicas);
            let node = candidates.next().copied().unwrap_or(member);
            group.place(node, Some(GroupRole::Voter));
        }
        Ok(())
    }

    /// Applies [`OperationCommand::Continue`](super::OperationCommand::Continue).
    pub(super) fn continue_groups(&mut self, operation: u64, sources: &BTreeMap<u64, u64>) {
        let mut sources = sources.clone();
        sources.retain(|id, &mut source| {
            let earlier = self.operations.repaired.get(id);
            self.operations.get(operation).is_some()
                && self.is_joining_or_member(source)
                && earlier.is_none_or(|repaired| repaired.operation < operation)
        });
        for group in self.groups.values_mut() {
            if let Some(&source) = sources.get(&group.id) {
                // A read replica takes the group over like any source, and then passes its vote on
                // to the recorded voters.
                let role = if self.read_replicas.contains(&source) {
                    GroupRole::Learner
                } else {
                    GroupRole::Voter
                };
                group.place(source, Some(role));
                let repaired = Repaired { operation, source };
                self.operations.repaired.insert(group.id, repaired);
            }
        }
    }
}
