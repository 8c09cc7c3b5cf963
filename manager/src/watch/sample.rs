//! Takes a point-in-time sample of a group's state.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use openraft::async_runtime::WatchReceiver as _;
use openraft::storage::RaftStateMachine;
use openraft::vote::RaftTerm as _;
use openraft::{LogIdOptionExt as _, RaftTypeConfig};

use crate::GroupStatus;
use crate::group::LocalRaft;

/// The state of a local group at one point in time.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct GroupSample {
    /// The group's status.
    pub status: GroupStatus,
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
    /// How long a follower may be silent before it counts as dead.
    pub dead_after: Duration,
    /// All other voters and learners, sorted by node ID. Only set on the leader.
    pub followers: Option<Vec<FollowerSample>>,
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
}

/// Samples a group from openraft's published metrics, without blocking.
pub(crate) fn sample<C, SM>(raft: &LocalRaft<C, SM>) -> GroupSample
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C>,
{
    let (me, status) = (raft.origin.me(), raft.status());
    let receiver = raft.metrics();
    let metrics = receiver.borrow_watched();
    // The last metrics of a stopped Raft are stale.
    let leads = metrics.replication.is_some() && metrics.running_state.is_ok();
    let followers = leads.then(|| {
        let members = raft.members(&metrics).into_values();
        members.filter(|member| member.node != me).collect()
    });
    GroupSample {
        status,
        term: metrics.current_term.as_u64(),
        committed: metrics.local_committed.index(),
        closing: raft.origin.is_closed(),
        config: Arc::clone(raft.config()),
        has_leader: raft.has_leader(),
        asleep: raft.is_asleep(),
        dead_after: raft.silence(),
        followers,
    }
}

/// Returns a stream that yields whenever openraft publishes a new vote, leader or membership for
/// the group.
pub(crate) fn moves<C, SM>(raft: &LocalRaft<C, SM>) -> BoxStream<'static, ()>
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C>,
{
    let changes = raft.server_metrics();
    let moves = stream::unfold(changes, |mut changes| async move {
        changes.changed().await.ok().map(|()| ((), changes))
    });
    moves.boxed()
}
