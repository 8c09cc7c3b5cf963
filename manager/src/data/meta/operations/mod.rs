//! The part of the cluster state that records the operations that an operator has asked for.
//!
//! An operation is recorded before it changes anything, so that the leader of the meta group can
//! finish it if its caller disappears. `intent` says which commands each stage consists of, and
//! `apply` applies them together with the record.

mod apply;
mod intent;
mod old_rules;
mod repair;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::intent::{Intent, Stage};
pub use self::repair::Repaired;
use super::{GroupRole, GroupSelection, MetaState, NewGroup, NodeStanding};
use crate::GroupName;

/// The most operations that can be in progress at a time, including drains.
pub const RUNNING_MAX: usize = 256;

/// The number of ended operations whose outcomes are kept.
pub(crate) const ENDED_MAX: usize = 64;

/// The recorded operations of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Operations {
    /// The ID of the latest operation. IDs count up from 1.
    pub last_id: u64,
    /// The operations in progress, oldest first.
    pub running: Vec<Operation>,
    /// The latest 64 operations that have ended, in the order in which they ended.
    pub ended: VecDeque<(Operation, Outcome)>,
    /// The latest repair of each group that has ever lost its majority, by group ID.
    pub repaired: BTreeMap<u64, Repaired>,
}

/// A change to the cluster that was requested and accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Operation {
    /// The operation's ID.
    pub id: u64,
    /// The requested change.
    pub intent: Intent,
    /// The stage that the operation has reached.
    pub stage: Stage,
}

/// The way in which an operation has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Outcome {
    /// The change is complete.
    Done,
    /// An operator has cancelled the operation, or has requested a change that replaces it.
    Cancelled,
    /// The change turned out to be impossible, for the given reason, and was undone.
    Failed(String),
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => f.write_str("is done"),
            Self::Cancelled => f.write_str("was cancelled"),
            Self::Failed(reason) => write!(f, "has failed: {reason}"),
        }
    }
}

/// A change to the [`Operations`] of a cluster. Every command is idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum OperationCommand {
    /// Records an operation and applies its first stage, unless the same operation is in progress.
    /// A repair is a duplicate if the running repair already covers all of its nodes.
    ///
    /// The command has no effect if any operation has begun after `seen`,
    /// because the proposer's checks did not cover that operation. A node can also be part of only
    /// one addition, removal or replacement.
    Begin {
        /// The [latest ID](Operations::last_id) that the proposer knew. A command that is applied
        /// twice has no effect the second time, even if the operation has ended in between.
        seen: u64,
        /// The requested change.
        intent: Intent,
    },
    /// Applies another stage of an operation, if the operation is still at the stage `from`.
    Advance {
        /// The operation's ID.
        id: u64,
        /// The stage that the proposer has completed.
        from: Stage,
        /// The next stage.
        to: Stage,
    },
    /// Ends an operation, and undoes it unless it is done.
    End {
        /// The operation's ID.
        id: u64,
        /// The way in which the operation ends.
        outcome: Outcome,
    },
    /// Creates those of the groups that do not exist yet, either all or none of them. The command
    /// has no effect if a group without a replication factor leaves out a member that is staying,
    /// or a node that is joining as a voter.
    Create(Vec<NewGroup>),
    /// Deletes the groups with these names and IDs.
    Retire(Vec<(GroupName, u64)>),
    /// Records, for each group in `sources`, the node whose data the group continues with after a
    /// repair. Only the repair's first choice for a group has an effect.
    Continue {
        /// The repair's ID.
        id: u64,
        /// The chosen nodes, by group ID.
        sources: BTreeMap<u64, u64>,
    },
}

impl Operations {
    /// Returns the operation that a [`OperationCommand::Begin`] with these fields refers to.
    pub(crate) fn begun(&self, seen: u64, intent: &Intent) -> Option<&Operation> {
        self.since(seen)
            .find(|operation| operation.intent.includes(intent))
    }

    /// Returns the operations that are in progress, or have begun after the operation `seen`.
    fn since(&self, seen: u64) -> impl Iterator<Item = &Operation> {
        let ended = self
            .ended
            .iter()
            .map(|(operation, _)| operation)
            .filter(move |operation| operation.id > seen);
        self.running.iter().chain(ended)
    }

    /// Returns the operation in progress that adds and removes the same nodes as `intent`.
    pub(crate) fn counterpart(&self, intent: &Intent) -> Option<&Operation> {
        if intent.added().is_none() && intent.removed().is_none() {
            return None;
        }
        self.running
            .iter()
            .find(|operation| operation.intent.nodes() == intent.nodes())
    }

    /// Returns the operation `id` if it is in progress.
    pub(crate) fn get(&self, id: u64) -> Option<&Operation> {
        self.running.iter().find(|operation| operation.id == id)
    }

    /// Returns the outcome of the operation `id` if it has ended recently.
    pub(crate) fn outcome(&self, id: u64) -> Option<&Outcome> {
        self.ended
            .iter()
            .find(|(operation, _)| operation.id == id)
            .map(|(_, outcome)| outcome)
    }

    /// Returns whether an operation is removing `node` from the cluster.
    pub(crate) fn removes(&self, node: u64) -> bool {
        self.running
            .iter()
            .any(|operation| operation.intent.removed() == Some(node))
    }

    /// Returns whether an operation is adding `node` to the cluster.
    pub(crate) fn adds(&self, node: u64) -> bool {
        self.running
            .iter()
            .any(|operation| operation.intent.added() == Some(node))
    }

    /// Returns whether `node` is about to vote in every group that has no replication factor.
    fn adds_everywhere(&self, node: u64) -> bool {
        self.running
            .iter()
            .any(|operation| match &operation.intent {
                Intent::Add {
                    record,
                    groups: GroupSelection::All,
                    role: GroupRole::Voter,
                }
                | Intent::Replace { new: record, .. } => record.node == node,
                _ => false,
            })
    }

    /// Returns the repair that is in progress. There is at most one.
    pub(crate) fn repair(&self) -> Option<&Operation> {
        self.running
            .iter()
            .find(|operation| matches!(operation.intent, Intent::Repair { .. }))
    }

    /// Returns whether `node` is drained.
    pub(crate) fn drains(&self, node: u64) -> bool {
        self.running.iter().any(|operation| match operation.intent {
            Intent::Drain { node: drained, .. } => drained == node,
            _ => false,
        })
    }

    /// Returns the rebuild that is in progress in `group`, if there is one.
    pub(crate) fn rebuild_in(&self, name: &GroupName) -> Option<&Intent> {
        self.running
            .iter()
            .map(|operation| &operation.intent)
            .find(|intent| matches!(intent, Intent::Rebuild { group, .. } if group == name))
    }

    /// Returns the node whose replica of the group `name` is being rebuilt, but is not copied yet.
    pub(crate) fn awaits_deletion(&self, name: &GroupName) -> Option<u64> {
        self.running
            .iter()
            .find_map(|operation| match &operation.intent {
                Intent::Rebuild { group, node, .. }
                    if group == name && operation.stage != Stage::Copying =>
                {
                    Some(*node)
                }
                _ => None,
            })
    }
}

impl MetaState {
    /// Returns whether `node` may vote in the groups of a new family. If the family has no
    /// replication factor, every such node does.
    pub(crate) fn joins_new_groups(&self, node: u64) -> bool {
        if self.is_vacating(node) || self.is_read_replica(node) {
            return false;
        }
        match self.standing(node) {
            Some(NodeStanding::Member) => true,
            // A node that is being added to every group must not miss the new ones.
            Some(NodeStanding::Joining) => {
                self.operations.adds_everywhere(node)
                    || self
                        .groups
                        .values()
                        .any(|group| group.voters.contains(&node))
            }
            Some(NodeStanding::Leaving | NodeStanding::Removed) | None => false,
        }
    }

    /// Returns whether `operation` can still be cancelled.
    pub(crate) fn can_cancel(&self, operation: &Operation) -> bool {
        match &operation.intent {
            Intent::Add { record, .. } => self.standing(record.node) == Some(NodeStanding::Joining),
            Intent::Remove { node } => self.is_joining_or_member(*node),
            // A repair may have removed the old node, while the new one has never started.
            Intent::Replace { old, new } => {
                let is_joining = self.standing(new.node) == Some(NodeStanding::Joining);
                self.is_joining_or_member(*old) || (is_joining && self.checks_operations())
            }
            Intent::Rebuild { .. } | Intent::Drain { .. } => true,
            Intent::Create { .. } | Intent::Retire { .. } | Intent::Repair { .. } => false,
        }
    }

    /// Returns whether `node` is joining the cluster or is a member of it.
    pub(crate) fn is_joining_or_member(&self, node: u64) -> bool {
        let standing = self.standing(node);
        matches!(standing, Some(NodeStanding::Joining | NodeStanding::Member))
    }

    /// Returns whether a change that is in progress removes `node` from the voters of `group`,
    /// although the group's record may still list the node as a voter.
    pub(crate) fn is_losing_vote(&self, group: &GroupName, node: u64) -> bool {
        let is_rebuilt = match self.operations.rebuild_in(group) {
            Some(Intent::Rebuild { node: rebuilt, .. }) => *rebuilt == node,
            _ => false,
        };
        self.is_vacating(node) || self.is_moving_away(group, node) || is_rebuilt
    }
}
