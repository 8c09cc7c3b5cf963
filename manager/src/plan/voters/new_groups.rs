//! Chooses the first voters of new groups.

use std::collections::BTreeSet;

use quicraft_transport::GroupId;

use super::Inputs;
use super::model::Model;
use crate::data::meta::{NUMBERS_END, NodeStanding};
use crate::observation::peers::Disk;
use crate::plan::rank::Rank;
use crate::{GroupName, NewGroup};

/// Describes a group for each of `names`. A group with a factor goes to that many nodes, which are
/// fit, in different zones and lightly loaded, in that order of priority. Any other group goes to
/// all members.
///
/// Returns the nodes that are unavailable if a group would have no majority because of them.
pub(crate) fn place(inputs: Inputs<'_>, names: &[GroupName]) -> Result<Vec<NewGroup>, Vec<u64>> {
    let (Inputs { state, table, .. }, model) = (inputs, Model::new(inputs, |_| true));
    let is_available = |node| table.is_up(node) && table.disk(node) != Disk::Stalled;
    let is_member = |id| match state.standing(id) {
        _ if state.is_vacating(id) => false,
        // A node that is being added to every group must not miss the new ones.
        Some(NodeStanding::Joining) => {
            state.operations.adds_everywhere(id)
                || state.groups.values().any(|it| it.voters.contains(&id))
        }
        standing => standing == Some(NodeStanding::Member),
    };
    let members = (0..model.nodes.len()).filter(|&it| is_member(model.nodes[it].id));
    // The number of new groups in which each node votes, and the number that it bootstraps.
    let (mut held, mut led) = (vec![0_usize; model.nodes.len()], vec![0; model.nodes.len()]);
    let groups = names.iter().map(|name| {
        let factor = state.replication_factor(name);
        // The group has no ID yet, so use one that no replica has.
        let rank = |node| Rank::of(state, table, (name, GroupId::new(NUMBERS_END)), node);
        let is_candidate = |&it: &usize| factor.is_none() || model.nodes[it].is_eligible;
        let mut candidates = BTreeSet::from_iter(members.clone().filter(is_candidate));
        let mut voters: Vec<usize> = Vec::new();
        while factor.is_none_or(|factor| voters.len() < factor) {
            let cost = |&it: &usize| {
                let (id, zone) = (model.nodes[it].id, model.nodes[it].zone);
                let neighbours = voters.iter().filter(|&&it| model.nodes[it].zone == zone);
                let fitness = (
                    !is_available(id),
                    !table.may_receive(id),
                    rank(id).is_drained,
                );
                (fitness, neighbours.count(), held[it], model.load(None, it))
            };
            let Some(next) = candidates.iter().copied().min_by_key(cost) else {
                break;
            };
            candidates.remove(&next);
            held[next] += 1;
            voters.push(next);
        }
        let id = |it: usize| model.nodes[it].id;
        let (up, down): (Vec<_>, Vec<_>) = voters.iter().partition(|&&it| is_available(id(it)));
        let founder = up
            .iter()
            .copied()
            .min_by_key(|&voter| (rank(id(voter)).ability(), led[voter], voter));
        let verdict = table.judge(NUMBERS_END, voters.iter().map(|&it| id(it)));
        let Some(founder) = founder.filter(|_| verdict.can_commit()) else {
            return Err(down.into_iter().map(id).collect());
        };
        led[founder] += 1;
        Ok(NewGroup::new(name.clone(), voters.into_iter().map(id)).bootstrapped_by(id(founder)))
    });
    groups.collect()
}
