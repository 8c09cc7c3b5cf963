//! The commands that the `meta` group applies, and its replies.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quicraft_transport::internal::Captured;
use quicraft_transport::openraft_010::CodecError;
use serde::{Deserialize, Serialize};

use super::named::NamedCommand;
use super::node_record::{NodeRecord, NodeStanding};
use super::operations::OperationCommand;
use super::release::ReleaseCommand;
use super::replication::ReplicationCommand;
use super::zones::ZoneCommand;
use crate::GroupName;

/// The role of a node in a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum GroupRole {
    /// The node receives the log and votes.
    Voter,
    /// The node receives the log but does not vote.
    Learner,
}

/// The description of a group to create.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[must_use]
pub struct NewGroup {
    /// The group's name.
    pub name: GroupName,
    /// The group ID used on the wire, or `None` to have an ID assigned.
    ///
    /// The assigned ID is one more than the highest ID used so far. If the highest possible ID is
    /// already taken, the lowest unused ID is assigned.
    pub id: Option<u64>,
    /// The group's voters. There must be at least one.
    pub voters: BTreeSet<u64>,
    /// The group's learners, which receive the log but do not vote. The cluster adds its
    /// [read replicas](crate::RaftManager::add_read_replica).
    pub learners: BTreeSet<u64>,
    /// The voter that bootstraps the group and becomes its first leader.
    pub founder: u64,
}

impl NewGroup {
    /// Describes a group with the given voters. The voter with the lowest ID bootstraps it.
    pub fn new(name: GroupName, voters: impl IntoIterator<Item = u64>) -> Self {
        let voters: BTreeSet<_> = voters.into_iter().collect();
        Self {
            name,
            id: None,
            founder: voters.first().copied().unwrap_or_default(),
            voters,
            learners: BTreeSet::new(),
        }
    }

    /// Describes one group for each of `names`, with `replicas` of `nodes` as its voters. The nodes
    /// take turns to vote and to bootstrap, which spreads the replicas and the first leaders.
    pub fn spread(
        names: impl IntoIterator<Item = GroupName>,
        nodes: &[u64],
        replicas: usize,
    ) -> Vec<Self> {
        let mut turns = nodes.iter().copied().cycle();
        let mut led = BTreeMap::<u64, usize>::new();
        let mut groups = Vec::new();
        for name in names {
            let group = Self::new(name, turns.by_ref().take(replicas.min(nodes.len())));
            // Choose the voter that leads the fewest groups so far. One without an entry sorts first.
            let founder = group
                .voters
                .iter()
                .copied()
                .min_by_key(|node| led.get(node))
                .unwrap_or_default();
            *led.entry(founder).or_default() += 1;
            groups.push(group.bootstrapped_by(founder));
        }
        groups
    }

    /// Sets the group ID instead of having one assigned.
    pub const fn numbered(mut self, id: u64) -> Self {
        self.id = Some(id);
        self
    }

    /// Sets the voter that bootstraps the group.
    pub const fn bootstrapped_by(mut self, node: u64) -> Self {
        self.founder = node;
        self
    }
}

/// The groups that an operation applies to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum GroupSelection {
    /// Every group.
    All,
    /// Only the named groups.
    ///
    /// A joining node is always added to the `meta` group too. All other operations apply to the
    /// `meta` group only if it is named.
    Some(BTreeSet<GroupName>),
}

impl GroupSelection {
    /// Returns whether `group` is selected.
    pub fn has(&self, group: &GroupName) -> bool {
        match self {
            Self::All => true,
            Self::Some(groups) => groups.contains(group),
        }
    }
}

/// A change to the cluster state. Every command is idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MetaCommand {
    /// Bootstraps the cluster with its ID, its first member, the nodes that will join, and its
    /// groups, starting with the `meta` group itself.
    Found {
        /// The cluster ID, chosen randomly by the bootstrap node. Never 0.
        #[serde(with = "crate::data::wide_id")]
        uid: u128,
        /// The bootstrap node, which is the first member.
        founder: NodeRecord,
        /// The nodes that will join.
        joining: Vec<NodeRecord>,
        /// The `meta` group itself.
        meta: NewGroup,
        /// All other groups.
        groups: Vec<NewGroup>,
    },
    /// Registers a node, which records that the node has stored the cluster ID. From then on, if
    /// the node has an empty disk, it is assumed to have lost its data.
    Seat {
        /// The node's ID.
        node: u64,
    },
    /// Admits a node and assigns it to groups.
    Join {
        /// The node's record.
        record: NodeRecord,
        /// The groups to assign the node to.
        groups: GroupSelection,
        /// The node's role in those groups.
        role: GroupRole,
    },
    /// Records that a node has joined all of its groups.
    Joined {
        /// The node's ID.
        node: u64,
    },
    /// Unassigns a node from all groups and marks it as leaving.
    Leave {
        /// The node's ID.
        node: u64,
    },
    /// Records that a node has left all groups and may never rejoin.
    Left {
        /// The node's ID.
        node: u64,
    },
    /// Changes a node's addresses.
    Move {
        /// The node's ID.
        node: u64,
        /// The new addresses.
        addresses: Vec<String>,
    },
    /// Sets or removes a node's role in some groups.
    Place {
        /// The node's ID.
        node: u64,
        /// The groups to change.
        groups: GroupSelection,
        /// The desired role, or `None` to remove the node from the groups.
        role: Option<GroupRole>,
    },
    /// Creates a group.
    CreateGroup(NewGroup),
    /// Records that a group has been bootstrapped.
    GroupFounded {
        /// The group's name.
        group: GroupName,
        /// The group ID, so that a later group with the same name is not affected.
        id: u64,
    },
    /// Makes another voter the group's bootstrap node, because the original one never registered.
    NewFounder {
        /// The group's name.
        group: GroupName,
        /// The group ID.
        id: u64,
        /// The new bootstrap node.
        founder: u64,
    },
    /// Deletes a group.
    RemoveGroup {
        /// The group's name.
        group: GroupName,
        /// The group ID, so that a later group with the same name is not affected.
        id: u64,
    },
    /// Changes the cluster's zones. Propose it only through
    /// [`RaftManager::set_zone`](crate::RaftManager::set_zone) and the related calls.
    Zones(ZoneCommand),
    /// Replaces the whole cluster state. Only a [restore or recovery](crate::recovery) writes this
    /// command, on a stopped node, and it is never sent to a peer.
    Reset(Box<super::MetaState>),
    /// Switches the application's release, or holds the switch back. Propose it only through
    /// [`RaftManager::activate_release`](crate::RaftManager::activate_release) and the related
    /// calls, which check the versions.
    Release(ReleaseCommand),
    /// Sets a replication factor, or moves replicas. Propose it only through
    /// [`RaftManager::set_replication`](crate::RaftManager::set_replication) and the related calls.
    Replication(ReplicationCommand),
    /// Records that every node uses this protocol version or a later one. It locks the others out,
    /// so propose it only through
    /// [`RaftManager::activate_release`](crate::RaftManager::activate_release), which checks the
    /// versions.
    Protocol(u16),
    /// Begins, advances or ends an [operation](crate::operations). It is proposed only after
    /// [`MetaCommand::Protocol`].
    Operation(OperationCommand),
    /// Takes a step in the creation of a named shard. Only the `quicraft` crate proposes it, and only
    /// once the cluster has switched to a protocol that has named shards.
    #[doc(hidden)]
    Named(NamedCommand),
}

/// These functions are for the `quicraft` crate. They are not generic, so the serde code is
/// compiled in this crate, which already has it for most parts of a command.
#[doc(hidden)]
impl MetaCommand {
    pub fn to_captured(&self, is_human_readable: bool) -> Result<Captured, CodecError> {
        Captured::of(self, is_human_readable)
    }

    pub fn from_captured(value: &Captured) -> Result<Self, CodecError> {
        value.decode()
    }
}

/// Formats a short summary of the command. openraft requires `Display` for the command type of a
/// type config.
impl fmt::Display for MetaCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Found { founder, .. } => write!(f, "bootstrap cluster by node {}", founder.node),
            Self::Seat { node } => write!(f, "register node {node}"),
            Self::Join { record, .. } => write!(f, "join node {}", record.node),
            Self::Joined { node } => write!(f, "joined node {node}"),
            Self::Leave { node } => write!(f, "leave node {node}"),
            Self::Left { node } => write!(f, "left node {node}"),
            Self::Move { node, .. } => write!(f, "move node {node}"),
            Self::Place { node, .. } => write!(f, "place node {node}"),
            Self::CreateGroup(group) => write!(f, "create group {}", group.name),
            Self::GroupFounded { group, .. } => write!(f, "bootstrapped group {group}"),
            Self::NewFounder { group, founder, .. } => {
                write!(f, "bootstrap group {group} by node {founder}")
            }
            Self::RemoveGroup { group, .. } => write!(f, "remove group {group}"),
            Self::Zones(_) => f.write_str("change zones"),
            Self::Reset(state) => write!(f, "reset to cluster {:032x}", state.uid),
            Self::Release(command) => write!(f, "change the release: {command:?}"),
            Self::Replication(_) => f.write_str("change the replication"),
            Self::Protocol(version) => write!(f, "switch to protocol version {version}"),
            Self::Operation(_) => f.write_str("change an operation"),
            Self::Named(_) => f.write_str("create a named shard"),
        }
    }
}

/// The result of applying a [`MetaCommand`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MetaReply {
    /// The change is in effect, whether this command or an earlier one made it.
    ///
    /// A state machine that uses `MetaReply` as its response type also returns this value for
    /// entries that openraft writes itself, such as membership changes.
    #[default]
    Done,
    /// The command was refused, and nothing was changed.
    Refused(MetaRefusal),
}

/// The reason why a change to the cluster was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum MetaRefusal {
    /// The cluster was already bootstrapped with a different ID.
    #[error("the cluster is already bootstrapped; its ID is {uid:032x}")]
    Founded {
        /// The existing cluster ID.
        #[serde(with = "crate::data::wide_id")]
        uid: u128,
    },
    /// The cluster has not been bootstrapped yet.
    #[error("the cluster is not bootstrapped yet")]
    NotFounded,
    /// A node or group description is invalid, for the given reason.
    #[error("{0}")]
    Invalid(String),
    /// The node is not in the cluster.
    #[error("node {node} is not a member of the cluster")]
    UnknownNode {
        /// The node's ID.
        node: u64,
    },
    /// The node's membership state does not allow the change.
    #[error("node {node} is {standing}{}", advice(*standing))]
    Standing {
        /// The node's ID.
        node: u64,
        /// The node's membership state.
        standing: NodeStanding,
    },
    /// Another node already has the address.
    #[error("node {node} cannot have the address {address}, which node {holder} has")]
    AddressTaken {
        /// The node that requested the address.
        node: u64,
        /// The conflicting address.
        address: String,
        /// The node that has the address.
        holder: u64,
    },
    /// The node is already in the cluster with different addresses.
    #[error("node {node} is in the cluster with other addresses ({known}); use change_address")]
    OtherAddress {
        /// The node's ID.
        node: u64,
        /// The node's recorded addresses, separated by commas.
        known: String,
    },
    /// The group does not exist.
    #[error("there is no group {group}")]
    UnknownGroup {
        /// The group's name.
        group: GroupName,
    },
    /// A group with this name already exists, with different members or a different ID.
    #[error("group {group} already exists with a different ID or different members")]
    GroupExists {
        /// The group's name.
        group: GroupName,
    },
    /// The group ID belongs, or once belonged, to another group.
    #[error("group {group} cannot have ID {id}: that ID has been used before")]
    NumberTaken {
        /// The name of the new group.
        group: GroupName,
        /// The requested group ID.
        id: u64,
    },
    /// A group would be left without a voter.
    #[error("node {node} is the last voter of group {group}")]
    LastVoter {
        /// The group's name.
        group: GroupName,
        /// The group's only voter.
        node: u64,
    },
    /// The node cannot be removed or demoted yet, because it is responsible for bootstrapping the
    /// group. It has registered with the cluster, so it may already have initialized the group on
    /// its own disk.
    #[error("node {node} has yet to bootstrap group {group}; wait for it, or delete the group")]
    Unfounded {
        /// The group's name.
        group: GroupName,
        /// The bootstrap node's ID.
        node: u64,
    },
    /// The group's bootstrap node cannot be replaced. Either the original node has registered with
    /// the cluster, or the proposed replacement is not a registered voter.
    #[error(
        "node {node} cannot bootstrap group {group}: it is not a registered voter, or the original \
         bootstrap node has registered"
    )]
    Founder {
        /// The group's name.
        group: GroupName,
        /// The proposed bootstrap node.
        node: u64,
    },
    /// The change would remove a node from the `meta` group or delete that group. The `meta` group
    /// must always exist and include every node.
    #[error(
        "group {group} holds the cluster state: it must include every node and cannot be deleted"
    )]
    Meta {
        /// The meta group's name.
        group: GroupName,
    },
}

const fn advice(standing: NodeStanding) -> &'static str {
    match standing {
        NodeStanding::Removed => "; IDs are not reused, so give the node a new one",
        NodeStanding::Leaving => "; wait until it has left",
        NodeStanding::Joining => "; wait until it has joined",
        NodeStanding::Member => "",
    }
}
