//! The local Raft's view of its group while this node is the leader.

use std::collections::BTreeMap;

use openraft::RaftTypeConfig;
use openraft::async_runtime::WatchReceiver as _;
use openraft::metrics::RaftMetrics;
use openraft::storage::RaftStateMachine;

use super::LocalRaft;
use super::plan::View;
use crate::data::change::GroupProgress;
use crate::plan::rank::Rank;
use crate::requests::forward::{MemberError, reaches};

/// A copy of the Raft metrics from a moment at which this node was the leader.
pub(super) struct LeaderState<'a, C: RaftTypeConfig, SM: RaftStateMachine<C>> {
    raft: &'a LocalRaft<C, SM>,
    pub(super) metrics: RaftMetrics<C>,
}

impl<'a, C: RaftTypeConfig, SM: RaftStateMachine<C>> LeaderState<'a, C, SM> {
    /// Returns the current state if this node is the leader. Otherwise returns an error that names
    /// the leader, if known.
    pub(super) fn of(raft: &'a LocalRaft<C, SM>) -> Result<Self, MemberError> {
        let metrics = raft.metrics().borrow_watched().clone();
        match raft.leader_in(metrics.current_leader.as_ref(), metrics.state) {
            Some(leader) if leader == raft.origin.me() => Ok(Self { raft, metrics }),
            other => Err(MemberError::NotLeader(other)),
        }
    }

    /// Returns the group's membership and each member's lag, in the form that the planner for
    /// membership steps needs.
    ///
    /// A member's lag is treated as unknown if the member may be dead. That is the case if this
    /// node has no link to the member, or if the member has acknowledged nothing for the maximum
    /// election timeout.
    pub(super) fn view(&self) -> View {
        let Self { raft, metrics } = self;
        let effective = &metrics.membership_config;
        let progress = self.progress();

        let mut lag = BTreeMap::new();
        for (&node, since_acked) in &progress.since_acked {
            let is_responsive = since_acked.is_some_and(|since| since <= raft.silence());
            if is_responsive
                && reaches(&raft.origin.handle, node)
                && let Some(&Some(entries)) = progress.lag.get(&node)
            {
                lag.insert(node, entries);
            }
        }

        let cluster = raft.peers.cluster();
        let table = raft.peers.table();
        let origin = &raft.origin;
        let ranks = progress
            .lag
            .keys()
            .map(|&node| {
                (
                    node,
                    Rank::of(&cluster, &table, &origin.name, origin.id, node),
                )
            })
            .collect();

        View {
            me: progress.leader,
            configs: raft.voter_sets(effective.membership()),
            committed: effective.log_id() == metrics.committed_membership_config.log_id(),
            members: progress.lag.keys().copied().collect(),
            lag,
            lag_max: raft.origin.config.promote_lag_max,
            ranks,
        }
    }

    /// Returns the group's membership and replication progress, as seen by this leader.
    pub(super) fn progress(&self) -> GroupProgress {
        let Self { raft, metrics } = self;
        let last_log_index = metrics.last_log_index;
        let membership = metrics.membership_config.membership();
        let (voters, learners) = raft.voters_and_learners(membership);
        let membership = raft.standard.get(membership);

        let mut lag = BTreeMap::new();
        let mut since_acked = BTreeMap::new();
        for (node, member) in raft.members(metrics) {
            let entries = member
                .matched
                .map(|matched| last_log_index.unwrap_or(matched).saturating_sub(matched));
            lag.insert(node, entries);
            since_acked.insert(node, member.since_acked);
        }

        GroupProgress {
            leader: raft.origin.me(),
            term: metrics.current_term.to_string(),
            joint: membership.get_joint_config().len() > 1,
            last_log_index,
            lag,
            since_acked,
            voters,
            learners,
        }
    }
}
