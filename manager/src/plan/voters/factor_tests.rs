//! Tests of the planner, together with the commands that carry out its moves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proptest::prelude::*;

use super::{Inputs, place, plan};
use crate::data::meta::named::{Attempt, NAMED_SINCE, NamedCommand};
use crate::data::operations::{Intent, Operation, Stage};
use crate::data::replication::{MoveStep, ReplicaMove, ReplicationCommand};
use crate::data::zones::{ZoneCommand, ZonePolicy};
use crate::observation::compare::Doubt;
use crate::observation::peers::{Disk, Link, Row, Table, Trouble};
use crate::plan::joint::{VoteChange, Way, choose};
use crate::{
    GroupName, GroupRole, GroupSelection, Meta, MetaCommand, MetaReply, MetaState, NewGroup,
    NodeRecord, ShardFamily,
};

/// The size of every replica, in bytes.
const SIZE: u64 = 100;

#[track_caller]
fn apply(meta: &Meta, command: MetaCommand) {
    assert_eq!(meta.apply(&command), MetaReply::Done, "{command:?}");
}

fn record(node: u64) -> NodeRecord {
    NodeRecord::new(node, [format!("node-{node}:1")])
}

fn set_factor(meta: &Meta, family: &str, replicas: usize) {
    let family = family.to_owned();
    let factor = ReplicationCommand::Factor { family, replicas };
    apply(meta, MetaCommand::Replication(factor));
}

fn add_node(meta: &Meta, node: u64) {
    let (record, groups, role) = (record(node), GroupSelection::All, GroupRole::Voter);
    apply(
        meta,
        MetaCommand::Join {
            record,
            groups,
            role,
        },
    );
    apply(meta, MetaCommand::Joined { node });
}

/// Adds `shards` groups with three replicas, all of them on nodes 1 to `nodes`.
fn add_family(meta: &Meta, family: &str, shards: u32, nodes: u64) {
    set_factor(meta, family, 3);
    let names = ShardFamily::new(family, shards).unwrap();
    for group in NewGroup::spread(names.groups(), &(1..=nodes).collect::<Vec<_>>(), 3) {
        let name = group.name.clone();
        apply(meta, MetaCommand::CreateGroup(group));
        let id = meta.state().groups[&name].id;
        apply(meta, MetaCommand::GroupFounded { group: name, id });
    }
}

/// Adds a named shard with three replicas on nodes 1 to 3.
fn add_named_shard(meta: &Meta, set: &str) {
    apply(meta, MetaCommand::Protocol(NAMED_SINCE));
    set_factor(meta, set, 3);
    let number = meta.state().named.last_number() + 1;
    let group = NewGroup::new(GroupName::single(set).unwrap(), [1, 2, 3]);
    let attempt = Attempt {
        creator: 1,
        token: number.into(),
    };
    let name = "acme".to_owned();
    for command in [
        NamedCommand::Begin { group, attempt },
        NamedCommand::Founded { number },
        NamedCommand::Publish { number, name },
    ] {
        apply(meta, MetaCommand::Named(command));
    }
}

/// Returns a cluster that has grown from `first` to `nodes` nodes, and has not moved a replica.
pub(crate) fn cluster(first: u64, nodes: u64, shards: u32) -> Meta {
    let meta = Meta::new();
    let found = MetaCommand::Found {
        uid: 7,
        founder: record(1),
        joining: Vec::new(),
        meta: NewGroup::new(GroupName::meta(), [1]),
        groups: Vec::new(),
    };
    apply(&meta, found);
    (2..=first).for_each(|node| add_node(&meta, node));
    add_family(&meta, "orders", shards, first);
    (first + 1..=nodes).for_each(|node| add_node(&meta, node));
    meta
}

fn set_zones(meta: &Meta, zone_of: impl Fn(u64) -> u64) {
    for &node in meta.state().nodes.keys() {
        let zone = format!("zone-{}", zone_of(node)).parse().ok();
        apply(meta, MetaCommand::Zones(ZoneCommand::Label { node, zone }));
    }
}

fn take_steps(meta: &Meta, steps: impl IntoIterator<Item = (GroupName, MoveStep)>) {
    let steps = ReplicationCommand::Steps(steps.into_iter().collect());
    apply(meta, MetaCommand::Replication(steps));
}

fn moves(meta: &Meta) -> BTreeMap<GroupName, ReplicaMove> {
    meta.state().replication.clone().unwrap().moves
}

/// Begins the first planned move of each group, out of a plan of limited size.
fn begin(meta: &Meta, table: &Table) {
    let (state, mut seen) = (meta.state(), BTreeSet::new());
    let inputs = Inputs {
        size: &|_, _| Some(SIZE),
        ..Inputs::new(&state, table)
    };
    let planned = plan(inputs, 16).into_iter();
    let steps = planned
        .filter(|it| seen.insert(it.group.clone()))
        .map(|it| {
            let (voters, from, to) = (state.groups[&it.group].voters.clone(), it.from, it.to);
            (it.group, MoveStep::Begin { voters, from, to })
        });
    take_steps(meta, steps);
}

fn finish(meta: &Meta) {
    while !moves(meta).is_empty() {
        let moves = moves(meta).into_iter();
        take_steps(meta, moves.map(|(name, it)| (name, MoveStep::Advance(it))));
    }
}

/// Carries out all moves, and returns how many replicas of shards were copied.
fn rebalance_with(meta: &Meta, table: &Table) -> usize {
    let mut copied = 0;
    for _ in 0..1_000 {
        begin(meta, table);
        let mut begun = moves(meta);
        if begun.is_empty() {
            return copied;
        }
        begun.remove(&GroupName::meta());
        copied += begun.values().filter(|it| it.to.is_some()).count();
        finish(meta);
    }
    panic!("rebalancing does not end");
}

fn rebalance(meta: &Meta) -> usize {
    rebalance_with(meta, &Table::default())
}

fn shards(state: &MetaState) -> impl Iterator<Item = &BTreeSet<u64>> {
    let groups = state.groups.iter().filter(|it| *it.0 != GroupName::meta());
    groups.map(|(_, record)| &record.voters)
}

/// Returns the number of replicas on each node, in the order of the IDs.
fn loads(meta: &Meta) -> Vec<usize> {
    let state = meta.state();
    let load = |node| shards(&state).filter(|it| it.contains(node)).count();
    state.nodes.keys().map(load).collect()
}

fn meta_voters(meta: &Meta) -> Vec<u64> {
    Vec::from_iter(meta.state().groups[&GroupName::meta()].voters.clone())
}

/// Returns a cluster of `nodes` nodes with one shard on the first three, and that shard's ID.
fn one_shard(nodes: u64, factor: usize) -> (Meta, u64) {
    let meta = cluster(3, nodes, 1);
    set_factor(&meta, "orders", factor);
    let id = meta.state().groups.values().next_back().unwrap().id;
    (meta, id)
}

/// Carries out all moves, and returns the voters of the only shard.
fn final_voters(meta: &Meta, table: &Table) -> Vec<u64> {
    rebalance_with(meta, table);
    let state = meta.state();
    shards(&state).flatten().copied().collect()
}

fn drain(meta: &Meta, node: u64) {
    let mut state = MetaState::clone(&meta.state());
    state.operations.running.push(Operation {
        id: node,
        intent: Intent::Drain { node, boot: 1 },
        stage: Stage::Begun,
    });
    meta.install(state);
}

#[test]
fn lower_factor_keeps_the_replica_without_evidence_against_it_in_any_zone() {
    for doubt in [Doubt::Disputed, Doubt::Damaged, Doubt::Outvoted] {
        for sound in 1..=3 {
            let (meta, id) = one_shard(3, 1);
            set_zones(&meta, |node| node % 2);
            let others: Vec<_> = (1..=3).filter(|&node| node != sound).collect();
            let table = Table::default().doubting(&others, id, doubt);
            assert_eq!(final_voters(&meta, &table), [sound], "{doubt:?}");
        }
    }
}

#[test]
fn lower_factor_waits_while_it_could_delete_the_right_state() {
    let (meta, id) = one_shard(3, 2);
    for table in [
        Table::default().doubting(&[1, 2, 3], id, Doubt::Disputed),
        Table::down(&[3]).doubting(&[1, 2], id, Doubt::Disputed),
        Table::down(&[3]).doubting(&[1], id, Doubt::Outvoted),
        Table::default().doubting(&[1], id, Doubt::Failed),
    ] {
        assert_eq!(final_voters(&meta, &table), [1, 2, 3], "{table:?}");
    }
}

#[test]
fn lost_node_keeps_the_only_replica_without_evidence_against_it() {
    for (damaged, expected) in [(&[1][..], [1, 2, 4]), (&[1, 2], [1, 2, 3])] {
        let (meta, id) = one_shard(4, 3);
        let table = Table::down(&[3]).with(&[3], |row| row.is_lost = true);
        let table = table.doubting(damaged, id, Doubt::Damaged);
        assert_eq!(final_voters(&meta, &table), expected);
    }
}

#[test]
fn no_move_makes_a_group_depend_on_a_drained_node() {
    // The zones alone would keep node 2.
    let (meta, _) = one_shard(3, 2);
    set_zones(&meta, |node| node % 2);
    drain(&meta, 2);
    assert_eq!(final_voters(&meta, &Table::default()), [1, 3]);
    set_factor(&meta, "orders", 1);
    let only = final_voters(&meta, &Table::default())[0];
    drain(&meta, 4 - only);
    set_factor(&meta, "orders", 2);
    assert_eq!(final_voters(&meta, &Table::default()), [only]);
}

#[test]
fn drained_node_in_a_zone_of_its_own_holds_up_no_missing_replica() {
    let (meta, _) = one_shard(4, 1);
    set_zones(&meta, |node| node / 4);
    drain(&meta, 4);
    final_voters(&meta, &Table::default());
    set_factor(&meta, "orders", 3);
    assert_eq!(final_voters(&meta, &Table::default()).len(), 3);
}

#[test]
fn removal_of_a_drained_voter_is_not_deferred() {
    let (meta, _) = one_shard(3, 1);
    set_zones(&meta, |node| node);
    drain(&meta, 2);
    begin(&meta, &Table::default());
    let change = VoteChange {
        group: &GroupName::parse("orders/0").unwrap(),
        node: 2,
        voters: &[1, 2, 3].into(),
        learners: &[],
        is_forced: false,
    };
    assert_eq!(choose(&meta.state(), &Table::default(), change), Way::Alone);
}

#[test]
fn drained_node_is_the_last_to_receive_a_replica() {
    let (meta, _) = one_shard(5, 4);
    drain(&meta, 4);
    assert_eq!(final_voters(&meta, &Table::default()), [1, 2, 3, 5]);
    set_factor(&meta, "new", 1);
    let names = [GroupName::parse("new/0").unwrap()];
    let groups = place(Inputs::new(&meta.state(), &Table::default()), &names).unwrap();
    assert!(!groups[0].voters.contains(&4));
}

#[test]
fn growing_and_shrinking_move_the_minimum() {
    let meta = cluster(3, 9, 96);
    assert_eq!(loads(&meta), [96, 96, 96, 0, 0, 0, 0, 0, 0]);
    assert_eq!(rebalance(&meta), 192);
    assert_eq!(loads(&meta), [32; 9]);
    assert_eq!(meta_voters(&meta).len(), 5);
    for node in 4..=9 {
        let vacate = ReplicationCommand::Vacate { node };
        apply(&meta, MetaCommand::Replication(vacate));
    }
    assert_eq!(rebalance(&meta), 192);
    assert_eq!(loads(&meta), [96, 96, 96, 0, 0, 0, 0, 0, 0]);
}

#[test]
fn new_factor_adds_and_removes_replicas_evenly() {
    let meta = cluster(6, 6, 12);
    set_factor(&meta, "orders", 100);
    assert_eq!((rebalance(&meta), loads(&meta)), (36, vec![12; 6]));
    set_factor(&meta, "orders", 2);
    assert_eq!((rebalance(&meta), loads(&meta)), (0, vec![4; 6]));
}

#[test]
fn slow_or_lagging_node_causes_no_extra_copy() {
    let slow = Table::default().with(&[1], |row| row.link = Link::Slow);
    let mut lagging = Table::default();
    for record in cluster(4, 4, 8).state().groups.values() {
        lagging.add_trouble(1, record.id, Trouble::Behind);
    }
    for table in [slow, lagging] {
        let meta = cluster(4, 4, 8);
        set_factor(&meta, "orders", 4);
        rebalance(&meta);
        set_factor(&meta, "orders", 2);
        assert_eq!(rebalance_with(&meta, &table), 0, "{table:?}");
        assert_eq!(loads(&meta), [4; 4], "{table:?}");
    }
}

#[test]
fn invalid_factor_is_refused() {
    let meta = cluster(3, 3, 1);
    for (family, replicas) in [("orders", 0), ("meta", 3), ("orders/1", 3)] {
        let family = family.to_owned();
        let factor = MetaCommand::Replication(ReplicationCommand::Factor { family, replicas });
        assert!(matches!(meta.apply(&factor), MetaReply::Refused(_)));
    }
}

#[test]
fn small_families_do_not_pile_up_on_the_same_nodes() {
    let meta = cluster(3, 6, 1);
    for family in ["a", "b", "c"] {
        add_family(&meta, family, 1, 3);
    }
    assert_eq!((rebalance(&meta), loads(&meta)), (6, vec![2; 6]));
}

#[test]
fn named_shards_are_evened_out_without_moving_a_numbered_shard() {
    let meta = cluster(3, 6, 1);
    add_named_shard(&meta, "tenants");
    assert_eq!(rebalance(&meta), 3);
    let state = meta.state();
    let voters: Vec<_> = shards(&state).cloned().collect();
    assert_eq!(voters, [[1, 2, 3], [4, 5, 6]].map(BTreeSet::from));

    // Next to `orders`, a new numbered shard would make one of the two move.
    set_factor(&meta, "users", 3);
    let names = [GroupName::parse("users/0").unwrap()];
    let placed = place(Inputs::new(&meta.state(), &Table::default()), &names).unwrap();
    assert_eq!(placed[0].voters, [4, 5, 6].into());
}

#[test]
fn new_group_waits_for_the_joining_nodes_that_its_majority_needs() {
    let meta = cluster(1, 1, 1);
    let names = [GroupName::parse("users/0").unwrap()];
    set_factor(&meta, "users", 3);
    let voters = || {
        let placed = place(Inputs::new(&meta.state(), &Table::default()), &names);
        placed.map(|groups| groups[0].voters.clone())
    };
    assert_eq!(voters(), Ok([1].into()));

    for node in [2, 3] {
        let join = MetaCommand::Join {
            record: record(node),
            groups: GroupSelection::All,
            role: GroupRole::Voter,
        };
        apply(&meta, join);
    }
    assert_eq!(voters(), Err(vec![2, 3]));
    apply(&meta, MetaCommand::Joined { node: 2 });
    assert_eq!(voters(), Ok([1, 2].into()));
}

#[test]
fn named_shards_do_not_move_back_once_the_numbered_ones_are_even() {
    let meta = cluster(3, 6, 1);
    add_family(&meta, "users", 1, 3);
    for set in ["accounts", "carts"] {
        add_named_shard(&meta, set);
    }
    assert_eq!((rebalance(&meta), loads(&meta)), (6, vec![2; 6]));
}

#[test]
fn replicas_of_a_node_that_is_down_move_only_once_it_is_lost() {
    let meta = cluster(6, 6, 12);
    rebalance(&meta);
    let low = Table::default().with(&[1], |row| row.disk = Disk::Low);
    assert_eq!(rebalance_with(&meta, &Table::down(&[1])), 0);
    assert_eq!(rebalance_with(&meta, &low), 0);
    rebalance_with(&meta, &lost(&[1]));
    assert_eq!(
        (loads(&meta)[0], meta_voters(&meta)),
        (0, vec![2, 3, 4, 5, 6])
    );
    assert_eq!(rebalance_with(&meta, &low), 0);
    assert_eq!((rebalance(&meta), loads(&meta)), (6, vec![6; 6]));
}

#[test]
fn group_without_a_majority_is_left_alone() {
    let meta = cluster(3, 6, 4);
    assert_eq!(rebalance_with(&meta, &lost(&[1, 2])), 0);
}

fn lost(nodes: &[u64]) -> Table {
    Table::down(nodes).with(nodes, |row| row.is_lost = true)
}

/// Rebalances while each node's disk has room for the given number of replicas above its reserve.
fn rebalance_on_disks(meta: &Meta, capacities: &[i64], table: &Table) {
    for _ in 0..1_000 {
        let mut table = table.clone();
        for ((node, capacity), load) in (1..).zip(capacities).zip(loads(meta)) {
            let room = (capacity - i64::try_from(load).unwrap()) * SIZE.cast_signed();
            table = table.with(&[node], |row| {
                Arc::make_mut(&mut row.condition).room = Some(room);
                row.disk = Disk::new(row.disk == Disk::Stalled, room < 0);
            });
        }
        begin(meta, &table);
        if moves(meta).is_empty() {
            return;
        }
        finish(meta);
    }
    panic!("rebalancing does not end");
}

#[test]
fn small_disks_are_not_filled_and_low_disks_are_relieved() {
    let meta = cluster(3, 6, 24);
    rebalance_on_disks(&meta, &[99, 99, 99, 5, 5, 5], &Table::default());
    assert_eq!(loads(&meta), [20, 20, 20, 4, 4, 4]);
    rebalance_on_disks(&meta, &[99, 99, 99, 2, 5, 5], &Table::default());
    assert_eq!(loads(&meta)[3..], [2, 4, 4]);
}

#[test]
fn new_groups_avoid_dead_nodes_and_are_refused_without_a_majority() {
    let meta = cluster(6, 6, 2);
    set_zones(&meta, |node| node.div_ceil(2));
    set_factor(&meta, "new", 3);
    let state = meta.state();
    let voters = |family, down: &[u64]| {
        let names = ShardFamily::new(family, 2)
            .unwrap()
            .groups()
            .collect::<Vec<_>>();
        let groups = place(Inputs::new(&state, &Table::down(down)), &names)?;
        assert!(groups.iter().all(|it| !down.contains(&it.founder)));
        Ok(groups
            .into_iter()
            .map(|it| Vec::from_iter(it.voters))
            .collect::<Vec<_>>())
    };
    assert_eq!(voters("new", &[]), Ok(vec![vec![1, 3, 5], vec![2, 4, 6]]));
    assert_eq!(
        voters("new", &[1, 2]),
        Ok(vec![vec![3, 4, 5], vec![3, 4, 6]])
    );
    assert_eq!(voters("new", &[1, 2, 3, 4, 5]), Err(vec![1, 3]));
    assert_eq!(voters("everywhere", &[1, 2]).unwrap()[0].len(), 6);
    assert_eq!(voters("everywhere", &[1, 2, 3]), Err(vec![1, 2, 3]));
}

#[test]
fn new_groups_include_a_joining_node_that_votes_nowhere_yet() {
    let mut state = MetaState::clone(&cluster(3, 7, 1).state());
    let joining = state.nodes.get_mut(&7).unwrap();
    joining.standing = crate::NodeStanding::Joining;
    state.groups.values_mut().for_each(|it| it.place(7, None));
    let has_vote = |state: &MetaState| {
        let names = [GroupName::parse("everywhere/0").unwrap()];
        let groups = place(Inputs::new(state, &Table::default()), &names).unwrap();
        groups[0].voters.contains(&7)
    };
    assert!(!has_vote(&state));
    state.operations.running.push(Operation {
        id: 1,
        intent: Intent::Add {
            record: record(7),
            groups: GroupSelection::All,
            role: GroupRole::Voter,
        },
        stage: Stage::Begun,
    });
    assert!(has_vote(&state));
}

#[test]
fn node_that_was_added_as_a_learner_gets_no_vote() {
    let meta = cluster(3, 3, 4);
    let groups = GroupSelection::Some([GroupName::parse("orders/0").unwrap()].into());
    let (record, role) = (record(4), GroupRole::Learner);
    apply(
        &meta,
        MetaCommand::Join {
            record,
            groups,
            role,
        },
    );
    apply(&meta, MetaCommand::Joined { node: 4 });
    assert_eq!((rebalance(&meta), meta_voters(&meta)), (0, vec![1, 2, 3]));
}

#[test]
fn nothing_is_evened_out_until_every_node_has_a_zone() {
    let meta = cluster(3, 6, 12);
    set_zones(&meta, |node| node % 3);
    let label = ZoneCommand::Label {
        node: 6,
        zone: None,
    };
    apply(&meta, MetaCommand::Zones(label));
    assert_eq!(rebalance(&meta), 0);
    set_zones(&meta, |node| node % 3);
    assert_eq!(rebalance(&meta), 18);
}

#[test]
fn meta_group_has_fewer_voters_if_only_those_survive_a_zone() {
    let meta = cluster(3, 5, 1);
    set_zones(&meta, |node| node.max(3));
    rebalance(&meta);
    assert_eq!(meta_voters(&meta)[1..], [4, 5]);
}

#[test]
fn fourth_vote_in_the_meta_group_waits_even_while_a_zone_is_lost() {
    let meta = cluster(4, 4, 1);
    set_zones(&meta, |node| node % 3);
    let change = VoteChange {
        group: &GroupName::meta(),
        node: 4,
        voters: &[1, 2, 3].into(),
        learners: &[4],
        is_forced: false,
    };
    assert_eq!(choose(&meta.state(), &lost(&[2]), change), Way::Later);
}

#[test]
fn meta_group_goes_from_five_voters_to_three_in_one_change() {
    let (meta, table) = (cluster(5, 5, 1), Table::default());
    // Nodes 1 and 4 share a zone, and so do nodes 2 and 5.
    set_zones(&meta, |node| node % 3);
    let node = 2;
    let vacate = ReplicationCommand::Vacate { node };
    apply(&meta, MetaCommand::Replication(vacate));
    begin(&meta, &table);
    let change = VoteChange {
        group: &GroupName::meta(),
        node,
        voters: &(1..=5).collect(),
        learners: &[],
        is_forced: false,
    };
    let way = choose(&meta.state(), &table, change);
    let safe = [[1, 3, 5], [3, 4, 5]].map(|it| Way::Jointly(it.into()));
    assert!(safe.contains(&way), "{way:?}");
}

#[test]
fn preferred_zone_gets_a_replica_of_every_group() {
    let meta = cluster(5, 5, 10);
    set_zones(&meta, |node| node);
    let policy = ZonePolicy::leaders_in(["zone-5".parse().unwrap()]);
    let groups = GroupSelection::All;
    apply(
        &meta,
        MetaCommand::Zones(ZoneCommand::Policy { groups, policy }),
    );
    rebalance(&meta);
    assert_eq!(loads(&meta), [5, 5, 5, 5, 10]);
}

#[test]
fn cancelled_move_restores_the_group_and_late_steps_have_no_effect() {
    let meta = cluster(3, 4, 4);
    let before = meta.state();
    begin(&meta, &Table::default());
    let begun = moves(&meta);
    assert_eq!(loads(&meta), [4, 4, 4, 3], "voters are added first");
    let steps = |step: fn(ReplicaMove) -> MoveStep| {
        let begun = begun.clone().into_iter();
        begun.map(move |(name, it)| (name, step(it)))
    };
    take_steps(&meta, steps(MoveStep::Cancel));
    take_steps(&meta, steps(MoveStep::Advance));
    finish(&meta);
    assert_eq!(meta.state(), before);
}

#[test]
fn old_replica_stays_if_the_new_node_leaves_during_the_move() {
    let meta = cluster(3, 4, 4);
    begin(&meta, &Table::default());
    apply(&meta, MetaCommand::Leave { node: 4 });
    finish(&meta);
    assert_eq!(loads(&meta), [4, 4, 4, 0]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// Planning ends from any state, and leaves no replica on a departing node if the group could
    /// be repaired.
    #[test]
    fn planner_converges_from_any_state(
        nodes in proptest::collection::vec((0..4_u64, 0..12_u8, 0..30_i64), 5..9),
        placed in proptest::collection::vec(proptest::collection::btree_set(1..6_u64, 1..6), 1..12),
        factor in 1..6_usize,
    ) {
        let meta = cluster(5, nodes.len() as u64, 1);
        for (shard, voters) in placed.into_iter().enumerate() {
            let name = GroupName::parse(&format!("other/{shard}")).unwrap();
            apply(&meta, MetaCommand::CreateGroup(NewGroup::new(name.clone(), voters)));
            let id = meta.state().groups[&name].id;
            apply(&meta, MetaCommand::GroupFounded { group: name, id });
        }
        set_factor(&meta, "other", factor);
        set_zones(&meta, |node| nodes[usize::try_from(node).unwrap() - 1].0);
        let mut table = Table::default();
        for (node, &(_, fault, _)) in (1..).zip(&nodes) {
            table = table.with(&[node], |row: &mut Row| match fault {
                0 => row.link = Link::Down,
                1 => (row.link, row.is_lost) = (Link::Down, true),
                2 => row.disk = Disk::Stalled,
                3 => row.is_avoided = true,
                _ => {}
            });
            if fault == 4 {
                apply(&meta, MetaCommand::Replication(ReplicationCommand::Vacate { node }));
            }
        }
        rebalance_on_disks(&meta, &nodes.iter().map(|it| it.2).collect::<Vec<_>>(), &table);
        rebalance(&meta);
        let state = meta.state();
        let staying = state.nodes.keys().filter(|&&it| !state.is_vacating(it)).count();
        for (name, group) in state.groups.iter().filter(|it| it.0.family() == "other") {
            let kept = group.voters.iter().filter(|&&it| !state.is_vacating(it));
            prop_assert_eq!(kept.count(), factor.min(staying), "{}", name);
            prop_assert!(staying < factor || group.voters.len() == factor, "{}", name);
        }
    }

    /// Every group ends with one replica in each of three zones, and the nodes of a zone hold the
    /// same number of replicas, give or take one.
    #[test]
    fn any_cluster_ends_up_even_and_spread(
        first in 3..6_u64,
        zones in proptest::collection::vec(0..3_u64, 2..7),
        count in 1..30_u32,
    ) {
        let zones = [&zones[..], &[0, 1, 2]].concat();
        let zone_of = |node: u64| zones[usize::try_from(node).unwrap() - 1];
        let meta = cluster(first, zones.len() as u64, count);
        set_zones(&meta, zone_of);
        rebalance(&meta);
        for voters in shards(&meta.state()) {
            let zones: BTreeSet<_> = voters.iter().map(|&node| zone_of(node)).collect();
            prop_assert_eq!((voters.len(), zones.len()), (3, 3));
        }
        for zone in 0..3 {
            let loads = loads(&meta).into_iter().zip(&zones);
            let loads: BTreeSet<_> = loads.filter(|it| *it.1 == zone).map(|it| it.0).collect();
            prop_assert!(loads.last().unwrap() - loads.first().unwrap() <= 1, "{loads:?}");
        }
    }
}
