//! The status of a group on this node, and the more detailed samples that the watcher takes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quicraft_transport::GroupId;
use serde::{Deserialize, Serialize};

use crate::GroupName;

/// The status of a group on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupStatus {
    /// The group's name.
    pub name: GroupName,
    /// The group ID used on the wire.
    #[serde(with = "number")]
    pub id: GroupId,
    /// The error that stopped the group, if it has failed.
    pub failure: Option<String>,
    /// The current term, as formatted by openraft.
    pub term: String,
    /// The leader's node ID, if this node knows it.
    pub leader: Option<u64>,
    /// The voters, sorted by node ID.
    pub voters: Vec<u64>,
    /// The learners, sorted by node ID.
    pub learners: Vec<u64>,
    /// The index of the last log entry.
    pub last_log_index: Option<u64>,
    /// The index of the last applied entry.
    pub applied_index: Option<u64>,
    /// The index of the last entry in the latest snapshot.
    pub snapshot_index: Option<u64>,
    /// The time since a quorum last acknowledged this node as leader. Only set on the leader.
    pub since_quorum: Option<Duration>,
}

/// The state of a local group at one point in time.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct GroupSample {
    /// The group's status.
    pub status: GroupStatus,
    /// The sets of voters, each of which needs a majority. There are two during a membership change.
    pub voter_sets: Vec<BTreeSet<u64>>,
    /// The index of the entry that set the voters and learners. They take effect before that entry
    /// is committed, so a new leader may revert them.
    pub membership_index: Option<u64>,
    /// The term as a number, if the group's type config uses numeric terms.
    pub term: Option<u64>,
    /// The index of the last entry that this node knows to be committed.
    pub committed: Option<u64>,
    /// Whether the group is shutting down, in which case a stopped Raft is not a failure.
    pub closing: bool,
    /// The group's openraft config.
    pub config: Arc<openraft::Config>,
    /// Whether the group has a working leader, which means that this node leads and reaches a
    /// quorum, or that its leader is known to be alive. Only set with
    /// [adaptive timing](crate::Timing::Adaptive).
    pub has_leader: Option<bool>,
    /// Whether this node leads the group and has stopped its heartbeats, because the group is idle.
    pub asleep: bool,
    /// Whether this node has seen no proposal or read for the group since it opened the group. Only
    /// set with [adaptive timing](crate::Timing::Adaptive).
    pub unused: bool,
    /// How long a follower may be silent before it counts as dead.
    pub dead_after: Duration,
    /// All other voters and learners, sorted by node ID. Only set on the leader.
    pub followers: Option<Vec<FollowerSample>>,
}

impl GroupSample {
    /// Returns whether this node leads a sleeping group in which every follower has the whole log.
    pub(crate) fn is_leader_at_rest(&self) -> bool {
        let mut followers = self.followers.iter().flatten();
        self.asleep
            && self.has_leader == Some(true)
            && followers.all(|follower| follower.matched == self.status.last_log_index)
    }

    /// Returns whether `me`, which took the sample, is a member that has a working leader and has
    /// nothing left to replicate or apply.
    pub(crate) fn is_at_rest(&self, me: u64) -> bool {
        let status = &self.status;
        let is_member = status.voters.contains(&me) || status.learners.contains(&me);
        let is_led = match self.followers {
            Some(_) => self.is_leader_at_rest(),
            None => self.has_leader == Some(true),
        };
        let has_applied_all = status.applied_index == status.last_log_index;
        is_member && is_led && has_applied_all && status.failure.is_none()
    }
}

/// A voter or learner, as seen by its group's leader.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FollowerSample {
    /// The follower's node ID.
    pub node: u64,
    /// The index of the last entry of the leader's log that the follower is known to have.
    pub matched: Option<u64>,
    /// The time since the leader sent the latest message that the follower has acknowledged, or
    /// `None` if the follower has not acknowledged anything to this leader.
    pub since_acked: Option<Duration>,
    /// The index of the last entry that the follower should have. This is the end of the leader's
    /// log, except while the leader collects entries for a follower that its majority does not need.
    pub expected: Option<u64>,
}

/// Serializes a group ID as a plain integer.
mod number {
    use quicraft_transport::GroupId;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(id: &GroupId, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_u64(id.get())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<GroupId, D::Error> {
        u64::deserialize(from).map(GroupId::new)
    }
}

#[cfg(test)]
impl GroupSample {
    /// Returns a sample of the group `orders/0`, which has three voters and fixed timing.
    pub(crate) fn of_follower(term: u64, leader: Option<u64>) -> Self {
        let config = openraft::Config::default();
        Self {
            has_leader: None,
            asleep: false,
            unused: false,
            dead_after: Duration::from_secs(2),
            status: GroupStatus {
                name: "orders/0".parse().unwrap(),
                id: GroupId::new(1),
                failure: None,
                term: term.to_string(),
                leader,
                voters: vec![1, 2, 3],
                learners: Vec::new(),
                last_log_index: Some(10),
                applied_index: Some(10),
                snapshot_index: None,
                since_quorum: None,
            },
            voter_sets: vec![[1, 2, 3].into()],
            membership_index: Some(0),
            term: Some(term),
            committed: Some(10),
            closing: false,
            config: Arc::new(config),
            followers: None,
        }
    }
}
