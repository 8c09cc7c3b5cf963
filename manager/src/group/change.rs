//! Performs one step of a membership change on the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::metrics::RaftMetrics;
use openraft::raft::Precondition;
use openraft::raft::linearizable_read::ReadLogId;
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::VoteOf;
use openraft::vote::{RaftLeaderId as _, RaftVote as _};
use openraft::{ChangeMembers, RaftTypeConfig};
use tokio::time::{Instant, timeout_at};

use super::errors;
use super::leader::LeaderState;
use super::local_raft::{LocalRaft, NoRaftId, matched};
use super::plan::{Aim, View, joint_step, next_step};
use super::reads::Reader;
use super::transfer::Transfer;
use crate::data::change::{Changed, GroupGoal, GroupRefusal, GroupStep, JointChange};
use crate::data::meta::ClusterNode;
use crate::requests::forward::MemberError;

/// How long one step of a membership change waits for members to reach the end of the leader's
/// log. A healthy member needs one round trip and one disk write. It needs a few of each if it is
/// `promote_lag_max` entries behind.
const CATCH_UP_MAX: Duration = Duration::from_secs(5);

/// Changes the group's membership while this node is the leader.
pub(super) struct MembershipChanger<C: RaftTypeConfig, SM: RaftStateMachine<C>> {
    pub(super) raft: Arc<LocalRaft<C, SM>>,
    /// Whether a change keeps the `Node` value that the group already stores for a member.
    pub(super) keep_nodes: bool,
}

impl<C, SM> MembershipChanger<C, SM>
where
    C: RaftTypeConfig,
    C::Node: ClusterNode,
    SM: RaftStateMachine<C>,
{
    /// Takes the next step towards `goal`, if this node is the leader. If there is nothing to
    /// change, `reader` confirms the leadership. With `keeps_votes`, a step that would add or
    /// remove a voter is not taken, and [`GroupStep::AwaitLag`] asks the caller to plan again.
    pub(super) async fn change(
        &self,
        reader: &Reader<C, SM>,
        goal: GroupGoal,
        keeps_votes: bool,
        deadline: Instant,
    ) -> Result<Changed, MemberError> {
        if let Err(invalid) = goal.node.validate() {
            let reason = invalid.to_string();
            return Err(GroupRefusal::InvalidNode { reason }.into());
        }
        in_time(deadline, self.step(reader, goal, keeps_votes, deadline)).await
    }

    /// Protocol rule M15: takes the next step of a joint change, if this node is the leader.
    pub(super) async fn set_voters(
        &self,
        change: JointChange,
        deadline: Instant,
    ) -> Result<GroupStep, MemberError> {
        in_time(deadline, self.joint_step(&change, deadline)).await
    }

    async fn joint_step(
        &self,
        change: &JointChange,
        deadline: Instant,
    ) -> Result<GroupStep, MemberError> {
        let raft = &*self.raft;
        let state = LeaderState::of(raft)?;
        let view = state.view();
        let plan = |view: &View| joint_step(view, change);
        let step = match plan(&view)? {
            GroupStep::Settle => GroupStep::Settle,
            _ => self.confirm_demotion(&view, plan, deadline).await?,
        };
        if let GroupStep::MoveLeader { to } = step {
            self.move_leader(to, deadline).await?;
            return Ok(step);
        }

        let ids = change
            .to
            .iter()
            .map(|&node| raft.id_of(node))
            .collect::<Result<_, _>>()
            .map_err(invalid_node)?;
        let members = match step {
            GroupStep::Settle => ChangeMembers::AddVoterIds(BTreeSet::new()),
            _ => ChangeMembers::ReplaceAllVoters(ids),
        };
        let keeps_as_learners = true;
        self.write(members, keeps_as_learners, &state.metrics)
            .await?;
        Ok(step)
    }

    /// Changes the membership, if it is still the one in `planned`. `retain` is whether removed
    /// voters stay as learners. Returns the new membership.
    async fn write(
        &self,
        members: ChangeMembers<C::NodeId, C::Node>,
        retain: bool,
        planned: &RaftMetrics<C>,
    ) -> Result<Option<C::Membership>, MemberError> {
        let raft = &*self.raft;
        raft.timers.check_quorum()?;

        let unchanged = Precondition::LastMembershipLogId {
            last_membership_log_id: planned.membership_config.log_id().clone(),
        };
        let members = raft.standard.edit(members);
        let written = raft
            .change_membership_if(members, retain, [unchanged])
            .await
            .map_err(|error| errors::of_write(raft, error))?;
        Ok(written.membership)
    }

    /// Transfers leadership so that this node can lose its vote. If the transfer fails, the leader
    /// at that time decides the next step.
    async fn move_leader(&self, to: u64, deadline: Instant) -> Result<(), MemberError> {
        match Transfer::new(&self.raft, deadline).execute(to).await {
            Ok(_) => Ok(()),
            Err(refusal) => Err(MemberError::NotNow(refusal.to_string())),
        }
    }

    async fn step(
        &self,
        reader: &Reader<C, SM>,
        goal: GroupGoal,
        keeps_votes: bool,
        deadline: Instant,
    ) -> Result<Changed, MemberError> {
        let raft = &*self.raft;
        let state = LeaderState::of(raft)?;
        let metrics = &state.metrics;
        let id = raft.id_of(goal.node.node).map_err(invalid_node)?;
        let stored_node = metrics.membership_config.get_node(&id);
        let node = match stored_node {
            Some(stored_node) if self.keep_nodes => stored_node.clone(),
            _ => C::Node::of(&goal.node),
        };
        let aim = Aim {
            node: goal.node.node,
            role: goal.role,
            has_current_record: stored_node == Some(&node),
        };

        let view = state.view();
        let votes = view.votes(aim.node);
        let step = match next_step(&view, aim)? {
            step if keeps_votes && goal.changes_vote(step, votes) => {
                GroupStep::AwaitLag { entries: None }
            }
            GroupStep::Promote => self.confirm_promotion(&id, metrics, deadline).await,
            GroupStep::Demote | GroupStep::Remove | GroupStep::MoveLeader { .. }
                if votes && !goal.dry =>
            {
                let plan = |view: &View| next_step(view, aim);
                self.confirm_demotion(&view, plan, deadline).await?
            }
            step => step,
        };

        let mut leader = view.me;
        if step == GroupStep::AddLearner && !goal.dry {
            let source = view.rank(leader);
            source.warn_if_doubtful(&raft.origin.name, leader, "a new replica");
            Box::pin(raft.prefer_copy(aim.node, deadline)).await;
        } else if matches!(step, GroupStep::AwaitLag { .. })
            && let Some(missing) = raft.missing_for_copy_to(&id)
        {
            return Err(GroupRefusal::NoRoomForCopy { leader, missing }.into());
        }

        let mut new_membership = None;
        let change = if goal.dry {
            None
        } else {
            change_of(step, id, votes, node)
        };
        if let Some((members, retain)) = change {
            new_membership = self.write(members, retain, metrics).await?;
        } else if let GroupStep::MoveLeader { to } = step
            && !goal.dry
        {
            self.move_leader(to, deadline).await?;
            leader = to;
        } else {
            // There is nothing to change. Confirm that this node is still the leader, because a
            // partitioned leader may see an outdated membership.
            let point = reader.confirm_leadership().await?;
            check_same_leadership::<C>(&point, &metrics.vote)?;
        }

        let membership = match &new_membership {
            Some(membership) => membership,
            None => metrics.membership_config.membership(),
        };
        let (voters, learners) = raft.voters_and_learners(membership);
        Ok(Changed {
            step,
            leader,
            voters,
            learners,
        })
    }

    /// Waits until `learner` has caught up with the leader's log as of `planned`, the metrics from
    /// which the promotion was planned. Returns [`GroupStep::Promote`] if the learner does so in
    /// time, and otherwise [`GroupStep::AwaitLag`].
    ///
    /// A small lag is not enough. A learner that is stuck on an entry still responds to heartbeats,
    /// and in a quiet group it never falls far behind. As a voter, it could stall the group.
    async fn confirm_promotion(
        &self,
        learner: &C::NodeId,
        planned: &RaftMetrics<C>,
        deadline: Instant,
    ) -> GroupStep {
        // `None` means that this node no longer replicates to the learner.
        let missing = |metrics: &RaftMetrics<C>| {
            let matched = matched(metrics, learner)?;
            Some(planned.last_log_index?.saturating_sub(matched))
        };
        let mut metrics = self.raft.metrics();
        let mut entries = None;
        let catching_up = async {
            loop {
                entries = missing(&metrics.borrow_watched());
                if matches!(entries, None | Some(0)) {
                    break;
                }
                if metrics.changed().await.is_err() {
                    break;
                }
            }
        };
        drop(timeout_at(catch_up_by(deadline), catching_up).await);

        match entries {
            Some(0) => GroupStep::Promote,
            entries => GroupStep::AwaitLag { entries },
        }
    }

    /// Writes a blank entry, and then replans the step that demotes or removes a voter. The new
    /// plan relies only on the members that store the blank entry in time.
    ///
    /// In a quiet group, a voter whose disk hangs responds to heartbeats and lacks no entry. A
    /// change that needed that voter could neither commit nor be rolled back.
    async fn confirm_demotion(
        &self,
        planned: &View,
        plan: impl Fn(&View) -> Result<GroupStep, MemberError> + Copy,
        deadline: Instant,
    ) -> Result<GroupStep, MemberError> {
        let raft = &*self.raft;
        let until = catch_up_by(deadline);
        // Check the last existing entry first, so that a step that is retried while a disk hangs
        // does not write another blank entry each time.
        let last_index = raft.now.borrow_watched().last_log_index;
        self.plan_once_stored(last_index, planned, plan, until)
            .await?;

        raft.timers.check_quorum()?;
        let blank = raft
            .write_blank()
            .await
            .map_err(|error| errors::of_write(raft, error))?
            .log_id;
        self.plan_once_stored(Some(blank.index()), planned, plan, until)
            .await
    }

    /// Plans the next step as if the members that lack the entry `index` were silent. If no step is
    /// possible without them, waits for them `until` the given time.
    async fn plan_once_stored(
        &self,
        index: Option<u64>,
        planned: &View,
        plan: impl Fn(&View) -> Result<GroupStep, MemberError>,
        until: Instant,
    ) -> Result<GroupStep, MemberError> {
        let raft = &*self.raft;
        let mut changes = raft.metrics();
        loop {
            let metrics = LeaderState::of(raft)?.metrics;
            // A transfer to a node that has lost its vote would leave the group without a leader.
            if raft.voter_sets(metrics.membership_config.membership()) != planned.configs {
                return Err(MemberError::NotNow("its voters have changed".to_owned()));
            }

            let mut view = planned.clone();
            view.lag.retain(|&node, _| {
                raft.id_of(node)
                    .is_ok_and(|id| matched(&metrics, &id) >= index)
            });
            let error = match plan(&view) {
                Ok(step) => return Ok(step),
                Err(error) => error,
            };

            let Ok(Ok(())) = timeout_at(until, changes.changed()).await else {
                return Err(error);
            };
        }
    }
}

/// Runs `step`, but gives up at `deadline`.
async fn in_time<T>(
    deadline: Instant,
    step: impl Future<Output = Result<T, MemberError>>,
) -> Result<T, MemberError> {
    match timeout_at(deadline, step).await {
        Ok(result) => result,
        Err(_) => {
            let text = "the step was not done before the deadline";
            Err(MemberError::Unknown(text.to_owned()))
        }
    }
}

fn invalid_node(error: NoRaftId) -> GroupRefusal {
    GroupRefusal::InvalidNode {
        reason: error.to_string(),
    }
}

/// Returns the time until which a step waits for members to store entries. This leaves half of the
/// time until `deadline` for the rest of the step.
fn catch_up_by(deadline: Instant) -> Instant {
    let now = Instant::now();
    now + CATCH_UP_MAX.min(deadline.saturating_duration_since(now) / 2)
}

/// Checks that `point` belongs to the same leadership as `seen`, the vote at the time when the
/// membership was read. This thread may have been paused for so long that the node lost its
/// leadership and was elected again.
fn check_same_leadership<C: RaftTypeConfig>(
    point: &ReadLogId<C>,
    seen: &VoteOf<C>,
) -> Result<(), MemberError> {
    if *point.committed_leader_id() == seen.leader_id().to_committed() {
        return Ok(());
    }
    let text = "it was elected again while it planned the step";
    Err(MemberError::NotNow(text.to_owned()))
}

/// Returns the openraft membership change that performs `step`, together with a flag that says
/// whether removed voters stay as learners. Returns `None` if the step does not change the
/// membership.
fn change_of<I: openraft::NodeId, N: openraft::Node>(
    step: GroupStep,
    id: I,
    votes: bool,
    node: N,
) -> Option<(ChangeMembers<I, N>, bool)> {
    let ids = BTreeSet::from([id.clone()]);
    let members = match step {
        GroupStep::AddLearner => ChangeMembers::AddNodes(BTreeMap::from([(id, node)])),
        GroupStep::SetNode => ChangeMembers::SetNodes(BTreeMap::from([(id, node)])),
        GroupStep::Promote => ChangeMembers::AddVoterIds(ids),
        GroupStep::Demote => ChangeMembers::RemoveVoters(ids),
        GroupStep::Remove if votes => ChangeMembers::RemoveVoters(ids),
        GroupStep::Remove => ChangeMembers::RemoveNodes(ids),
        // Adding no voters makes openraft move from the joint config to its target config.
        GroupStep::Settle => ChangeMembers::AddVoterIds(BTreeSet::new()),
        GroupStep::Done | GroupStep::AwaitLag { .. } | GroupStep::MoveLeader { .. } => return None,
    };
    let removes_voter = step == GroupStep::Remove && votes;
    let keeps_as_learners = !removes_voter;
    Some((members, keeps_as_learners))
}
