//! Heals a majority of every group's voters, and makes the faults of all other nodes last.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quicraft_manager::internal::GroupSample;
use quicraft_manager::{GroupName, GroupRole, NodeStanding};
use tokio::time::Instant;

use super::Injector;
use crate::cluster::{Cluster, Next, Node, Tail};
use crate::disk::SyncTime;
use crate::simulation::schedule::{LastingFault, Outage, Place, Step};

/// How long a disk hangs. This is longer than the liveness check can take.
const HANG: Duration = Duration::from_secs(50);

/// The nodes that are healthy during an outage.
#[derive(Debug)]
pub(in crate::simulation) struct Majority {
    pub(in crate::simulation) nodes: BTreeSet<u64>,
    /// Whether one of the nodes was down when they were chosen, so that its log was unknown.
    was_hidden: bool,
    /// Whether the operator has forced a change of voters that may still take effect.
    is_forced: bool,
}

/// Returns the most advanced replica of each group among `nodes`, by group ID.
pub(super) fn newest_replicas<'a>(
    nodes: impl Iterator<Item = &'a Node>,
) -> BTreeMap<u64, GroupSample> {
    let mut samples: Vec<_> = nodes.flat_map(replicas).collect();
    samples.sort_by_key(|it| (it.status.applied_index, it.status.last_log_index));
    let by_id = samples.into_iter().map(|it| (it.status.id.get(), it));
    by_id.collect()
}

/// Returns the replicas on `node` that have a membership.
fn replicas(node: &Node) -> impl Iterator<Item = GroupSample> {
    let names = node.manager.group_names().into_iter();
    let groups = names.filter_map(|name| node.manager.operations(&name).ok());
    let samples = groups.map(|group| group.sample());
    samples.filter(|sample| !sample.status.voters.is_empty())
}

fn is_majority(nodes: &BTreeSet<u64>, voters: &BTreeSet<u64>) -> bool {
    voters.intersection(nodes).count() > voters.len() / 2
}

fn is_majority_of_all(nodes: &BTreeSet<u64>, groups: &BTreeMap<u64, GroupSample>) -> bool {
    let mut sets = groups.values().flat_map(|group| &group.voter_sets);
    sets.all(|voters| is_majority(nodes, voters))
}

impl Majority {
    fn running<'a>(&self, cluster: &'a Cluster) -> impl Iterator<Item = &'a Node> {
        self.nodes.iter().filter_map(|&id| cluster.running(id))
    }

    /// Returns the most advanced replica of each group among the healthy nodes, by group ID.
    pub(in crate::simulation) fn newest_replicas(
        &self,
        cluster: &Cluster,
    ) -> BTreeMap<u64, GroupSample> {
        newest_replicas(self.running(cluster))
    }

    /// Returns the healthy nodes that currently vote in `group`. Returns all of them if none knows,
    /// or if nodes without a replica serve queries.
    pub(in crate::simulation) fn voters_of(
        &self,
        cluster: &Cluster,
        group: &GroupName,
    ) -> Vec<u64> {
        let newest = self.newest_replicas(cluster);
        let replica = newest.values().find(|it| it.status.name == *group);
        let replica = replica.filter(|_| !cluster.plan().uses_api);
        let votes = |id: &u64| replica.is_none_or(|it| it.status.voters.contains(id));
        self.nodes.iter().copied().filter(votes).collect()
    }

    /// Returns whether the current membership of `group` includes the node `id`.
    pub(in crate::simulation) fn lists(
        &self,
        cluster: &Cluster,
        group: &GroupName,
        id: u64,
    ) -> bool {
        let newest = self.newest_replicas(cluster);
        let mut statuses = newest.values().map(|it| &it.status);
        statuses
            .any(|it| it.name == *group && (it.voters.contains(&id) || it.learners.contains(&id)))
    }

    /// Returns whether these nodes have turned out not to be a majority, through no fault of the
    /// cluster. A membership that was hidden in a log shows up in the first round of requests.
    pub(in crate::simulation) fn is_outvoted(
        &self,
        cluster: &Cluster,
        is_first_round: bool,
    ) -> bool {
        let groups = || newest_replicas(cluster.nodes());
        (self.is_forced || self.was_hidden && is_first_round)
            && !is_majority_of_all(&self.nodes, &groups())
    }

    /// Returns whether the node `id` is in the middle of a membership change, which an operator must
    /// repeat. Until then, the node does not have to report that it is ready.
    pub(in crate::simulation) fn awaits_operator(&self, cluster: &Cluster, id: u64) -> bool {
        let newest = self.newest_replicas(cluster);
        let Some(state) = cluster.running(id).map(|node| node.cluster_state()) else {
            return false;
        };
        let is_unfinished = state.groups.values().any(|group| {
            let status = newest.get(&group.id).map(|it| &it.status);
            match (group.role(id), status) {
                (Some(GroupRole::Voter), Some(status)) => !status.voters.contains(&id),
                (Some(_), Some(status)) => !status.learners.contains(&id),
                (Some(_), None) => true,
                (None, _) => false,
            }
        });
        is_unfinished || state.standing(id) != Some(NodeStanding::Member)
    }
}

impl Injector {
    /// Heals the majority that `outage` leaves, and breaks the other nodes. Returns `None`, and
    /// changes nothing, if the cluster has not formed or its undamaged nodes are not a majority.
    pub(in crate::simulation) async fn begin_outage(&mut self, outage: Outage) -> Option<Majority> {
        let groups = newest_replicas(self.cluster.nodes());
        let nodes = self.choose_majority(outage.node, &groups)?;
        let is_hidden = nodes.iter().any(|&id| self.cluster.running(id).is_none());
        let majority = Majority {
            was_hidden: is_hidden,
            is_forced: Instant::now() < self.forced_until,
            nodes,
        };
        let moves_voters = self.cluster.plan().has_zones || self.cluster.plan().features.has_factor;
        let is_changing = self.cluster.nodes().any(Node::is_busy)
            || groups.values().any(|group| group.voter_sets.len() > 1)
            || !self.running_operations().is_empty();
        let may_change =
            is_hidden || majority.is_forced || moves_voters || is_changing || self.is_joining();
        for &id in &majority.nodes {
            self.update_member_list(id, &majority.nodes);
        }
        self.heal_only(|node| majority.nodes.contains(&node));
        // Another fault could hide the damage from the node or from its peers.
        if self.repairs.damaged().is_none() {
            self.break_others(outage.fault, &majority).await;
            if outage.fault == LastingFault::HungDisk && !may_change {
                self.remove_needed_voter(&majority);
            }
        }
        Some(majority)
    }

    /// Drops from `majority` the nodes whose removal the operator requested before the outage, once
    /// that removal has completed. A removed node rightly stops serving.
    pub(in crate::simulation) fn drop_removed(&self, majority: &mut Majority) {
        let running = majority.running(&self.cluster);
        let states = Vec::from_iter(running.map(|node| node.cluster_state()));
        let is_removed = |id| {
            let mut standings = states.iter().map(|state| state.standing(id));
            !self.members.contains(&id) && standings.any(|it| it == Some(NodeStanding::Removed))
        };
        majority.nodes.retain(|&id| !is_removed(id));
    }

    /// Returns a set of undamaged nodes that is a majority in all `groups`, both before and after the
    /// changes in progress, and has no node to spare.
    fn choose_majority(
        &self,
        first_out: u64,
        groups: &BTreeMap<u64, GroupSample>,
    ) -> Option<BTreeSet<u64>> {
        let is_intact = |&id: &u64| {
            self.cluster.current(id) == id
                && ![self.repairs.damaged(), self.stateless].contains(&Some(id))
        };
        let mut nodes: BTreeSet<_> = (1..=self.nodes).filter(is_intact).collect();
        let permanent = self.cluster.plan().permanent_ids();
        let is_known = permanent.iter().all(|id| groups.contains_key(id));
        if !(self.repairs.has_formed && is_known && is_majority_of_all(&nodes, groups)) {
            return None;
        }
        let recorded = self.recorded_voters();
        let is_enough = |nodes: &BTreeSet<u64>| {
            is_majority_of_all(nodes, groups) && recorded.iter().all(|it| is_majority(nodes, it))
        };
        let departing = (1..=self.nodes).filter(|id| !self.members.contains(id));
        for id in departing.chain(first_out..=self.nodes).chain(1..first_out) {
            if nodes.remove(&id) && !is_enough(&nodes) {
                nodes.insert(id);
            }
        }
        Some(nodes)
    }

    /// Returns the voters that the groups will have once their recorded changes have taken effect.
    fn recorded_voters(&self) -> BTreeSet<BTreeSet<u64>> {
        let mut sets = BTreeSet::new();
        for node in self.cluster.nodes() {
            let state = node.cluster_state();
            for (name, group) in &state.groups {
                let moving = state.replication.as_ref().and_then(|it| it.moves.get(name));
                let stays = |&&it: &&u64| moving.is_none_or(|moving| moving.from != Some(it));
                sets.insert(group.voters.iter().filter(stays).copied().collect());
            }
        }
        sets
    }

    /// Returns whether any node sees a node that has not finished joining. The cluster adds such a
    /// node by itself if its configuration lists the node.
    fn is_joining(&self) -> bool {
        self.cluster.nodes().any(|node| {
            let state = node.cluster_state();
            let mut entries = state.nodes.values();
            entries.any(|entry| entry.standing == NodeStanding::Joining)
        })
    }

    /// Restarts a node with the current member list if it has never heard of one of `peers`. A node
    /// cannot find a member that neither its configuration nor a live peer lists.
    fn update_member_list(&mut self, id: u64, peers: &BTreeSet<u64>) {
        let state = self.cluster.running(id).map(|node| node.cluster_state());
        let is_known = |peer: &u64| {
            *peer <= self.cluster.plan().nodes
                || state.as_ref().is_some_and(|it| it.nodes.contains_key(peer))
        };
        if !peers.iter().all(is_known) {
            self.cluster.crash(id, Tail::Kept);
            self.cluster.prepare(id, Next::ListsAllNodes);
        }
    }

    async fn break_others(&mut self, fault: LastingFault, majority: &Majority) {
        let is_adaptive = self.cluster.is_adaptive();
        // A fault of a replaced node would hit its successor.
        let is_other = |&id: &u64| self.cluster.current(id) == id && !majority.nodes.contains(&id);
        let others: Vec<_> = (1..=self.nodes).filter(is_other).collect();
        for id in others {
            match fault {
                LastingFault::Unchanged => {}
                LastingFault::Crash(_) => self.cluster.crash(id, Tail::Torn),
                LastingFault::HungDisk => {
                    if let Some(node) = self.cluster.running(id) {
                        node.storage.power.stall_until(Instant::now() + HANG);
                    }
                }
                LastingFault::FullDisk => self.play(Step::FillDisk(id)).await,
                LastingFault::Impaired(how) => {
                    let peers = (1..=self.nodes).filter(|&peer| peer != id);
                    let paths = peers.flat_map(|peer| [(id, peer, how), (peer, id, how)]);
                    self.impairment.extend(paths);
                }
                LastingFault::DrillCopy => self.cluster.start_drill_copy(id),
            }
            // Fixed timing keeps a leader that reaches a quorum, however badly it reaches the rest.
            // A table of few sessions evicts a node that is far from the leader before it can write.
            let needs_good_paths = !is_adaptive || self.cluster.plan().features.has_few_sessions;
            let mut ends = self.impairment.iter().flat_map(|&(from, to, _)| [from, to]);
            if needs_good_paths && ends.any(|end| self.cluster.current(end) == id) {
                self.cluster.crash(id, Tail::Torn);
            }
        }
        // Fixed timeouts do not adapt to slow disks.
        if let (LastingFault::Crash(Some(millis)), true) = (fault, is_adaptive) {
            let max = Duration::from_millis(millis.into());
            for node in majority.running(&self.cluster) {
                node.storage.power.set_sync(SyncTime { min: max, max });
            }
        }
        self.network();
    }

    /// Asks for the removal of a healthy voter from the groups that could not commit without it.
    fn remove_needed_voter(&mut self, majority: &Majority) {
        let mut others = majority.nodes.clone();
        let (Some(node), newest) = (others.pop_last(), newest_replicas(self.cluster.nodes()))
        else {
            return;
        };
        let is_needed = |name: &GroupName| {
            let replicas = newest.values().filter(|it| it.status.name == *name);
            replicas.flat_map(|it| &it.voter_sets).any(|voters| {
                let mut remaining = voters.clone();
                remaining.remove(&node) && !is_majority(&others, &remaining)
            })
        };
        let groups = (0..).zip(&self.groups).filter(|(_, name)| is_needed(name));
        let groups = groups.fold(0, |groups, (number, _)| groups | 1 << number);
        self.place(Place {
            node,
            groups,
            role: None,
            by: node,
        });
    }
}
