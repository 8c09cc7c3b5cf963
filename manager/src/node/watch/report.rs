//! The report that a node sends about itself in response to a status request.

use std::collections::BTreeMap;
use std::time::Duration;

use quicraft_transport::{LinkState, LinkStatus};
use serde::{Deserialize, Serialize};

use super::formation::FormationStage;
use super::host::HostFacts;
use crate::raft_config::TimingWarning;
use crate::{GroupStatus, NodeStanding};

/// The liveness of a node, as seen by another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Liveness {
    /// The node has acknowledged a message within the election timeout.
    Alive,
    /// The node has acknowledged nothing for longer than the election timeout.
    Dead,
    /// The node may be alive or dead. Either no leader reported on the node or the group sends no
    /// heartbeats.
    Unknown,
}

/// A voter or learner, as seen by its group's leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FollowerReport {
    /// The follower's node ID.
    pub node: u64,
    /// The follower's liveness. This is accurate for idle groups too, because heartbeats are
    /// acknowledged.
    pub liveness: Liveness,
    /// The index of the last entry that the follower is known to have.
    pub matched: Option<u64>,
    /// The number of entries in the leader's log that the follower is not known to have, or `None`
    /// if it has not acknowledged anything to this leader. Entries that the leader is collecting for
    /// the follower's next batch do not count.
    pub lag_entries: Option<u64>,
    /// The age of the oldest entry that the follower is not known to have, or zero if the follower
    /// is up to date.
    ///
    /// The precision is
    /// [`RaftManagerConfig::watch_interval`](crate::RaftManagerConfig::watch_interval). For a dead
    /// follower, the value is at least the time since the follower last responded.
    pub lag: Duration,
    /// The time since the leader sent the latest message that the follower has acknowledged, or
    /// `None` if the follower has not acknowledged anything to this leader.
    pub since_acked: Option<Duration>,
}

/// The state of one group on the reporting node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupReport {
    /// The group's status on that node.
    pub status: GroupStatus,
    /// The term as a number, if the group's type config uses numeric terms.
    pub term: Option<u64>,
    /// The group's maximum election timeout.
    ///
    /// A follower that is silent for longer than this counts as dead. A leader that no majority has
    /// acknowledged for this long no longer counts as the leader.
    pub dead_after: Duration,
    /// All other voters and learners, sorted by node ID. Only set on the leader.
    pub followers: Option<Vec<FollowerReport>>,
}

impl GroupReport {
    /// Returns whether the reporting node leads the group and was recently acknowledged by a
    /// majority.
    pub fn leads(&self) -> bool {
        self.status.failure.is_none()
            && self.followers.is_some()
            && self
                .status
                .since_quorum
                .is_some_and(|since| since <= self.dead_after)
    }
}

/// The state of the reporting node's link to a peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum LinkStanding {
    /// There is no link, and none is needed.
    Idle,
    /// The link is established.
    Up,
    /// The node is making its first connection attempt since it last had a link to the peer.
    Dialling,
    /// There is no link, for the given reason.
    Down(String),
    /// The peer refused the connection with a fatal error, so the node is waiting before it dials
    /// again. The string gives the reason.
    Parked(String),
    /// A state that this version does not know.
    Other,
}

impl From<&LinkState> for LinkStanding {
    fn from(state: &LinkState) -> Self {
        match state {
            LinkState::Idle => Self::Idle,
            LinkState::Up => Self::Up,
            LinkState::Dialling => Self::Dialling,
            LinkState::Down(why) => Self::Down(why.clone()),
            LinkState::Parked(why) => Self::Parked(why.clone()),
            _ => Self::Other,
        }
    }
}

/// The status of the link to one peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LinkReport {
    /// The peer's node ID.
    pub peer: u64,
    /// The link's state.
    pub standing: LinkStanding,
    /// How long the link has been in that state.
    pub since: Duration,
    /// The peer's address on the current link, or the address that was last dialled.
    pub address: Option<String>,
    /// The smoothed round-trip time.
    pub round_trip: Option<Duration>,
    /// The reason why the last connection closed, and the time since it closed.
    pub last_close: Option<(String, Duration)>,
}

impl LinkReport {
    pub(super) fn of(status: &LinkStatus) -> Self {
        Self {
            peer: status.peer.get(),
            standing: LinkStanding::from(&status.state),
            since: status.since,
            address: status.address.map(|address| address.to_string()),
            round_trip: status.rtt,
            last_close: status
                .last_close
                .as_ref()
                .map(|close| (close.reason.clone(), close.at.elapsed())),
        }
    }
}

/// A node's report about its machine, its groups and its links.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeReport {
    /// The node's ID.
    pub node: u64,
    /// The node's cluster ID, or 0 if it does not know one yet.
    pub uid: u128,
    /// A random value that is chosen each time the node starts.
    pub boot: u128,
    /// The node's membership state, according to the node's own copy of the cluster state.
    pub standing: Option<NodeStanding>,
    /// The stage of cluster formation, as seen by the node.
    pub formation: FormationStage,
    /// The nodes and groups that are not ready, each with the reason.
    pub pending: BTreeMap<String, String>,
    /// The machine that the node runs on.
    pub host: HostFacts,
    /// The node's groups, sorted by name.
    pub groups: Vec<GroupReport>,
    /// The node's links, sorted by peer ID.
    pub links: Vec<LinkReport>,
    /// Warnings for voters whose round-trip time is too long for the groups' timeouts, sorted by
    /// peer ID.
    pub timing: Vec<TimingWarning>,
}
