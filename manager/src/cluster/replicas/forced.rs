//! Lets a restored replica help to elect a leader, once an operator has finished the restore. This
//! module gathers the facts for [`decide`], and carries out its decision.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use openraft::RaftTypeConfig;
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::LogIdOf;

use super::catch_up::CatchUp;
use super::holdings::{Holding, Unanswered};
use crate::data::backup::{RaftHead, decode};
use crate::data::restore::RestoreOutcome;
use crate::group::Returned;
use crate::plan::repair::ReplicaState;
use crate::plan::restore::{Finding, Replica, decide};

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> CatchUp<C, SM> {
    /// Compares the local log with those of the connected voters, and lets the replica support the
    /// most recent one. `has_forked` records that the replica has entered the term of the fork.
    pub(super) async fn support_newest_log(&self, returned: &Returned<C>, has_forked: &mut bool) {
        let cluster = &self.cluster;
        let raft = &self.group.inner.raft;
        let asked = cluster.other_members().into_iter().map(|node| async move {
            let holding = cluster.holding_of(node, self.group.name(), self.group.id().get());
            (node, holding.await)
        });
        let holdings = join_all(asked).await;
        let own = self.group.inner.repairable.inspect().await;
        let Some(own) = own.ok().and_then(|state| replica::<C>(&state)) else {
            return;
        };
        let absent = holdings
            .iter()
            .filter(|(_, holding)| *holding == Err(Unanswered::Absent))
            .map(|&(node, _)| cluster.transport().peer(node))
            .collect();
        let findings: BTreeMap<_, _> = holdings
            .into_iter()
            .map(|(node, holding)| (node.get(), finding::<C>(node.get(), holding)))
            .collect();
        let (outcome, permission) = decide(cluster.me(), &own, &findings);

        // A group without any log has no history to leave, and must stay empty for its bootstrap.
        let forks = permission
            .as_ref()
            .is_some_and(|permission| permission.newest.is_some());
        if forks && !*has_forked {
            *has_forked = raft.enter_fork_term().await.unwrap_or(false);
            if !*has_forked {
                return;
            }
        }
        returned.permit(permission, absent);
        self.update_elections();
        self.report_outcome(outcome);
    }

    /// Publishes the `outcome` for the operator, and logs it if it is new.
    pub(super) fn report_outcome(&self, outcome: RestoreOutcome) {
        let cluster = &self.cluster;
        let group = self.group.name();
        let id = self.group.id().get();
        let is_new = cluster
            .progress
            .restore
            .outcomes
            .send_if_modified(|outcomes| {
                // The operator must still learn which writes the election has given up.
                let has_continued =
                    matches!(outcomes.get(&id), Some(RestoreOutcome::Continues { .. }));
                if has_continued && outcome == RestoreOutcome::Led {
                    return false;
                }
                outcomes.insert(id, outcome.clone()).as_ref() != Some(&outcome)
            });
        if is_new && outcome != RestoreOutcome::Led {
            let node = cluster.me();
            cluster.set_problem(group, Some(format!("node {node} was restored; {outcome}")));
            tracing::warn!(target: "quicraft::cluster", node, %group, "after a restore: {outcome}");
        }
    }
}

fn replica<C: RaftTypeConfig>(state: &ReplicaState) -> Option<Replica<LogIdOf<C>>> {
    Some(Replica {
        history: decode::<RaftHead<C>>(&state.position).ok()?.history(),
        voters: state.voters.iter().flatten().copied().collect(),
        may_campaign: state.can_vote,
    })
}

fn finding<C: RaftTypeConfig>(
    node: u64,
    holding: Result<Holding, Unanswered>,
) -> Finding<LogIdOf<C>> {
    match holding {
        Ok(Holding::Running(state)) => match replica::<C>(&state) {
            Some(replica) if replica.voters.contains(&node) => Finding::Voter(replica),
            Some(_) => Finding::NoVoter,
            None => Finding::Silent,
        },
        Ok(Holding::Nothing | Holding::Contradicted) => Finding::NoVoter,
        Ok(Holding::Pending) | Err(Unanswered::Silent) => Finding::Silent,
        Err(Unanswered::Absent) => Finding::Absent,
        Err(Unanswered::Outdated) => Finding::Outdated,
    }
}
