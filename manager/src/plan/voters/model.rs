//! The cluster as it will be after the moves in progress and the changes planned so far. Nodes,
//! groups and families are identified by their positions.

use std::collections::{BTreeMap, BTreeSet};

use quicraft_transport::GroupId;

use super::{Inputs, Planned, awaits_zone, is_eligible, is_held, paused};
use crate::GroupName;
use crate::data::meta::{GroupRecord, META_VOTERS_MAX, MetaState, NodeStanding};
use crate::data::zones::{GroupZones, Zone};
use crate::observation::compare::Doubt;
use crate::observation::peers::Table;
use crate::plan::rank::Rank;
use crate::plan::stops::newly_needed;

/// The free space that a new replica needs, as a multiple of its size. The replica keeps its first
/// copy until it has written its next snapshot.
const ROOM_FACTOR: i64 = 2;

/// A change to the voters of one group.
#[derive(Clone, Copy, Debug)]
pub(super) struct Change {
    /// The position of the node that loses its vote.
    pub(super) from: Option<usize>,
    /// The position of the node that gains a vote.
    pub(super) to: Option<usize>,
}

impl Change {
    /// Leaves the voters as they are.
    pub(super) const NONE: Self = Self {
        from: None,
        to: None,
    };

    pub(super) const fn remove(from: usize) -> Self {
        Self {
            from: Some(from),
            to: None,
        }
    }

    pub(super) const fn exchange(from: usize, to: usize) -> Self {
        Self {
            from: Some(from),
            to: Some(to),
        }
    }
}

/// The number of groups in which a node votes. Loads are ordered by the first field, then the second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Load {
    /// The groups of one family.
    pub(super) in_family: usize,
    /// All groups other than the meta group. For a numbered family, named shards do not count, because
    /// its replicas would move whenever one of those is created or deleted.
    pub(super) total: usize,
}

/// How badly a group's voters are spread. Penalties are ordered by the first field, then the second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Penalty {
    /// The number of pairs of voters that share a zone.
    shared_zones: usize,
    /// The number of preferred leader zones without a voter, up to the first one with a voter.
    missed_leader_zones: usize,
}

impl Penalty {
    pub(super) const NONE: Self = Self {
        shared_zones: 0,
        missed_leader_zones: 0,
    };
}

/// The reason why the planner chooses a group's voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind<'a> {
    /// The group has a replication factor.
    Factor,
    /// The application decides the number of replicas, and the voters are spread across zones.
    Spread(&'a GroupZones),
    /// The group is the meta group, in which a learner takes the place of a departing voter.
    Meta,
}

#[derive(Debug)]
pub(super) struct Node<'a> {
    pub(super) id: u64,
    pub(super) zone: Option<&'a Zone>,
    /// Whether the node is being removed.
    pub(super) is_departing: bool,
    is_lost: bool,
    /// Whether the node is a member that may be given votes, if it is fit.
    pub(super) is_eligible: bool,
    /// The number of groups other than the meta group in which the node votes.
    total: usize,
    /// The number of those groups that are named shards.
    named: usize,
    /// The number of bytes that the node can still store, if that is known.
    pub(super) room: Option<i64>,
}

#[derive(Debug)]
pub(super) struct Group<'a> {
    pub(super) name: &'a GroupName,
    pub(super) record: &'a GroupRecord,
    pub(super) kind: Kind<'a>,
    is_meta: bool,
    is_named: bool,
    /// The position of the group's family, if its replicas are evened out.
    pub(super) family: Option<usize>,
    /// The desired number of voters.
    pub(super) count: usize,
    pub(super) voters: Vec<usize>,
    /// The preferred leader zones, or `None` if zones do not matter to the group.
    zones: Option<&'a [Zone]>,
    /// The size of a replica, in bytes.
    size: i64,
    /// Whether another change to the group has to end first.
    pub(super) is_busy: bool,
    /// Whether a change has been planned for the group.
    pub(super) has_changed: bool,
}

impl Group<'_> {
    /// Returns whether the group needs a substitute for `node`. Without a factor, an outage moves no
    /// voter, however long it lasts.
    pub(super) fn loses(&self, node: &Node<'_>) -> bool {
        node.is_departing || (node.is_lost && self.kind == Kind::Factor)
    }

    /// Returns whether `node` has the group's data without voting, and may be promoted.
    fn has_data_on(&self, node: u64) -> bool {
        self.is_meta || self.has_standby(node)
    }

    fn has_standby(&self, node: u64) -> bool {
        match self.kind {
            Kind::Spread(settings) => settings.standby.contains(&node),
            Kind::Factor | Kind::Meta => false,
        }
    }
}

#[derive(Debug)]
pub(super) struct Model<'a> {
    state: &'a MetaState,
    pub(super) table: &'a Table,
    pub(super) awaits_zone: bool,
    pub(super) nodes: Vec<Node<'a>>,
    pub(super) groups: Vec<Group<'a>>,
    /// The groups in which each node votes, by family and then by node.
    pub(super) held: Vec<Vec<BTreeSet<usize>>>,
    /// The families that are sets of named shards.
    named_families: BTreeSet<usize>,
    pub(super) planned: Vec<Planned>,
}

impl<'a> Model<'a> {
    /// Builds the model of the groups that `is_included` selects, among those that the planner
    /// places.
    pub(super) fn new(inputs: Inputs<'a>, is_included: impl Fn(&GroupName) -> bool) -> Self {
        let Inputs { state, table, .. } = inputs;
        let nodes = state.admitted().map(|entry| {
            let id = entry.record.node;
            let is_departing = state.is_vacating(id) || inputs.departing == Some(id);
            Node {
                id,
                zone: state.zone(id),
                is_departing,
                is_lost: table.is_lost(id),
                is_eligible: !is_departing && !table.is_lost(id) && is_eligible(state, id),
                total: 0,
                named: 0,
                room: table.room(id),
            }
        });
        let mut model = Self {
            state,
            table,
            awaits_zone: awaits_zone(state).is_some(),
            nodes: nodes.collect(),
            groups: Vec::new(),
            held: Vec::new(),
            named_families: BTreeSet::new(),
            planned: Vec::new(),
        };

        let spreads = state.zones.is_some() && paused(state).next().is_none();
        for (name, record) in &state.groups {
            if !is_included(name) {
                continue;
            }
            let loses_meta_voter = state.is_meta_group(name)
                && inputs
                    .departing
                    .is_some_and(|node| record.voters.contains(&node));
            let (kind, count) = if let Some(factor) = state.replication_factor(name) {
                (Kind::Factor, factor)
            } else if spreads && let Some(settings) = state.spread_settings(name) {
                (Kind::Spread(settings), settings.voters.max(1))
            } else if loses_meta_voter {
                (Kind::Meta, META_VOTERS_MAX)
            } else {
                continue;
            };
            if let Some(size) = (inputs.size)(name, record.id) {
                model.add_group(name, record, kind, count, size);
            }
        }
        model
    }

    fn add_group(
        &mut self,
        name: &'a GroupName,
        record: &'a GroupRecord,
        kind: Kind<'a>,
        count: usize,
        size: u64,
    ) {
        let state = self.state;
        let is_meta = state.is_meta_group(name);
        let is_named = state.named.reserves(record.id);
        let is_evened = kind == Kind::Factor && !is_meta;
        // The groups are sorted by name, so each family's groups are adjacent.
        let begins_family = self
            .groups
            .last()
            .is_none_or(|previous| previous.name.family() != name.family());
        if is_evened && begins_family {
            if is_named {
                self.named_families.insert(self.held.len());
            }
            self.held.push(vec![BTreeSet::new(); self.nodes.len()]);
        }

        let index = self.groups.len();
        let moving = state.replica_move(name);
        let is_joining = |&node: &u64| state.standing(node) == Some(NodeStanding::Joining);
        let zones = match state.spread_settings(name) {
            Some(settings) if kind != Kind::Meta => Some(settings.policy.leader_zones.as_slice()),
            _ => None,
        };
        let family = if is_evened {
            Some(self.held.len() - 1)
        } else {
            None
        };
        let is_changing =
            moving.is_some() || !record.founded || state.operations.rebuild_in(name).is_some();
        let awaits_joining_voter = || kind == Kind::Factor && record.voters.iter().any(is_joining);
        self.groups.push(Group {
            name,
            record,
            kind,
            is_meta,
            is_named,
            family,
            count,
            voters: Vec::new(),
            zones,
            size: i64::try_from(size).unwrap_or(i64::MAX),
            is_busy: is_changing || awaits_joining_voter(),
            has_changed: false,
        });

        // Model the group as it will be after its current move.
        let leaving = moving.and_then(|moving| moving.from);
        for &voter in &record.voters {
            if Some(voter) != leaving
                && let Some(node) = self.position(voter)
            {
                self.add_voter(index, node);
            }
        }
        if let Some(moving) = moving {
            let change = Change {
                from: leaving.and_then(|node| self.position(node)),
                to: moving.arriving().and_then(|node| self.position(node)),
            };
            self.move_data(index, change);
        }

        if !is_evened && kind != Kind::Meta {
            self.groups[index].count = self.surviving_count(&self.groups[index]);
        }
    }

    fn position(&self, id: u64) -> Option<usize> {
        self.nodes.binary_search_by_key(&id, |node| node.id).ok()
    }

    /// Returns the desired number of voters in `group`, or a smaller number if only that many
    /// survive the loss of any zone. For example, four voters in three zones lose their quorum with
    /// the zone that has two of them, but three voters do not.
    fn surviving_count(&self, group: &Group<'_>) -> usize {
        let mut sizes = BTreeMap::<_, usize>::new();
        for node in self.retained_voters(group).chain(self.receivers(group)) {
            *sizes.entry(self.nodes[node].zone).or_default() += 1;
        }
        let survives = |&count: &usize| {
            // The loss of one zone must leave a majority.
            let per_zone_max = (count - 1) / 2;
            let usable: usize = sizes.values().map(|&size| size.min(per_zone_max)).sum();
            usable >= count
        };
        let most = group.count.min(self.nodes.len());
        (1..=most).rfind(survives).unwrap_or(group.count)
    }

    /// Makes `node` a voter of the group at `index`, and updates the node's load.
    fn add_voter(&mut self, index: usize, node: usize) {
        let group = &mut self.groups[index];
        group.voters.retain(|&voter| voter != node);
        group.voters.push(node);
        if let Some(family) = group.family {
            self.held[family][node].insert(index);
        }
        if !group.is_meta {
            self.nodes[node].total += 1;
            self.nodes[node].named += usize::from(group.is_named);
        }
    }

    /// Removes `node` from the voters of the group at `index`, and updates the node's load.
    fn remove_voter(&mut self, index: usize, node: usize) {
        let group = &mut self.groups[index];
        group.voters.retain(|&voter| voter != node);
        if let Some(family) = group.family {
            self.held[family][node].remove(&index);
        }
        if !group.is_meta {
            let node = &mut self.nodes[node];
            node.total = node.total.saturating_sub(1);
            node.named = node.named.saturating_sub(usize::from(group.is_named));
        }
    }

    /// Returns the families that are evened out. The sets of named shards come last, because they make
    /// up for the others.
    pub(super) fn families(&self) -> Vec<usize> {
        let mut families: Vec<_> = (0..self.held.len()).collect();
        families.sort_by_key(|family| self.named_families.contains(family));
        families
    }

    /// Accounts for the disk space that `change` releases and needs.
    fn move_data(&mut self, group: usize, change: Change) {
        let group = &self.groups[group];
        if let Some(from) = change.from
            && group.family.is_some()
            && let Some(room) = &mut self.nodes[from].room
        {
            *room = room.saturating_add(group.size);
        }
        if let Some(to) = change.to
            && !group.has_data_on(self.nodes[to].id)
            && let Some(room) = &mut self.nodes[to].room
        {
            *room = room.saturating_sub(group.size.saturating_mul(ROOM_FACTOR));
        }
    }

    /// Adds `change` to the plan.
    pub(super) fn apply(&mut self, group: usize, change: Change) {
        debug_assert!(
            change
                .from
                .is_none_or(|from| self.groups[group].voters.contains(&from)),
            "only a voter can lose its vote"
        );
        debug_assert!(
            change
                .to
                .is_none_or(|to| !self.groups[group].voters.contains(&to)),
            "a voter cannot gain a second vote"
        );

        if let Some(from) = change.from {
            self.remove_voter(group, from);
        }
        if let Some(to) = change.to {
            self.add_voter(group, to);
        }
        self.move_data(group, change);
        self.groups[group].has_changed = true;
        self.planned.push(Planned {
            group: self.groups[group].name.clone(),
            from: change.from.map(|node| self.nodes[node].id),
            to: change.to.map(|node| self.nodes[node].id),
        });
    }

    /// Returns the number of a node's replicas in `family`, and in all families.
    pub(super) fn load(&self, family: Option<usize>, node: usize) -> Load {
        let Node { total, named, .. } = self.nodes[node];
        let is_numbered = family.is_some_and(|family| !self.named_families.contains(&family));
        Load {
            in_family: family.map_or(0, |family| self.held[family][node].len()),
            total: total.saturating_sub(if is_numbered { named } else { 0 }),
        }
    }

    /// Returns the rank of the replica that `node` has of `group`, or would have.
    pub(super) fn rank(&self, group: &Group<'_>, node: usize) -> Rank {
        let id = GroupId::new(group.record.id);
        Rank::of(self.state, self.table, group.name, id, self.nodes[node].id)
    }

    /// Returns the ranks of the voters of `group`.
    pub(super) fn ranks(&self, group: &Group<'_>) -> impl Iterator<Item = Rank> + Clone {
        group.voters.iter().map(|&voter| self.rank(group, voter))
    }

    /// Returns whether the evidence against the replicas of `group` rules out all changes that no
    /// operator has asked for. See [`is_held`].
    pub(super) fn is_held(&self, group: &Group<'_>) -> bool {
        is_held(self.ranks(group))
    }

    /// Returns the cost of giving `node` a vote in `group`: its rank, whether it needs a copy, and its
    /// load.
    pub(super) fn cost(&self, group: &Group<'_>, node: usize) -> impl Ord + Copy + use<> {
        let needs_copy = !group.has_standby(self.nodes[node].id);
        let rank = self.rank(group, node).as_holder();
        (rank, needs_copy, self.load(group.family, node))
    }

    /// Returns the voters of `group` that need no substitute.
    pub(super) fn retained_voters(&self, group: &Group<'_>) -> impl Iterator<Item = usize> + Clone {
        group
            .voters
            .iter()
            .copied()
            .filter(|&voter| !group.loses(&self.nodes[voter]))
    }

    /// Returns the voters that `group` has after `change`.
    pub(super) fn voters_after(
        &self,
        group: &Group<'_>,
        change: Change,
    ) -> impl Iterator<Item = &Node<'a>> + Clone {
        group
            .voters
            .iter()
            .copied()
            .filter(move |&voter| Some(voter) != change.from)
            .chain(change.to)
            .map(|voter| &self.nodes[voter])
    }

    /// Returns whether `group` has a working majority both before and after `change`, and does not
    /// come to depend on a drained node.
    pub(super) fn is_possible(&self, group: &Group<'_>, change: Change) -> bool {
        if group.is_busy {
            return false;
        }
        let verdict_after = |change: Change| {
            let voters = self.voters_after(group, change).map(|voter| voter.id);
            self.table.verdict(group.record.id, voters)
        };
        let before = verdict_after(Change::NONE);
        let after = verdict_after(change);
        let is_drained = |node| self.state.operations.drains(node);
        before.can_commit()
            && after.can_commit()
            && newly_needed(&before, &after, &is_drained).is_none()
    }

    /// Returns how badly the voters of `group` are spread after `change`.
    pub(super) fn penalty(&self, group: &Group<'_>, change: Change) -> Penalty {
        let Some(preferred) = group.zones else {
            return Penalty::NONE;
        };
        let zones = self
            .voters_after(group, change)
            .filter(|voter| !group.loses(voter))
            .filter_map(|voter| voter.zone);

        // Count each pair of voters that share a zone once.
        let mut shared_zones = 0;
        for (position, zone) in zones.clone().enumerate() {
            let earlier_zones = zones.clone().take(position);
            shared_zones += earlier_zones.filter(|&earlier| earlier == zone).count();
        }

        let missed_leader_zones = preferred
            .iter()
            .take_while(|&wanted| zones.clone().all(|zone| zone != wanted))
            .count();
        Penalty {
            shared_zones,
            missed_leader_zones,
        }
    }

    pub(super) fn can_receive(&self, group: &Group<'_>, position: usize) -> bool {
        let node = &self.nodes[position];
        let has_data = group.has_data_on(node.id);
        let has_room = node
            .room
            .is_none_or(|room| room >= group.size.saturating_mul(ROOM_FACTOR));
        // Any other learner was added by the application, and is not meant to vote.
        let is_free = has_data || (!group.record.learners.contains(&node.id) && has_room);
        let has_zone = node.zone.is_some() || !matches!(group.kind, Kind::Spread(_));
        // Tolerate more doubt if the node has no data, because the evidence then concerns a replica
        // that has been deleted.
        let unusable = if has_data {
            Doubt::Damaged
        } else {
            Doubt::Failed
        };

        node.is_eligible
            && is_free
            && has_zone
            && !group.voters.contains(&position)
            && self.table.may_receive(node.id)
            && self.table.doubt(node.id, group.record.id) < unusable
    }

    pub(super) fn receivers(&self, group: &Group<'_>) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(move |&node| self.can_receive(group, node))
    }
}
