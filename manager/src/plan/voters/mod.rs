//! Chooses the voters of every group that the manager places: those with a replication factor,
//! those that are spread across zones, and the meta group.
//!
//! The planner applies each change to a model of the cluster, in this order:
//!
//! 1. It replaces departing voters, and adds missing ones.
//! 2. It removes surplus voters, spreads the voters across zones, and relieves low disks.
//! 3. It moves replicas from the fullest node to the emptiest, within each family of groups.
//! 4. It evens out the totals, so that many small families do not all sit on the same nodes. For a
//!    numbered family, the totals leave out named shards.
//!
//! Only a group with a factor takes part in the last two passes. Every change lowers the imbalance,
//! and none but a repair makes a group's spread across zones worse. Planning therefore ends, and a
//! later plan never undoes an earlier one.
//!
//! The [ranking](super::rank) decides which replicas go and which nodes receive one. No change makes a
//! group depend on a drained node.

mod changes;
mod commands;
#[cfg(test)]
pub(crate) mod factor_tests;
mod model;
mod new_groups;
#[cfg(test)]
mod zone_tests;

use std::collections::BTreeSet;
use std::fmt;

use quicraft_transport::GroupId;

use self::changes::Balance;
pub(crate) use self::commands::assignments;
use self::model::{Kind, Model};
pub(crate) use self::new_groups::{place, place_named};
use crate::GroupName;
use crate::data::meta::{MetaState, NodeStanding};
use crate::observation::compare::Doubt;
use crate::observation::peers::Table;
use crate::plan::rank::Rank;

/// The position of the only group in a model that [`model_of`] returns.
const ONLY_GROUP: usize = 0;

/// The inputs of the planner.
#[derive(Clone, Copy)]
pub(crate) struct Inputs<'a> {
    pub(crate) state: &'a MetaState,
    pub(crate) table: &'a Table,
    /// Returns the size in bytes of the group with this name and ID, which is 0 if it is unknown.
    /// Returns `None` if the group cannot be changed.
    pub(crate) size: &'a (dyn Fn(&GroupName, u64) -> Option<u64> + Sync),
    /// A node that is being removed, although the cluster state may not say so.
    pub(crate) departing: Option<u64>,
}

impl<'a> Inputs<'a> {
    /// Creates the inputs for a cluster in which the sizes of the groups do not matter.
    pub(crate) fn new(state: &'a MetaState, table: &'a Table) -> Self {
        Self {
            state,
            table,
            size: &|_, _| Some(0),
            departing: None,
        }
    }
}

/// A change to the voters of a group that has not begun. A change without any node releases a
/// standby that the group no longer needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Planned {
    pub(crate) group: GroupName,
    pub(crate) from: Option<u64>,
    pub(crate) to: Option<u64>,
}

/// Returns the changes that bring the cluster into balance, most urgent first. A group's later
/// changes assume that its earlier ones have ended. At most `limit` of the changes only even out
/// the load.
pub(crate) fn plan(inputs: Inputs<'_>, limit: usize) -> Vec<Planned> {
    let mut model = Model::new(inputs, |_| true);
    let groups = 0..model.groups.len();
    for group in groups.clone() {
        while let Some(change) = model.replenish(group) {
            model.apply(group, change);
        }
    }
    for group in groups {
        while let Some(change) = model.improve(group) {
            model.apply(group, change);
        }
        model.release_standby(group);
    }
    let limit = model.planned.len().saturating_add(limit);
    for balance in [Balance::WithinFamily, Balance::AcrossFamilies] {
        for family in model.families() {
            model.even_out(family, balance, limit);
        }
    }
    model.planned
}

/// Returns whether the planner will change the number of voters in `group`, once its current move
/// has ended and its departing voters have left. A surplus voter is removed sooner or later, even if
/// too few nodes are known to be up for that now.
pub(super) fn will_resize(inputs: Inputs<'_>, group: &GroupName) -> bool {
    let Some(model) = model_of(inputs, group) else {
        return false;
    };
    let group = &model.groups[ONLY_GROUP];
    model.retained_voters(group).count() > group.count || will_grow(&model)
}

/// Returns whether `node` is giving up its vote in `group`, but the group needs it after all.
///
/// That is so if the node has no substitute and the group lacks voters by now, because the factor was
/// raised or another voter departs. A node that a move takes out is also needed if evidence against
/// all other voters has appeared during the move.
pub(crate) fn is_needed_again(
    state: &MetaState,
    table: &Table,
    group: &GroupName,
    node: u64,
) -> bool {
    let settings = state.spread_settings(group);
    let is_standby = settings.is_some_and(|settings| settings.standby.contains(&node));
    if is_standby
        && model_of(Inputs::new(state, table), group).is_some_and(|model| will_grow(&model))
    {
        return true;
    }

    let (Some(moving), Some(record)) = (state.replica_move(group), state.groups.get(group)) else {
        return false;
    };
    // The node still has the data for as long as it is a learner.
    let is_leaving = moving.from == Some(node) && record.learners.contains(&node);
    if !is_leaving || !state.is_joining_or_member(node) {
        return false;
    }

    let rank = |node: u64| Rank::of(state, table, group, GroupId::new(record.id), node);
    let voter_ranks = record.voters.iter().map(|&voter| rank(voter));
    if rank(node).outranks(voter_ranks).is_some() {
        return true;
    }

    // The meta group may have fewer voters than its factor on purpose.
    let lacks_voters = !state.is_meta_group(group) && state.lacks_replicas(group);
    let is_available = !state.is_vacating(node) && !table.is_lost(node);
    let has_substitute = moving.to.is_some();
    !has_substitute && lacks_voters && is_available
}

/// Returns the voters that `group` keeps once its departing and surplus voters have left. Returns
/// `None` if the planner will add a voter first, or does not decide the number of voters.
pub(super) fn remaining_voters(inputs: Inputs<'_>, group: &GroupName) -> Option<BTreeSet<u64>> {
    let mut model = model_of(inputs, group)?;
    if will_grow(&model) {
        return None;
    }
    while let Some(change) = model.trim(ONLY_GROUP) {
        model.apply(ONLY_GROUP, change);
    }
    let remaining = model.retained_voters(&model.groups[ONLY_GROUP]);
    Some(remaining.map(|voter| model.nodes[voter].id).collect())
}

/// Returns a model that has only `group`, as it will be after its current move. Returns `None` if the
/// planner does not decide the number of its voters.
fn model_of<'a>(inputs: Inputs<'a>, group: &GroupName) -> Option<Model<'a>> {
    let mut model = Model::new(inputs, |name| name == group);
    let modelled = model.groups.first_mut()?;
    if modelled.kind == Kind::Meta {
        return None;
    }
    modelled.is_busy = false;
    Some(model)
}

/// Returns whether the planner will give the only group of `model` a new voter.
fn will_grow(model: &Model<'_>) -> bool {
    model
        .replenish(ONLY_GROUP)
        .is_some_and(|change| change.to.is_some())
}

/// Returns whether a group whose voters have these `ranks` is on hold. The planner makes no changes
/// to such a group other than repairs, until an operator has dealt with its replicas.
///
/// Without a trusted replica, a move would copy a doubtful state, and might delete the right one. A
/// replica that has failed may hold the only copy of some writes.
pub(crate) fn is_held(mut ranks: impl Iterator<Item = Rank> + Clone) -> bool {
    let worst = ranks.clone().map(|rank| rank.doubt).max();
    match worst.unwrap_or_default() {
        Doubt::None => false,
        Doubt::Failed => true,
        Doubt::Disputed | Doubt::Damaged | Doubt::Outvoted => !ranks.any(Rank::is_trusted),
    }
}

/// Returns whether `node` may take over the votes of other nodes, if it is fit.
pub(crate) fn is_eligible(state: &MetaState, node: u64) -> bool {
    state.is_full_member(node) && !state.is_vacating(node) && state.is_recruitable(node)
}

/// Returns a member that has no zone although another member has one. While there is such a member,
/// groups with a factor get no changes other than repairs, because any other move might have to be
/// undone. Read replicas do not count.
pub(crate) fn awaits_zone(state: &MetaState) -> Option<u64> {
    let mut members = state
        .nodes
        .keys()
        .copied()
        .filter(|&node| state.is_full_member(node) && !state.is_vacating(node))
        .filter(|&node| !state.is_read_replica(node));
    let has_zones = members.clone().any(|node| state.zone(node).is_some());
    if !has_zones {
        return None;
    }
    members.find(|&node| state.zone(node).is_none())
}

/// The reason why the voters of groups without a factor are not spread across zones at the moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Paused {
    /// The node is joining the cluster.
    Joining(u64),
    /// The node is a voter and has no zone.
    NoZone(u64),
}

impl Paused {
    /// Returns the node that spreading is waiting for.
    pub(crate) const fn node(self) -> u64 {
        match self {
            Self::Joining(node) | Self::NoZone(node) => node,
        }
    }
}

impl fmt::Display for Paused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("voters are not spread across zones until this node ")?;
        f.write_str(match self {
            Self::Joining(_) => "has joined or is removed",
            Self::NoZone(_) => "has a zone",
        })
    }
}

/// Returns the nodes that spreading is waiting for.
pub(crate) fn paused(state: &MetaState) -> impl Iterator<Item = Paused> {
    let is_voter = |node: u64| {
        state
            .groups
            .values()
            .any(|group| group.voters.contains(&node))
    };
    state.nodes.iter().filter_map(move |(&node, entry)| {
        if state.is_vacating(node) || state.is_read_replica(node) {
            None
        } else if entry.standing == NodeStanding::Joining {
            Some(Paused::Joining(node))
        } else if state.zone(node).is_none() && is_voter(node) {
            Some(Paused::NoZone(node))
        } else {
            None
        }
    })
}
