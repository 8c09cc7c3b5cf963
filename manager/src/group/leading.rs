//! The local Raft's view of its group while this node is the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::async_runtime::{Instant as _, WatchReceiver as _};
use openraft::metrics::RaftMetrics;
use openraft::storage::RaftStateMachine;
use openraft::{LogIdOptionExt as _, RaftTypeConfig};
use quicraft_transport::openraft_010::compat::MembershipTypes;
use tokio::time::{Instant, timeout};

use super::LocalRaft;
use super::plan::View;
use crate::FollowerSample;
use crate::forward::{GroupProgress, GroupStep, MemberError, reaches};

/// How long one step of a membership change waits for a learner to reach the end of the leader's
/// log. A healthy learner needs one round trip and one disk write. It needs a few of each if it is
/// `promote_lag_max` entries behind.
const CATCH_UP_MAX: Duration = Duration::from_secs(5);

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> LocalRaft<C, SM> {
    /// Returns the Raft metrics if this node is the leader. Otherwise returns an error that names
    /// the leader, if known.
    pub(super) fn leading(&self) -> Result<RaftMetrics<C>, MemberError> {
        let metrics = self.metrics().borrow_watched().clone();
        match self.leader_in(metrics.current_leader.as_ref(), metrics.state) {
            Some(leader) if leader == self.origin.me() => Ok(metrics),
            other => Err(MemberError::NotLeader(other)),
        }
    }

    /// Returns the group's membership and each member's lag, in the form that the planner for
    /// membership steps needs.
    ///
    /// A member's lag is treated as unknown if the member may be dead. That is the case if this
    /// node has no link to the member, or if the member has acknowledged nothing for the maximum
    /// election timeout.
    pub(super) fn view(&self, metrics: &RaftMetrics<C>) -> View {
        let effective = &metrics.membership_config;
        let configs = self
            .standard
            .get(effective.membership())
            .get_joint_config()
            .iter();
        let numbers = |voters: &BTreeSet<_>| voters.iter().map(|id| self.ids.number(id)).collect();
        let seen = self.seen(metrics);
        let known = seen.lag.iter().zip(seen.since_acked.values());
        let heard = known.filter(|(_, since)| since.is_some_and(|since| since <= self.silence()));
        View {
            me: seen.leader,
            configs: configs.map(numbers).collect(),
            committed: effective.log_id() == metrics.committed_membership_config.log_id(),
            members: seen.lag.keys().copied().collect(),
            lag: heard
                .filter(|((node, _), _)| reaches(&self.origin.handle, **node))
                .filter_map(|((&node, &lag), _)| Some((node, lag?)))
                .collect(),
            lag_max: self.origin.config.promote_lag_max,
        }
    }

    /// Waits until `learner` has caught up with the leader's log as of `planned`, the metrics from
    /// which the promotion was planned. Returns [`GroupStep::Promote`] if the learner does so in
    /// time, and otherwise [`GroupStep::AwaitLag`].
    ///
    /// A small lag is not enough. A learner that is stuck on an entry still responds to heartbeats,
    /// and in a quiet group it never falls far behind. As a voter, it could stall the group.
    pub(super) async fn confirm_promotion(
        &self,
        learner: &C::NodeId,
        planned: &RaftMetrics<C>,
        deadline: Instant,
    ) -> GroupStep {
        // `None` means that this node no longer replicates to the learner.
        let missing = |metrics: &RaftMetrics<C>| {
            let matched = metrics.replication.as_ref()?.get(learner)?.index()?;
            Some(planned.last_log_index?.saturating_sub(matched))
        };
        let (mut metrics, mut entries) = (self.metrics(), None);
        let catching_up = async {
            loop {
                entries = missing(&metrics.borrow_watched());
                if matches!(entries, None | Some(0)) || metrics.changed().await.is_err() {
                    break;
                }
            }
        };
        // Leave half of the caller's time for the rest of the step.
        let left = deadline.saturating_duration_since(Instant::now());
        drop(timeout(CATCH_UP_MAX.min(left / 2), catching_up).await);
        match entries {
            Some(0) => GroupStep::Promote,
            entries => GroupStep::AwaitLag { entries },
        }
    }

    /// Returns the group's membership and replication progress, as seen by this leader.
    pub(super) fn seen(&self, metrics: &RaftMetrics<C>) -> GroupProgress {
        let last = metrics.last_log_index;
        let membership = metrics.membership_config.membership();
        let (voters, learners) = self.split(membership);
        let membership = self.standard.get(membership);
        let lag = |member: &FollowerSample| {
            let matched = member.matched?;
            Some(last.unwrap_or(matched).saturating_sub(matched))
        };
        let members = self.members(metrics).into_iter();
        let (lag, since_acked) = members
            .map(|(node, member)| ((node, lag(&member)), (node, member.since_acked)))
            .unzip();
        GroupProgress {
            leader: self.origin.me(),
            term: metrics.current_term.to_string(),
            joint: membership.get_joint_config().len() > 1,
            last_log_index: last,
            lag,
            since_acked,
            voters,
            learners,
        }
    }

    /// Returns the voters and the learners, each sorted by node ID.
    pub(super) fn split(
        &self,
        membership: &<C as MembershipTypes>::Stored,
    ) -> (Vec<u64>, Vec<u64>) {
        let membership = self.standard.get(membership);
        let voters = membership.voter_ids().map(|id| self.ids.number(&id));
        let members = membership.nodes().map(|(id, _)| self.ids.number(id));
        let (voters, members): (BTreeSet<_>, BTreeSet<_>) = (voters.collect(), members.collect());
        let learners = members.difference(&voters).copied().collect();
        (Vec::from_iter(voters), learners)
    }

    /// Returns the time since this leader last heard from a quorum, or `None` if it never has.
    pub(super) fn since_quorum(&self, metrics: &RaftMetrics<C>) -> Option<Duration> {
        let acked = metrics.last_quorum_acked?.elapsed();
        if !self.is_adaptive() {
            return Some(acked);
        }
        let members = self.members(metrics);
        let membership = self.standard.get(metrics.membership_config.membership());
        let majorities = membership.get_joint_config().iter().map(|voters| {
            let heard = |id| members.get(&self.ids.number(id))?.since_acked;
            let mut times: Vec<_> = voters.iter().filter_map(heard).collect();
            times.sort_unstable();
            times.get(voters.len() / 2).copied().unwrap_or(acked)
        });
        majorities.max()
    }

    fn since_heard(&self, follower: u64, since_acked: Duration) -> Duration {
        let timers = self.timers.as_ref();
        timers.map_or(since_acked, |it| it.since_heard(follower, since_acked))
    }

    /// Returns the replication state of every voter and learner, including this node. The result is
    /// meaningful only on the leader.
    pub(crate) fn members(&self, metrics: &RaftMetrics<C>) -> BTreeMap<u64, FollowerSample> {
        let members = self
            .standard
            .get(metrics.membership_config.membership())
            .nodes();
        let members = members.map(|(id, _)| {
            let (matched, since_acked) = if *id == metrics.id {
                (metrics.last_log_index, Some(Duration::ZERO))
            } else {
                let matched = metrics.replication.as_ref();
                let acked = metrics.heartbeat.as_ref();
                let acked = acked.and_then(|all| all.get(id)?.as_ref());
                (
                    matched.and_then(|all| all.get(id)?.index()),
                    acked.map(|at| self.since_heard(self.ids.number(id), at.elapsed())),
                )
            };
            let node = self.ids.number(id);
            let member = FollowerSample {
                node,
                matched,
                since_acked,
            };
            (node, member)
        });
        members.collect()
    }
}
