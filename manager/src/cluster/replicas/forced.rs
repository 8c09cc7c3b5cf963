//! Lets a restored replica help to elect a leader, once an operator has finished the restore. This
//! module gathers the facts for [`decide`], and carries out its decision.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use openraft::RaftTypeConfig;
use openraft::async_runtime::WatchReceiver as _;
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::LogIdOf;
use quicraft_transport::NodeId;
use tokio::time::timeout_at;

use super::catch_up::CatchUp;
use super::holdings::{Holding, Unanswered};
use crate::data::backup::{RaftHead, decode};
use crate::data::restore::RestoreOutcome;
use crate::group::Returned;
use crate::plan::repair::ReplicaState;
use crate::plan::restore::{Branch, Finding, Replica, Seen, decide};

/// The facts that a replica keeps from one decision to the next.
struct Election<L> {
    /// Whether the replica has moved to the much higher term in which the group continues without a
    /// majority that is known to have every committed entry.
    has_forked: bool,
    seen: Seen<L>,
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> CatchUp<C, SM> {
    /// Returns the replica's branch, or `None` if it has committed nothing beyond its copy. Call this as
    /// soon as the restore is detected, before the replica catches up with a leader.
    pub(super) fn branch(&self) -> Option<Branch<LogIdOf<C>>> {
        let raft = &self.group.inner.raft;
        let start = raft.restrictions.opened_with.clone();
        let has_committed = raft.now.borrow_watched().local_committed > start;
        if !has_committed {
            return None;
        }

        let transport = self.cluster.transport();
        let outsiders = self
            .cluster
            .other_members()
            .into_iter()
            .filter(|&node| transport.peer(node).status().links_total == 0)
            .map(NodeId::get)
            .collect();
        Some(Branch { start, outsiders })
    }

    /// Catches up with a leader, and helps to elect one for as long as there is none.
    pub(super) async fn elect_leader(
        &self,
        returned: &Returned<C>,
        branch: Option<&Branch<LogIdOf<C>>>,
    ) {
        self.update_elections();
        let mut election = Election {
            has_forked: false,
            seen: Seen::nothing(),
        };
        while !returned.has_caught_up() {
            let Ok(point) = self.ask_floor().await else {
                self.support_newest_log(returned, branch, &mut election)
                    .await;
                self.cluster.pause().await;
                continue;
            };
            returned.set_floor(&point);
            self.report_outcome(RestoreOutcome::Led);
            election.seen = Seen::on_leader(point.log_id().clone());
            // Limit the wait, because the leader may fail before it has sent the entries.
            let reached = timeout_at(self.cluster.ask_deadline(), self.reach_floor(returned));
            let has_stopped = reached.await == Ok(false);
            if has_stopped {
                return;
            }
        }
    }

    /// Compares the local log with those of the connected voters, and lets the replica support the
    /// most recent one.
    async fn support_newest_log(
        &self,
        returned: &Returned<C>,
        branch: Option<&Branch<LogIdOf<C>>>,
        election: &mut Election<LogIdOf<C>>,
    ) {
        let cluster = &self.cluster;
        let raft = &self.group.inner.raft;
        let mut asked = Vec::new();
        for node in cluster.other_members() {
            asked.push(async move {
                let holding = cluster
                    .holding_of(node, self.group.name(), self.group.id().get())
                    .await;
                (node, holding)
            });
        }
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
        let restore = &cluster.progress.restore;
        let given_up = restore.take_given_up(self.group.id().get());
        if let Some(RestoreOutcome::AwaitsSource { node }) = given_up {
            election.seen.give_up(node);
        }
        let (outcome, permission) =
            decide(cluster.me(), &own, branch, &findings, &mut election.seen);

        // Do not fork a group without any log. It has no history to abandon, and must stay empty
        // for its bootstrap.
        let forks = permission
            .as_ref()
            .is_some_and(|permission| permission.newest.is_some());
        if forks && !election.has_forked {
            election.has_forked = raft.enter_fork_term().await.unwrap_or(false);
            if !election.has_forked {
                return;
            }
        }
        returned.permit(permission, absent);
        self.update_elections();
        self.report_outcome(outcome);
    }

    /// Publishes the `outcome` for the operator, and logs it if it is new.
    fn report_outcome(&self, outcome: RestoreOutcome) {
        let cluster = &self.cluster;
        let group = self.group.name();
        let id = self.group.id().get();
        let outcomes = &cluster.progress.restore.outcomes;
        let is_new = outcomes.send_if_modified(|outcomes| {
            // Do not overwrite `Continues` with `Led`, because the operator must still learn which
            // writes the election has discarded.
            let has_continued = matches!(outcomes.get(&id), Some(RestoreOutcome::Continues { .. }));
            if has_continued && outcome == RestoreOutcome::Led {
                return false;
            }
            let previous = outcomes.insert(id, outcome.clone());
            previous.as_ref() != Some(&outcome)
        });
        if is_new && outcome != RestoreOutcome::Led {
            let node = cluster.me();
            cluster.set_group_problem(group, Some(format!("node {node} was restored; {outcome}")));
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
            // Count an empty replica as a voter, because it cannot know whether it is one.
            Some(replica) if replica.voters.contains(&node) || replica.history.last.is_none() => {
                Finding::Voter(replica)
            }
            Some(_) => Finding::NoVoter,
            None => Finding::Silent,
        },
        Ok(Holding::Nothing | Holding::Contradicted) => Finding::NoVoter,
        Ok(Holding::Pending) => Finding::Pending,
        Err(Unanswered::Silent) => Finding::Silent,
        Err(Unanswered::Absent) => Finding::Absent,
    }
}
