//! Decides which of the planned moves begin now, and which moves are given up. This module does no
//! I/O.

use std::collections::{BTreeMap, BTreeSet};

use super::view::View;
use crate::GroupName;
use crate::meta::MetaState;
use crate::replication::plan::{Condition, plan};
use crate::replication::{MoveStage, MoveStep, ReplicaMove};

/// How many more replicas a node may delete concurrently than it may receive, because deleting
/// copies no data.
const DELETIONS_PER_COPY: usize = 4;

/// Counts the moves that occupy each node.
struct Slots {
    per_node: usize,
    /// The number of moves, by the node and by whether the node receives a replica.
    used: BTreeMap<(u64, bool), usize>,
}

impl Slots {
    /// Counts a move, and returns whether it is within the limit.
    fn take(&mut self, from: Option<u64>, to: Option<u64>) -> bool {
        let (key, limit) = match (from, to) {
            (_, Some(node)) => ((node, true), self.per_node),
            (Some(node), None) => ((node, false), self.per_node * DELETIONS_PER_COPY),
            (None, None) => return false,
        };
        let used = self.used.entry(key).or_default();
        *used += 1;
        *used <= limit
    }
}

/// Returns the moves to begin now, so that no node receives more than `per_node` replicas
/// concurrently.
pub(super) fn begin(state: &MetaState, view: &View, per_node: usize) -> Vec<(GroupName, MoveStep)> {
    let Some(replication) = state.replication.as_ref().filter(|_| view.is_settled) else {
        return Vec::new();
    };
    let used = BTreeMap::new();
    let mut slots = Slots { per_node, used };
    for moving in replication.moves.values() {
        // The later stages of a move copy nothing.
        if moving.stage == MoveStage::Adding || moving.to.is_none() {
            slots.take(moving.from, moving.to);
        }
    }
    let limit = view.conditions.len() * per_node;
    let mut seen = BTreeSet::new();
    let mut planned = plan(state, |node| view.condition(node), limit);
    planned.retain(|it| seen.insert(it.group));
    // Removing a node is an explicit request, so a pause does not hold it up.
    let is_removal = |from: Option<u64>| from.is_some_and(|node| state.is_vacating(node));
    planned
        .retain(|it| (!replication.is_paused || is_removal(it.from)) && slots.take(it.from, it.to));
    let steps = planned.into_iter().filter_map(|it| {
        let voters = state.groups.get(it.group)?.voters.clone();
        let (from, to) = (it.from, it.to);
        Some((it.group.clone(), MoveStep::Begin { voters, from, to }))
    });
    steps.collect()
}

/// Returns whether to give up a move whose stage has not ended in time. A copy that merely takes
/// long continues.
pub(super) fn is_hopeless(
    state: &MetaState,
    view: &View,
    group: &GroupName,
    moving: ReplicaMove,
) -> bool {
    let Some(to) = moving.to.filter(|_| moving.stage == MoveStage::Adding) else {
        return false;
    };
    let voters = state
        .groups
        .get(group)
        .into_iter()
        .flat_map(|it| &it.voters);
    let voters = voters.filter(|&&voter| voter != to);
    let up = voters.clone().filter(|&&it| view.condition(it).is_up());
    view.condition(to) != Condition::Ready
        || state.is_vacating(to)
        || up.count() * 2 <= voters.count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::{Meta, MetaCommand, MetaReply};
    use crate::replication::ReplicationCommand;
    use crate::replication::tests::cluster;

    fn view(nodes: u64) -> View {
        View {
            conditions: (1..=nodes).map(|it| (it, Condition::Ready)).collect(),
            is_settled: true,
            links: 0,
        }
    }

    fn apply(meta: &Meta, command: ReplicationCommand) {
        assert_eq!(
            meta.apply(&MetaCommand::Replication(command)),
            MetaReply::Done
        );
    }

    /// Begins the next moves of the shards, and returns all of theirs that are in progress.
    fn begun(meta: &Meta, view: &View) -> Vec<(GroupName, ReplicaMove)> {
        apply(
            meta,
            ReplicationCommand::Steps(begin(&meta.state(), view, 2)),
        );
        let moves = meta.state().replication.clone().unwrap().moves.into_iter();
        moves.filter(|it| it.0 != GroupName::meta()).collect()
    }

    #[test]
    fn node_receives_only_a_few_replicas_at_a_time_and_none_before_the_delay() {
        let meta = cluster(3, 7, 24);
        let mut view = view(7);
        view.is_settled = false;
        assert_eq!(begun(&meta, &view), []);
        view.is_settled = true;
        let first = begun(&meta, &view);
        assert_eq!(begun(&meta, &view), first);
        let moves = meta.state().replication.clone().unwrap().moves;
        for node in 4..=7 {
            assert_eq!(moves.values().filter(|it| it.to == Some(node)).count(), 2);
        }
    }

    #[test]
    fn pause_stops_all_moves_except_those_of_a_removal() {
        let meta = cluster(3, 5, 24);
        apply(&meta, ReplicationCommand::Pause(true));
        assert_eq!(begun(&meta, &view(5)), []);
        apply(&meta, ReplicationCommand::Vacate { node: 2 });
        let moves = begun(&meta, &view(5));
        assert!(!moves.is_empty() && moves.iter().all(|it| it.1.from == Some(2)));
    }

    #[test]
    fn slow_move_is_given_up_only_if_it_cannot_succeed() {
        let meta = cluster(3, 4, 24);
        let (group, moving) = begun(&meta, &view(4)).remove(0);
        for (changed, condition, expected) in [
            (&[][..], Condition::Down, false),
            (&[1], Condition::Down, false),
            (&[1, 2], Condition::Down, true),
            (&[4], Condition::Down, true),
            (&[4], Condition::Unfit, true),
        ] {
            let mut view = view(4);
            view.conditions
                .extend(changed.iter().map(|&it| (it, condition)));
            let is_given_up = is_hopeless(&meta.state(), &view, &group, moving);
            assert_eq!(is_given_up, expected, "{changed:?} {condition:?}");
        }
    }
}
