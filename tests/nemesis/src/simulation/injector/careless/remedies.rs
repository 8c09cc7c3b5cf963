//! Brings the cluster back to health after a mistake, as its reports and the runbook advise.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use quicraft_admin::links;
use quicraft_manager::health::Reason;
use quicraft_manager::recovery::{FinishRestoreError, RestoreOutcome};
use quicraft_manager::{ChangeOptions, GroupName, GroupSelection, NodeStanding};
use quicraft_tests::managed::meta_name;
use quicraft_transport::internal::frame::PROTOCOL_VERSION;
use tokio::time::Instant;

use super::{GRACE, Incident, Violated};
use crate::cluster::{Contents, Node, REPLICAS, TENANTS, only_shard};
use crate::simulation::injector::Injector;
use crate::simulation::injector::members::CHANGE_TIMEOUT;
use crate::simulation::injector::repair::is_linked;

/// The time within which the remedies must have made the cluster healthy.
const REMEDY_TIMEOUT: Duration = Duration::from_secs(90);
/// The pause between two looks at the cluster's reports. A returning node is refused well within it.
const REMEDY_INTERVAL: Duration = Duration::from_secs(2);
/// The timeout of `finish-restore`, which returns earlier once every group has decided.
const FINISH_TIMEOUT: Duration = Duration::from_secs(2);

/// A call that the operator makes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Remedy {
    Add(u64),
    Remove(u64),
    Replace { old: u64, new: u64 },
    Rebuild(GroupName, u64),
    Repair(BTreeSet<u64>),
}

/// The operator's progress with the remedies.
#[derive(Debug, Default)]
struct Progress {
    /// The new node for each node that is being replaced.
    replacements: BTreeMap<u64, u64>,
    /// The calls so far. A call is in flight while its reference is alive.
    calls: BTreeMap<Remedy, Weak<()>>,
    /// Since when each replica has been reported as failed or outvoted.
    reported: BTreeMap<(GroupName, u64), Instant>,
}

/// The problems that `finish-restore` has reported.
#[derive(Debug, Default)]
pub(super) struct RestoreProblems {
    /// The nodes that have committed different writes.
    pub(super) diverged: BTreeSet<u64>,
    /// The restored nodes that a peer still refuses.
    pub(super) refused: BTreeSet<u64>,
}

impl Incident<'_> {
    /// Ends the absence, and applies remedies until the cluster is healthy. Returns the shards' data.
    pub(super) async fn apply_remedies(&mut self) -> Result<Contents, Violated> {
        let mut progress = Progress::default();
        if let Some(dead) = self.end_absence() {
            self.replace(dead, &mut progress);
        }
        let began = Instant::now();
        loop {
            self.probe_for(REMEDY_INTERVAL).await?;
            let contents = self.probe().await?;
            let trouble = match (self.injector.trouble(), contents) {
                (Some(trouble), _) => trouble,
                (None, None) => "some requests fail".to_owned(),
                (None, Some(_)) if self.damaged_replica().is_some() => {
                    "a replica is damaged".to_owned()
                }
                (None, Some(contents)) => return Ok(contents),
            };
            self.trace.record(format_args!("trouble: {trouble}"));
            if began.elapsed() > REMEDY_TIMEOUT {
                let mistake = self.mistake;
                return Err(self.violate(format_args!(
                    "the cluster does not recover from {mistake:?}: {trouble}"
                )));
            }
            self.readmit_refused_nodes();
            self.injector.finish_protocol_switch();
            if began.elapsed() > GRACE {
                self.finish_remaining_restores(&mut progress).await?;
            }
            if self.may_lose_writes() && began.elapsed() > 2 * GRACE {
                self.delete_lost_tenants();
            }
            let mut remedies = self.membership_remedies(&mut progress);
            // The replicas must be copied and moved while the damage is still there.
            let is_patient = !remedies.is_empty() && began.elapsed() < REMEDY_TIMEOUT / 3;
            if !is_patient {
                remedies.extend(
                    self.damaged_replica()
                        .map(|(group, node)| Remedy::Rebuild(group, node)),
                );
                self.injector.reset_factor();
            }
            remedies.extend(self.replica_remedies(&mut progress)?);
            let replaced: BTreeSet<_> = progress.replacements.keys().copied().collect();
            if began.elapsed() > 4 * GRACE && !replaced.is_empty() && self.has_lost_shard() {
                let repair = Remedy::Repair(replaced);
                if !progress.calls.contains_key(&repair) {
                    self.injector.repairs.count("repairs after a restore");
                }
                remedies.push(repair);
            }
            for remedy in remedies {
                self.call(remedy, &mut progress);
            }
        }
    }

    /// Runs `forget` on every node, for each running node to which it has no link.
    pub(super) fn readmit_refused_nodes(&self) {
        let nodes = self.injector.cluster.nodes();
        for node in nodes.clone() {
            for peer in nodes.clone() {
                if node.id != peer.id && !is_linked(node, peer) && self.can_reach(node, peer) {
                    self.trace
                        .record(format_args!("node {} forgets node {}", node.id, peer.id));
                    links::forget(&node.transport.handle(), peer.id);
                }
            }
        }
    }

    /// Returns whether the network connects two nodes. If it does not, the refusal is still to come, and
    /// a `forget` before it would keep the restore from being detected.
    fn can_reach(&self, node: &Node, peer: &Node) -> bool {
        let cuts = self.injector.cuts.get(&(node.id, peer.id));
        cuts.is_none_or(|&cuts| cuts == 0)
    }

    /// Runs `finish-restore` on `nodes` concurrently.
    pub(super) async fn finish_restores(
        &mut self,
        nodes: &BTreeSet<u64>,
    ) -> Result<RestoreProblems, Violated> {
        let deadline = Instant::now() + FINISH_TIMEOUT;
        let running = self.injector.cluster.nodes();
        let calls = running.filter(|node| nodes.contains(&node.id)).map(|node| {
            let id = node.id;
            let call = node.run(|manager| async move { manager.finish_restore(deadline).await });
            async move { (id, call.ended().await) }
        });
        let mut problems = RestoreProblems::default();
        for (node, result) in self
            .probe_during(join_all(calls.collect::<Vec<_>>()))
            .await?
        {
            self.trace
                .record(format_args!("finish-restore on node {node}: {result:?}"));
            if matches!(result, Some(Err(FinishRestoreError::Refused { .. }))) {
                problems.refused.insert(node);
            }
            let Some(Ok(report)) = result else {
                continue;
            };
            for outcome in report.groups.into_values() {
                if let RestoreOutcome::Diverged { nodes } = outcome {
                    problems.diverged.extend(nodes);
                }
            }
        }
        Ok(problems)
    }

    /// Finishes the restores that have not ended by themselves. If that reveals two histories, gives
    /// up the node that was absent, or else a restored one.
    async fn finish_remaining_restores(&mut self, progress: &mut Progress) -> Result<(), Violated> {
        let restored = self
            .injector
            .cluster
            .nodes()
            .filter(|node| is_restored(node));
        let restored = restored.map(|node| node.id).collect();
        let diverged = self.finish_restores(&restored).await?.diverged;
        if diverged.is_empty() {
            return Ok(());
        }
        let mut candidates = self.absent.iter().chain(self.restored.keys());
        match candidates.find(|node| diverged.contains(node)) {
            Some(&node) if self.durability.may_have_forked => self.replace(node, progress),
            _ => return Err(self.violate(format_args!("the nodes {diverged:?} have diverged"))),
        }
        Ok(())
    }

    /// Deletes the named shards of which no node has any data. Only the lost and the restored nodes may
    /// have had a shard that was new.
    fn delete_lost_tenants(&self) {
        let Some(helper) = self.helper() else {
            return;
        };
        let state = helper.cluster_state();
        for (name, group) in state.named_shards(TENANTS) {
            let members = self.injector.running_members();
            let mut replicas = members.filter_map(|node| node.manager.operations(&group).ok());
            if replicas.all(|replica| replica.status().voters.is_empty()) {
                self.injector.named.give_up(helper, name);
            }
        }
    }

    /// Returns whether a shard has no leader, and no replica that knows its voters. That happens if none
    /// of them was spared, and the shard has moved since the copies were taken.
    fn has_lost_shard(&self) -> bool {
        let Some(state) = self.helper().map(|node| node.cluster_state()) else {
            return false;
        };
        self.shards.iter().any(|(group, (_, voters))| {
            let members = self.injector.running_members();
            let mut replicas = members.filter_map(|node| node.manager.operations(group).ok());
            state.groups.contains_key(group)
                && voters.iter().all(|&voter| !self.is_spared(voter))
                && replicas.all(|replica| !replica.status().voters.iter().eq(voters))
                && self.leader_of(group).is_none()
        })
    }

    /// Returns a damaged replica that has been neither rebuilt nor deleted.
    fn damaged_replica(&self) -> Option<(GroupName, u64)> {
        let is_open = |(group, node): &&(GroupName, u64)| {
            let node = self.injector.cluster.running(*node);
            node.is_some_and(|node| node.opened.get(group).is_some())
        };
        self.damaged.iter().find(is_open).cloned()
    }

    /// Stops the node `old` for good, and starts its replacement.
    fn replace(&mut self, old: u64, progress: &mut Progress) {
        let new = self.injector.renumber(old);
        self.trace
            .record(format_args!("node {new} is to replace node {old}"));
        self.injector.repairs.count("replaced");
        progress.replacements.insert(old, new);
        // The old node no longer counts as a working voter.
        for checker in self.durability.checkers.values_mut() {
            checker.forget_holders();
        }
    }

    /// Returns the calls that give the cluster its desired members.
    fn membership_remedies(&self, progress: &mut Progress) -> Vec<Remedy> {
        let Some(state) = self.helper().map(|node| node.cluster_state()) else {
            return Vec::new();
        };
        let is_listed = |id| {
            state
                .standing(id)
                .is_some_and(|standing| standing != NodeStanding::Removed)
        };
        let members = &self.injector.members;
        progress
            .replacements
            .retain(|&old, new| is_listed(old) && members.contains(new));
        let mut remedies = Vec::new();
        for id in 1..=self.injector.nodes {
            let is_replacement = progress.replacements.values().any(|&new| new == id);
            if let Some(&new) = progress.replacements.get(&id) {
                remedies.push(Remedy::Replace { old: id, new });
            } else if !members.contains(&id) {
                remedies.extend(is_listed(id).then_some(Remedy::Remove(id)));
            } else if !is_replacement && state.standing(id) != Some(NodeStanding::Member) {
                remedies.push(Remedy::Add(id));
            }
        }
        remedies
    }

    /// Returns the rebuilds of the replicas that are reported to belong to another history. If that is
    /// a replica of the meta group, its node is replaced instead.
    fn replica_remedies(&mut self, progress: &mut Progress) -> Result<Vec<Remedy>, Violated> {
        let mut reported = BTreeMap::new();
        for node in self.injector.running_members() {
            for (group, problem) in bad_replicas(node) {
                reported.insert((group, node.id), problem);
            }
        }
        reported.retain(|(group, node), _| !self.is_damaged(group, *node));
        progress
            .reported
            .retain(|replica, _| reported.contains_key(replica));
        let mut remedies = Vec::new();
        for ((group, node), problem) in reported {
            if !self.injector.members.contains(&node) {
                continue;
            }
            if matches!(problem, Problem::Failed(_)) || !self.durability.may_have_forked {
                return Err(self.violate(format_args!("{group} on node {node} {problem}")));
            }
            // The probes first get the time to see whether the replica still answers.
            let since = progress.reported.entry((group.clone(), node));
            if since.or_insert_with(Instant::now).elapsed() <= GRACE {
                continue;
            }
            if group != meta_name() {
                remedies.push(Remedy::Rebuild(group, node));
            } else if progress.replacements.is_empty() {
                self.replace(node, progress);
            }
        }
        Ok(remedies)
    }

    /// Returns the member that receives the operator's calls.
    fn helper(&self) -> Option<&Node> {
        self.injector.cluster.running(self.leader_of(&meta_name())?)
    }

    /// Returns the member that leads `group` in the highest term.
    fn leader_of(&self, group: &GroupName) -> Option<u64> {
        let leaders = self.injector.running_members().filter_map(|node| {
            let sample = node.manager.operations(group).ok()?.sample();
            let leads = sample.status.leader == Some(node.id) && sample.status.failure.is_none();
            leads.then_some((sample.term, node.id))
        });
        leaders.max().map(|(_, node)| node)
    }

    /// Makes a call, unless the same call is still in flight.
    fn call(&self, remedy: Remedy, progress: &mut Progress) {
        let in_flight = progress.calls.entry(remedy.clone()).or_default();
        let Some(helper) = self.helper().filter(|_| in_flight.strong_count() == 0) else {
            return;
        };
        let running = Arc::new(());
        *in_flight = Arc::downgrade(&running);
        let record = match remedy {
            Remedy::Add(node) | Remedy::Replace { new: node, .. } => node,
            Remedy::Remove(_) | Remedy::Rebuild(..) | Remedy::Repair(_) => helper.id,
        };
        let record = self.injector.cluster.record(record);
        // A contradicted replica is deleted only if the operator names a source.
        let source = match &remedy {
            Remedy::Rebuild(group, node) if !self.is_damaged(group, *node) => self.leader_of(group),
            _ => None,
        };
        let trace = self.trace.clone();
        helper.run(|manager| async move {
            let options = ChangeOptions::until(Instant::now() + CHANGE_TIMEOUT);
            let error = match &remedy {
                Remedy::Add(_) => manager
                    .add_node(record, GroupSelection::All, &options)
                    .await
                    .err(),
                Remedy::Remove(node) => manager.remove_node(*node, &options).await.err(),
                Remedy::Replace { old, .. } => {
                    manager.replace_node(*old, record, &options).await.err()
                }
                Remedy::Rebuild(group, node) => match source {
                    Some(source) => manager
                        .rebuild_replica_from(group, *node, source, &options)
                        .await
                        .err(),
                    None => manager.rebuild_replica(group, *node, &options).await.err(),
                },
                Remedy::Repair(lost) => manager.repair(lost.clone(), None, &options).await.err(),
            };
            let error = error.map(|error| error.to_string());
            trace.record(format_args!("{remedy:?} has ended: {error:?}"));
            drop(running);
        });
    }
}

/// A problem that a node reports about one of its replicas.
#[derive(Debug)]
enum Problem {
    Failed(String),
    Contradicted,
    Outvoted,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed(error) => write!(f, "has failed: {error}"),
            Self::Contradicted => f.write_str("is contradicted by its leader"),
            Self::Outvoted => f.write_str("is outvoted"),
        }
    }
}

pub(super) fn is_restored(node: &Node) -> bool {
    let mut reasons = node.manager.health().reasons.into_iter();
    reasons.any(|reason| matches!(reason, Reason::Restored))
}

fn bad_replicas(node: &Node) -> Vec<(GroupName, Problem)> {
    let mut problems = Vec::new();
    for reason in node.manager.health().reasons {
        match reason {
            Reason::GroupFailed { groups, error } => {
                let failed = |group| (group, Problem::Failed(error.clone()));
                problems.extend(groups.into_iter().map(failed));
            }
            Reason::Contradicted { groups } => {
                problems.extend(
                    groups
                        .into_iter()
                        .map(|group| (group, Problem::Contradicted)),
                );
            }
            Reason::ReplicasDiffer {
                groups,
                is_outvoted: true,
                ..
            } => problems.extend(groups.into_iter().map(|group| (group, Problem::Outvoted))),
            _ => {}
        }
    }
    problems
}

impl Injector {
    /// Asks for the initial replication factor, if the run has one and it has been changed.
    fn reset_factor(&self) {
        let mut members = self.running_members();
        if let Some(node) = members.find(|node| !self.has_initial_factor(node)) {
            self.set_replicas(node.id, REPLICAS);
        }
    }

    fn has_initial_factor(&self, node: &Node) -> bool {
        let state = node.cluster_state();
        let groups = [&self.groups[0], &only_shard(TENANTS)];
        let mut factors = groups
            .into_iter()
            .flat_map(|group| state.replication_factor(group));
        factors.all(|factor| factor == REPLICAS)
    }

    /// Describes why the cluster is not healthy and at rest, if it is not. This also ends all drains.
    pub(in crate::simulation) fn trouble(&self) -> Option<String> {
        if !self.has_finished_operations() {
            return Some(format!("{:?} are running", self.running_operations()));
        }
        for &id in &self.members {
            let Some(node) = self.cluster.running(id) else {
                return Some(format!("node {id} is down"));
            };
            if let Some(trouble) = self.trouble_of(node) {
                return Some(format!("node {id} {trouble}"));
            }
        }
        self.groups.iter().find_map(|group| {
            let replicas: BTreeMap<_, _> = self
                .running_members()
                .filter_map(|node| Some((node.id, node.opened.get(group)?.voters())))
                .collect();
            let is_placed = replicas.len() >= REPLICAS
                && replicas
                    .values()
                    .all(|voters| voters.iter().eq(replicas.keys()));
            (!is_placed).then(|| format!("the replicas of {group} have the voters {replicas:?}"))
        })
    }

    fn trouble_of(&self, node: &Node) -> Option<String> {
        let reasons = node.manager.health().reasons;
        let state = node.cluster_state();
        let is_member = |id: &u64| state.standing(*id) == Some(NodeStanding::Member);
        let members: BTreeSet<_> = (1..=self.nodes).filter(is_member).collect();
        let mut peers = self.running_members().filter(|peer| peer.id != node.id);
        let rebalancing = node.manager.rebalancing();
        if !reasons.is_empty() {
            Some(format!("reports {reasons:?}"))
        } else if node
            .api()
            .is_none_or(|api| api.stopped().now_or_never().is_some())
        {
            Some("has not started, or has stopped".to_owned())
        } else if let Some(peer) = peers.find(|peer| !is_linked(node, peer)) {
            Some(format!("has no link to node {}", peer.id))
        } else if members != self.members {
            Some(format!("has the members {members:?}"))
        } else if node.manager.active_protocol() != Some(PROTOCOL_VERSION) {
            Some("has not switched to the current protocol".to_owned())
        } else if !self.has_initial_factor(node) {
            Some("has another replication factor".to_owned())
        } else if !rebalancing
            .as_ref()
            .is_ok_and(|rebalancing| rebalancing.is_done())
        {
            Some(format!("is rebalancing: {rebalancing:?}"))
        } else {
            node.is_busy().then(|| "has a call in flight".to_owned())
        }
    }
}
