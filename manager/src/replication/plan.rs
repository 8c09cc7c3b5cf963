//! Plans the replica moves of the groups that have a replication factor. This module does no I/O.
//!
//! The planner applies each move to a model of the cluster, in three passes:
//!
//! 1. It gives each group the right number of voters, spread across zones.
//! 2. It moves replicas from the fullest node to the emptiest, within each family of groups.
//! 3. It evens out the totals, so that many small families do not all sit on the same nodes.
//!
//! Every move lowers the imbalance, and none makes a group's spread across zones worse. Planning
//! therefore ends, and a later plan never undoes an earlier one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::GroupName;
use crate::meta::{GroupRecord, MetaState, NodeStanding};
use crate::zones::Zone;

/// The state of a node, as the planning node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    Ready,
    /// The node responds, but its disk is stalled or low on space.
    Unfit,
    Down,
    /// The node has been down for so long that its replicas should be rebuilt elsewhere.
    Lost,
}

impl Condition {
    pub(crate) const fn is_up(self) -> bool {
        matches!(self, Self::Ready | Self::Unfit)
    }
}

/// A move that has not begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Planned<'a> {
    pub(crate) group: &'a GroupName,
    pub(crate) from: Option<u64>,
    pub(crate) to: Option<u64>,
}

/// Returns a member that has no zone although another member has one.
pub(crate) fn awaits_zone(state: &MetaState) -> Option<u64> {
    let is_member = |&node: &u64| state.standing(node) == Some(NodeStanding::Member);
    let members = state.nodes.keys().copied().filter(is_member);
    let mut members = members.filter(|&node| !state.is_vacating(node));
    let has_zones = members.clone().any(|node| state.zone(node).is_some());
    members.find(|&node| has_zones && state.zone(node).is_none())
}

/// Returns the moves that bring the cluster into balance, most urgent first. A group's later moves
/// assume that its earlier ones have ended. At most `limit` of the moves only even out the load.
pub(crate) fn plan(
    state: &MetaState,
    condition: impl Fn(u64) -> Condition,
    limit: usize,
) -> Vec<Planned<'_>> {
    let mut model = Model::new(state, condition);
    let groups = 0..model.groups.len();
    for group in groups.clone() {
        while let Some((from, to)) = model.replenish(group) {
            model.apply(group, from, to);
        }
    }
    // A plan that was made without knowing every zone would move data needlessly.
    if awaits_zone(state).is_some() {
        return model.moves;
    }
    for group in groups {
        while let Some((from, to)) = model.trim(group).or_else(|| model.spread(group)) {
            model.apply(group, from, to);
        }
    }
    let limit = model.moves.len().saturating_add(limit);
    for evens_totals in [false, true] {
        for family in 0..model.held.len() {
            model.even_out(family, evens_totals, limit);
        }
    }
    model.moves
}

/// The positions of the nodes that a move takes a replica from and gives a replica to.
type Change = (Option<usize>, Option<usize>);

#[derive(Debug)]
struct Node<'a> {
    id: u64,
    zone: Option<&'a Zone>,
    condition: Condition,
    /// Whether the node's replicas should move to other nodes.
    is_departing: bool,
    /// Whether the node is a member that may be given votes, if it is ready.
    is_eligible: bool,
    /// The number of the node's replicas, in all families.
    total: usize,
}

#[derive(Debug)]
struct Group<'a> {
    name: &'a GroupName,
    record: &'a GroupRecord,
    /// The position of the group's family, or `None` for the meta group.
    family: Option<usize>,
    factor: usize,
    voters: Vec<usize>,
    /// The preferred leader zones, or `None` if zones do not matter to the group.
    zones: Option<&'a [Zone]>,
    /// Whether another change to the group has to end first.
    is_busy: bool,
}

/// The cluster as it will be after the moves in progress and the moves planned so far. Nodes,
/// groups and families are identified by their positions.
#[derive(Debug)]
struct Model<'a> {
    nodes: Vec<Node<'a>>,
    groups: Vec<Group<'a>>,
    /// The groups in which each node votes, by family and then by node.
    held: Vec<Vec<BTreeSet<usize>>>,
    moves: Vec<Planned<'a>>,
}

impl<'a> Model<'a> {
    fn new(state: &'a MetaState, condition: impl Fn(u64) -> Condition) -> Self {
        let nodes = state.admitted().map(|entry| {
            let id = entry.record.node;
            let is_departing = state.is_vacating(id) || condition(id) == Condition::Lost;
            let is_member = entry.standing == NodeStanding::Member;
            Node {
                id,
                zone: state.zone(id),
                condition: condition(id),
                is_departing,
                is_eligible: is_member && !is_departing && state.is_recruitable(id),
                total: 0,
            }
        });
        let mut model = Self {
            nodes: nodes.collect(),
            groups: Vec::new(),
            held: Vec::new(),
            moves: Vec::new(),
        };
        for (name, record) in &state.groups {
            if let Some(factor) = state.replication_factor(name) {
                model.add_group(state, name, record, factor);
            }
        }
        model
    }

    fn add_group(
        &mut self,
        state: &'a MetaState,
        name: &'a GroupName,
        record: &'a GroupRecord,
        factor: usize,
    ) {
        let is_meta = state.meta.as_ref() == Some(name);
        let settings = state.zones.as_ref().and_then(|it| it.groups.get(name));
        let policy = settings.map(|it| &it.policy).filter(|it| it.spread);
        // The groups are sorted by name, so each family's groups are adjacent.
        let previous = self.groups.last();
        if !is_meta && previous.is_none_or(|it| it.name.family() != name.family()) {
            self.held.push(vec![BTreeSet::new(); self.nodes.len()]);
        }
        let moving = state.replica_move(name);
        let is_joining = |&node: &u64| state.standing(node) == Some(NodeStanding::Joining);
        self.groups.push(Group {
            name,
            record,
            family: (!is_meta).then(|| self.held.len() - 1),
            factor: match is_meta {
                true => self.meta_voters(factor),
                false => factor,
            },
            voters: Vec::new(),
            zones: policy.map(|it| &*it.leader_zones),
            is_busy: moving.is_some() || !record.founded || record.voters.iter().any(is_joining),
        });
        let leaving = moving.and_then(|it| it.from);
        for voter in record.voters.iter().filter(|&&it| Some(it) != leaving) {
            if let Ok(node) = self.nodes.binary_search_by_key(voter, |it| it.id) {
                self.set_voter(self.groups.len() - 1, node, true);
            }
        }
    }

    /// Returns the desired number of voters in the meta group. This is less than `limit` if only a
    /// smaller set of voters survives the loss of any zone.
    fn meta_voters(&self, limit: usize) -> usize {
        let mut sizes = BTreeMap::<_, usize>::new();
        for node in self.nodes.iter().filter(|it| it.is_eligible) {
            *sizes.entry(node.zone).or_default() += 1;
        }
        let survives = |&count: &usize| {
            let usable = sizes.values().map(|&size| size.min((count - 1) / 2));
            usable.sum::<usize>() >= count
        };
        (1..=limit).rfind(survives).unwrap_or(limit)
    }

    fn set_voter(&mut self, group: usize, node: usize, votes: bool) {
        let Group { voters, family, .. } = &mut self.groups[group];
        voters.retain(|&voter| voter != node);
        voters.extend(votes.then_some(node));
        if let Some(family) = *family {
            let (held, total) = (&mut self.held[family][node], &mut self.nodes[node].total);
            match votes {
                true => *total += usize::from(held.insert(group)),
                false => *total -= usize::from(held.remove(&group)),
            }
        }
    }

    fn apply(&mut self, group: usize, from: Option<usize>, to: Option<usize>) {
        for (node, votes) in [(from, false), (to, true)] {
            if let Some(node) = node {
                self.set_voter(group, node, votes);
            }
        }
        let [from, to] = [from, to].map(|node| node.map(|it| self.nodes[it].id));
        let group = self.groups[group].name;
        self.moves.push(Planned { group, from, to });
    }

    /// Returns the number of a node's replicas in `family`, and in all families.
    fn load(&self, family: Option<usize>, node: usize) -> (usize, usize) {
        let held = family.map_or(0, |family| self.held[family][node].len());
        (held, self.nodes[node].total)
    }

    /// Returns the voters that `group` has after `change`.
    fn voters_after(
        &self,
        group: &Group<'_>,
        (from, to): Change,
    ) -> impl Iterator<Item = &Node<'a>> + Clone {
        let voters = group.voters.iter().copied();
        let voters = voters.filter(move |&voter| Some(voter) != from).chain(to);
        voters.map(|voter| &self.nodes[voter])
    }

    /// Returns whether a majority of the voters of `group` is up, both before and after `change`.
    fn is_possible(&self, group: &Group<'_>, change: Change) -> bool {
        let has_majority = |change| {
            let voters = self.voters_after(group, change);
            voters.clone().filter(|it| it.condition.is_up()).count() * 2 > voters.count()
        };
        !group.is_busy && has_majority((None, None)) && has_majority(change)
    }

    /// Returns how badly the voters of `group` are spread after `change`: the number of pairs that
    /// share a zone, and the number of preferred leader zones before the first that has a voter.
    fn penalty(&self, group: &Group<'_>, change: Change) -> (usize, usize) {
        let Some(preferred) = group.zones else {
            return (0, 0);
        };
        let staying = self.voters_after(group, change);
        let zones = staying
            .filter(|it| !it.is_departing)
            .filter_map(|it| it.zone);
        let earlier = |(at, zone)| zones.clone().take(at).filter(|it| *it == zone).count();
        let is_missing = |zone: &&Zone| zones.clone().all(|it| it != *zone);
        (
            zones.clone().enumerate().map(earlier).sum(),
            preferred.iter().take_while(is_missing).count(),
        )
    }

    fn can_receive(&self, group: &Group<'_>, node: usize) -> bool {
        let it = &self.nodes[node];
        // The learners of other groups than `meta` were added by the application.
        let is_learner = group.family.is_some() && group.record.learners.contains(&it.id);
        let is_member = is_learner || group.voters.contains(&node);
        it.is_eligible && it.condition == Condition::Ready && !is_member
    }

    fn receivers(&self, group: &Group<'_>) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(move |&node| self.can_receive(group, node))
    }

    /// Returns the next change that replaces a departing voter, or adds a missing one.
    fn replenish(&self, group: usize) -> Option<Change> {
        let group = &self.groups[group];
        let voters = group.voters.iter().copied();
        let departing = voters.filter(|&voter| self.nodes[voter].is_departing);
        let staying = group.voters.len() - departing.clone().count();
        let from = departing.min_by_key(|&voter| self.nodes[voter].condition.is_up());
        let change = if staying < group.factor {
            let cost = |&to: &usize| {
                let penalty = self.penalty(group, (from, Some(to)));
                (penalty, self.load(group.family, to))
            };
            (from, Some(self.receivers(group).min_by_key(cost)?))
        } else {
            (Some(from?), None)
        };
        self.is_possible(group, change).then_some(change)
    }

    /// Returns the next change that removes a surplus voter.
    fn trim(&self, group: usize) -> Option<Change> {
        let group = &self.groups[group];
        let voters = group.voters.iter().copied();
        let staying = voters.filter(|&voter| !self.nodes[voter].is_departing);
        if staying.clone().count() <= group.factor {
            return None;
        }
        let possible = staying.filter(|&from| self.is_possible(group, (Some(from), None)));
        let from = possible.min_by_key(|&from| {
            let is_up = self.nodes[from].condition.is_up();
            let load = Reverse(self.load(group.family, from));
            (self.penalty(group, (Some(from), None)), is_up, load)
        });
        Some((Some(from?), None))
    }

    /// Returns whether `group` may be changed for a reason other than a repair.
    fn is_healthy(&self, group: &Group<'_>) -> bool {
        let mut voters = self.voters_after(group, (None, None));
        !group.is_busy && voters.all(|it| it.condition.is_up() && !it.is_departing)
    }

    /// Returns the next change that spreads the voters of a group better across zones.
    fn spread(&self, group: usize) -> Option<Change> {
        let group = &self.groups[group];
        let before = self.penalty(group, (None, None));
        if before == (0, 0) || !self.is_healthy(group) {
            return None;
        }
        // All nodes of a zone have the same effect on the spread, so try only the emptiest.
        let mut receivers: Vec<_> = self.receivers(group).collect();
        receivers.sort_by_key(|&to| (self.nodes[to].zone, self.load(group.family, to)));
        receivers.dedup_by_key(|to| self.nodes[*to].zone);
        let voters = group.voters.iter();
        let pairs = voters.flat_map(|&from| receivers.iter().map(move |&to| (from, to)));
        let costs = pairs.map(|(from, to)| {
            let [fuller, emptier] = [from, to].map(|node| self.load(group.family, node));
            let change = (Some(from), Some(to));
            let penalty = self.penalty(group, change);
            (penalty, emptier, Reverse(fuller), change)
        });
        let (after, .., change) = costs.min()?;
        (after < before).then_some(change)
    }

    /// Moves replicas of `family` to emptier nodes, until there are `limit` moves. With
    /// `evens_totals`, this includes moves that only even out the totals of all families.
    fn even_out(&mut self, family: usize, evens_totals: bool, limit: usize) {
        let count = self.nodes.len();
        let is_usable = |it: &Node<'_>| it.is_eligible && it.condition.is_up();
        let mut nodes: Vec<_> = (0..count)
            .filter(|&it| is_usable(&self.nodes[it]))
            .collect();
        // The pairs of nodes between which no replica can move.
        let mut blocked = vec![vec![false; count]; count];
        // Each search starts after the last group that moved, so that moves can run concurrently.
        let mut start = 0;
        while self.moves.len() < limit {
            let load = |node: &usize| self.load(Some(family), *node);
            nodes.sort_by_key(load);
            let mut pairs = nodes.iter().rev().flat_map(|from| {
                let (held, total) = load(from);
                let gains = move |to: &&usize| match load(to) {
                    (theirs, _) if theirs + 1 < held => true,
                    (theirs, their_total) => {
                        evens_totals && theirs < held && their_total + 1 < total
                    }
                };
                nodes.iter().take_while(gains).map(move |&to| (*from, to))
            });
            let found = pairs.find_map(|(from, to)| {
                let search = || self.movable(family, start, from, to);
                let group = (!blocked[from][to]).then(search).flatten();
                blocked[from][to] = group.is_none();
                Some((group?, from, to))
            });
            let Some((group, from, to)) = found else {
                return;
            };
            self.apply(group, Some(from), Some(to));
            start = group + 1;
        }
    }

    /// Returns the first group, from `start` on and wrapping around, whose replica can move between
    /// two nodes without harming its spread.
    fn movable(&self, family: usize, start: usize, from: usize, to: usize) -> Option<usize> {
        let held = &self.held[family][from];
        let mut groups = held.range(start..).chain(held.range(..start)).copied();
        groups.find(|&group| {
            let group = &self.groups[group];
            self.can_receive(group, to)
                && self.is_healthy(group)
                && self.penalty(group, (Some(from), Some(to))) <= self.penalty(group, (None, None))
        })
    }
}
