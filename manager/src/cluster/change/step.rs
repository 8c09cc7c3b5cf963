//! The steps that make up every membership change of a node.

use std::fmt;

use crate::GroupName;
use crate::forward::GroupStep;

/// One step of a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum ChangeStep {
    /// The meta group records that the node is admitted, and which groups it belongs to.
    NoteJoining,
    /// The change waits until the node has stored the cluster ID on disk.
    AwaitSeat,
    /// The group completes a joint configuration that an earlier membership change left unfinished.
    Settle,
    /// The node becomes a learner of the group.
    AddLearner,
    /// The change waits until the learner has nearly caught up with the log. A node that joins the
    /// meta group as a non-voter only has to receive part of that group's log.
    AwaitLag,
    /// The learner becomes a voter.
    Promote,
    /// The voter becomes a learner.
    Demote,
    /// The group's membership is updated with the node's new address.
    SetNode,
    /// The meta group records that the node has joined all of its groups.
    NoteMember,
    /// The meta group records the node's desired role in some groups.
    NotePlace,
    /// The meta group records the node's new addresses.
    NoteMove,
    /// The meta group records that the node no longer belongs to any group.
    NoteLeaving,
    /// The node transfers its leadership of the group to another voter.
    MoveLeader,
    /// The node leaves the group.
    Remove,
    /// The node is asked to shut down its replica of the group.
    Close,
    /// The meta group records that the node has been removed and may never rejoin.
    NoteRemoved,
}

impl ChangeStep {
    /// Every possible step. A membership change takes only some of these steps, and not always in
    /// this order.
    pub const ALL: [Self; 16] = [
        Self::NoteJoining,
        Self::AwaitSeat,
        Self::Settle,
        Self::AddLearner,
        Self::AwaitLag,
        Self::Promote,
        Self::Demote,
        Self::SetNode,
        Self::NoteMember,
        Self::NotePlace,
        Self::NoteMove,
        Self::NoteLeaving,
        Self::MoveLeader,
        Self::Remove,
        Self::Close,
        Self::NoteRemoved,
    ];

    /// Converts a [`GroupStep`] to the corresponding `ChangeStep`. Returns `None` if the group has
    /// no step left to take.
    pub(super) const fn of(step: &GroupStep) -> Option<Self> {
        match step {
            GroupStep::Done => None,
            GroupStep::Settle => Some(Self::Settle),
            GroupStep::AddLearner => Some(Self::AddLearner),
            GroupStep::AwaitLag { .. } => Some(Self::AwaitLag),
            GroupStep::Promote => Some(Self::Promote),
            GroupStep::Demote => Some(Self::Demote),
            GroupStep::MoveLeader { .. } => Some(Self::MoveLeader),
            GroupStep::Remove => Some(Self::Remove),
            GroupStep::SetNode => Some(Self::SetNode),
        }
    }
}

/// The moment just before or just after one step of a membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangePoint {
    /// The ID of the node being changed.
    pub node: u64,
    /// The group, if the step applies to a single group.
    pub group: Option<GroupName>,
    /// The step that is starting or has completed.
    pub step: ChangeStep,
    /// Whether the membership change has completed `step`, as opposed to being about to start it.
    pub done: bool,
}

impl fmt::Display for ChangePoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let when = if self.done { "after" } else { "before" };
        write!(f, "node {}, {when} {:?}", self.node, self.step)?;
        match &self.group {
            Some(group) => write!(f, " of {group}"),
            None => Ok(()),
        }
    }
}
