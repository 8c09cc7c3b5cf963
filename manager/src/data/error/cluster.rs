//! The errors of cluster operations, organized by what the application should do next.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use quicraft_transport::AlreadyRegistered;

use super::text::HandshakeFailure;
use crate::data::meta::operations::Outcome;
use crate::data::meta::{InvalidNode, NodeStanding};
use crate::{GroupName, InvalidGroupName, MetaRefusal, OperationError, RequestError};

/// An error from starting or changing a cluster.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClusterError {
    /// The cluster was not started on this node: call `initialize_cluster` first. A manager that
    /// has been shut down also returns this error.
    #[error("no cluster was started on this node; call initialize_cluster first")]
    NotStarted,
    /// A node record is invalid.
    #[error(transparent)]
    Node(#[from] InvalidNode),
    /// A group name is invalid.
    #[error(transparent)]
    Name(#[from] InvalidGroupName),
    /// This node is not among the configured members.
    #[error("node {node} is not among the configured members {members:?}; add it to the list")]
    NotConfigured {
        /// This node's ID.
        node: u64,
        /// The IDs of the configured members.
        members: BTreeSet<u64>,
    },
    /// A member is listed twice, or this node's configured ID does not match its certificate.
    #[error("node {node} is configured twice, or does not match the certificate's node ID ({own})")]
    Misconfigured {
        /// The offending node ID.
        node: u64,
        /// The node ID in this node's certificate.
        own: u64,
    },
    /// This node's member list has only the node itself, but its cluster has another node, or was
    /// asked to add one. Nothing was changed.
    ///
    /// With such a list, the node would bootstrap a second cluster if it ever started without its
    /// data, and the writes to that cluster would be lost.
    #[error(
        "node {node} lists only itself as a member, so it cannot be in a cluster with node {other}; \
         add node {other} to the member list of node {node}, and restart node {node}"
    )]
    ListsOnlyItself {
        /// This node's ID.
        node: u64,
        /// The ID of the other node.
        other: u64,
    },
    /// The cluster expects this node to have data, but the node's disk is empty.
    ///
    /// If the directory is merely wrong or not mounted, correct that and start the node again. Otherwise
    /// the node has lost its votes and log entries, so it must never vote or lead under this ID
    /// again. Give the node a new ID and a different port, and call `replace_node(old, new)` on a
    /// cluster member.
    #[error(
        "node {node} does not have the data of the cluster that lists it; is its data directory the \
         right one, and is its volume mounted? If it has lost its disk, \
         start it with a new ID and a different port, and call replace_node({node}, new) or run \
         `quicraft replace` on a member"
    )]
    LostIdentity {
        /// This node's ID.
        node: u64,
        /// The cluster ID.
        uid: u128,
    },
    /// This node was removed, or is being removed.
    #[error("node {node} is {standing}; IDs are not reused, so it needs a new ID to rejoin")]
    Gone {
        /// This node's ID.
        node: u64,
        /// The node's membership state.
        standing: NodeStanding,
    },
    /// A configured peer belongs to a different cluster than this node.
    #[error("peer {peer} belongs to cluster {theirs:032x}, and this node to {ours:032x}")]
    OtherCluster {
        /// The peer's node ID.
        peer: u64,
        /// The peer's cluster ID.
        theirs: u128,
        /// This node's cluster ID.
        ours: u128,
    },
    /// A configured peer has a different member list, so the two nodes could bootstrap separate
    /// clusters.
    #[error("peer {peer} is configured with the members {theirs:?}, this node with {ours:?}")]
    OtherMembers {
        /// The peer's node ID.
        peer: u64,
        /// The peer's member list.
        theirs: BTreeSet<u64>,
        /// This node's member list.
        ours: BTreeSet<u64>,
    },
    /// The cluster is not formed yet.
    #[error("the cluster is not formed after {waited:.1?}: {}", list(pending))]
    NotFormed {
        /// How long the call waited.
        waited: Duration,
        /// The nodes and groups that are not ready, each with the reason.
        pending: BTreeMap<String, String>,
    },
    /// The meta group refused the change. Nothing was changed.
    #[error(transparent)]
    Refused(#[from] MetaRefusal),
    /// The meta group did not confirm the change, which may still have been recorded. It is safe to
    /// retry.
    #[error("the meta group has not confirmed the request")]
    Meta(#[source] RequestError),
    /// Some groups did not complete the change in time. Repeat the call to resume it.
    #[error(fmt = unfinished_groups)]
    Groups {
        /// The ID of the node being changed.
        node: u64,
        /// The number of groups that the change affects.
        total: usize,
        /// The unfinished groups, each with its error.
        failed: BTreeMap<GroupName, OperationError>,
    },
    /// The node being added did not register with the cluster in time, because it is not running or
    /// cannot reach the cluster. Fix the cause and repeat the call.
    #[error(
        "node {node} has not registered within {waited:.1?}; start it, check that it can reach the \
         members (one with a loopback address listens only there), and try again"
    )]
    NotSeated {
        /// The ID of the node being added.
        node: u64,
        /// How long the call waited.
        waited: Duration,
    },
    /// The node being added is running, but cannot establish a link. The addition continues once the
    /// cause is fixed.
    #[error(
        "node {node} cannot join, because its handshake fails with {code}; {}",
        handshake_advice(code)
    )]
    CannotJoin {
        /// The ID of the node being added.
        node: u64,
        /// The label of the close code, or of the problem with a certificate.
        code: &'static str,
    },
    /// The change was recorded, but this node did not apply it in time and cannot continue. Repeat
    /// the call on this or another node.
    #[error(
        "node {node} has not applied entry {index} of the meta group within {waited:.1?}; call it again"
    )]
    NotApplied {
        /// This node's ID.
        node: u64,
        /// The index of the entry that records the change.
        index: u64,
        /// How long the call waited.
        waited: Duration,
    },
    /// The application's group factory failed.
    #[error("cannot open, bootstrap or delete group {group} on node {node}: {reason}")]
    Factory {
        /// The node on which the factory failed.
        node: u64,
        /// The group's name.
        group: GroupName,
        /// The factory's error message.
        reason: String,
    },
    /// The meta group failed to start.
    #[error("the meta group failed to start: {0}")]
    MetaGroup(String),
    /// The cluster ID could not be stored.
    #[error("cannot store the cluster ID on this node: {0}")]
    Uid(String),
    /// This node could not read or write the file that lists its stored groups and the groups that
    /// it has left.
    #[error("cannot read or write the list of groups that this node stores and has left: {0}")]
    GroupNotes(String),
    /// Another service in this process is registered under the manager's reserved group ID.
    #[error("the manager's control service is already registered on this transport")]
    Registered(#[from] AlreadyRegistered),
    /// A node runs an older release of the application than the
    /// [active](crate::RaftManager::active_release) one, so it can neither start nor join.
    #[error(
        "node {node} runs release {release}, but the cluster has switched to release {active} and \
         cannot go back; start the node with release {active} or a later one"
    )]
    ReleaseTooOld {
        /// The node's ID.
        node: u64,
        /// The release that the node runs.
        release: u64,
        /// The active release.
        active: u64,
    },
    /// A node is down, has not been upgraded or cannot run its replicas, so the active release cannot
    /// be changed or held, or that node cannot join or start. Nothing was changed.
    #[error("node {node} is not ready for a release switch: {reason}")]
    NotUpgraded {
        /// The node's ID.
        node: u64,
        /// The cause, and the remedy.
        reason: String,
    },
    /// A family was not created or deleted, because that contradicts what a node
    /// [declares](crate::GroupFactory::families), or may declare. Nothing was changed.
    #[error("node {node} is not ready for a change of the shards {family:?}: {reason}")]
    OtherDeclaration {
        /// The node's ID.
        node: u64,
        /// The family's name.
        family: String,
        /// The cause, and the remedy.
        reason: String,
    },
    /// A replica could not be [rebuilt](crate::RaftManager::rebuild_replica).
    #[error("cannot rebuild the replica of group {group} on node {node}: {reason}")]
    NotRebuilt {
        /// The node that has the replica.
        node: u64,
        /// The group's name.
        group: GroupName,
        /// The cause, and the remedy.
        reason: String,
    },
    /// A [repair](crate::RaftManager::repair) was refused. Nothing was changed.
    #[error("cannot repair the cluster: {reason}")]
    NotRepaired {
        /// The cause, and the remedy.
        reason: String,
    },
    /// The [plan](crate::RaftManager::plan_repair) of a repair needs a backup that is still being
    /// verified. That continues in the background, so repeat the call. Nothing was changed.
    #[error("the plan is not ready yet: {progress}")]
    ReadingBackup {
        /// How far the backup has been read.
        progress: String,
    },
    /// A [repair](crate::RaftManager::repair) has not finished in time. It continues in the
    /// background.
    #[error("the repair has not finished yet: {progress}")]
    RepairUnfinished {
        /// The step that the repair waits for.
        progress: String,
    },
    /// The manager is being shut down.
    #[error("the manager is shutting down")]
    ShuttingDown,
    /// A [restore or recovery](crate::recovery) of this node was interrupted.
    #[error("the restore or recovery of node {node} was interrupted; run the same command again")]
    RecoveryUnfinished {
        /// This node's ID.
        node: u64,
    },
    /// A node that is being removed still has replicas that have to move to other nodes first. They
    /// keep moving in the background.
    #[error(
        "node {node} still has {remaining} replicas to move{}; call it again, and if the number \
         does not fall, start or remove the nodes that are down or have not finished joining, and \
         check that the others have room",
        including(group.as_ref())
    )]
    NotEvacuated {
        /// The ID of the node that is being removed.
        node: u64,
        /// The number of replicas that have not moved yet.
        remaining: usize,
        /// The first group that has such a replica.
        group: Option<GroupName>,
    },
    /// The [operation](crate::operations) that the call waited for was cancelled, or has failed on
    /// another node.
    #[error("operation {id} {outcome}")]
    Aborted {
        /// The operation's ID.
        id: u64,
        /// The way in which the operation has ended.
        outcome: Outcome,
    },
    /// No [operation](crate::operations) with this ID is in progress.
    #[error("no operation with the ID {id} is in progress")]
    UnknownOperation {
        /// The requested ID.
        id: u64,
    },
    /// A node was not drained, because stopping it would cost some groups their majority.
    #[error(
        "stopping node {node} would leave {} without a majority; first start or repair the other \
         voters, restore their links and lost files, free their disks and wait for other operations, or \
         force the drain",
        one_or_more_groups(*count, group)
    )]
    Indispensable {
        /// The node's ID.
        node: u64,
        /// The number of groups that depend on the node.
        count: usize,
        /// The first of those groups.
        group: GroupName,
    },
    /// No group was created, because one of them would have had no majority.
    #[error(
        "the new groups would have no majority, because the nodes {nodes:?} are unavailable; start \
         or remove those nodes first, or wait until they have joined"
    )]
    NoMajority {
        /// The IDs of the unavailable nodes.
        nodes: Vec<u64>,
    },
    /// A named shard has not been created in time.
    #[error("node {node} cannot create a shard in {set:?}: {reason}")]
    NotCreated {
        /// The node that was asked.
        node: u64,
        /// The name of the set of shards.
        set: String,
        /// The cause and its remedy.
        reason: String,
    },
}

/// The label under which a status reports that a peer refuses this node with `STALE_INCARNATION`. That
/// code's own label means that the peer is the outdated node.
pub(crate) const THIS_NODE_IS_STALE: &str = "THIS_NODE_IS_STALE";

/// Returns the remedy for a handshake that was refused with the label `code`.
pub fn handshake_advice(code: &str) -> &'static str {
    match HandshakeFailure::from_label(code) {
        HandshakeFailure::WrongCluster => {
            "it belongs to another cluster, so check its address, or empty its data directory and \
             list some existing members"
        }
        HandshakeFailure::VersionMismatch => {
            "upgrade Quicraft on the node that runs the older version, or on all nodes together if \
             that is older than 0.1.6; no node can go back to a version from before the cluster's last \
             protocol switch (docs/upgrading.md)"
        }
        HandshakeFailure::NotMember => {
            "one of the nodes does not know the other, so check their member lists"
        }
        HandshakeFailure::Revoked => {
            "issue a new certificate for the node whose certificate is revoked, unless that node \
             should stay out of the cluster"
        }
        HandshakeFailure::BadCertificate => {
            "check that both nodes have valid certificates from the same CA, and correct clocks"
        }
        HandshakeFailure::OtherCode => {
            "read the logs of both nodes, and look up the code in docs/close-codes.md"
        }
    }
}

fn including(group: Option<&GroupName>) -> String {
    match group {
        Some(group) => format!(", including group {group}"),
        None => String::new(),
    }
}

fn one_or_more_groups(count: usize, first: &GroupName) -> String {
    if count == 1 {
        format!("group {first}")
    } else {
        format!("{count} groups, including {first},")
    }
}

fn list(pending: &BTreeMap<String, String>) -> String {
    let clauses: Vec<_> = pending
        .iter()
        .map(|(subject, reason)| format!("{subject}: {reason}"))
        .collect();
    clauses.join("; ")
}

fn unfinished_groups(
    node: &u64,
    total: &usize,
    failed: &BTreeMap<GroupName, OperationError>,
    f: &mut fmt::Formatter<'_>,
) -> fmt::Result {
    write!(
        f,
        "node {node} is not done in {} of {total} groups",
        failed.len()
    )?;
    if let Some(first) = failed.values().next() {
        f.write_str(" (")?;
        fmt::Display::fmt(first, f)?;
        f.write_str(")")?;
    }
    f.write_str("; call it again, or see `quicraft operations`")
}

impl ClusterError {
    /// Returns whether the same call may succeed later without other intervention. Every cluster
    /// change is safe to repeat.
    pub const fn is_retryable(&self) -> bool {
        matches!(
            self,
            Self::NotFormed { .. }
                | Self::Meta(_)
                | Self::Groups { .. }
                | Self::NotSeated { .. }
                | Self::NotCreated { .. }
                | Self::CannotJoin { .. }
                | Self::ReadingBackup { .. }
                | Self::NotEvacuated { .. }
                | Self::RepairUnfinished { .. }
                | Self::NotApplied { .. }
                | Self::Factory { .. }
        )
    }
}
