//! Finds the groups that have lost their majority, by inspecting the replicas on every survivor.
//!
//! The survivors respond at different moments. They are therefore asked twice, and a replica counts
//! only if it has not changed in between. The second round also ranks the logs from the first.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::future::{join, join_all};

use super::messages::{Inspect, Inspection, TAKING_OVER};
use super::service::RepairService;
use crate::GroupName;
use crate::cluster::Cluster;
use crate::data::backup::GroupHead;
use crate::data::data_loss::{GroupCopy, GroupRecovery, data_loss};
use crate::data::health::nodes;
use crate::data::meta::{GroupRecord, MetaState, NodeStanding};
use crate::group::NewestLogs;
use crate::observation::compare::Doubt;
use crate::observation::peers::{Table, Trouble};
use crate::plan::repair::{Candidate, ReplicaState, Survivor, Verdict, choose_source, judge};

type Round = BTreeMap<u64, Result<Inspection, String>>;

/// A group that has lost its majority.
pub(super) struct LostGroup {
    pub(super) id: u64,
    pub(super) report: GroupRecovery,
    /// The position of each running replica, by node.
    pub(super) positions: BTreeMap<u64, Bytes>,
    pub(super) newest: NewestLogs,
}

/// The obstacle that keeps a repair from deciding about a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// A replica cannot be inspected at the moment.
    Passing,
    /// The group may depend on a node that is down, but has not been named as lost.
    NodeDown,
    /// The group has lost a voter, and other replicas have failed.
    Failed,
    /// The group's replicas have failed, but the lost nodes have not cost it its majority.
    Unrelated,
}

/// A group that a repair leaves as it is for now.
pub(super) struct Skipped {
    pub(super) name: GroupName,
    pub(super) obstacle: Obstacle,
    /// The cause and the remedy.
    pub(super) reason: String,
}

/// The result of inspecting the survivors.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) lost: Vec<LostGroup>,
    pub(super) skipped: Vec<Skipped>,
    /// A lost node that still reaches a survivor, and that survivor.
    pub(super) connected: Option<(u64, u64)>,
}

impl Findings {
    /// Returns the reason for the first group that is skipped because of `obstacle`.
    pub(super) fn reason_for(&self, obstacle: Obstacle) -> Option<String> {
        let skipped = self.skipped.iter().find(|it| it.obstacle == obstacle);
        skipped.map(|it| it.reason.clone())
    }
}

/// The inputs of a survey.
pub(super) struct Survey<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) local: &'a RepairService,
    /// The cluster state after the removal of the lost nodes.
    pub(super) state: &'a MetaState,
    /// Whether that removal has been recorded.
    pub(super) is_final: bool,
    /// The groups in the operator's backup.
    pub(super) backup: &'a [GroupHead],
}

impl Survey<'_> {
    pub(super) async fn run(&self) -> Findings {
        let survivors = self.state.admitted().map(|it| it.record.node);
        let probed = self
            .cluster
            .monitor
            .refresh(Vec::from_iter(survivors), self.cluster.ask_deadline());
        let (first, table) = join(self.ask(|_| BTreeMap::new()), probed).await;
        let backups = self
            .backup
            .iter()
            .filter(|it| it.group.last_index.is_some());
        let backups = BTreeMap::from_iter(backups.map(|it| (it.group.id, it)));
        let positions = |id: u64| {
            let replicas = states(&first, id).map(|(_, state)| state.position.clone());
            Vec::from_iter(replicas.chain(backups.get(&id).map(|it| it.raft.clone())))
        };
        let second = self.ask(|node| {
            let inspected = first.get(&node).into_iter().flatten();
            let ids = inspected.flat_map(|it| it.replicas.keys());
            ids.map(|&id| (id, positions(id))).collect()
        });
        let second = second.await;
        let mut responses = first.iter().chain(&second);
        let mut findings = Findings {
            connected: responses.find_map(|(&node, it)| Some((it.as_ref().ok()?.connected?, node))),
            ..Findings::default()
        };
        let groups = self.state.groups.iter().filter(|(name, record)| {
            let is_unused = self.cluster.progress.is_unused(self.state, name);
            record.founded && **name != self.cluster.meta_name && !is_unused
        });
        for (name, record) in groups {
            let (replicas, backup) = (
                Replicas::new(record.id, [&first, &second]),
                backups.get(&record.id).copied(),
            );
            match replicas.judge(record, &table, [&first, &second]) {
                Verdict::Working => {}
                Verdict::Undecided(node, reason) => findings
                    .skipped
                    .push(undecided(name, &table, node, &reason)),
                Verdict::Lost(failed) => {
                    // An older source would not overwrite the more recent log of an outvoted replica.
                    let avoids_outvoted = self.state.has_final_repairs();
                    let candidates = replicas.candidates(record, &table, backup, avoids_outvoted);
                    let mut lost = replicas.describe(name, &candidates);
                    match self.give_up(&replicas, &mut lost.report, &failed) {
                        Ok(()) => findings.lost.push(lost),
                        Err(obstacle) => findings.skipped.push(blocked(name, obstacle, &failed)),
                    }
                }
            }
        }
        findings
    }

    /// Returns whether the group `name` may have lost its majority through the lost nodes.
    fn is_affected(&self, name: &GroupName, replicas: &Replicas<'_>) -> bool {
        let is_lost = |&node: &u64| self.state.standing(node) == Some(NodeStanding::Removed);
        if !replicas.ranked.is_empty() {
            let mut voters = replicas
                .ranked
                .values()
                .flat_map(|it| it.0.voters.iter().flatten());
            return voters.any(is_lost);
        }
        // The record no longer has the lost nodes, so estimate how many voters the group had.
        let remaining = self.state.groups.get(name).map_or(0, |it| it.voters.len());
        let lost = self.state.nodes.keys().copied().filter(is_lost).count();
        remaining * 2
            <= self
                .state
                .replication_factor(name)
                .unwrap_or(remaining + lost)
    }

    /// Records in `report` the failed replica that the repair deletes, if there is one.
    ///
    /// A failed replica may have a more recent log than the source, so it must not come back. It is
    /// given up only in favour of a running replica, and only if the operator has accepted that.
    fn give_up(
        &self,
        replicas: &Replicas<'_>,
        report: &mut GroupRecovery,
        failed: &BTreeSet<u64>,
    ) -> Result<(), Obstacle> {
        let Some(&node) = failed.first() else {
            return Ok(());
        };
        if !self.is_affected(&report.name, replicas) {
            return Err(Obstacle::Unrelated);
        }
        let is_accepted =
            !self.is_final || self.state.operations.awaits_deletion(&report.name) == Some(node);
        report.failed = Some(node);
        let is_possible =
            failed.len() == 1 && intact_replica(report).is_some() && self.state.has_final_repairs();
        (is_possible && is_accepted)
            .then_some(())
            .ok_or(Obstacle::Failed)
    }

    /// Inspects every survivor. `positions` returns the positions that a node is asked to rank.
    async fn ask(&self, positions: impl Fn(u64) -> BTreeMap<u64, Vec<Bytes>>) -> Round {
        let (cluster, deadline) = (self.cluster, self.cluster.ask_deadline());
        let is_lost = |&node: &u64| self.state.standing(node) == Some(NodeStanding::Removed);
        let (lost, survivors): (BTreeSet<_>, _) =
            self.state.nodes.keys().copied().partition(is_lost);
        let asked = survivors.into_iter().map(|node| {
            let request = Inspect {
                lost: lost.clone(),
                is_final: self.is_final,
                positions: positions(node),
            };
            async move {
                let response = match node == cluster.me() {
                    true => self.local.inspect(&request, deadline).await,
                    false => request.send(cluster, node, deadline).await,
                };
                (node, response)
            }
        });
        join_all(Vec::from_iter(asked)).await.into_iter().collect()
    }
}

/// Describes a group that may depend on `node`, which cannot be inspected because of `cause`.
fn undecided(name: &GroupName, table: &Table, node: u64, cause: &str) -> Skipped {
    let (obstacle, remedy) = match table.is_up(node) {
        false => (
            Obstacle::NodeDown,
            "start that node, or name it as lost too",
        ),
        true if cause == TAKING_OVER => (Obstacle::Passing, "wait until that has ended"),
        true => (
            Obstacle::Passing,
            "wait a moment, or stop that node and name it as lost too",
        ),
    };
    Skipped {
        name: name.clone(),
        obstacle,
        reason: format!("group {name} may depend on node {node}: {cause}; {remedy}"),
    }
}

/// Describes a group whose replicas have `failed` on some nodes.
fn blocked(name: &GroupName, obstacle: Obstacle, failed: &BTreeSet<u64>) -> Skipped {
    let reason = format!(
        "group {name} has failed on {}; fix the cause and restart, and then run the repair again if \
         the group still has no majority",
        nodes(failed)
    );
    Skipped {
        name: name.clone(),
        obstacle,
        reason,
    }
}

/// Returns a node whose replica of a lost group is running, and is not outvoted.
pub(super) fn intact_replica(group: &GroupRecovery) -> Option<u64> {
    let copies = group.chosen.iter().chain(&group.copies);
    copies
        .filter_map(|it| it.node)
        .find(|it| !group.outvoted.contains(it))
}

/// Returns the replica of the group `id` in a node's `response`, if the node has one.
fn replica(
    response: &Result<Inspection, String>,
    id: u64,
) -> Result<Option<&(ReplicaState, Vec<usize>)>, String> {
    let inspection = response.as_ref().map_err(Clone::clone)?;
    if let Some(node) = inspection.connected {
        return Err(format!("it is still connected to node {node}"));
    }
    let replica = inspection.replicas.get(&id).map(Result::as_ref);
    replica.transpose().map_err(Clone::clone)
}

/// Returns the replicas of the group `id` that `round` has inspected, ordered by node.
fn states(round: &Round, id: u64) -> impl Iterator<Item = (u64, &ReplicaState)> {
    let responses = round.iter();
    responses.filter_map(move |(&node, it)| Some((node, &replica(it, id).ok()??.0)))
}

/// The replicas of one group, as the first round has found them.
struct Replicas<'a> {
    id: u64,
    /// The state and the rank of each replica, by node. It is empty if no node has ranked them.
    ranked: BTreeMap<u64, (&'a ReplicaState, usize)>,
    /// The rank of the last position, which is that of the backup if there is one.
    last_rank: usize,
}

impl<'a> Replicas<'a> {
    fn new(id: u64, [first, second]: [&'a Round; 2]) -> Self {
        let mut responses = second.values().filter_map(|it| replica(it, id).ok()?);
        let ranks = responses.find(|it| !it.1.is_empty());
        let ranks = ranks.map_or(&[][..], |it| &it.1);
        let ranked = states(first, id).zip(ranks);
        Self {
            id,
            ranked: ranked
                .map(|((node, state), &rank)| (node, (state, rank)))
                .collect(),
            last_rank: ranks.last().copied().unwrap_or(0),
        }
    }

    fn survivor(&self, node: u64) -> Option<Survivor> {
        let &(state, rank) = self.ranked.get(&node)?;
        let state = state.clone();
        Some(Survivor::Replica { state, rank })
    }

    fn judge(&self, record: &GroupRecord, table: &Table, [first, second]: [&Round; 2]) -> Verdict {
        let recorded = &record.voters | &record.learners;
        // A busy group keeps changing, but needs no repair if it could elect a leader at first.
        let at_first = self
            .ranked
            .keys()
            .filter_map(|&it| Some((it, self.survivor(it)?)));
        if judge(&recorded, &at_first.collect()) == Verdict::Working {
            return Verdict::Working;
        }
        let unchanged = |node, before, after| {
            let is_unknown = replica(before, self.id).is_err() && replica(after, self.id).is_err();
            if is_unknown
                && table.is_up(node)
                && table.trouble(node, self.id) == Some(Trouble::Failed)
            {
                return Ok(Survivor::Failed);
            }
            let survivor = match (replica(before, self.id)?, replica(after, self.id)?) {
                (None, None) => Some(Survivor::Empty),
                (Some(before), Some(after)) if before.0 == after.0 => self.survivor(node),
                _ => None,
            };
            survivor.ok_or_else(|| "its replica is changing".to_owned())
        };
        let rounds = first.iter().zip(second.values());
        let survivors = rounds.map(|((&node, before), after)| {
            (
                node,
                unchanged(node, before, after).unwrap_or_else(Survivor::Unknown),
            )
        });
        judge(&recorded, &survivors.collect())
    }

    /// Returns the replicas that have a log, followed by the backup.
    fn candidates(
        &self,
        record: &GroupRecord,
        table: &Table,
        backup: Option<&GroupHead>,
        avoids_outvoted: bool,
    ) -> Vec<Candidate> {
        let replicas = self.ranked.iter();
        let replicas = replicas
            .map(|(&node, &(state, rank))| (Some(node), state.last_index, rank, state.is_outvoted));
        let backup = backup.map(|it| (None, it.group.last_index, self.last_rank, false));
        let candidate = |(node, last_index, rank, is_outvoted): (_, Option<_>, _, _)| {
            let last_index = last_index?;
            Some(Candidate {
                copy: GroupCopy { node, last_index },
                rank,
                is_outvoted: is_outvoted && avoids_outvoted,
                is_disputed: node.is_some_and(|node| table.doubt(node, self.id) == Doubt::Disputed),
                is_recorded: node.is_some_and(|it| record.role(it).is_some()),
            })
        };
        replicas.chain(backup).filter_map(candidate).collect()
    }

    /// Describes a lost group that has the copies `candidates`.
    fn describe(&self, name: &GroupName, candidates: &[Candidate]) -> LostGroup {
        let state_of = |copy: GroupCopy| Some(self.ranked.get(&copy.node?)?.0);
        let chosen = choose_source(candidates);
        let voters = chosen.and_then(state_of).map_or(&[][..], |it| &it.voters);
        let intact = candidates.iter().filter(|it| {
            // A replica that has to catch up may lack writes that it has acknowledged.
            let can_vote = state_of(it.copy).is_some_and(|it| it.can_vote);
            can_vote && (!it.is_outvoted || Some(it.copy) == chosen)
        });
        let intact = Vec::from_iter(intact.map(|it| it.copy));
        let newest = |is_outvoted| {
            let logs = candidates.iter().filter(|it| it.is_outvoted == is_outvoted);
            let logs = logs.filter_map(|it| Some((it.rank, state_of(it.copy)?)));
            let (_, state) = logs.max_by_key(|it| it.0)?;
            Some(state.position.clone())
        };
        let replicas = self.ranked.iter().map(|(&node, it)| (node, it.0));
        let outvoted = replicas.clone().filter(|it| it.1.is_outvoted);
        LostGroup {
            id: self.id,
            positions: replicas
                .map(|(node, it)| (node, it.position.clone()))
                .collect(),
            newest: NewestLogs {
                usable: newest(false),
                outvoted: newest(true),
            },
            report: GroupRecovery {
                name: name.clone(),
                voters: voters.iter().flatten().copied().collect(),
                loss: data_loss(voters, &intact, chosen),
                copies: candidates.iter().map(|it| it.copy).collect(),
                outvoted: outvoted.map(|it| it.0).collect(),
                disputed: candidates
                    .iter()
                    .filter(|candidate| candidate.is_disputed)
                    .filter_map(|candidate| candidate.copy.node)
                    .collect(),
                failed: None,
                chosen,
                deleted: None,
            },
        }
    }
}
