//! Finds the groups that have lost their majority, by inspecting the replicas on every survivor.
//!
//! The survivors respond at different moments. They are therefore asked twice, and a replica counts
//! only if it has not changed in between. The second round also ranks the logs from the first.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::future::{join, join_all};

use super::messages::{Inspect, Inspected, Inspection, NotInspected};
use super::service::RepairService;
use crate::GroupName;
use crate::cluster::{AskError, Cluster};
use crate::data::backup::GroupHead;
use crate::data::data_loss::{GroupCopy, GroupRecovery, data_loss};
use crate::data::health::nodes;
use crate::data::meta::{GroupRecord, MetaState, NodeStanding};
use crate::group::NewestLogs;
use crate::observation::compare::Doubt;
use crate::observation::peers::{Table, Trouble};
use crate::plan::repair::{Candidate, ReplicaState, Survivor, Verdict, assess, choose_source};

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
    /// The obstacle is temporary: a replica cannot be inspected at the moment.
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

/// A link from a node that was named as lost.
#[derive(Clone, Copy, Debug)]
pub(super) struct Connection {
    pub(super) lost: u64,
    pub(super) survivor: u64,
}

/// The result of inspecting the survivors.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) lost: Vec<LostGroup>,
    pub(super) skipped: Vec<Skipped>,
    /// A lost node that still reaches a survivor.
    pub(super) connected: Option<Connection>,
}

impl Findings {
    /// Returns the reason for the first group that is skipped because of `obstacle`.
    pub(super) fn reason_for(&self, obstacle: Obstacle) -> Option<String> {
        self.skipped
            .iter()
            .find(|group| group.obstacle == obstacle)
            .map(|group| group.reason.clone())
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
    /// Inspects the survivors twice, and decides about each group.
    pub(super) async fn run(&self) -> Findings {
        let survivors: Vec<_> = self
            .state
            .admitted()
            .map(|entry| entry.record.node)
            .collect();
        let probed = self
            .cluster
            .monitor
            .refresh(survivors, self.cluster.ask_deadline());
        let (first, table) = join(self.ask(|_| BTreeMap::new()), probed).await;

        let backups: BTreeMap<_, _> = self
            .backup
            .iter()
            .filter(|head| head.group.last_index.is_some())
            .map(|head| (head.group.id, head))
            .collect();
        let second = self
            .ask(|node| first.positions_to_rank(node, &backups))
            .await;
        debug_assert!(
            first.responses.keys().eq(second.responses.keys()),
            "the two rounds have asked different nodes"
        );

        let mut findings = Findings {
            connected: first.connection().or_else(|| second.connection()),
            ..Findings::default()
        };
        for (name, record) in &self.state.groups {
            let is_unused = self.cluster.progress.is_unused(self.state, name);
            if !record.founded || *name == self.cluster.meta_name || is_unused {
                continue;
            }

            let replicas = Replicas::new(record.id, &first, &second);
            match replicas.assess(record, &table) {
                Verdict::Working => {}
                Verdict::Undecided(node, cause) => {
                    let wait = Wait::of(table.is_up(node), replicas.survivor(node, &table).err());
                    findings.skipped.push(undecided(name, node, &cause, wait));
                }
                Verdict::Lost(failed) => {
                    let backup = backups.get(&record.id).copied();
                    let candidates = replicas.candidates(self.state, record, &table, backup);
                    let mut lost = replicas.describe(name, &candidates);
                    let loss = Loss {
                        failed: &failed,
                        is_affected: self.is_affected(name, &replicas),
                        has_intact_replica: intact_replica(&lost.report).is_some(),
                        deletable: self.deletable(name),
                    };
                    match loss.decide() {
                        Decision::Continue { deleting } => {
                            lost.report.failed = deleting;
                            findings.lost.push(lost);
                        }
                        Decision::Skip(obstacle) => {
                            findings.skipped.push(blocked(name, obstacle, &failed))
                        }
                    }
                }
            }
        }
        findings
    }

    fn is_lost(&self, node: u64) -> bool {
        self.state.standing(node) == Some(NodeStanding::Removed)
    }

    /// Returns whether the group `name` may have lost its majority through the lost nodes.
    fn is_affected(&self, name: &GroupName, replicas: &Replicas<'_>) -> bool {
        if !replicas.ranked.is_empty() {
            return replicas
                .ranked
                .values()
                .flat_map(|replica| replica.state.voters.iter().flatten())
                .any(|&voter| self.is_lost(voter));
        }

        // The record no longer has the lost nodes, so estimate how many voters the group had.
        let remaining = self
            .state
            .groups
            .get(name)
            .map_or(0, |group| group.voters.len());
        let lost = self
            .state
            .nodes
            .keys()
            .filter(|&&node| self.is_lost(node))
            .count();
        let former = self
            .state
            .replication_factor(name)
            .unwrap_or(remaining + lost);
        let has_majority = remaining * 2 > former;
        !has_majority
    }

    /// Returns which failed replica of the group `name` the repair may delete.
    fn deletable(&self, name: &GroupName) -> Deletable {
        if !self.is_final {
            return Deletable::Any;
        }
        match self.state.operations.awaits_deletion(name) {
            Some(node) => Deletable::Only(node),
            None => Deletable::Nothing,
        }
    }

    /// Inspects every survivor. `positions` returns the positions that a node is asked to rank.
    async fn ask(&self, positions: impl Fn(u64) -> BTreeMap<u64, Vec<Bytes>>) -> Round {
        let cluster = self.cluster;
        let deadline = cluster.ask_deadline();
        let (lost, survivors): (BTreeSet<_>, BTreeSet<_>) = self
            .state
            .nodes
            .keys()
            .copied()
            .partition(|&node| self.is_lost(node));

        let mut inspections = Vec::new();
        for node in survivors {
            let request = Inspect {
                lost: lost.clone(),
                is_final: self.is_final,
                positions: positions(node),
            };
            inspections.push(async move {
                let response = if node == cluster.me() {
                    self.local
                        .inspect(&request, deadline)
                        .await
                        .map_err(AskError::from)
                } else {
                    request.send(cluster, node, deadline).await
                };
                (node, response)
            });
        }
        Round {
            responses: join_all(inspections).await.into_iter().collect(),
        }
    }
}

/// The failed replicas of a group that a repair may delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Deletable {
    /// The cluster's protocol version allows no deletion, or the operator has accepted none.
    Nothing,
    /// The operator has accepted the deletion of the replica on this node.
    Only(u64),
    /// The survey is for a plan, which the operator has yet to accept.
    Any,
}

/// The facts that decide whether a group without a majority is continued.
#[derive(Clone, Copy, Debug)]
struct Loss<'a> {
    /// The nodes on which the group's replica has failed.
    failed: &'a BTreeSet<u64>,
    /// Whether the lost nodes may have cost the group its majority.
    is_affected: bool,
    /// Whether a replica is running, and is not outvoted.
    has_intact_replica: bool,
    deletable: Deletable,
}

/// What a repair does with a group that has no majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Decision {
    /// The group continues, once the failed replica on the node `deleting` is gone.
    Continue { deleting: Option<u64> },
    /// The group stays as it is.
    Skip(Obstacle),
}

impl Loss<'_> {
    /// Decides whether the group continues.
    ///
    /// A failed replica may have a more recent log than the source, so it must not come back. It is
    /// deleted only if the group has an intact, running replica, and only if the operator has
    /// accepted the deletion.
    fn decide(self) -> Decision {
        let Some(&node) = self.failed.first() else {
            return Decision::Continue { deleting: None };
        };
        if !self.is_affected {
            return Decision::Skip(Obstacle::Unrelated);
        }

        let may_delete = match self.deletable {
            Deletable::Nothing => false,
            Deletable::Only(accepted) => accepted == node,
            Deletable::Any => true,
        };
        if may_delete && self.failed.len() == 1 && self.has_intact_replica {
            Decision::Continue {
                deleting: Some(node),
            }
        } else {
            Decision::Skip(Obstacle::Failed)
        }
    }
}

/// The reason why the state of a survivor's replica is unknown.
#[derive(Clone, Copy, Debug, thiserror::Error)]
enum Unknown<'a> {
    #[error("{0}")]
    NoResponse(&'a AskError),
    #[error("it is still connected to node {0}")]
    Connected(u64),
    #[error("{0}")]
    NotInspected(&'a NotInspected),
    #[error("its replica is changing")]
    Changing,
}

/// What a repair waits for if a group may depend on a replica whose state is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    /// The replica's node is down.
    Node,
    /// The node is taking the group over for an earlier request.
    Takeover,
    /// The node is up, so another inspection may succeed.
    Inspection,
}

impl Wait {
    fn of(is_up: bool, cause: Option<Unknown<'_>>) -> Self {
        if !is_up {
            return Self::Node;
        }
        match cause {
            Some(Unknown::NotInspected(NotInspected::TakingOver)) => Self::Takeover,
            _ => Self::Inspection,
        }
    }

    const fn obstacle(self) -> Obstacle {
        match self {
            Self::Node => Obstacle::NodeDown,
            Self::Takeover | Self::Inspection => Obstacle::Passing,
        }
    }

    const fn remedy(self) -> &'static str {
        match self {
            Self::Node => "start that node, or name it as lost too",
            Self::Takeover => "wait until that has ended",
            Self::Inspection => "wait a moment, or stop that node and name it as lost too",
        }
    }
}

/// Describes a group that may depend on `node`, which cannot be inspected because of `cause`.
fn undecided(name: &GroupName, node: u64, cause: &str, wait: Wait) -> Skipped {
    let remedy = wait.remedy();
    Skipped {
        name: name.clone(),
        obstacle: wait.obstacle(),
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
    group
        .chosen
        .iter()
        .chain(&group.copies)
        .filter_map(|copy| copy.node)
        .find(|node| !group.outvoted.contains(node))
}

/// One inspection of all survivors.
struct Round {
    /// The response of each survivor.
    responses: BTreeMap<u64, Result<Inspection, AskError>>,
}

impl Round {
    /// Returns the first link from a lost node that a survivor has reported.
    fn connection(&self) -> Option<Connection> {
        self.responses.iter().find_map(|(&survivor, response)| {
            let lost = response.as_ref().ok()?.connected?;
            Some(Connection { lost, survivor })
        })
    }

    /// Returns the replica of the group `id` on `node`, if the node has one.
    fn replica(&self, node: u64, id: u64) -> Result<Option<&Inspected>, Unknown<'_>> {
        let inspection = match self.responses.get(&node) {
            Some(Ok(inspection)) => inspection,
            Some(Err(error)) => return Err(Unknown::NoResponse(error)),
            None => return Ok(None),
        };
        if let Some(lost) = inspection.connected {
            return Err(Unknown::Connected(lost));
        }
        match inspection.replicas.get(&id) {
            Some(Ok(replica)) => Ok(Some(replica)),
            Some(Err(reason)) => Err(Unknown::NotInspected(reason)),
            None => Ok(None),
        }
    }

    /// Returns the replicas of the group `id` that have been inspected, ordered by node.
    fn replicas(&self, id: u64) -> impl Iterator<Item = (u64, &Inspected)> {
        self.responses
            .keys()
            .filter_map(move |&node| match self.replica(node, id) {
                Ok(Some(replica)) => Some((node, replica)),
                Ok(None) | Err(_) => None,
            })
    }

    /// Returns the positions that `node` has to rank in the next round, for each of its groups. The
    /// replicas' positions come first, ordered by node, and the backup's position comes last.
    fn positions_to_rank(
        &self,
        node: u64,
        backups: &BTreeMap<u64, &GroupHead>,
    ) -> BTreeMap<u64, Vec<Bytes>> {
        let mut by_group = BTreeMap::new();
        let Some(Ok(inspection)) = self.responses.get(&node) else {
            return by_group;
        };
        for &id in inspection.replicas.keys() {
            let mut positions: Vec<_> = self
                .replicas(id)
                .map(|(_, (state, _))| state.position.clone())
                .collect();
            if let Some(backup) = backups.get(&id) {
                positions.push(backup.raft.clone());
            }
            by_group.insert(id, positions);
        }
        by_group
    }
}

/// A replica from the first round, with its rank from the second.
#[derive(Clone, Copy)]
struct Ranked<'a> {
    state: &'a ReplicaState,
    /// A higher rank means a more recent log.
    rank: usize,
}

impl Ranked<'_> {
    fn to_survivor(self) -> Survivor {
        Survivor::Replica {
            state: self.state.clone(),
            rank: self.rank,
        }
    }
}

/// The replicas of one group, as the two rounds have found them.
struct Replicas<'a> {
    id: u64,
    first: &'a Round,
    second: &'a Round,
    /// The replicas by node. The map is empty if no node has ranked them.
    ranked: BTreeMap<u64, Ranked<'a>>,
    /// The rank of the last position, which is that of the backup if there is one.
    last_rank: usize,
}

impl<'a> Replicas<'a> {
    fn new(id: u64, first: &'a Round, second: &'a Round) -> Self {
        // Every node was asked to rank the same positions, so the first response is enough.
        let ranks = second
            .replicas(id)
            .map(|(_, (_, ranks))| ranks.as_slice())
            .find(|ranks| !ranks.is_empty())
            .unwrap_or_default();
        let mut ranked = BTreeMap::new();
        for ((node, (state, _)), &rank) in first.replicas(id).zip(ranks) {
            ranked.insert(node, Ranked { state, rank });
        }
        Self {
            id,
            first,
            second,
            ranked,
            last_rank: ranks.last().copied().unwrap_or(0),
        }
    }

    /// Returns what `node` holds of the group, if both rounds agree on that.
    fn survivor(&self, node: u64, table: &Table) -> Result<Survivor, Unknown<'a>> {
        let before = self.first.replica(node, self.id);
        let after = self.second.replica(node, self.id);
        if before.is_err()
            && after.is_err()
            && table.is_up(node)
            && table.trouble(node, self.id) == Some(Trouble::Failed)
        {
            return Ok(Survivor::Failed);
        }
        match (before?, after?) {
            (None, None) => Ok(Survivor::Empty),
            (Some((before, _)), Some((after, _))) if before == after => {
                let replica = self.ranked.get(&node).ok_or(Unknown::Changing)?;
                Ok(replica.to_survivor())
            }
            _ => Err(Unknown::Changing),
        }
    }

    /// Finds out whether the group can elect a leader without the lost nodes.
    fn assess(&self, record: &GroupRecord, table: &Table) -> Verdict {
        let recorded = &record.voters | &record.learners;
        // Check the first round alone, because the replicas of a busy group change between the
        // rounds. A group needs no repair if it could elect a leader in the first round.
        let at_first = self
            .ranked
            .iter()
            .map(|(&node, replica)| (node, replica.to_survivor()))
            .collect();
        if assess(&recorded, &at_first) == Verdict::Working {
            return Verdict::Working;
        }

        let mut survivors = BTreeMap::new();
        for &node in self.first.responses.keys() {
            let survivor = self
                .survivor(node, table)
                .unwrap_or_else(|cause| Survivor::Unknown(cause.to_string()));
            survivors.insert(node, survivor);
        }
        assess(&recorded, &survivors)
    }

    /// Returns the replicas that have a log, followed by the backup.
    fn candidates(
        &self,
        state: &MetaState,
        record: &GroupRecord,
        table: &Table,
        backup: Option<&GroupHead>,
    ) -> Vec<Candidate> {
        let mut candidates = Vec::new();
        for (&node, replica) in &self.ranked {
            let Some(last_index) = replica.state.last_index else {
                continue;
            };
            candidates.push(Candidate {
                copy: GroupCopy {
                    node: Some(node),
                    last_index,
                },
                rank: replica.rank,
                is_outvoted: replica.state.is_outvoted,
                is_disputed: table.doubt(node, self.id) == Doubt::Disputed,
                is_recorded: record.role(node).is_some(),
                is_on_read_replica: state.is_read_replica(node),
            });
        }
        if let Some(last_index) = backup.and_then(|head| head.group.last_index) {
            candidates.push(Candidate {
                copy: GroupCopy {
                    node: None,
                    last_index,
                },
                rank: self.last_rank,
                is_outvoted: false,
                is_disputed: false,
                is_recorded: false,
                is_on_read_replica: false,
            });
        }
        candidates
    }

    /// Returns the state of the replica that holds `copy`, or `None` if the copy is the backup.
    fn state_of(&self, copy: GroupCopy) -> Option<&'a ReplicaState> {
        self.ranked.get(&copy.node?).map(|replica| replica.state)
    }

    /// Returns the position of the most recent replica among `candidates`.
    fn newest_position<'c>(
        &self,
        candidates: impl Iterator<Item = &'c Candidate>,
    ) -> Option<Bytes> {
        let newest = candidates
            .filter(|candidate| candidate.copy.node.is_some())
            .max_by_key(|candidate| candidate.rank)?;
        self.state_of(newest.copy)
            .map(|state| state.position.clone())
    }

    /// Describes a lost group that has the copies `candidates`.
    fn describe(&self, name: &GroupName, candidates: &[Candidate]) -> LostGroup {
        let chosen = choose_source(candidates);
        let voters: &[BTreeSet<u64>] = match chosen.and_then(|copy| self.state_of(copy)) {
            Some(state) => &state.voters,
            None => &[],
        };

        let mut intact = Vec::new();
        for candidate in candidates {
            // A replica that has to catch up may lack writes that it has acknowledged.
            let can_vote = self
                .state_of(candidate.copy)
                .is_some_and(|state| state.can_vote);
            if !can_vote {
                continue;
            }
            if !candidate.is_outvoted || Some(candidate.copy) == chosen {
                intact.push(candidate.copy);
            }
        }

        let mut positions = BTreeMap::new();
        let mut outvoted = BTreeSet::new();
        for (&node, replica) in &self.ranked {
            positions.insert(node, replica.state.position.clone());
            if replica.state.is_outvoted {
                outvoted.insert(node);
            }
        }

        LostGroup {
            id: self.id,
            positions,
            newest: NewestLogs {
                usable: self
                    .newest_position(candidates.iter().filter(|candidate| !candidate.is_outvoted)),
                outvoted: self
                    .newest_position(candidates.iter().filter(|candidate| candidate.is_outvoted)),
            },
            report: GroupRecovery {
                name: name.clone(),
                voters: voters.iter().flatten().copied().collect(),
                loss: data_loss(voters, &intact, chosen),
                copies: candidates.iter().map(|candidate| candidate.copy).collect(),
                outvoted,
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

#[cfg(test)]
mod tests {
    use super::*;

    const FAILED: Decision = Decision::Skip(Obstacle::Failed);

    /// Returns a loss in which everything else permits the deletion of a `failed` replica.
    fn loss(failed: &BTreeSet<u64>) -> Loss<'_> {
        Loss {
            failed,
            is_affected: true,
            has_intact_replica: true,
            deletable: Deletable::Any,
        }
    }

    #[test]
    fn group_without_a_failed_replica_always_continues() {
        let loss = Loss {
            failed: &BTreeSet::new(),
            is_affected: false,
            has_intact_replica: false,
            deletable: Deletable::Nothing,
        };
        assert_eq!(loss.decide(), Decision::Continue { deleting: None });
    }

    #[test]
    fn failed_replica_is_deleted_only_if_the_operator_has_accepted_that() {
        let failed = BTreeSet::from([2]);
        let deletes = Decision::Continue { deleting: Some(2) };
        for (deletable, expected) in [
            (Deletable::Any, deletes),
            (Deletable::Only(2), deletes),
            (Deletable::Only(3), FAILED),
            (Deletable::Nothing, FAILED),
        ] {
            let loss = Loss {
                deletable,
                ..loss(&failed)
            };
            assert_eq!(loss.decide(), expected, "{deletable:?}");
        }
    }

    #[test]
    fn failed_replica_is_kept_unless_it_is_the_only_one_and_another_is_intact() {
        assert_eq!(loss(&BTreeSet::from([2, 3])).decide(), FAILED);

        let failed = BTreeSet::from([2]);
        let without_intact = Loss {
            has_intact_replica: false,
            ..loss(&failed)
        };
        assert_eq!(without_intact.decide(), FAILED);
    }

    #[test]
    fn failed_group_is_left_alone_if_the_lost_nodes_did_not_affect_it() {
        let failed = BTreeSet::from([2]);
        let unaffected = Loss {
            is_affected: false,
            ..loss(&failed)
        };
        assert_eq!(unaffected.decide(), Decision::Skip(Obstacle::Unrelated));
    }

    #[test]
    fn takeover_is_awaited_only_while_its_node_is_up() {
        let taking_over = Some(Unknown::NotInspected(&NotInspected::TakingOver));
        assert_eq!(Wait::of(true, taking_over), Wait::Takeover);
        assert_eq!(Wait::of(false, taking_over), Wait::Node);
        assert_eq!(Wait::of(true, Some(Unknown::Changing)), Wait::Inspection);
    }
}
