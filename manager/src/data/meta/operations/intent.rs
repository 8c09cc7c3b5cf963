//! The changes that an operator can request, and the commands that make up each of their stages.
//!
//! A cluster that records operations applies a stage's commands atomically, as part of an
//! [`OperationCommand`](super::OperationCommand). In any other cluster, the caller proposes the same
//! commands one by one.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::GroupName;
use crate::data::meta::replication::ReplicationCommand;
use crate::data::meta::zones::ZoneCommand;
use crate::data::meta::{
    GroupRole, GroupSelection, MetaCommand, MetaRefusal, MetaState, NodeRecord, NodeStanding,
};

/// A requested change to the cluster. `Display` gives a short description.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Intent {
    /// Adds a node to the cluster, or to more of its groups.
    Add {
        /// The node's record.
        record: NodeRecord,
        /// The groups to add the node to.
        groups: GroupSelection,
        /// The node's role in those groups.
        role: GroupRole,
    },
    /// Removes a node from the cluster.
    Remove {
        /// The node's ID.
        node: u64,
    },
    /// Gives a new node the roles of an old node, and then removes the old node.
    Replace {
        /// The old node's ID.
        old: u64,
        /// The new node's record.
        new: NodeRecord,
    },
    /// Deletes a replica, and copies the state of another replica in its place.
    Rebuild {
        /// The group's name.
        group: GroupName,
        /// The node whose replica is deleted.
        node: u64,
        /// The role that the node has before and after the rebuild.
        role: GroupRole,
        /// The node whose replica is copied.
        source: u64,
        /// Whether the operator has named the source, which is then copied even if it is outvoted.
        is_trusted: bool,
    },
    /// Keeps leaders off a node until it restarts.
    Drain {
        /// The node's ID.
        node: u64,
        /// The low 64 bits of the drained process's boot ID, or 0 if the node was not connected.
        boot: u64,
    },
    /// Creates the groups of a family.
    Create {
        /// The family's name.
        family: String,
    },
    /// Deletes the groups of a family.
    Retire {
        /// The family's name.
        family: String,
    },
    /// Removes lost nodes, and continues the groups that have no majority without them.
    Repair {
        /// The IDs of the lost nodes.
        nodes: BTreeSet<u64>,
        /// The node that has a backup, and the path of the file on that node.
        backup: Option<(u64, String)>,
    },
}

/// The stages of an operation. Each kind of operation uses only some of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Stage {
    /// The operation has been accepted.
    Begun,
    /// The rebuilt node leaves its group and deletes its replica.
    Deleting,
    /// The rebuilt node, or the new node of a replacement, receives data.
    Copying,
    /// The removed node has lost its roles, so the removal can no longer be cancelled.
    Leaving,
}

impl fmt::Display for Intent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Add { record, .. } => write!(f, "add node {}", record.node),
            Self::Remove { node } => write!(f, "remove node {node}"),
            Self::Replace { old, new } => write!(f, "replace node {old} with node {}", new.node),
            Self::Rebuild {
                group,
                node,
                source,
                ..
            } => write!(f, "rebuild {group} on node {node} from node {source}"),
            Self::Drain { node, .. } => write!(f, "drain node {node}"),
            Self::Create { family } => write!(f, "create {family}"),
            Self::Retire { family } => write!(f, "retire {family}"),
            Self::Repair { nodes, .. } => {
                let nodes: Vec<_> = nodes.iter().map(u64::to_string).collect();
                let noun = if nodes.len() == 1 { "node" } else { "nodes" };
                write!(f, "repair the loss of {noun} {}", nodes.join(", "))
            }
        }
    }
}

impl Intent {
    /// Returns whether a request for `other` only repeats this change.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Repair { nodes, .. }, Self::Repair { nodes: others, .. }) => {
                others.is_subset(nodes)
            }
            _ => self == other,
        }
    }

    /// Returns the node that this change adds to the cluster, if any.
    pub(crate) const fn added(&self) -> Option<u64> {
        match self {
            Self::Add { record, .. } | Self::Replace { new: record, .. } => Some(record.node),
            _ => None,
        }
    }

    /// Returns the node that this change removes from the cluster, if any.
    pub(crate) const fn removed(&self) -> Option<u64> {
        match *self {
            Self::Remove { node } | Self::Replace { old: node, .. } => Some(node),
            _ => None,
        }
    }

    /// Returns the node that this change adds, and the node that it removes.
    pub(crate) const fn nodes(&self) -> [Option<u64>; 2] {
        [self.added(), self.removed()]
    }

    /// Returns the commands with which this change enters `stage`, in order.
    pub(crate) fn commands(
        &self,
        stage: Stage,
        state: &MetaState,
    ) -> Result<Vec<MetaCommand>, MetaRefusal> {
        if let Some(node) = self.removed()
            && state.standing(node).is_none()
        {
            return Err(MetaRefusal::UnknownNode { node });
        }

        Ok(match (self, stage) {
            (&(Self::Remove { node } | Self::Replace { old: node, .. }), Stage::Leaving) => {
                vec![MetaCommand::Leave { node }]
            }
            (
                Self::Add {
                    record,
                    groups,
                    role,
                },
                _,
            ) => admit(state, record, groups.clone(), *role),
            (&Self::Remove { node }, _) => vacate(state, node, None),
            (Self::Replace { old, new }, _) => {
                // Prefer the stored record, because a later request may have corrected the address.
                let record = match state.nodes.get(&new.node) {
                    Some(entry) if stage != Stage::Begun => &entry.record,
                    _ => new,
                };
                inherit(state, *old, record)?
            }
            (
                Self::Rebuild {
                    group, node, role, ..
                },
                Stage::Deleting | Stage::Copying,
            ) => vec![MetaCommand::Place {
                node: *node,
                groups: GroupSelection::Some([group.clone()].into()),
                role: match stage {
                    Stage::Copying => Some(state.allowed_role(*node, *role)),
                    _ => None,
                },
            }],
            _ => Vec::new(),
        })
    }
}

/// Returns the commands that admit a node and assign it to `groups`. If the node is still joining,
/// its addresses are replaced with those in `record`, because a mistyped address is a common reason
/// why a node has not joined.
fn admit(
    state: &MetaState,
    record: &NodeRecord,
    groups: GroupSelection,
    role: GroupRole,
) -> Vec<MetaCommand> {
    let mut commands = Vec::new();
    if let Some(entry) = state.nodes.get(&record.node)
        && entry.standing == NodeStanding::Joining
        && entry.record.addresses != record.addresses
    {
        commands.push(MetaCommand::Move {
            node: record.node,
            addresses: record.addresses.clone(),
        });
    }
    commands.push(MetaCommand::Join {
        record: record.clone(),
        groups,
        role,
    });
    commands
}

/// Returns the commands that make the planner move the votes of `node` to other nodes.
fn vacate(state: &MetaState, node: u64, successor: Option<u64>) -> Vec<MetaCommand> {
    let mut commands = Vec::new();
    if !state.is_joining_or_member(node) {
        return commands;
    }
    if state.replication.is_some() {
        commands.push(MetaCommand::Replication(ReplicationCommand::Vacate {
            node,
        }));
    }
    if let Some(zones) = &state.zones
        && (successor.is_some() || !zones.vacating.contains(&node))
    {
        commands.push(MetaCommand::Zones(ZoneCommand::Vacate { node, successor }));
    }
    commands
}

/// Returns the commands that give the node `new` every role of the node `old`.
fn inherit(state: &MetaState, old: u64, new: &NodeRecord) -> Result<Vec<MetaCommand>, MetaRefusal> {
    let node = new.node;
    if old == node {
        return Err(MetaRefusal::Invalid(format!(
            "node {old} cannot replace itself; give the new node a new ID"
        )));
    }
    if !state.is_joining_or_member(old) {
        if state.is_joining_or_member(node) {
            // An earlier attempt has recorded the roles.
            return Ok(Vec::new());
        }
        return Err(MetaRefusal::Invalid(format!(
            "node {old} has already been removed, so it has no roles to pass on; add node \
             {node} instead"
        )));
    }

    if state.is_read_replica(old) {
        let mut commands = admit(state, new, GroupSelection::All, GroupRole::Learner);
        commands.extend(vacate(state, old, Some(node)));
        return Ok(commands);
    }
    state.check_may_vote(node)?;

    let with_role = |wanted: GroupRole| {
        let groups = state
            .inherited_from(old)
            .filter(|&(_, role)| role == wanted)
            .map(|(group, _)| group.clone())
            .collect();
        GroupSelection::Some(groups)
    };
    let mut commands = admit(
        state,
        new,
        with_role(GroupRole::Learner),
        GroupRole::Learner,
    );
    // A joining node is already in `meta`, so only `Place` can give it the old node's vote there.
    commands.push(MetaCommand::Place {
        node,
        groups: with_role(GroupRole::Voter),
        role: Some(GroupRole::Voter),
    });
    commands.extend(vacate(state, old, Some(node)));
    Ok(commands)
}

impl MetaState {
    /// Returns the roles of `node` that its replacement inherits. A role that is being moved to
    /// another node is not inherited.
    pub(crate) fn inherited_from(
        &self,
        node: u64,
    ) -> impl Iterator<Item = (&GroupName, GroupRole)> {
        self.groups_of(node)
            .filter(move |(group, _)| !self.is_moving_away(group, node))
    }
}
