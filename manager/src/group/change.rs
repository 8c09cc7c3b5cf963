//! Performs one step of a membership change on the leader.

use std::collections::{BTreeMap, BTreeSet};

use openraft::raft::Precondition;
use openraft::storage::RaftStateMachine;
use openraft::{ChangeMembers, RaftTypeConfig, ReadPolicy};
use tokio::time::{Instant, timeout_at};

use super::LocalRaft;
use super::plan::{Aim, next_step};
use crate::forward::{Changed, GroupGoal, GroupRefusal, GroupStep, MemberError};
use crate::meta::ClusterNode;

impl<C, SM> LocalRaft<C, SM>
where
    C: RaftTypeConfig,
    C::Node: ClusterNode,
    SM: RaftStateMachine<C>,
{
    /// Takes the next step towards `goal`, if this node is the leader.
    pub(super) async fn change(
        &self,
        goal: GroupGoal,
        deadline: Instant,
    ) -> Result<Changed, MemberError> {
        if let Err(invalid) = goal.node.validate() {
            let reason = invalid.to_string();
            return Err(GroupRefusal::InvalidNode { reason }.into());
        }
        let late = || MemberError::Unknown("the step was not done before the deadline".to_owned());
        let changed = timeout_at(deadline, self.step(goal, deadline)).await;
        changed.unwrap_or_else(|_| Err(late()))
    }

    async fn step(&self, goal: GroupGoal, deadline: Instant) -> Result<Changed, MemberError> {
        let metrics = self.leading()?;
        let Some(id) = self.id_of(goal.node.node) else {
            let reason = format!("`NodeIds` has no Raft ID for node {}", goal.node.node);
            return Err(GroupRefusal::InvalidNode { reason }.into());
        };
        let known = metrics.membership_config.get_node(&id);
        let node = known
            .filter(|_| self.keep_nodes)
            .map_or_else(|| C::Node::of(&goal.node), Clone::clone);
        let aim = Aim {
            node: goal.node.node,
            role: goal.role,
            same: known == Some(&node),
        };
        let seen = self.view(&metrics);
        let step = match next_step(&seen, aim)? {
            GroupStep::Promote => self.confirm_promotion(&id, &metrics, deadline).await,
            step => step,
        };
        let votes = seen.votes(aim.node);
        let (mut leader, mut changed) = (seen.me, None);
        let change = change_of(step, id, votes, node).filter(|_| !goal.dry);
        if let Some((members, retain)) = change {
            self.check_quorum()?;
            // Apply the change only if the membership is still the one that it was planned on.
            let seen = Precondition::LastMembershipLogId {
                last_membership_log_id: metrics.membership_config.log_id().clone(),
            };
            let members = self.standard.edit(members);
            let written = self.change_membership_if(members, retain, [seen]).await;
            changed = written.map_err(|error| self.not_written(error))?.membership;
        } else if let GroupStep::MoveLeader { to } = step
            && !goal.dry
        {
            // Transfer leadership so that this node can lose its vote. If the transfer fails, the
            // leader at that time decides the next step.
            let moved = self.hand_over(to, deadline).await;
            moved.map_err(|refusal| MemberError::NotNow(refusal.to_string()))?;
            leader = to;
        } else {
            // There is nothing to change. Confirm that this node is still the leader, because a
            // partitioned leader may see an outdated membership.
            self.read_point(ReadPolicy::ReadIndex).await?;
        }
        let now = changed.as_ref();
        let (voters, learners) =
            self.split(now.unwrap_or_else(|| metrics.membership_config.membership()));
        Ok(Changed {
            step,
            leader,
            voters,
            learners,
        })
    }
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
    let one = BTreeSet::from([id.clone()]);
    Some(match step {
        GroupStep::AddLearner => (ChangeMembers::AddNodes(BTreeMap::from([(id, node)])), true),
        GroupStep::SetNode => (ChangeMembers::SetNodes(BTreeMap::from([(id, node)])), true),
        GroupStep::Promote => (ChangeMembers::AddVoterIds(one), true),
        GroupStep::Demote => (ChangeMembers::RemoveVoters(one), true),
        GroupStep::Remove if votes => (ChangeMembers::RemoveVoters(one), false),
        GroupStep::Remove => (ChangeMembers::RemoveNodes(one), true),
        // Adding no voters makes openraft move from the joint config to its target config.
        GroupStep::Settle => (ChangeMembers::AddVoterIds(BTreeSet::new()), true),
        GroupStep::Done | GroupStep::AwaitLag { .. } | GroupStep::MoveLeader { .. } => return None,
    })
}
