//! Chooses the first members of new groups.

use std::collections::BTreeSet;

use quicraft_transport::GroupId;

use super::Inputs;
use super::model::{Load, Model};
use crate::data::meta::{MetaState, NUMBERS_END, NodeStanding};
use crate::observation::peers::Disk;
use crate::plan::rank::Rank;
use crate::{GroupName, NewGroup};

/// The number of named shards by which [`place_named`] judges the load of the nodes.
const RECENT_SHARDS: u32 = 64;

/// Describes a group for each of `names`. A group with a factor goes to that many nodes, which are
/// fit, in different zones and lightly loaded, in that order of priority. Any other group goes to
/// all members. The read replicas are learners of every group, whether they are up or not.
///
/// Returns the nodes that are unavailable or still joining if a group would have no majority because
/// of them.
pub(crate) fn place(inputs: Inputs<'_>, names: &[GroupName]) -> Result<Vec<NewGroup>, Vec<u64>> {
    // Leave out named shards as rebalancing does, or it would move another group to make room.
    let named = &inputs.state.named;
    let mut placer = Placer::new(inputs, |name| !named.has_set(name.family()));
    names.iter().map(|name| placer.place(name)).collect()
}

/// Describes a named shard in `set`, like [`place`]. The node `founder`, if there is one, votes in the
/// shard and bootstraps it. Otherwise the voters take turns, and `turn` says whose turn it is.
///
/// The load of a node is judged by the latest shards alone, so that the cost does not grow with their
/// number. Rebalancing corrects the rest.
pub(crate) fn place_named(
    inputs: Inputs<'_>,
    set: &GroupName,
    founder: Option<u64>,
    turn: usize,
) -> Result<NewGroup, Vec<u64>> {
    let named = &inputs.state.named;
    let oldest = named.last_number().saturating_sub(RECENT_SHARDS);
    let is_recent = |name: &GroupName| name.shard() > Some(oldest) && name.family() == set.family();
    let mut placer = Placer::new(inputs, is_recent);
    placer.founder = founder;
    placer.turn = turn;
    for shard in named.pending().values() {
        for (node, held) in placer.model.nodes.iter().zip(&mut placer.held) {
            *held += usize::from(shard.record.voters.contains(&node.id));
        }
    }
    placer.place(set)
}

/// The cost of making a node a voter of a new group. The fields are compared from the first to the last.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Cost {
    is_not_founder: bool,
    is_unavailable: bool,
    may_not_receive: bool,
    is_drained: bool,
    voters_in_zone: usize,
    new_groups: usize,
    load: Load,
}

/// Places one new group after another. Nodes are identified by their positions in the model.
struct Placer<'a> {
    state: &'a MetaState,
    model: Model<'a>,
    /// The IDs of the learners of every new group.
    learners: BTreeSet<u64>,
    /// The number of new groups in which each node votes.
    held: Vec<usize>,
    /// The number of new groups that each node bootstraps.
    led: Vec<usize>,
    /// The node that must bootstrap every new group, if there is one.
    founder: Option<u64>,
    /// Rotates the order in which equally suitable voters are chosen to bootstrap.
    turn: usize,
}

impl<'a> Placer<'a> {
    /// Creates a placer that counts the groups that `is_included` selects.
    fn new(inputs: Inputs<'a>, is_included: impl Fn(&GroupName) -> bool) -> Self {
        let model = Model::new(inputs, is_included);
        Self {
            state: inputs.state,
            learners: inputs.state.learners_of_new_groups(),
            held: vec![0; model.nodes.len()],
            led: vec![0; model.nodes.len()],
            founder: None,
            turn: 0,
            model,
        }
    }

    fn place(&mut self, name: &GroupName) -> Result<NewGroup, Vec<u64>> {
        let voters = self.choose_voters(name);
        self.check_joining(name, &voters)?;
        let ids = voters.iter().map(|&voter| self.id(voter));
        // The group has no ID yet, so use one that no replica has.
        let can_commit = self
            .model
            .table
            .verdict(NUMBERS_END, ids.clone())
            .can_commit();
        // Prefer the voter that is best able to lead, and then the one that bootstraps the fewest groups.
        let founder = voters
            .iter()
            .copied()
            .filter(|&voter| self.is_available(self.id(voter)))
            .filter(|&voter| self.founder.is_none_or(|founder| founder == self.id(voter)))
            .min_by_key(|&voter| {
                let place_in_turn = (voter + self.turn) % self.led.len();
                (
                    self.rank(name, voter).ability(),
                    self.led[voter],
                    place_in_turn,
                )
            });

        match founder {
            Some(founder) if can_commit => {
                let mut group = NewGroup::new(name.clone(), ids).bootstrapped_by(self.id(founder));
                group.learners.clone_from(&self.learners);
                self.led[founder] += 1;
                Ok(group)
            }
            _ => Err(ids.filter(|&id| !self.is_available(id)).collect()),
        }
    }

    /// Fails with the joining nodes if the group needs one of them, because a group with a factor
    /// gets no joining voter. It would otherwise acknowledge writes that only a minority of its
    /// replicas has, although the older groups already have a majority.
    fn check_joining(&self, name: &GroupName, voters: &[usize]) -> Result<(), Vec<u64>> {
        let Some(factor) = self.state.replication_factor(name) else {
            return Ok(());
        };
        let joining: Vec<_> = self
            .model
            .nodes
            .iter()
            .map(|node| node.id)
            .filter(|&id| self.state.standing(id) == Some(NodeStanding::Joining))
            .filter(|&id| !self.state.is_vacating(id) && !self.learners.contains(&id))
            .collect();
        let replicas = factor.min(voters.len() + joining.len());
        let is_minority = !joining.is_empty() && 2 * voters.len() <= replicas;
        if is_minority || self.founder.is_some_and(|id| joining.contains(&id)) {
            return Err(joining);
        }
        Ok(())
    }

    fn choose_voters(&mut self, name: &GroupName) -> Vec<usize> {
        let nodes = &self.model.nodes;
        let factor = self.state.replication_factor(name);
        let mut candidates: BTreeSet<usize> = (0..nodes.len())
            .filter(|&node| self.state.joins_new_groups(nodes[node].id))
            .filter(|&node| !self.learners.contains(&nodes[node].id))
            .filter(|&node| factor.is_none() || nodes[node].is_eligible)
            .collect();

        let mut voters = Vec::new();
        while factor.is_none_or(|factor| voters.len() < factor) {
            let cheapest = candidates
                .iter()
                .copied()
                .min_by_key(|&node| self.cost(name, node, &voters));
            let Some(next) = cheapest else {
                break;
            };
            candidates.remove(&next);
            self.held[next] += 1;
            voters.push(next);
        }
        voters
    }

    /// Returns the cost of adding `node` to the `voters` of the group `name`.
    fn cost(&self, name: &GroupName, node: usize, voters: &[usize]) -> Cost {
        let nodes = &self.model.nodes;
        let id = nodes[node].id;
        let voters_in_zone = voters
            .iter()
            .filter(|&&voter| nodes[voter].zone == nodes[node].zone)
            .count();
        Cost {
            is_not_founder: self.founder != Some(id),
            is_unavailable: !self.is_available(id),
            may_not_receive: !self.model.table.may_receive(id),
            is_drained: self.rank(name, node).is_drained,
            voters_in_zone,
            new_groups: self.held[node],
            load: self.model.load(None, node),
        }
    }

    fn rank(&self, name: &GroupName, node: usize) -> Rank {
        // The group has no ID yet, so use one that no replica has.
        let id = GroupId::new(NUMBERS_END);
        Rank::of(self.state, self.model.table, name, id, self.id(node))
    }

    fn id(&self, node: usize) -> u64 {
        self.model.nodes[node].id
    }

    fn is_available(&self, id: u64) -> bool {
        self.model.table.is_up(id) && self.model.table.disk(id) != Disk::Stalled
    }
}
