//! The status of a whole cluster, built from the reports of all its nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::report::{Liveness, NodeReport};
use crate::data::health::Vitals;
use crate::data::zones::{Zone, ZonePolicy};
use crate::observation::peers::GroupVerdict;
use crate::{GroupName, GroupRole, NodeStanding};

/// The status of the cluster, as reported by its nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// The cluster ID, or 0 if the cluster is not bootstrapped.
    pub uid: u128,
    /// Every node that was not removed, plus any other node that responded, sorted by ID.
    pub nodes: Vec<NodeView>,
    /// Every group that is in the meta state or on some node, sorted by name.
    pub groups: Vec<GroupView>,
    /// The problems that need an operator's attention. Empty if the cluster is healthy.
    pub problems: Vec<Problem>,
    /// The lowest application release in the cluster, according to the node that built this status.
    /// See [`RaftManager::lowest_release`](crate::RaftManager::lowest_release).
    #[serde(default)]
    pub lowest_release: Option<u64>,
    /// The groups that would not survive the loss of a zone, each with the zones that it depends on.
    /// A voter that does not work now counts as lost too. Empty if no node has a zone.
    #[serde(default)]
    pub at_risk: BTreeMap<GroupName, BTreeSet<Zone>>,
    /// The running nodes that the cluster refuses until they are added, each with its address. This covers the
    /// node that built this status, and the other members in its configuration.
    #[serde(default)]
    pub awaiting_addition: BTreeMap<u64, String>,
}

/// The status of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeView {
    /// The node's ID.
    pub node: u64,
    /// The node's membership state, or `None` if it is not in the cluster.
    pub standing: Option<NodeStanding>,
    /// The addresses at which peers reach the node.
    pub addresses: Vec<String>,
    /// The application's data about the node.
    pub data: String,
    /// The number of groups that the node leads. A group counts only if a majority recently
    /// acknowledged the node as leader.
    pub leads: usize,
    /// The node's own report, or the reason why it did not respond.
    pub reach: Reach,
    /// The node's zone, if it has one.
    #[serde(default)]
    pub zone: Option<Zone>,
    /// The node's readiness, problems, disk and credentials, if it responded.
    #[serde(default)]
    pub vitals: Option<Vitals>,
    /// If the node is unreachable because of a refused handshake, the close code or the problem with
    /// the certificate. `THIS_NODE_IS_STALE` means that the node refuses the reporting node as an
    /// outdated copy.
    #[serde(default)]
    pub refusal: Option<String>,
    /// Whether the node is unreachable because it has shut down gracefully within the last five
    /// minutes.
    #[serde(default)]
    pub is_restarting: bool,
    /// If the node is unreachable because it has stopped by itself, the error that it has named.
    #[serde(default)]
    pub fault: Option<String>,
}

/// The result of requesting a node's report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Reach {
    /// The node responded with this report.
    Reached(Box<NodeReport>),
    /// The node did not respond, for the given reason.
    Unreachable(String),
}

impl Reach {
    /// Returns the node's report, if it responded.
    pub fn report(&self) -> Option<&NodeReport> {
        match self {
            Self::Reached(report) => Some(report),
            Self::Unreachable(_) => None,
        }
    }
}

/// The status of one group across the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupView {
    /// The group's name.
    pub name: GroupName,
    /// The group ID used on the wire.
    pub id: u64,
    /// The node ID of the group's leader, if it has one.
    ///
    /// A node counts as the leader only if it responded to the status request itself, and a
    /// majority recently acknowledged it. If several nodes qualify, the node with the newest term
    /// is chosen.
    pub leader: Option<u64>,
    /// The newest term that any node knows, as formatted by openraft.
    pub term: String,
    /// The index of the last entry in the leader's log.
    pub last_log_index: Option<u64>,
    /// All current and desired members, sorted by node ID.
    pub members: Vec<MemberView>,
    /// Whether every member has its desired role.
    pub settled: bool,
    /// The group's overall health.
    pub health: GroupHealth,
    /// The group's zone policy, or `None` if the cluster does not use zones.
    #[serde(default)]
    pub zone_policy: Option<ZonePolicy>,
    /// The state of the group's voters, which says whether the group is served and which losses it
    /// survives.
    #[serde(default)]
    pub verdict: GroupVerdict,
    /// Whether the application no longer runs the group, which only waits to be deleted.
    #[serde(default)]
    pub is_unused: bool,
}

/// The status of one member of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberView {
    /// The member's node ID.
    pub node: u64,
    /// The member's current role, as reported by the leader. If the group has no leader, the role
    /// comes from the node with the newest term.
    pub role: Option<GroupRole>,
    /// The member's desired role.
    pub goal: Option<GroupRole>,
    /// Whether the member is alive, as reported by the leader. If the group has no leader, the
    /// member counts as alive if it responded to the status request.
    pub liveness: Liveness,
    /// The number of entries in the leader's log that the member is not known to have.
    pub lag_entries: Option<u64>,
    /// The member's replication lag as a duration.
    pub lag: Option<Duration>,
    /// The index of the last applied entry, as reported by the member.
    pub applied_index: Option<u64>,
    /// The error that stopped the member's replica, as reported by the member.
    pub failure: Option<String>,
}

/// The health of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum GroupHealth {
    /// The group has a leader, and no member is dead.
    Healthy,
    /// The group has a leader, but the listed members are dead or have failed.
    Degraded(BTreeSet<u64>),
    /// The group has no leader, but enough voters are alive to elect one.
    Leaderless,
    /// The group cannot elect a leader, because the listed voters are dead or have failed.
    Lost(BTreeSet<u64>),
    /// The group has been created but not bootstrapped yet.
    NotFounded,
}

/// A problem that needs an operator's attention.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Problem {
    /// The affected node, if any.
    pub node: Option<u64>,
    /// The affected group, if any.
    pub group: Option<GroupName>,
    /// A description of the problem.
    pub what: String,
}
