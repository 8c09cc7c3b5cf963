//! This node's member of one group: the Raft instance, and the state that the manager keeps
//! alongside it.
//!
//! openraft may identify nodes by other IDs than the node IDs in the certificates. The rest of the
//! manager always uses the IDs from the certificates.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::{Instant as _, WatchReceiver as _};
use openraft::errors::Fatal;
use openraft::metrics::{RaftMetrics, RaftServerMetrics};
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::{LogIdOf, VoteOf, WatchReceiverOf};
use openraft::vote::{RaftLeaderId as _, RaftVote as _};
use openraft::{LogIdOptionExt as _, Raft, RaftTypeConfig, ServerState};
use quicraft_storage::LogSizes;
use quicraft_transport::internal::{RaftGuard, StandardMembership, held_back_after};
use quicraft_transport::openraft_010::NodeIds;
use quicraft_transport::{NodeId, Refusal, RefusalCode};
use tokio::sync::watch;

use super::backlog::Backlog;
use super::commits::CommitWaiters;
use super::contradiction::{self, HistoryCheck};
use super::returning::Restrictions;
use super::timers::Timers;
use crate::GroupStatus;
use crate::data::health::CONTRADICTED;
use crate::group::FollowerSample;
use crate::observation::compare::Participant;
use crate::observation::peers::Peers;
use crate::requests::forward::{MemberError, Origin};

/// The application's [`NodeIds`] cannot convert this node ID.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("`NodeIds` has no Raft ID for node {0}")]
pub(super) struct NoRaftId(pub(super) u64);

/// The local member of a group. It reports the state of the Raft, and decides whose messages the
/// Raft accepts. Operations on the Raft, such as writes and reads, belong in their own modules.
pub(crate) struct LocalRaft<C: RaftTypeConfig, SM: RaftStateMachine<C>> {
    pub(super) raft: Raft<C, SM>,
    /// A receiver for the Raft metrics. It is cached because creating a receiver writes to memory
    /// that all proposals share.
    pub(crate) now: WatchReceiverOf<C, RaftMetrics<C>>,
    pub(super) server_now: WatchReceiverOf<C, RaftServerMetrics<C>>,
    /// Signals each [new role](super::role_changes) in `server_now`.
    pub(super) role_changes: watch::Receiver<()>,
    pub(super) ids: NodeIds<C::NodeId>,
    pub(super) standard: StandardMembership<C>,
    pub(crate) origin: Arc<Origin>,
    pub(crate) restrictions: Arc<Restrictions<C>>,
    pub(super) history: HistoryCheck,
    pub(super) timers: Timers,
    pub(super) participant: Participant,
    pub(super) peers: Arc<Peers>,
    pub(super) commit_waiters: CommitWaiters,
    /// The entries that wait for the state machine, if the log reports its sizes.
    pub(super) backlog: Option<Arc<Backlog>>,
    /// The sizes of the log's entries and its disk, if the log reports them.
    pub(super) log_sizes: Option<Arc<dyn LogSizes>>,
    /// The size of the state and the copies of it that are in progress, if the storage reports
    /// them.
    pub(super) copies: Option<quicraft_storage::Copies>,
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> LocalRaft<C, SM> {
    /// Returns openraft's ID for `node`, or an error if `node` is 0 or has no Raft ID.
    pub(super) fn id_of(&self, node: u64) -> Result<C::NodeId, NoRaftId> {
        let id = NodeId::new(node).map_err(|_| NoRaftId(node))?;
        self.ids.try_raft(id).ok_or(NoRaftId(node))
    }

    /// Returns the voters other than this node.
    pub(super) fn other_voters(&self) -> impl Iterator<Item = u64> {
        self.voter_ids()
            .map(|id| self.ids.number(&id))
            .filter(|&node| node != self.origin.me())
    }

    /// Returns the leader that openraft reports.
    pub(crate) fn named_leader(&self) -> Option<u64> {
        let metrics = self.server_now.borrow_watched();
        self.leader_in(metrics.current_leader.as_ref(), metrics.state)
    }

    /// Returns the node to send requests to. Returns `None` if the local Raft has stopped and
    /// so cannot learn of a new leader.
    pub(super) fn live_leader(&self) -> Option<u64> {
        if self.now.borrow_watched().running_state.is_ok() {
            return self.named_leader();
        }
        if self.is_left_to_others() {
            return None;
        }
        // Without other voters, only this node can respond, and it reports why it has stopped.
        Some(self.origin.me())
    }

    /// Returns the leader's node ID, given the leader and the server state from openraft's metrics.
    ///
    /// If a leader removes itself from the group and then restarts, openraft still reports that
    /// node as the leader. This function returns `None` in that case.
    pub(super) fn leader_in(&self, named: Option<&C::NodeId>, state: ServerState) -> Option<u64> {
        let named = named?;
        if named == self.node_id() && state != ServerState::Leader {
            return None;
        }
        Some(self.ids.number(named))
    }

    /// Waits until [`Self::live_leader`] is no longer `leader`. A change to "no known leader" also
    /// ends the wait.
    pub(super) async fn wait_for_leader_change(&self, leader: Option<u64>) {
        let mut changes = self.role_changes.clone();
        // A stopped Raft never learns of another leader.
        while self.live_leader() == leader || self.is_left_to_others() {
            if changes.changed().await.is_err() {
                // The Raft has stopped. The next attempt will detect that.
                std::future::pending::<()>().await;
            }
        }
    }

    /// Waits until another node is the leader, and returns that node.
    pub(super) async fn until_replaced(&self) -> u64 {
        loop {
            match self.live_leader() {
                Some(leader) if leader != self.origin.me() => return leader,
                leader => self.wait_for_leader_change(leader).await,
            }
        }
    }

    /// Returns whether the local Raft has stopped while the group has other voters that may
    /// continue without it. A stopped Raft processes no more requests and never learns of a new
    /// leader.
    pub(super) fn is_left_to_others(&self) -> bool {
        let metrics = self.now.borrow_watched();
        metrics.running_state.is_err()
            && metrics
                .membership_config
                .voter_ids()
                .any(|id| id != metrics.id)
    }

    /// Returns how long a member may go without acknowledging a message before it is presumed dead.
    /// With fixed timing this is the maximum election timeout, which is also how long followers wait
    /// for a silent leader.
    pub(crate) fn silence(&self) -> Duration {
        match self.timers.adaptive() {
            Some(timers) => timers.silence(),
            None => Duration::from_millis(self.config().election_timeout_max),
        }
    }

    /// Returns whether the member `id` has acknowledged a message within [`Self::silence`].
    pub(super) fn is_responsive(&self, metrics: &RaftMetrics<C>, id: &C::NodeId) -> bool {
        since_acked(metrics, id).is_some_and(|since| since <= self.silence())
    }

    /// Returns the error that stopped the Raft, or [`Fatal::Stopped`] if the metrics show none.
    pub(super) fn stop_reason(&self) -> Fatal<C> {
        let state = self.now.borrow_watched().running_state.clone();
        state.err().unwrap_or(Fatal::Stopped)
    }

    /// Waits until the Raft metrics satisfy the predicate `holds`, and returns those metrics.
    /// Returns an error if the Raft stops first.
    pub(super) async fn wait_until(
        &self,
        holds: impl Fn(&RaftMetrics<C>) -> bool + Send + Sync,
    ) -> Result<RaftMetrics<C>, MemberError> {
        let mut changes = self.metrics();
        let metrics = changes
            .wait_until(|metrics| holds(metrics) || metrics.running_state.is_err())
            .await
            .map_err(|_| MemberError::Failed("the Raft has stopped".to_owned()))?;
        match &metrics.running_state {
            Err(error) if !holds(&metrics) => Err(error.clone().into()),
            _ => Ok(metrics),
        }
    }

    /// Runs `work`, unless a snapshot fails first. openraft does not report such a failure, so
    /// `work` would otherwise wait for the snapshot forever.
    pub(super) async fn unless_snapshot_fails<T>(
        &self,
        work: impl Future<Output = Result<T, MemberError>>,
    ) -> Result<T, MemberError> {
        let Some(sizes) = &self.log_sizes else {
            return work.await;
        };
        let failure = sizes.disk().snapshot_errors().next(self.origin.id);
        tokio::select! {
            biased;
            result = work => result,
            error = failure => Err(MemberError::Failed(error.in_full())),
        }
    }

    /// Returns the sets of voters. There is one set, except in a joint configuration.
    pub(crate) fn voter_sets(&self, membership: &C::Membership) -> Vec<BTreeSet<u64>> {
        self.standard
            .get(membership)
            .get_joint_config()
            .iter()
            .map(|voters| voters.iter().map(|id| self.ids.number(id)).collect())
            .collect()
    }

    /// Returns the voters and the learners, each sorted by node ID.
    pub(super) fn voters_and_learners(&self, membership: &C::Membership) -> (Vec<u64>, Vec<u64>) {
        let membership = self.standard.get(membership);
        let mut voters: Vec<_> = membership
            .get_joint_config()
            .iter()
            .flatten()
            .map(|id| self.ids.number(id))
            .collect();
        voters.sort_unstable();
        voters.dedup();

        let mut learners: Vec<_> = membership
            .nodes()
            .map(|(id, _)| self.ids.number(id))
            .filter(|node| !voters.contains(node))
            .collect();
        learners.sort_unstable();
        (voters, learners)
    }

    /// Returns the replication state of every voter and learner, including this node. The result is
    /// meaningful only on the leader.
    pub(crate) fn members(&self, metrics: &RaftMetrics<C>) -> BTreeMap<u64, FollowerSample> {
        let membership = self.standard.get(metrics.membership_config.membership());
        let members = membership.nodes().map(|(id, _)| {
            let node = self.ids.number(id);
            let member = if *id == metrics.id {
                FollowerSample {
                    node,
                    matched: metrics.last_log_index,
                    since_acked: Some(Duration::ZERO),
                    expected: metrics.last_log_index,
                }
            } else {
                FollowerSample {
                    node,
                    matched: matched(metrics, id),
                    since_acked: since_acked(metrics, id)
                        .map(|since| self.timers.since_heard(node, since)),
                    expected: held_back_after(&self.origin.handle, self.origin.id, node)
                        .or(metrics.last_log_index),
                }
            };
            (node, member)
        });
        members.collect()
    }

    /// Returns the time since this leader last heard from a quorum, or `None` if it never has.
    fn since_quorum(&self, metrics: &RaftMetrics<C>) -> Option<Duration> {
        // Use openraft's value only as a fallback, because openraft does not update it for a
        // sleeping group, or for a group that has shrunk to a single voter.
        let acked = metrics.last_quorum_acked?.elapsed();
        let members = self.members(metrics);
        let membership = self.standard.get(metrics.membership_config.membership());
        let since_majorities = membership.get_joint_config().iter().map(|voters| {
            let mut times: Vec<_> = voters
                .iter()
                .filter_map(|id| members.get(&self.ids.number(id))?.since_acked)
                .collect();
            times.sort_unstable();
            let last_of_majority = voters.len() / 2;
            times.get(last_of_majority).copied().unwrap_or(acked)
        });
        since_majorities.max()
    }

    /// Returns the group's status as of `metrics`.
    pub(crate) fn status_from(&self, metrics: &RaftMetrics<C>) -> GroupStatus {
        let (voters, learners) = self.voters_and_learners(metrics.membership_config.membership());
        let failure = if self.origin.is_contradicted() {
            Some(CONTRADICTED.to_owned())
        } else {
            let error = metrics.running_state.as_ref().err();
            error.map(super::errors::describe)
        };
        GroupStatus {
            name: self.origin.name.clone(),
            id: self.origin.id,
            failure,
            term: metrics.current_term.to_string(),
            leader: self.leader_in(metrics.current_leader.as_ref(), metrics.state),
            voters,
            learners,
            last_log_index: metrics.last_log_index,
            applied_index: metrics.last_applied.index(),
            snapshot_index: metrics.snapshot.index(),
            since_quorum: self.since_quorum(metrics),
        }
    }

    /// Returns whether the group has a working leader: either this node leads and reaches a quorum,
    /// or its leader is known to be alive. Returns `None` with fixed timing.
    pub(crate) fn has_leader(&self) -> Option<bool> {
        if !self.timers.is_adaptive() {
            return None;
        }
        let vote = self.server_now.borrow_watched().vote.clone();
        Some(self.is_leader_alive(&vote) == Some(true))
    }

    /// Returns whether the leader of `vote` can commit, even if slowly. Returns `None` with fixed
    /// timing, or if the vote has elected no leader.
    fn is_leader_alive(&self, vote: &VoteOf<C>) -> Option<bool> {
        let timers = self.timers.adaptive()?;
        if !vote.is_committed() {
            return None;
        }

        let leader = vote.leader_id().node_id();
        if leader == self.node_id() {
            // A leader that has removed itself from the group keeps its vote.
            let is_member = self.server_now.borrow_watched().state != ServerState::Learner;
            return Some(is_member && !timers.is_resigned());
        }
        Some(timers.is_alive::<C>(self.ids.number(leader), vote))
    }

    /// Returns whether `node` responds to probes. Returns `false` with fixed timing, which sends no
    /// probes.
    pub(super) fn is_node_alive(&self, node: u64) -> bool {
        self.timers
            .adaptive()
            .is_some_and(|timers| timers.is_node_alive(node))
    }

    /// See [`Backlog::is_full`].
    pub(super) fn has_full_backlog(&self) -> bool {
        self.backlog.as_ref().is_some_and(Backlog::is_full)
    }

    /// See [`Timers::is_asleep`].
    pub(crate) fn is_asleep(&self) -> bool {
        self.timers.is_asleep()
    }

    /// See [`Timers::is_unused`].
    pub(crate) fn is_unused(&self) -> bool {
        self.timers.is_unused()
    }

    /// Lets this node start elections again, if the application's config allows it.
    pub(crate) fn resume_elections(&self) {
        match self.timers.adaptive() {
            Some(timers) => timers.wake(),
            None => self.runtime_config().elect(self.config().enable_elect),
        }
    }
}

/// Returns the index of the last entry that the leader knows the member `id` to have.
pub(super) fn matched<C: RaftTypeConfig>(metrics: &RaftMetrics<C>, id: &C::NodeId) -> Option<u64> {
    metrics.replication.as_ref()?.get(id)?.index()
}

/// Returns the time since the leader sent the last message that the member `id` acknowledged.
pub(super) fn since_acked<C: RaftTypeConfig>(
    metrics: &RaftMetrics<C>,
    id: &C::NodeId,
) -> Option<Duration> {
    let acked_at = metrics.heartbeat.as_ref()?.get(id)?.as_ref()?;
    Some(acked_at.elapsed())
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> Deref for LocalRaft<C, SM> {
    type Target = Raft<C, SM>;

    fn deref(&self) -> &Raft<C, SM> {
        &self.raft
    }
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> RaftGuard<C> for LocalRaft<C, SM> {
    fn leader(&self, vote: &VoteOf<C>) -> Result<(), Refusal> {
        if self.origin.is_contradicted() {
            return Err(contradiction::refusal());
        }
        self.restrictions.leader(vote)?;
        self.timers.record_message();
        Ok(())
    }

    fn history(
        &self,
        vote: &VoteOf<C>,
        log_ids: &mut dyn Iterator<Item = LogIdOf<C>>,
    ) -> Result<(), Refusal> {
        self.history.check(self, vote, log_ids)
    }

    fn storage(&self) -> Result<(), Refusal> {
        let text = if self.origin.is_spared() {
            "the node's disk is almost full"
        } else if self.has_full_backlog() {
            "the node's state machine is behind with earlier entries"
        } else {
            return Ok(());
        };
        // With this code, the leader backs off as it does for an unreachable node.
        Err(Refusal::new(RefusalCode::UnknownGroup, text))
    }

    fn candidate(&self, last_log_id: Option<&LogIdOf<C>>) -> Result<(), Refusal> {
        if self.origin.is_contradicted() {
            return Err(contradiction::refusal());
        }
        self.restrictions.candidate(last_log_id)
    }

    fn is_leader_working(&self, vote: &VoteOf<C>) -> Option<bool> {
        let leader = self.ids.number(vote.leader_id().node_id());
        let timers = self.timers.adaptive()?;
        let is_alive = self.is_leader_alive(vote)?;
        Some(is_alive && !timers.is_slow(leader))
    }

    fn commit_delay(&self) -> Duration {
        self.commit_waiters.allow_delay()
    }
}

/// Waits until `raft` has published its metrics, which are empty while it is starting.
pub(super) async fn first_metrics<C: RaftTypeConfig, SM: RaftStateMachine<C>>(
    raft: &Raft<C, SM>,
) -> Result<(), Fatal<C>> {
    // A Raft publishes its metrics before it serves its first request.
    raft.with_raft_state(|_| ()).await
}
