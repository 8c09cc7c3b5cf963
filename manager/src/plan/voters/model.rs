//! The cluster as it will be after the moves in progress and the changes planned so far. Nodes,
//! groups and families are identified by their positions.

use std::collections::{BTreeMap, BTreeSet};

use quicraft_transport::GroupId;

use super::{Inputs, Planned, awaits_zone, is_eligible, is_held, paused};
use crate::GroupName;
use crate::data::meta::{GroupRecord, META_VOTERS_MAX, MetaState, NodeStanding};
use crate::data::replication::MoveStage;
use crate::data::zones::{GroupZones, Zone};
use crate::observation::compare::Doubt;
use crate::observation::peers::Table;
use crate::plan::rank::Rank;
use crate::plan::stops::newly_needed;

/// The free space that a new replica needs, as a multiple of its size. The replica keeps its first
/// copy until it has written its next snapshot.
const ROOM_FACTOR: i64 = 2;

/// The positions of the nodes that a change takes a vote from and gives a vote to.
pub(super) type Change = (Option<usize>, Option<usize>);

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
    /// The number of bytes that the node can still store, if that is known.
    pub(super) room: Option<i64>,
}

#[derive(Debug)]
pub(super) struct Group<'a> {
    pub(super) name: &'a GroupName,
    pub(super) record: &'a GroupRecord,
    pub(super) kind: Kind<'a>,
    is_meta: bool,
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
        node.is_departing || node.is_lost && self.kind == Kind::Factor
    }

    /// Returns whether `node` has the group's data without voting, and may be promoted.
    fn has_data_on(&self, node: u64) -> bool {
        self.is_meta || matches!(self.kind, Kind::Spread(it) if it.standby.contains(&node))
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
    pub(super) planned: Vec<Planned>,
}

impl<'a> Model<'a> {
    /// Builds the model of the groups that `is_included` selects, among those that the planner
    /// places.
    pub(super) fn new(inputs: Inputs<'a>, is_included: impl Fn(&GroupName) -> bool) -> Self {
        let Inputs { state, table, .. } = inputs;
        let nodes = state.admitted().map(|entry| entry.record.node);
        let nodes = nodes.map(|id| {
            let is_departing = state.is_vacating(id) || inputs.departing == Some(id);
            Node {
                id,
                zone: state.zone(id),
                is_departing,
                is_lost: table.is_lost(id),
                is_eligible: !is_departing && !table.is_lost(id) && is_eligible(state, id),
                total: 0,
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
            planned: Vec::new(),
        };
        let spreads = state.zones.is_some() && paused(state).next().is_none();
        for (name, record) in state.groups.iter().filter(|it| is_included(it.0)) {
            let zones = state.spread_settings(name).filter(|_| spreads);
            let is_left =
                |it: u64| state.meta.as_ref() == Some(name) && record.voters.contains(&it);
            let (kind, count) = match (state.replication_factor(name), zones) {
                (Some(factor), _) => (Kind::Factor, factor),
                (None, Some(zones)) => (Kind::Spread(zones), zones.voters.max(1)),
                _ if inputs.departing.is_some_and(is_left) => (Kind::Meta, META_VOTERS_MAX),
                _ => continue,
            };
            if let Some(size) = (inputs.size)(name, record.id) {
                model.add_group(state, (name, record), (kind, count), size);
            }
        }
        model
    }

    fn add_group(
        &mut self,
        state: &'a MetaState,
        (name, record): (&'a GroupName, &'a GroupRecord),
        (kind, count): (Kind<'a>, usize),
        size: u64,
    ) {
        let is_meta = state.meta.as_ref() == Some(name);
        let is_evened = kind == Kind::Factor && !is_meta;
        // The groups are sorted by name, so each family's groups are adjacent.
        let previous = self.groups.last();
        if is_evened && previous.is_none_or(|it| it.name.family() != name.family()) {
            self.held.push(vec![BTreeSet::new(); self.nodes.len()]);
        }
        let (index, moving) = (self.groups.len(), state.replica_move(name));
        let is_joining = |&node: &u64| state.standing(node) == Some(NodeStanding::Joining);
        let settings = state.spread_settings(name).filter(|_| kind != Kind::Meta);
        self.groups.push(Group {
            name,
            record,
            kind,
            is_meta,
            family: is_evened.then(|| self.held.len() - 1),
            count,
            voters: Vec::new(),
            zones: settings.map(|it| &*it.policy.leader_zones),
            size: i64::try_from(size).unwrap_or(i64::MAX),
            is_busy: moving.is_some()
                || !record.founded
                || state.operations.rebuild_in(name).is_some()
                || kind == Kind::Factor && record.voters.iter().any(is_joining),
            has_changed: false,
        });
        let leaving = moving.and_then(|it| it.from);
        for &voter in record.voters.iter().filter(|&&it| Some(it) != leaving) {
            if let Some(node) = self.position(voter) {
                self.set_voter(index, node, true);
            }
        }
        if let Some(moving) = moving {
            let arriving = moving.to.filter(|_| moving.stage == MoveStage::Adding);
            let [from, to] = [leaving, arriving].map(|it| self.position(it?));
            self.move_data(index, (from, to));
        }
        if !is_evened && kind != Kind::Meta {
            self.groups[index].count = self.surviving_count(&self.groups[index]);
        }
    }

    fn position(&self, node: u64) -> Option<usize> {
        self.nodes.binary_search_by_key(&node, |it| it.id).ok()
    }

    /// Returns the desired number of voters in `group`, or a smaller number if only that many
    /// survive the loss of any zone. For example, four voters in three zones lose their quorum with
    /// the zone that has two of them, but three voters do not.
    fn surviving_count(&self, group: &Group<'_>) -> usize {
        let mut sizes = BTreeMap::<_, usize>::new();
        for node in self.staying(group).chain(self.receivers(group)) {
            *sizes.entry(self.nodes[node].zone).or_default() += 1;
        }
        let survives = |&count: &usize| {
            let usable = sizes.values().map(|&size| size.min((count - 1) / 2));
            usable.sum::<usize>() >= count
        };
        let most = group.count.min(self.nodes.len());
        (1..=most).rfind(survives).unwrap_or(group.count)
    }

    fn set_voter(&mut self, index: usize, node: usize, votes: bool) {
        let group = &mut self.groups[index];
        group.voters.retain(|&voter| voter != node);
        group.voters.extend(votes.then_some(node));
        if let Some(family) = group.family {
            match votes {
                true => self.held[family][node].insert(index),
                false => self.held[family][node].remove(&index),
            };
        }
        let change = isize::from(!group.is_meta) * if votes { 1 } else { -1 };
        let total = &mut self.nodes[node].total;
        *total = total.saturating_add_signed(change);
    }

    /// Accounts for the disk space that `change` releases and needs.
    fn move_data(&mut self, group: usize, (from, to): Change) {
        let group = &self.groups[group];
        let from = from.filter(|_| group.family.is_some());
        let to = to.filter(|&it| !group.has_data_on(self.nodes[it].id));
        let needed = group.size.saturating_mul(ROOM_FACTOR);
        for (node, gain) in [(from, group.size), (to, -needed)] {
            if let Some(room) = node.and_then(|it| self.nodes[it].room.as_mut()) {
                *room = room.saturating_add(gain);
            }
        }
    }

    /// Adds `change` to the plan.
    pub(super) fn apply(&mut self, group: usize, change: Change) {
        for (node, votes) in [(change.0, false), (change.1, true)] {
            if let Some(node) = node {
                self.set_voter(group, node, votes);
            }
        }
        self.move_data(group, change);
        self.groups[group].has_changed = true;
        let [from, to] = [change.0, change.1].map(|node| node.map(|it| self.nodes[it].id));
        let group = self.groups[group].name.clone();
        self.planned.push(Planned { group, from, to });
    }

    /// Returns the number of a node's replicas in `family`, and in all families.
    pub(super) fn load(&self, family: Option<usize>, node: usize) -> (usize, usize) {
        let held = family.map_or(0, |family| self.held[family][node].len());
        (held, self.nodes[node].total)
    }

    /// Returns the rank of the replica that `node` has of `group`, or would have.
    pub(super) fn rank(&self, group: &Group<'_>, node: usize) -> Rank {
        let named = (group.name, GroupId::new(group.record.id));
        Rank::of(self.state, self.table, named, self.nodes[node].id)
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
        let is_standby =
            matches!(group.kind, Kind::Spread(it) if it.standby.contains(&self.nodes[node].id));
        let rank = self.rank(group, node).as_holder();
        (rank, !is_standby, self.load(group.family, node))
    }

    /// Returns the voters of `group` that need no substitute.
    pub(super) fn staying(&self, group: &Group<'_>) -> impl Iterator<Item = usize> + Clone {
        let voters = group.voters.iter().copied();
        voters.filter(|&voter| !group.loses(&self.nodes[voter]))
    }

    /// Returns the voters that `group` has after `change`.
    pub(super) fn voters_after(
        &self,
        group: &Group<'_>,
        (from, to): Change,
    ) -> impl Iterator<Item = &Node<'a>> + Clone {
        let voters = group.voters.iter().copied();
        let voters = voters.filter(move |&voter| Some(voter) != from).chain(to);
        voters.map(|voter| &self.nodes[voter])
    }

    /// Returns whether `group` has a working majority both before and after `change`, and does not
    /// come to depend on a drained node.
    pub(super) fn is_possible(&self, group: &Group<'_>, change: Change) -> bool {
        if group.is_busy {
            return false;
        }
        let [before, after] = [(None, None), change].map(|change| {
            let voters = self.voters_after(group, change).map(|voter| voter.id);
            self.table.judge(group.record.id, voters)
        });
        let is_drained = |node| self.state.operations.drains(node);
        before.can_commit()
            && after.can_commit()
            && newly_needed(&before, &after, &is_drained).is_none()
    }

    /// Returns how badly the voters of `group` are spread after `change`: the number of pairs that
    /// share a zone, and the number of preferred leader zones before the first that has a voter.
    pub(super) fn penalty(&self, group: &Group<'_>, change: Change) -> (usize, usize) {
        let Some(preferred) = group.zones else {
            return (0, 0);
        };
        let staying = self.voters_after(group, change);
        let zones = staying
            .filter(|it| !group.loses(it))
            .filter_map(|it| it.zone);
        let earlier = |(at, zone)| zones.clone().take(at).filter(|it| *it == zone).count();
        let is_missing = |zone: &&Zone| zones.clone().all(|it| it != *zone);
        (
            zones.clone().enumerate().map(earlier).sum(),
            preferred.iter().take_while(is_missing).count(),
        )
    }

    pub(super) fn can_receive(&self, group: &Group<'_>, node: usize) -> bool {
        let (it, record) = (&self.nodes[node], group.record);
        let has_room = |room| room >= group.size.saturating_mul(ROOM_FACTOR);
        // Any other learner was added by the application, and is not meant to vote.
        let is_free = group.has_data_on(it.id)
            || !record.learners.contains(&it.id) && it.room.is_none_or(has_room);
        let has_zone = it.zone.is_some() || !matches!(group.kind, Kind::Spread(_));
        // Evidence against a node without the data concerns a replica that has been deleted.
        let unusable = if group.has_data_on(it.id) {
            Doubt::Damaged
        } else {
            Doubt::Failed
        };
        it.is_eligible
            && is_free
            && has_zone
            && !group.voters.contains(&node)
            && self.table.may_receive(it.id)
            && self.table.doubt(it.id, record.id) < unusable
    }

    pub(super) fn receivers(&self, group: &Group<'_>) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(move |&node| self.can_receive(group, node))
    }
}
