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
use super::schedule::needed_again;
use super::voters::{Inputs, remaining_voters, will_resize};
use crate::GroupName;
use crate::data::meta::{MetaState, NodeStanding};
use crate::observation::peers::Table;

/// A node whose vote is about to be given or taken, and the actual membership of its group.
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
    /// The vote stays as it is, until it can change together with one that the planner changes next.
    Later,
}

/// Returns whether `voters` keep a majority after the loss of any zone. `fears_unknown` is whether a
/// voter without a zone counts towards every zone, rather than towards none.
fn survives_any_zone(state: &MetaState, voters: &BTreeSet<u64>, fears_unknown: bool) -> bool {
    let verdict = Table::default().judge(0, voters.iter().copied());
    voters.iter().map(|&it| state.zone(it)).all(|zone| {
        verdict.survives(&|it| state.zone(it).map_or(fears_unknown, |it| Some(it) == zone))
    })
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
    // The record has changed since the step was planned, and no longer asks for it.
    let is_outdated = record.voters.contains(&node) == voters.contains(&node)
        || voters.contains(&node) && needed_again(state, table, group) == Some(node);
    if is_outdated && !change.is_forced {
        return Way::Later;
    }
    let is_wanted = |&it: &u64| record.voters.contains(&it) && !state.is_losing_vote(group, it);
    let can_store = |&it: &u64| table.can_store(it, record.id);
    let learners = change.learners.iter().copied().filter(|&it| it != node);
    let incoming = BTreeSet::from_iter(learners.filter(is_wanted).filter(can_store));
    let outgoing = voters
        .iter()
        .copied()
        .filter(|it| *it != node && !is_wanted(it));
    // A departing voter may not have a substitute yet, so it leaves only in exchange for one.
    let is_moving = |it| state.replica_move(group).and_then(|it| it.from) == Some(it);
    let is_spare = |&it: &u64| !record.voters.contains(&it) || is_moving(it);
    let is_elsewhere = |it| state.zone(it) != state.zone(node);
    let doubt = |node| Rank::of(state, table, (group, GroupId::new(record.id)), node).doubt;
    let partner = if voters.contains(&node) {
        // A voter that is down is no loss, so its removal waits for nobody.
        let incoming = incoming.iter().copied().filter(|_| can_store(&node));
        incoming.min_by_key(|&learner| (doubt(learner), is_elsewhere(learner)))
    } else {
        let outgoing = outgoing.clone();
        outgoing.min_by_key(|voter| {
            let health = (can_store(voter), Reverse(doubt(*voter)));
            (!is_spare(voter), health, is_elsewhere(*voter))
        })
    };
    let alone = voters ^ &BTreeSet::from([node]);
    let exchanged = &alone ^ &BTreeSet::from_iter(partner);
    let complete = &(&exchanged | &incoming) - &outgoing.filter(is_spare).collect();

    // A new node reports its zone only after it has joined, so assume the worst for this change.
    let is_protected =
        state.spread_settings(group).is_some() && survives_any_zone(state, voters, false);
    let is_safe = |next: &&BTreeSet<u64>| !is_protected || survives_any_zone(state, next, true);
    let is_even_promotion =
        complete == alone && alone.len() > voters.len() && alone.len().is_multiple_of(2);
    let safe = [&exchanged, &complete].into_iter().find(is_safe);
    let next = match safe {
        Some(next) => next.clone(),
        None if may_defer(state, table, change) => return Way::Later,
        // The node's removal has begun since the step was planned, and would take the vote back.
        None if !change.is_forced && !voters.contains(&node) && state.is_vacating(node) => {
            return Way::Later;
        }
        // An even number of voters tolerates no more failures. A zone that is lost now may return,
        // and the planner would then take the vote back.
        None if is_even_promotion && may_defer(state, &Table::default(), change) => {
            return Way::Later;
        }
        None => {
            let last = after_removals(state, table, change);
            let last = last.filter(|it| it.is_subset(&complete) && is_safe(&it));
            // A node that has just joined may not have reported its zone yet. If only that makes
            // the change unsafe, the waiting learners still get their votes together with it.
            let together = &exchanged | &incoming;
            let is_likely_safe =
                !voters.contains(&node) && survives_any_zone(state, &together, false);
            last.unwrap_or(if is_likely_safe { together } else { exchanged })
        }
    };
    // The leader must be able to hand over to a voter that stays.
    match next == alone || next.is_disjoint(voters) {
        true => Way::Alone,
        false => Way::Jointly(next),
    }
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
    if is_rebuilt || !voters.iter().any(|&it| state.is_vacating(it)) {
        return None;
    }
    let remaining = remaining_voters(Inputs::new(state, table), change.group)?;
    (remaining.contains(&node) != voters.contains(&node)).then_some(remaining)
}

/// Returns whether another change of the group's voters is going to follow `change`.
fn may_defer(state: &MetaState, table: &Table, change: VoteChange<'_>) -> bool {
    let VoteChange { group, node, .. } = change;
    if change.is_forced || state.is_vacating(node) || !state.stays(node) {
        return false;
    }
    // The group would come to depend on a drained node if another voter happened to leave first.
    if state.operations.drains(node) && change.voters.contains(&node) {
        return false;
    }
    // The planner considers a node only once it has joined.
    let is_joining = |&it: &u64| state.standing(it) == Some(NodeStanding::Joining);
    // A missing vote can wait for any such node, but a surplus vote only for one that is running.
    let is_promotion = !change.voters.contains(&node);
    let recorded = state
        .groups
        .get(group)
        .into_iter()
        .flat_map(|it| &it.voters);
    let mut joining = recorded.filter(|it| is_joining(it));
    joining.any(|&it| is_promotion || table.is_up(it))
        || will_resize(Inputs::new(state, table), group)
}
