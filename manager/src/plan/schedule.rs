//! Decides which of the planned moves begin now, and which moves are given up. This concerns only
//! the groups that have a replication factor.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::voters::Planned;
use crate::GroupName;
use crate::data::meta::MetaState;
use crate::data::replication::{MoveStage, MoveStep, ReplicaMove};
use crate::observation::peers::{Table, Trouble};

/// The limit on a node's concurrent deletions, as a multiple of the limit on the replicas that it
/// receives. The limit is higher because deleting copies no data.
const DELETIONS_PER_COPY: usize = 4;

/// The factor by which a move waits longer for progress if the new replica responds. A copy may
/// only appear stalled, because not every storage reports the progress of its snapshots.
const COPY_PATIENCE: u32 = 10;

/// Counts the moves that occupy each node. Repairs are counted separately, so that they never wait
/// for moves that only even out the load.
struct Slots {
    per_node: usize,
    /// The number of moves of each kind.
    used: BTreeMap<SlotKind, usize>,
}

/// The moves that share one limit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SlotKind {
    node: u64,
    /// Whether the node receives a replica, as opposed to deleting one.
    is_receiving: bool,
    is_repair: bool,
}

impl Slots {
    /// Counts a move, and returns whether it is within the limit.
    fn take(&mut self, from: Option<u64>, to: Option<u64>, is_repair: bool) -> bool {
        let (node, limit) = match (from, to) {
            (_, Some(node)) => (node, self.per_node),
            (Some(node), None) => (node, self.per_node * DELETIONS_PER_COPY),
            (None, None) => return false,
        };
        let kind = SlotKind {
            node,
            is_receiving: to.is_some(),
            is_repair,
        };
        let used = self.used.entry(kind).or_default();
        *used += 1;
        *used <= limit
    }
}

/// Returns those of the `planned` moves that begin now, so that no node receives more than
/// `per_node` replicas concurrently for repairs, and as many for other reasons.
pub(crate) fn begin(
    state: &MetaState,
    table: &Table,
    planned: &[Planned],
    per_node: usize,
) -> Vec<(GroupName, MoveStep)> {
    let Some(replication) = state.replication.as_ref() else {
        return Vec::new();
    };
    let is_repair =
        |from: Option<u64>| from.is_none_or(|node| state.is_vacating(node) || table.is_lost(node));

    let mut slots = Slots {
        per_node,
        used: BTreeMap::new(),
    };
    for (group, moving) in &replication.moves {
        // Count only the moves that are copying or deleting a replica. The later stages of a move
        // copy nothing, and neither does a group without a leader.
        let has_leader = state
            .groups
            .get(group)
            .is_some_and(|record| !table.leaderless.contains(&record.id));
        let copies_or_deletes = moving.stage == MoveStage::Adding || moving.to.is_none();
        if has_leader && copies_or_deletes {
            slots.take(moving.from, moving.to, is_repair(moving.from));
        }
    }

    let mut seen = BTreeSet::new();
    let mut steps = Vec::new();
    for Planned { group, from, to } in planned {
        if state.replication_factor(group).is_none() {
            continue;
        }
        let Some(record) = state.groups.get(group) else {
            continue;
        };
        // Begin only a group's first change, because the later ones assume that it has ended.
        if !seen.insert(group) {
            continue;
        }

        // Neither cluster growth nor a pause delays the replacement of a missing replica. A node's
        // removal is an explicit request, so a pause does not delay it either.
        let is_missing = from.is_none_or(|node| table.is_lost(node));
        // A pause holds back copies and deletions. Demoting a meta group voter is neither.
        let only_takes_vote = to.is_none() && state.is_meta_group(group);
        let is_paused = replication.is_paused && !only_takes_vote && !is_repair(*from);
        if !is_missing && (table.is_growing || is_paused) {
            continue;
        }

        let is_within_limit = slots.take(*from, *to, is_repair(*from));
        if is_within_limit {
            let step = MoveStep::Begin {
                voters: record.voters.clone(),
                from: *from,
                to: *to,
            };
            steps.push((group.clone(), step));
        }
    }
    steps
}

/// Returns whether the node that a move is adding is being removed. Such a node gets no vote, so
/// continuing the move would leave the group one voter short.
pub(crate) fn is_overtaken(state: &MetaState, moving: ReplicaMove) -> bool {
    moving
        .arriving()
        .is_some_and(|node| state.is_vacating(node) || !state.is_joining_or_member(node))
}

/// The time for which the new replica of a move has made no progress.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Stall {
    pub(crate) duration: Duration,
    /// Whether the replica has responded to its leader.
    pub(crate) has_responded: bool,
    /// The number of moves to the same node that have been given up in a row.
    pub(crate) strikes: u32,
}

/// The reason for giving up a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hopeless {
    /// The new node cannot receive the replica, or the group cannot commit. The planner sees this
    /// too, so it will not plan the same move again.
    Unavailable,
    /// The new node seems fit, but its replica has failed or makes no progress.
    Fruitless,
}

/// Returns the reason to give up a move whose stage has not ended in time, if there is one.
///
/// A replica that does not respond may stall for `patience`. A replica that responds gets more
/// time, which doubles after each move that was given up, so that a copy of any size finishes
/// eventually.
pub(crate) fn why_hopeless(
    state: &MetaState,
    table: &Table,
    group: &GroupName,
    moving: ReplicaMove,
    stall: Stall,
    patience: Duration,
) -> Option<Hopeless> {
    let to = moving.arriving()?;
    let record = state.groups.get(group)?;
    let other_voters = record.voters.iter().copied().filter(|&voter| voter != to);
    let can_commit = table.verdict(record.id, other_voters).can_commit();
    let limit = if stall.has_responded {
        // Each strike doubles the limit.
        patience * (COPY_PATIENCE << stall.strikes)
    } else {
        patience
    };

    if !table.may_receive(to) || state.is_vacating(to) || !can_commit {
        return Some(Hopeless::Unavailable);
    }
    let has_failed = table.trouble(to, record.id) == Some(Trouble::Failed);
    if has_failed || stall.duration >= limit {
        return Some(Hopeless::Fruitless);
    }
    None
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::data::meta::{Meta, MetaCommand, MetaReply};
    use crate::data::replication::ReplicationCommand;
    use crate::observation::compare::Doubt;
    use crate::observation::peers::Disk;
    use crate::plan::voters::factor_tests::cluster;
    use crate::plan::voters::is_needed_again;
    use crate::plan::voters::{Inputs, plan};

    const MINUTE: Duration = Duration::from_secs(60);

    fn apply(meta: &Meta, command: ReplicationCommand) {
        assert_eq!(
            meta.apply(&MetaCommand::Replication(command)),
            MetaReply::Done
        );
    }

    /// Begins the next moves of the shards, and returns all of theirs that are in progress.
    fn begun(meta: &Meta, table: &Table) -> Vec<(GroupName, ReplicaMove)> {
        let state = meta.state();
        let planned = plan(Inputs::new(&state, table), 14);
        let steps = begin(&state, table, &planned, 2);
        apply(meta, ReplicationCommand::Steps(steps));
        let moves = meta.state().replication.clone().unwrap().moves.into_iter();
        moves.filter(|it| it.0 != GroupName::meta()).collect()
    }

    #[test]
    fn node_receives_only_a_few_replicas_at_a_time_and_none_before_the_delay() {
        let meta = cluster(3, 7, 24);
        let table = |is_growing| Table {
            is_growing,
            ..Table::default()
        };
        assert_eq!(begun(&meta, &table(true)), []);
        let first = begun(&meta, &table(false));
        assert_eq!(begun(&meta, &table(false)), first);
        for node in 4..=7 {
            assert_eq!(first.iter().filter(|it| it.1.to == Some(node)).count(), 2);
        }
    }

    #[test]
    fn pause_stops_all_moves_except_those_of_a_removal() {
        let meta = cluster(3, 5, 24);
        apply(&meta, ReplicationCommand::Pause(true));
        assert_eq!(begun(&meta, &Table::default()), []);
        apply(&meta, ReplicationCommand::Vacate { node: 2 });
        let moves = begun(&meta, &Table::default());
        assert!(!moves.is_empty() && moves.iter().all(|it| it.1.from == Some(2)));
    }

    #[test]
    fn missing_replicas_are_rebuilt_during_a_pause_and_a_growth() {
        let meta = cluster(3, 5, 24);
        apply(&meta, ReplicationCommand::Pause(true));
        let mut table = Table::down(&[2]).with(&[2], |row| row.is_lost = true);
        table.is_growing = true;
        let moves = begun(&meta, &table);
        assert!(!moves.is_empty() && moves.iter().all(|it| it.1.from == Some(2)));
    }

    #[test]
    fn lower_factor_takes_the_replicas_of_a_drained_node() {
        let (meta, family) = (cluster(3, 3, 6), "orders".to_owned());
        apply(
            &meta,
            ReplicationCommand::Factor {
                family,
                replicas: 2,
            },
        );
        let table = Table::default().with(&[2], |row| row.is_stopping = true);
        let planned = plan(Inputs::new(&meta.state(), &table), 14);
        assert_eq!(
            planned
                .iter()
                .map(|it| (it.from, it.to))
                .collect::<Vec<_>>(),
            [(Some(2), None); 6]
        );
    }

    #[test]
    fn move_in_a_group_without_a_leader_holds_no_slot() {
        let (meta, mut table) = (cluster(3, 4, 24), Table::default());
        let first = begun(&meta, &table);
        table.leaderless.insert(meta.state().groups[&first[0].0].id);
        assert_eq!((first.len(), begun(&meta, &table).len()), (2, 3));
    }

    #[test]
    fn repair_does_not_wait_for_moves_that_even_out_the_load() {
        let meta = cluster(3, 4, 24);
        let first = begun(&meta, &Table::default());
        let is_source = |node| first.iter().any(|it| it.1.from == Some(node));
        let node = (1..=3).find(|&node| !is_source(node)).unwrap();
        apply(&meta, ReplicationCommand::Vacate { node });
        assert_eq!((first.len(), begun(&meta, &Table::default()).len()), (2, 4));
    }

    #[test]
    fn move_does_not_continue_to_a_node_that_is_being_removed() {
        let meta = cluster(3, 4, 24);
        let (_, moving) = begun(&meta, &Table::default()).remove(0);
        assert!(!is_overtaken(&meta.state(), moving));
        apply(&meta, ReplicationCommand::Vacate { node: 4 });
        assert!(is_overtaken(&meta.state(), moving));
    }

    #[test]
    fn surplus_voter_is_needed_again_once_the_factor_is_raised() {
        let (meta, table) = (cluster(3, 3, 1), Table::default());
        let family = || {
            meta.state()
                .groups
                .keys()
                .last()
                .unwrap()
                .family()
                .to_owned()
        };
        let set_factor = |replicas| {
            let family = family();
            apply(&meta, ReplicationCommand::Factor { family, replicas });
        };
        set_factor(2);
        let (group, moving) = begun(&meta, &table).remove(0);
        let node = moving.from.unwrap();
        assert!(!is_needed_again(&meta.state(), &table, &group, node));
        set_factor(3);
        assert!(is_needed_again(&meta.state(), &table, &group, node));
        apply(&meta, ReplicationCommand::Vacate { node });
        assert!(!is_needed_again(&meta.state(), &table, &group, node));
    }

    #[test]
    fn surplus_voter_is_needed_again_once_all_others_are_in_doubt() {
        let meta = cluster(3, 3, 1);
        let family = "orders".to_owned();
        apply(
            &meta,
            ReplicationCommand::Factor {
                family,
                replicas: 2,
            },
        );
        let (group, moving) = begun(&meta, &Table::default()).remove(0);
        let state = meta.state();
        let record = &state.groups[&group];
        let voters: Vec<_> = record.voters.iter().copied().collect();
        let node = moving.from.unwrap();
        for (damaged, expected) in [(&voters[..1], false), (&voters[..], true)] {
            let table = Table::default().doubting(damaged, record.id, Doubt::Damaged);
            assert_eq!(is_needed_again(&state, &table, &group, node), expected);
        }
    }

    #[test]
    fn slow_move_is_given_up_only_if_it_cannot_succeed() {
        let meta = cluster(3, 4, 24);
        let (group, moving) = begun(&meta, &Table::default()).remove(0);
        let state = meta.state();
        let verdict =
            |table: &Table, stall| why_hopeless(&state, table, &group, moving, stall, MINUTE);
        let (id, fine) = (state.groups[&group].id, Table::default);
        let failed = fine().with(&[4], |row| {
            let troubles = &mut Arc::make_mut(&mut row.condition).troubles;
            troubles.insert(id, Trouble::Failed);
        });
        let low = fine().with(&[4], |row| row.disk = Disk::Low);
        for (table, expected) in [
            (fine(), None),
            (Table::down(&[1]), None),
            (Table::down(&[1, 2]), Some(Hopeless::Unavailable)),
            (Table::down(&[4]), Some(Hopeless::Unavailable)),
            (low, Some(Hopeless::Unavailable)),
            (failed, Some(Hopeless::Fruitless)),
        ] {
            assert_eq!(verdict(&table, Stall::default()), expected, "{table:?}");
        }
        for (has_responded, strikes, minutes) in [(false, 3, 1), (true, 0, 10), (true, 2, 40)] {
            let after = |duration| Stall {
                duration,
                has_responded,
                strikes,
            };
            let limit = minutes * MINUTE;
            assert_eq!(verdict(&fine(), after(limit - MINUTE / 60)), None);
            assert_eq!(verdict(&fine(), after(limit)), Some(Hopeless::Fruitless));
        }
    }
}
