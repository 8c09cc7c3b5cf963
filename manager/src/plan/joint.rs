//! Decides which votes of a group change together, so that no step makes the group less tolerant of
//! a failure than it is before and after the change.
//!
//! Exchanging a voter in two steps passes through four voters. In three zones, two of them share a
//! zone, and the group does not survive the loss of that zone. A joint change needs a majority of
//! the old voters and a majority of the new ones, and both survive it.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use quicraft_transport::GroupId;

use super::rank::Rank;
use super::voters::{Inputs, is_needed_again, remaining_voters, will_resize};
use crate::GroupName;
use crate::data::meta::{GroupRecord, MetaState, NodeStanding};
use crate::observation::compare::Doubt;
use crate::observation::peers::Table;

/// A node that is about to be promoted or demoted, and the actual membership of its group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VoteChange<'a> {
    pub(crate) group: &'a GroupName,
    pub(crate) node: u64,
    pub(crate) voters: &'a BTreeSet<u64>,
    pub(crate) learners: &'a [u64],
    /// Whether the operator has asked for this very change, which therefore is never deferred.
    pub(crate) is_forced: bool,
}

/// The way to change a vote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Way {
    /// The node's vote changes by itself.
    Alone,
    /// The group changes to these voters in one joint change.
    Jointly(BTreeSet<u64>),
    /// The change is deferred, so that it can be combined with the planner's next change.
    Later,
}

/// The zones that a voter without a zone counts towards.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unzoned {
    InEveryZone,
    InNoZone,
}

/// Returns whether `voters` keep a majority after the loss of any zone.
fn survives_any_zone(state: &MetaState, voters: &BTreeSet<u64>, unzoned: Unzoned) -> bool {
    // An empty table gives the same verdict for every group.
    let any_group = 0;
    let verdict = Table::default().verdict(any_group, voters.iter().copied());
    voters.iter().all(|&voter| {
        let lost_zone = state.zone(voter);
        verdict.survives(&|node| match state.zone(node) {
            Some(zone) => Some(zone) == lost_zone,
            None => unzoned == Unzoned::InEveryZone,
        })
    })
}

/// The order in which outgoing voters are chosen to be exchanged for a new voter. The fields are
/// compared from the first to the last, and the lowest value goes first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct DepartureOrder {
    needs_substitute: bool,
    can_store: bool,
    doubt: Reverse<Doubt>,
    is_in_other_zone: bool,
}

/// The sets of voters that a group could have after a [`VoteChange`].
struct Alternatives {
    /// Only the node's own vote changes.
    alone: BTreeSet<u64>,
    /// The node exchanges its vote with the most suitable partner, if there is one.
    exchanged: BTreeSet<u64>,
    /// As `exchanged`, and all learners that wait for a vote get it too.
    with_learners: BTreeSet<u64>,
    /// As `with_learners`, and all voters that need no substitute lose their votes too.
    complete: BTreeSet<u64>,
}

impl Alternatives {
    fn new(state: &MetaState, table: &Table, record: &GroupRecord, change: VoteChange<'_>) -> Self {
        let VoteChange {
            group,
            node,
            voters,
            ..
        } = change;
        let is_wanted =
            |other: u64| record.voters.contains(&other) && !state.is_losing_vote(group, other);
        // A departing voter may not have a substitute yet, so it leaves only in exchange for one.
        let is_spare =
            |voter: u64| !record.voters.contains(&voter) || state.is_moving_away(group, voter);
        let can_store = |other: u64| table.can_store(other, record.id);
        let is_in_other_zone = |other: u64| state.zone(other) != state.zone(node);
        let doubt =
            |other: u64| Rank::of(state, table, group, GroupId::new(record.id), other).doubt;

        let incoming: BTreeSet<u64> = change
            .learners
            .iter()
            .copied()
            .filter(|&learner| learner != node && is_wanted(learner) && can_store(learner))
            .collect();
        let outgoing: Vec<u64> = voters
            .iter()
            .copied()
            .filter(|&voter| voter != node && !is_wanted(voter))
            .collect();

        let partner = if !voters.contains(&node) {
            outgoing
                .iter()
                .copied()
                .min_by_key(|&voter| DepartureOrder {
                    needs_substitute: !is_spare(voter),
                    can_store: can_store(voter),
                    doubt: Reverse(doubt(voter)),
                    is_in_other_zone: is_in_other_zone(voter),
                })
        } else if can_store(node) {
            // Prefer the least doubtful learner, and then one in the node's own zone.
            incoming
                .iter()
                .copied()
                .min_by_key(|&learner| (doubt(learner), is_in_other_zone(learner)))
        } else {
            // A voter that cannot store entries adds no availability, so it leaves without a
            // partner.
            None
        };

        let alone = with_vote_toggled(voters, node);
        let exchanged = match partner {
            Some(partner) => with_vote_toggled(&alone, partner),
            None => alone.clone(),
        };
        let with_learners: BTreeSet<u64> = exchanged.union(&incoming).copied().collect();
        let mut complete = with_learners.clone();
        for voter in outgoing {
            if is_spare(voter) {
                complete.remove(&voter);
            }
        }

        Self {
            alone,
            exchanged,
            with_learners,
            complete,
        }
    }
}

/// Returns `voters` without `node` if it is among them, and otherwise with `node`.
fn with_vote_toggled(voters: &BTreeSet<u64>, node: u64) -> BTreeSet<u64> {
    let mut toggled = voters.clone();
    if voters.contains(&node) {
        toggled.remove(&node);
    } else {
        toggled.insert(node);
    }
    toggled
}

/// Chooses the way to make `change`.
pub(crate) fn choose(state: &MetaState, table: &Table, change: VoteChange<'_>) -> Way {
    let VoteChange {
        group,
        node,
        voters,
        ..
    } = change;
    let Some(record) = state.groups.get(group) else {
        return Way::Alone;
    };
    let is_voter = voters.contains(&node);

    // The record has changed since the step was planned, and no longer asks for it.
    let is_outdated = if is_voter {
        record.voters.contains(&node) || is_needed_again(state, table, group, node)
    } else {
        !record.voters.contains(&node)
    };
    if is_outdated && !change.is_forced {
        return Way::Later;
    }

    let Alternatives {
        alone,
        exchanged,
        with_learners,
        complete,
    } = Alternatives::new(state, table, record, change);
    let change_to = |next: BTreeSet<u64>| {
        // The leader must be able to transfer leadership to a voter that stays.
        if next == alone || next.is_disjoint(voters) {
            Way::Alone
        } else {
            Way::Jointly(next)
        }
    };

    // A new node reports its zone only after it has joined, so assume the worst for this change.
    let is_protected = state.spread_settings(group).is_some()
        && survives_any_zone(state, voters, Unzoned::InNoZone);
    let is_safe = |next: &BTreeSet<u64>| {
        !is_protected || survives_any_zone(state, next, Unzoned::InEveryZone)
    };
    if is_safe(&exchanged) {
        return change_to(exchanged);
    }
    if is_safe(&complete) {
        return change_to(complete);
    }

    if may_defer(state, table, change) {
        return Way::Later;
    }
    // Defer the promotion if the node's removal has begun since the step was planned, because the
    // removal would demote the node again.
    if !change.is_forced && !is_voter && state.is_vacating(node) {
        return Way::Later;
    }
    // Growing to an even number of voters adds no fault tolerance. Defer such a promotion if
    // another change would follow once all nodes are up, which the empty table simulates. A lost
    // zone may return, and the planner would then demote the node again.
    let is_even_promotion =
        complete == alone && alone.len() > voters.len() && alone.len().is_multiple_of(2);
    if is_even_promotion && may_defer(state, &Table::default(), change) {
        return Way::Later;
    }

    if let Some(remaining) = after_removals(state, table, change)
        && remaining.is_subset(&complete)
        && is_safe(&remaining)
    {
        return change_to(remaining);
    }
    // A node that has just joined may not have reported its zone yet. If only that makes the change
    // unsafe, the waiting learners still get their votes together with it.
    if !is_voter && survives_any_zone(state, &with_learners, Unzoned::InNoZone) {
        return change_to(with_learners);
    }
    change_to(exchanged)
}

/// Returns the voters that the group keeps once the nodes that are being removed have left. Returns
/// `None` if no voter is being removed, if a substitute is still to come, or if `change` is not a step
/// towards those voters.
///
/// The planner may later prefer another of the surplus voters, and then exchanges the two.
fn after_removals(
    state: &MetaState,
    table: &Table,
    change: VoteChange<'_>,
) -> Option<BTreeSet<u64>> {
    let VoteChange { node, voters, .. } = change;
    // A rebuild depends on the vote of its source.
    let is_rebuilt = state.operations.rebuild_in(change.group).is_some();
    if is_rebuilt || !voters.iter().any(|&voter| state.is_vacating(voter)) {
        return None;
    }
    let remaining = remaining_voters(Inputs::new(state, table), change.group)?;
    let is_step_towards_remaining = if voters.contains(&node) {
        !remaining.contains(&node)
    } else {
        remaining.contains(&node)
    };
    if !is_step_towards_remaining {
        return None;
    }
    Some(remaining)
}

/// Returns whether another change of the group's voters is going to follow `change`.
fn may_defer(state: &MetaState, table: &Table, change: VoteChange<'_>) -> bool {
    let VoteChange { group, node, .. } = change;
    if change.is_forced || state.is_vacating(node) || !state.is_joining_or_member(node) {
        return false;
    }
    // The group would come to depend on a drained node if another voter happened to leave first.
    if state.operations.drains(node) && change.voters.contains(&node) {
        return false;
    }

    // The planner considers a node only once it has joined. A missing vote can wait for any such node,
    // but a surplus vote only for one that is running.
    let is_promotion = !change.voters.contains(&node);
    let awaits_joining_node = state.recorded_voters(group).any(|voter| {
        state.standing(voter) == Some(NodeStanding::Joining) && (is_promotion || table.is_up(voter))
    });
    awaits_joining_node || will_resize(Inputs::new(state, table), group)
}
