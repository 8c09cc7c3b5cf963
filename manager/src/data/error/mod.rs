//! The errors of requests and group operations, organized by what the application should do next.

mod cluster;
mod text;

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use quicraft_transport::{AlreadyRegistered, GroupId, NodeId, TransportHandle};

pub(crate) use self::cluster::THIS_NODE_IS_STALE;
pub use self::cluster::{ClusterError, handshake_advice};
pub(crate) use self::text::cause;
use crate::data::change::GroupRefusal;
use crate::{GroupName, InvalidNode};

/// A node's ID and last known address, for use in errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeAt {
    /// The node's ID.
    pub node: u64,
    /// The node's last known address. `None` for this node, and for a node that was never reached.
    pub address: Option<SocketAddr>,
}

impl NodeAt {
    pub(crate) fn of(transport: &TransportHandle, node: u64) -> Self {
        let address = match NodeId::new(node) {
            Ok(peer) if peer != transport.node_id() => transport.peer(peer).status().address,
            _ => None,
        };
        Self { node, address }
    }
}

impl fmt::Display for NodeAt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address {
            Some(address) => write!(f, "node {} at {address}", self.node),
            None => write!(f, "node {}", self.node),
        }
    }
}

/// An error from a proposal or a read.
///
/// `Display` shows the cause and the remedy. The alternate format `{:#}` shows all that is known.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// No leader served the request before the deadline, and the request had no effect. A read also
    /// fails with this error if the local state machine has not caught up by the deadline.
    #[error(fmt = no_leader)]
    NoLeader {
        /// The group's name.
        group: GroupName,
        /// The node believed to be the leader, if any.
        leader: Option<NodeAt>,
        /// The time spent on all attempts to send the request.
        waited: Duration,
        /// The most likely cause. Any details follow after a semicolon, including the error of the
        /// last attempt.
        last: String,
    },
    /// The group has too many requests in flight, or its leader works but cannot serve the request before
    /// the deadline. The request had no effect.
    #[error(
        "group {group} is overloaded (requests in flight: {limit}); retry at a lower rate, or with \
         a longer timeout"
    )]
    Overloaded {
        /// The group's name.
        group: GroupName,
        /// The number of in-flight requests at which this request was refused.
        limit: usize,
    },
    /// The command exceeds the size limit of a log entry or an RPC. The command had no effect.
    #[error("group {group}: a command of {size} bytes is over the limit of {limit}")]
    TooLarge {
        /// The group's name.
        group: GroupName,
        /// The command's encoded size in bytes.
        size: usize,
        /// The size limit in bytes.
        limit: usize,
    },
    /// The command cannot be encoded, or some node would not decode it to the same value. It had no
    /// effect.
    #[error("group {group}: the command cannot be sent: {reason}")]
    Unsendable {
        /// The group's name.
        group: GroupName,
        /// The encoding error.
        reason: String,
    },
    /// The group or this node is shutting down, or this node was removed from its cluster. The
    /// request had no effect.
    #[error("group {group} is stopped on this node")]
    Stopped {
        /// The group's name.
        group: GroupName,
    },
    /// This node's replica [differs](crate::Comparison::outvoted) from the majority or, while there is
    /// none, from the replica that serves. The request had no effect, and another node can serve it.
    #[error(
        "group {group}: the replica on node {node} differs from the others; use another node, \
         and call rebuild_replica or run `quicraft rebuild {group} {node}`"
    )]
    Outvoted {
        /// The group's name.
        group: GroupName,
        /// This node's ID.
        node: u64,
    },
    /// Most of this node's members [belong to another cluster](crate::health::Reason::OtherCluster).
    /// The request had no effect, and a node of that cluster can serve it.
    #[error(
        "group {group}: most members of node {node} belong to another cluster; use one of them, and \
         call replace_node or run `quicraft replace` there (docs/runbook/not-ready.md)"
    )]
    OtherCluster {
        /// The group's name.
        group: GroupName,
        /// This node's ID.
        node: u64,
    },
    /// **The command may or may not have been applied.** It was sent to a leader, but no response
    /// arrived.
    ///
    /// The response may have been late, lost, too large for a frame, or impossible to encode or
    /// decode. The leader may also have been replaced before it had a result.
    #[error(fmt = unknown)]
    Unknown {
        /// The group's name.
        group: GroupName,
        /// The node that the command was sent to.
        asked: NodeAt,
        /// The reason why there is no response. Any details follow after a semicolon.
        reason: String,
    },
    /// The group has failed on the node that received the request. The command may or may not have
    /// been applied.
    #[error("group {group} has failed on {asked}: {reason}")]
    Failed {
        /// The group's name.
        group: GroupName,
        /// The node that the request was sent to.
        asked: NodeAt,
        /// The cause of the failure.
        reason: String,
    },
}

fn no_leader(
    group: &GroupName,
    leader: &Option<NodeAt>,
    waited: &Duration,
    last: &str,
    f: &mut fmt::Formatter<'_>,
) -> fmt::Result {
    write!(f, "group {group}: no leader served within {waited:.1?}")?;
    if let Some(leader) = leader {
        write!(f, " (leader: {leader})")?;
    }
    if f.alternate() {
        write!(f, ": {last}")
    } else {
        write!(f, ": {}; try again, or run `quicraft status`", cause(last))
    }
}

fn unfinished(
    group: &GroupName,
    node: &u64,
    limit: &Duration,
    last: &str,
    f: &mut fmt::Formatter<'_>,
) -> fmt::Result {
    let last = if f.alternate() { last } else { cause(last) };
    write!(
        f,
        "group {group}: the change of node {node} is unfinished after {limit:.1?}: {last}"
    )
}

fn unknown(
    group: &GroupName,
    asked: &NodeAt,
    reason: &str,
    f: &mut fmt::Formatter<'_>,
) -> fmt::Result {
    write!(
        f,
        "group {group}: it is unknown whether {asked} applied the command"
    )?;
    if f.alternate() {
        write!(f, ": {reason}")
    } else {
        let cause = cause(reason);
        write!(f, ": {cause}; repeat it only if it may be applied twice")
    }
}

impl RequestError {
    /// Returns whether the request had no effect and may succeed later, so that a retry cannot
    /// apply it twice.
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::NoLeader { .. } | Self::Overloaded { .. } => true,
            Self::TooLarge { .. }
            | Self::Unsendable { .. }
            | Self::Stopped { .. }
            | Self::Outvoted { .. }
            | Self::OtherCluster { .. }
            | Self::Unknown { .. }
            | Self::Failed { .. } => false,
        }
    }

    /// Returns whether the command may have been applied despite the error.
    pub const fn is_unknown(&self) -> bool {
        match self {
            Self::Unknown { .. } | Self::Failed { .. } => true,
            Self::NoLeader { .. }
            | Self::Overloaded { .. }
            | Self::TooLarge { .. }
            | Self::Unsendable { .. }
            | Self::Stopped { .. }
            | Self::OtherCluster { .. }
            | Self::Outvoted { .. } => false,
        }
    }
}

/// An error from starting a group.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartGroupError {
    /// The manager already has a group with this name.
    #[error("group {group} already exists on this node")]
    NameTaken {
        /// The group's name.
        group: GroupName,
    },
    /// Another group already has this group ID. The two groups would receive each other's messages.
    #[error("group {group} cannot have ID {id}, which belongs to group {holder}")]
    IdTaken {
        /// The name of the new group.
        group: GroupName,
        /// The requested group ID.
        id: GroupId,
        /// The group that already has the ID.
        holder: GroupName,
    },
    /// Another service in this process is registered under the group ID.
    #[error("group {group} cannot be reached by peers")]
    Registered {
        /// The group's name.
        group: GroupName,
        /// The transport's error.
        #[source]
        source: AlreadyRegistered,
    },
    /// openraft failed to start the group.
    #[error("group {group} failed to start: {reason}")]
    Raft {
        /// The group's name.
        group: GroupName,
        /// openraft's error message.
        reason: String,
    },
    /// The group cannot start until `initialize_cluster` has been called. This node may lack log
    /// entries that it once acknowledged in the group, and only a running cluster can restrict the
    /// node until it has caught up.
    #[error(
        "group {group} cannot start before the cluster, because this node may lack entries that it \
         acknowledged; call initialize_cluster first, and let the group factory open the group"
    )]
    NeedsCluster {
        /// The group's name.
        group: GroupName,
    },
    /// The group's log is empty, although this node has stored entries of the group before. The node
    /// has forgotten its votes, so it must not take part in the group.
    #[error(
        "group {group} cannot start, because this node has lost its log; mount the log's disk, or \
         remove this node from the group and call TransportHandle::forget_log"
    )]
    LostLog {
        /// The group's name.
        group: GroupName,
    },
    /// The manager is being shut down.
    #[error("group {group} cannot start: the manager is shutting down")]
    ShuttingDown {
        /// The group's name.
        group: GroupName,
    },
    /// The Raft type config uses a custom `Membership` or `MembershipEdit` type. openraft 0.10.2
    /// allows this, but the manager can plan membership changes only for majority quorums.
    #[error(
        "group {group} cannot start: the manager does not support a custom membership type; use \
         openraft's default `Membership` and `MembershipEdit`, or run the group on the transport"
    )]
    CustomMembership {
        /// The group's name.
        group: GroupName,
    },
}

/// An error from an administrative operation on a group.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OperationError {
    /// The operation did not finish in time. It continues in the background.
    #[error("group {group}: not done after {limit:.1?}")]
    Timeout {
        /// The group's name.
        group: GroupName,
        /// The time that the operation was given.
        limit: Duration,
    },
    /// The group failed.
    #[error("group {group}: {reason}")]
    Failed {
        /// The group's name.
        group: GroupName,
        /// The cause of the failure.
        reason: String,
    },
    /// There is no such group on this node.
    #[error("group {group} is not on this node")]
    UnknownGroup {
        /// The group's name.
        group: GroupName,
    },
    /// No leader served the request before the deadline. The operation may still have taken effect
    /// if an attempt was interrupted, in which case the `last` field reports the interruption.
    /// Operations on groups are safe to repeat, so you can retry either way.
    #[error(fmt = no_leader)]
    NoLeader {
        /// The group's name.
        group: GroupName,
        /// The node believed to be the leader, if any.
        leader: Option<NodeAt>,
        /// The time spent on all attempts to send the request.
        waited: Duration,
        /// The most likely cause. Any details follow after a semicolon, including the error of the
        /// last attempt.
        last: String,
    },
    /// The group has too many requests in flight.
    #[error("group {group} is overloaded (requests in flight: {limit}); retry at a lower rate")]
    Overloaded {
        /// The group's name.
        group: GroupName,
        /// The maximum number of in-flight requests.
        limit: usize,
    },
    /// The group or this node is being shut down.
    #[error("group {group} is stopped on this node")]
    Stopped {
        /// The group's name.
        group: GroupName,
    },
    /// A node's membership change did not finish in time. Repeat the call to resume it.
    #[error(fmt = unfinished)]
    Unfinished {
        /// The group's name.
        group: GroupName,
        /// The ID of the node being changed.
        node: u64,
        /// The time spent on all attempts to make the change.
        limit: Duration,
        /// The error of the last attempt.
        last: String,
    },
    /// The request cannot be encoded, or is too large to send.
    #[error("group {group}: the request cannot be sent: {reason}")]
    Unsendable {
        /// The group's name.
        group: GroupName,
        /// The reason why the request cannot be sent.
        reason: String,
    },
    /// The group has failed on the node that received the request.
    #[error("group {group} has failed on {asked}: {reason}")]
    FailedThere {
        /// The group's name.
        group: GroupName,
        /// The node that the request was sent to.
        asked: NodeAt,
        /// The cause of the failure.
        reason: String,
    },
    /// The leader refused the request.
    #[error("group {group}: {refusal} (refused by {leader})")]
    Refused {
        /// The group's name.
        group: GroupName,
        /// The leader that refused.
        leader: NodeAt,
        /// The reason for the refusal.
        #[source]
        refusal: GroupRefusal,
    },
    /// A node record is invalid. No request was sent.
    #[error("group {group}: {source}")]
    InvalidNode {
        /// The group's name.
        group: GroupName,
        /// The validation error.
        #[source]
        source: InvalidNode,
    },
}

impl OperationError {
    /// Returns whether a retry may succeed. Every group operation is idempotent, so a retry is
    /// always safe.
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::Timeout { .. }
            | Self::NoLeader { .. }
            | Self::Overloaded { .. }
            | Self::Unfinished { .. } => true,
            Self::Refused { refusal, .. } => refusal.is_retryable(),
            Self::Failed { .. }
            | Self::FailedThere { .. }
            | Self::UnknownGroup { .. }
            | Self::Stopped { .. }
            | Self::Unsendable { .. }
            | Self::InvalidNode { .. } => false,
        }
    }
}

impl From<RequestError> for OperationError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::NoLeader {
                group,
                leader,
                waited,
                last,
            } => Self::NoLeader {
                group,
                leader,
                waited,
                last,
            },
            RequestError::Overloaded { group, limit } => Self::Overloaded { group, limit },
            RequestError::Stopped { group } => Self::Stopped { group },
            RequestError::Outvoted { ref group, .. }
            | RequestError::OtherCluster { ref group, .. } => Self::Failed {
                group: group.clone(),
                reason: error.to_string(),
            },
            RequestError::Unsendable { group, reason } => Self::Unsendable { group, reason },
            RequestError::TooLarge { group, size, limit } => Self::Unsendable {
                group,
                reason: format!("{size} bytes are over the limit of {limit}"),
            },
            // Group operations are idempotent, so an unknown outcome only means that the node did
            // not serve the request.
            RequestError::Unknown {
                group,
                asked,
                reason,
            } => Self::NoLeader {
                group,
                leader: Some(asked),
                waited: Duration::ZERO,
                last: reason,
            },
            RequestError::Failed {
                group,
                asked,
                reason,
            } => Self::FailedThere {
                group,
                asked,
                reason,
            },
        }
    }
}

/// The error type of a [`GroupFactory`](crate::GroupFactory).
pub type FactoryError = Box<dyn std::error::Error + Send + Sync>;

#[cfg(test)]
mod tests {
    use super::*;

    fn group() -> GroupName {
        GroupName::parse("orders/17").unwrap()
    }

    fn errors() -> [RequestError; 7] {
        let asked = NodeAt {
            node: 2,
            address: Some(([10, 0, 0, 2], 4000).into()),
        };
        [
            RequestError::NoLeader {
                group: group(),
                leader: Some(asked),
                waited: Duration::from_secs(5),
                last: "node 2: its lease has run out".to_owned(),
            },
            RequestError::Overloaded {
                group: group(),
                limit: 4_096,
            },
            RequestError::TooLarge {
                group: group(),
                size: 9,
                limit: 8,
            },
            RequestError::Unsendable {
                group: group(),
                reason: "no".to_owned(),
            },
            RequestError::Stopped { group: group() },
            RequestError::Unknown {
                group: group(),
                asked,
                reason: "cut".to_owned(),
            },
            RequestError::Failed {
                group: group(),
                asked,
                reason: "the disk is full".to_owned(),
            },
        ]
    }

    #[test]
    fn request_errors_name_the_group_and_any_node_with_its_address() {
        for error in errors() {
            assert!(error.to_string().contains("orders/17"), "{error}");
        }
        for error in [&errors()[0], &errors()[5], &errors()[6]] {
            assert!(
                error.to_string().contains("node 2 at 10.0.0.2:4000"),
                "{error}"
            );
        }
    }

    fn operation_errors() -> [(OperationError, bool); 12] {
        let leader = NodeAt {
            node: 2,
            address: Some(([10, 0, 0, 2], 4000).into()),
        };
        let refused = |refusal| OperationError::Refused {
            group: group(),
            leader,
            refusal,
        };
        let reason = || "no".to_owned();
        let group = group();
        let limit = Duration::from_secs(1);
        let lagging = GroupRefusal::Lagging {
            node: 3,
            entries: Some(1_001),
        };
        let source = InvalidNode::NoAddress { node: 3 };
        let [
            no_leader,
            overloaded,
            too_large,
            unsendable,
            stopped,
            _,
            failed,
        ] = errors();
        [
            (
                OperationError::Timeout {
                    group: group.clone(),
                    limit,
                },
                true,
            ),
            (
                OperationError::Failed {
                    group: group.clone(),
                    reason: reason(),
                },
                false,
            ),
            (
                OperationError::UnknownGroup {
                    group: group.clone(),
                },
                false,
            ),
            (OperationError::InvalidNode { group, source }, false),
            (refused(lagging), true),
            (refused(GroupRefusal::LastVoter { node: 3 }), false),
            (no_leader.into(), true),
            (overloaded.into(), true),
            (too_large.into(), false),
            (unsendable.into(), false),
            (stopped.into(), false),
            (failed.into(), false),
        ]
    }

    #[test]
    fn operation_errors_name_the_group_and_report_retryability() {
        for (error, again) in operation_errors() {
            assert!(error.to_string().contains("orders/17"), "{error}");
            assert_eq!(error.is_retryable(), again, "{error}");
        }
        let named = operation_errors();
        for (error, _) in named.iter().filter(|(error, _)| {
            matches!(
                error,
                OperationError::Refused { .. }
                    | OperationError::NoLeader { .. }
                    | OperationError::FailedThere { .. }
            )
        }) {
            assert!(
                error.to_string().contains("node 2 at 10.0.0.2:4000"),
                "{error}"
            );
        }
    }

    #[test]
    fn details_appear_only_in_the_alternate_format() {
        let error = RequestError::NoLeader {
            group: group(),
            leader: None,
            waited: Duration::new(10, 1_234_567),
            last: "there is no quorum; node 2: no answer".to_owned(),
        };
        let start = "group orders/17: no leader served within 10.0s: there is no quorum";
        assert_eq!(
            error.to_string(),
            format!("{start}; try again, or run `quicraft status`")
        );
        assert_eq!(format!("{error:#}"), format!("{start}; node 2: no answer"));
    }

    #[test]
    fn unknown_outcome_is_never_retryable() {
        let flags = errors().map(|error| (error.is_retryable(), error.is_unknown()));
        let (again, no, unknown) = ((true, false), (false, false), (false, true));
        assert_eq!(flags, [again, again, no, no, no, unknown, unknown]);
    }
}
