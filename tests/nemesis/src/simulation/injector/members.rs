//! Requests membership changes for the cluster and its groups. Repeats the requests that the cluster
//! has not recorded, until they take effect.

use std::collections::BTreeSet;
use std::time::Duration;

use quicraft_manager::zones::ZonePolicy;
use quicraft_manager::{
    ChangeOptions, GroupName, GroupRole, GroupSelection, MetaState, NewGroup, NodeStanding,
};
use tokio::time::Instant;

use super::Injector;
use crate::cluster::{Node, Tail, scratch_group};
use crate::simulation::schedule::Place;

/// The timeout for one attempt at a membership change.
pub(super) const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

impl Injector {
    /// Asks a manager to add or remove node `id`, according to its desired membership.
    pub(super) fn change_member(&mut self, id: u64) {
        let options = ChangeOptions::until(Instant::now() + CHANGE_TIMEOUT);
        let record = self.cluster.record(id);
        let member = self.members.contains(&id);
        let is_read_replica = self.read_replicas.contains(id);
        let asked = self.cluster.nodes().map(|node| node.id);
        // A removed node no longer knows the cluster.
        let asked = asked.filter(|asked| *asked != id && self.members.contains(asked));
        let Some(by) = asked.min() else { return };
        *self.change_requests.entry(id).or_default() += 1;
        self.call(by, move |manager| async move {
            let _outcome = if member && is_read_replica {
                manager.add_read_replica(record, &options).await
            } else if member {
                manager
                    .add_node(record, GroupSelection::All, &options)
                    .await
            } else {
                manager.remove_node(id, &options).await
            };
        });
    }

    /// Requests the removal of node `id`, unless all other desired members are still waiting to be
    /// added. The operator would then have no node left to ask.
    pub(super) fn remove_member(&mut self, id: u64) {
        let is_waiting = |it| {
            self.cluster
                .running(it)
                .is_some_and(|it| it.transport.cluster_uid() == 0)
        };
        if !self
            .voting_members()
            .all(|node| node == id || is_waiting(node))
        {
            self.members.remove(&id);
            self.change_member(id);
        }
    }

    /// Stops the node `old` permanently, starts a node with a new ID in its place, and returns that
    /// ID. The cluster is not notified.
    pub(super) fn renumber(&mut self, old: u64) -> u64 {
        self.nodes += 1;
        self.members.remove(&old);
        self.members.insert(self.nodes);
        if self.read_replicas.contains(old) {
            self.read_replicas.nodes.insert(self.nodes);
        }
        self.cluster.replace(old, self.nodes);
        self.network();
        self.nodes
    }

    /// Asks the manager of `place.by`, or of the next running member, to set a node's role in some
    /// groups.
    pub(super) fn place(&mut self, place: Place) {
        let options = ChangeOptions::until(Instant::now() + CHANGE_TIMEOUT);
        let groups = (0..).zip(&self.groups);
        let groups = groups.filter(|(number, _)| place.groups & (1 << number) != 0);
        let groups = BTreeSet::from_iter(groups.map(|(_, name)| name.clone()));
        for group in &groups {
            self.tolerance.allow(group, place.node);
        }
        self.forced_until = options.deadline;
        let groups = GroupSelection::Some(groups);
        self.call(place.by, move |manager| async move {
            drop(
                manager
                    .place(place.node, groups, place.role, &options)
                    .await,
            );
        });
    }

    /// Asks the next running member to rebuild a node's replica of a group.
    pub(super) fn rebuild_replica(&mut self, group: u32, node: u64) {
        let options = ChangeOptions::until(Instant::now() + CHANGE_TIMEOUT);
        let group = self.groups[group as usize].clone();
        self.allow_rebuild(&group, node);
        self.call(node + 1, move |manager| async move {
            drop(manager.rebuild_replica(&group, node, &options).await);
        });
    }

    /// Records that the operator has asked to rebuild a replica, which takes its vote for a while.
    pub(in crate::simulation) fn allow_rebuild(&mut self, group: &GroupName, node: u64) {
        self.tolerance.allow(group, node);
    }

    /// Returns the first running member from `id` on, wrapping around. Other nodes may no longer
    /// know the cluster.
    pub(super) fn member_from(&self, id: u64) -> Option<&Node> {
        let mut members = self.members.range(id..).chain(&self.members);
        let runs = |id: &&u64| self.cluster.running(**id).is_some();
        let id = *members.find(runs)?;
        self.cluster.running(id)
    }

    /// Creates the scratch group on three members, starting with `founder`.
    pub(super) fn create_group(&mut self, founder: u64) {
        let voters = self.members.range(founder..).chain(&self.members).take(3);
        let voters: Vec<_> = voters.copied().collect();
        let group = NewGroup::new(scratch_group(), voters.clone()).bootstrapped_by(voters[0]);
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        self.call(founder + 1, move |manager| async move {
            drop(manager.create_group(group, deadline).await)
        });
    }

    /// Asks the manager of `by`, or of the next running member, to delete the scratch group.
    pub(super) fn delete_group(&mut self, by: u64) {
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        self.call(by, move |manager| async move {
            drop(manager.delete_group(&scratch_group(), deadline).await);
        });
    }

    /// Asks the manager of `by`, or of the next running member, to set the policy of all groups.
    pub(super) fn set_zone_policy(&mut self, by: u64, policy: ZonePolicy) {
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        self.call(by, move |manager| async move {
            drop(
                manager
                    .set_zone_policy(GroupSelection::All, policy, deadline)
                    .await,
            );
        });
    }

    /// Notifies a member of the current address of node `id`.
    pub(super) fn announce_address(&mut self, id: u64) {
        let options = ChangeOptions::until(Instant::now() + CHANGE_TIMEOUT);
        let addresses = self.cluster.record(id).addresses;
        let asked = self.cluster.nodes().map(|node| node.id);
        let asked = asked.filter(|asked| self.members.contains(asked)).min();
        let Some(by) = asked else { return };
        self.call(by, move |manager| async move {
            drop(manager.change_address(id, addresses, &options).await);
        });
    }

    /// Repeats the membership changes that were lost, refused or cancelled, and returns whether the
    /// membership has settled.
    ///
    /// It has settled when exactly the desired nodes are members, their addresses are current, all
    /// but the read replicas vote in every group, no node is damaged, and the scratch group is deleted.
    /// Earlier requests must also have finished, because they could still remove a node.
    pub(in crate::simulation) fn settle(&mut self) -> bool {
        self.awaits_only_leaders = false;
        let busy = self.cluster.nodes().any(Node::is_busy);
        let has_scratch = |node: &&Node| {
            let state = node.cluster_state();
            self.members.contains(&node.id) && state.groups.contains_key(&scratch_group())
        };
        let with_scratch = self.cluster.nodes().filter(has_scratch);
        let with_scratch: Vec<_> = with_scratch.map(|node| node.id).collect();
        for &id in &with_scratch {
            self.delete_group(id);
        }
        // A restored node cannot catch up in a group until an interrupted change has added it.
        let is_repairing = self.repairs.pending().is_some();
        if is_repairing && !self.repairs.is_restoring() {
            return false;
        }
        let busy = busy || is_repairing || !with_scratch.is_empty();
        let state = self
            .cluster
            .nodes()
            .find(|node| self.members.contains(&node.id));
        let Some(state) = state.map(|node| node.cluster_state()) else {
            return false;
        };
        if state.zones.as_ref().is_some_and(|it| it.policy.spread) {
            // Otherwise the manager would demote some of the voters that are requested below.
            let mut policy = ZonePolicy::default();
            policy.spread = false;
            self.set_zone_policy(1, policy);
            return false;
        }
        let moved = |id: &u64| {
            let known = state.nodes.get(id).map(|entry| &entry.record.addresses);
            known.is_some_and(|known| *known != self.cluster.record(*id).addresses)
        };
        let moved: Vec<_> = self.members.iter().copied().filter(moved).collect();
        for &id in &moved {
            self.announce_address(id);
        }
        if !self.has_finished_operations() {
            return false;
        }
        let standing = |id: u64| state.nodes.get(&id).map(|entry| entry.standing);
        let wrong = (1..=self.nodes).filter(|id| {
            let is_member = standing(*id) == Some(NodeStanding::Member);
            is_member != self.members.contains(id)
        });
        // Replicas do not move in a group until an interrupted addition to it has been repeated.
        let rebalances = self.cluster.plan().features.has_factor;
        let wrong = wrong.min_by_key(|id| rebalances && !self.members.contains(id));
        if let Some(id) = wrong {
            if self.read_replicas.contains(id) {
                self.finish_protocol_switch();
            }
            self.change_member(id);
        }
        if rebalances {
            self.promote_learners(&state);
            return !busy && moved.is_empty() && wrong.is_none() && self.settle_replicas();
        }
        // A departing node may be a group's last voter until others are promoted.
        let missing: Vec<_> = self.voting_members().map(|id| self.missing(id)).collect();
        for &place in missing.iter().flatten() {
            self.place(place);
        }
        !busy && moved.is_empty() && wrong.is_none() && missing.iter().all(Option::is_none)
    }

    /// Returns the desired members that are not read replicas.
    pub(super) fn voting_members(&self) -> impl Iterator<Item = u64> {
        self.members.difference(&self.read_replicas.nodes).copied()
    }

    /// Promotes the learners that an operator has placed, which rebalancing leaves alone.
    fn promote_learners(&mut self, state: &MetaState) {
        for (number, name) in (0..).zip(self.groups.clone()) {
            let is_moving = state
                .replication
                .iter()
                .any(|it| it.moves.contains_key(&name));
            let learners = state.groups.get(&name).filter(|_| !is_moving);
            for &node in learners.iter().flat_map(|it| &it.learners) {
                if self.read_replicas.contains(node) {
                    continue;
                }
                let (groups, role, by) = (1 << number, Some(GroupRole::Voter), node + 1);
                self.place(Place {
                    node,
                    groups,
                    role,
                    by,
                });
            }
        }
    }

    /// Describes each member's view of the membership.
    pub(in crate::simulation) fn unsettled(&self) -> String {
        let members = self
            .cluster
            .nodes()
            .filter(|node| self.members.contains(&node.id));
        let views = members.flat_map(|node| {
            let groups = node.opened.all().into_iter();
            let groups = groups.map(|(name, hosted)| format!("{name} with {:?}", hosted.voters()));
            let groups: Vec<_> = groups.collect();
            let formation = node.manager.formation();
            let formation = match &formation {
                Ok(formation) if formation.is_done() => "formation complete".to_owned(),
                other => format!("{other:?}"),
            };
            [format!(
                "node {} has {}: {formation}",
                node.id,
                groups.join(", ")
            )]
        });
        let operations = self
            .member_from(1)
            .and_then(|it| it.manager.list_operations().ok());
        let operations = operations
            .into_iter()
            .flatten()
            .filter(|it| it.outcome.is_none());
        let operations =
            operations.map(|it| format!("{} is unfinished: {}", it.intent, it.progress));
        let views = self
            .repairs
            .pending()
            .into_iter()
            .chain(operations)
            .chain(views);
        let moves = self
            .member_from(1)
            .filter(|_| self.cluster.plan().features.has_factor);
        let moves = moves.map(|it| format!("{:?}", (it.manager.rebalancing(), it.cluster_state())));
        views.chain(moves).collect::<Vec<_>>().join("; ")
    }

    /// Returns the groups in which any member sees `node` as not being a current and desired voter.
    fn missing(&self, node: u64) -> Option<Place> {
        let members = self
            .cluster
            .nodes()
            .filter(|it| self.members.contains(&it.id));
        let votes = |name| {
            let mut members = members.clone();
            members.all(|it| {
                let state = it.cluster_state();
                let noted = state.groups.get(name).and_then(|group| group.role(node));
                let hosted = it.opened.get(name);
                noted == Some(GroupRole::Voter)
                    && hosted.is_some_and(|it| it.voters().contains(&node))
            })
        };
        let groups = (0..).zip(&self.groups).filter(|(_, name)| !votes(name));
        let groups = groups.fold(0, |groups, (number, _)| groups | 1 << number);
        (groups != 0).then_some(Place {
            node,
            groups,
            role: Some(GroupRole::Voter),
            by: node + 1,
        })
    }

    /// Stops the nodes that are no longer members.
    pub(in crate::simulation) fn leave(&mut self) {
        for id in 1..=self.nodes {
            if !self.members.contains(&id) {
                self.cluster.crash(id, Tail::Kept);
            }
        }
    }
}
