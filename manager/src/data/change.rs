//! The goals, steps and results of membership changes and leadership transfers. The node that wants
//! a change exchanges them with the group's leader, and reports them to the application.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::GroupName;
use crate::data::meta::{GroupRole, NodeRecord};

/// The desired role of one node in a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[must_use]
pub struct GroupGoal {
    /// The node record that the group should store.
    pub node: NodeRecord,
    /// The desired role, or `None` to remove the node from the group.
    pub role: Option<GroupRole>,
    /// Whether to only report the next step without taking it. Defaults to `false`.
    pub dry: bool,
}

impl GroupGoal {
    /// Creates a goal that gives `node` the role `role`, or removes the node if `role` is `None`.
    pub const fn new(node: NodeRecord, role: Option<GroupRole>) -> Self {
        Self {
            node,
            role,
            dry: false,
        }
    }

    /// Turns the goal into a dry run, which only reports the next step.
    pub const fn dry(mut self) -> Self {
        self.dry = true;
        self
    }

    /// Returns whether `step` gives the node a vote, or is part of taking its vote away. `is_voter` is
    /// whether the node has a vote now.
    pub(crate) fn changes_vote(&self, step: GroupStep, is_voter: bool) -> bool {
        match step {
            GroupStep::Promote => true,
            GroupStep::Demote | GroupStep::Remove | GroupStep::MoveLeader { .. } => {
                is_voter && self.role != Some(GroupRole::Voter)
            }
            _ => false,
        }
    }
}

/// A request to exchange a group's voters in one joint change. The new voters must already be
/// members, and the former ones become learners.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JointChange {
    /// The voters from which the change was planned. The change is refused if the group's current
    /// voters differ.
    pub(crate) from: BTreeSet<u64>,
    pub(crate) to: BTreeSet<u64>,
}

/// One step of a group towards a [`GroupGoal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum GroupStep {
    /// The goal has been reached.
    Done,
    /// Completes a joint configuration that an earlier leader left unfinished.
    Settle,
    /// Adds the node as a learner, so that it receives the log.
    AddLearner,
    /// Nothing was changed, because the node lags too far behind to vote, or has stopped accepting
    /// entries. Try again later.
    AwaitLag {
        /// The number of entries that the node lacks, or `None` if the node is not responding.
        entries: Option<u64>,
    },
    /// Promotes the learner to a voter.
    Promote,
    /// Demotes the voter to a learner.
    Demote,
    /// Transfers leadership to another voter, because the leader must be demoted or removed, or has
    /// already lost its vote.
    MoveLeader {
        /// The new leader's node ID.
        to: u64,
    },
    /// Removes the node from the group.
    Remove,
    /// Updates the node's entry in the group's membership to match its record.
    SetNode,
}

impl fmt::Display for GroupStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => f.write_str("done"),
            Self::Settle => f.write_str("settle"),
            Self::AddLearner => f.write_str("add learner"),
            Self::AwaitLag { entries: None } => f.write_str("await lag, not responding"),
            Self::AwaitLag { entries: Some(n) } => write!(f, "await lag, {n} entries behind"),
            Self::Promote => f.write_str("promote"),
            Self::Demote => f.write_str("demote"),
            Self::MoveLeader { to } => write!(f, "move leader to {to}"),
            Self::Remove => f.write_str("remove"),
            Self::SetNode => f.write_str("set node"),
        }
    }
}

/// The result of one step of a membership change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Changed {
    /// The step that was taken. [`GroupStep::AwaitLag`] means that nothing changed and the caller
    /// should try again.
    pub step: GroupStep,
    /// The current leader's node ID.
    pub leader: u64,
    /// The current voters, sorted by node ID.
    pub voters: Vec<u64>,
    /// The current learners, sorted by node ID.
    pub learners: Vec<u64>,
}

/// The membership and replication progress of a group, as seen by its leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupProgress {
    /// The node ID of the leader that responded.
    pub leader: u64,
    /// The leader's term, as formatted by openraft.
    pub term: String,
    /// The voters, sorted by node ID.
    pub voters: Vec<u64>,
    /// The learners, sorted by node ID.
    pub learners: Vec<u64>,
    /// Whether the group is in a joint configuration, partway through a change of voters.
    pub joint: bool,
    /// The index of the last entry in the leader's log.
    pub last_log_index: Option<u64>,
    /// The number of entries that each member lacks, or `None` if its progress is not known yet.
    pub lag: BTreeMap<u64, Option<u64>>,
    /// For each member, the age of the latest message that the member has acknowledged, or `None`
    /// if the member has acknowledged nothing yet.
    pub since_acked: BTreeMap<u64, Option<Duration>>,
}

/// The result of a successful leadership transfer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Transferred {
    /// The previous leader. Equal to `to` if the target was already the leader.
    pub from: u64,
    /// The new leader.
    pub to: u64,
    /// The time from the start of the transfer until the previous leader learned of the new one.
    pub took: Duration,
}

/// The reason why a leader refused a membership change or a leadership transfer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum GroupRefusal {
    /// The node is the last voter, and a group without voters could never make progress again.
    #[error("node {node} is its last voter")]
    LastVoter {
        /// The ID of the last voter.
        node: u64,
    },
    /// The node is not a voter, so it cannot become the leader.
    #[error("node {node} is not a voter of the group")]
    NotVoter {
        /// The ID of the node that is not a voter.
        node: u64,
    },
    /// The node lags too far behind to become the leader, or is not responding.
    #[error("node {node} {}", describe_lag(entries))]
    Lagging {
        /// The ID of the lagging node.
        node: u64,
        /// The number of entries that the node lacks, or `None` if the node is not responding.
        entries: Option<u64>,
    },
    /// The target of a leadership transfer did not become the leader in time.
    #[error(
        "node {to} did not take leadership within {waited:.1?}{}",
        describe_leader(leader)
    )]
    NotTransferred {
        /// The target's node ID.
        to: u64,
        /// The current leader, if known.
        leader: Option<u64>,
        /// How long the previous leader waited for the transfer.
        waited: Duration,
    },
    /// The node record is invalid.
    #[error("{reason}")]
    InvalidNode {
        /// The reason why the record is invalid.
        reason: String,
    },
    /// The voters have changed since a joint change was planned, so it has to be planned again.
    #[error("its voters have changed")]
    VotersChanged,
    /// The node needs a copy of the state, which does not fit on the leader's disk.
    #[error(
        "the disk of node {leader} needs {} MiB more for a copy of the state; the change continues \
         once it has that space (see docs/runbook/full-disk.md)",
        missing.div_ceil(1 << 20)
    )]
    NoRoomForCopy {
        /// The leader's node ID.
        leader: u64,
        /// The free space that is missing, in bytes.
        missing: u64,
    },
}

fn describe_lag(entries: &Option<u64>) -> String {
    match entries {
        Some(entries) => format!("lacks {entries} entries"),
        None => "is not responding".to_owned(),
    }
}

fn describe_leader(leader: &Option<u64>) -> String {
    match leader {
        Some(leader) => format!("; node {leader} leads"),
        None => "; no leader is known".to_owned(),
    }
}

impl GroupRefusal {
    /// Returns whether the same request may succeed later.
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::Lagging { .. } | Self::NotTransferred { .. } | Self::VotersChanged => true,
            Self::LastVoter { .. }
            | Self::NotVoter { .. }
            | Self::InvalidNode { .. }
            | Self::NoRoomForCopy { .. } => false,
        }
    }
}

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
    pub(crate) const fn of(step: &GroupStep) -> Option<Self> {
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
