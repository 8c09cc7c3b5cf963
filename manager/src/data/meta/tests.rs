//! Tests the effect of each meta command, its refusals, and its idempotence.

use proptest::prelude::*;

use super::replication::{MoveStep, ReplicationCommand};
use super::*;
use crate::GroupName;

fn name(text: &str) -> GroupName {
    GroupName::parse(text).unwrap()
}

fn node(id: u64) -> NodeRecord {
    NodeRecord::new(id, [format!("10.0.0.{id}:4000")])
}

fn join(id: u64) -> MetaCommand {
    MetaCommand::Join {
        record: node(id),
        groups: GroupSelection::All,
        role: GroupRole::Voter,
    }
}

fn group_founded(group: &str, id: u64) -> MetaCommand {
    let group = name(group);
    MetaCommand::GroupFounded { group, id }
}

fn remove_group(group: &str, id: u64) -> MetaCommand {
    let group = name(group);
    MetaCommand::RemoveGroup { group, id }
}

fn founded() -> MetaState {
    let mut state = MetaState::default();
    let found = MetaCommand::Found {
        uid: 7,
        founder: node(1),
        joining: vec![node(2), node(3)],
        meta: NewGroup::new(name("meta"), [1, 2, 3]).numbered(1),
        groups: vec![NewGroup::new(name("orders/0"), [1, 2, 3])],
    };
    state.apply(&found).unwrap();
    state.apply(&found).unwrap();
    state
}

#[test]
fn commands_are_refused_before_bootstrap() {
    let mut state = MetaState::default();
    assert_eq!(state.apply(&join(2)), Err(MetaRefusal::NotFounded));
    assert_eq!(state, MetaState::default());
}

#[test]
fn second_bootstrap_is_refused_and_names_the_first() {
    let mut state = founded();
    assert_eq!(state.standing(1), Some(NodeStanding::Member));
    assert_eq!(state.standing(2), Some(NodeStanding::Joining));
    assert!(state.groups[&name("meta")].founded);
    assert!(!state.groups[&name("orders/0")].founded);
    let other = MetaCommand::Found {
        uid: 8,
        founder: node(2),
        joining: Vec::new(),
        meta: NewGroup::new(name("meta"), [2]),
        groups: Vec::new(),
    };
    assert_eq!(state.apply(&other), Err(MetaRefusal::Founded { uid: 7 }));
    assert_eq!(state, founded());
}

/// A bootstrap or join command that names one invalid group changes nothing. The same command
/// succeeds once the group is corrected.
#[test]
fn a_refused_command_leaves_nothing_behind() {
    let found = |voter| MetaCommand::Found {
        uid: 7,
        founder: node(1),
        joining: vec![node(2)],
        meta: NewGroup::new(name("meta"), [1, 2]),
        groups: vec![NewGroup::new(name("orders/0"), [1, voter])],
    };
    let join = |group| MetaCommand::Join {
        record: node(3),
        groups: GroupSelection::Some([name("orders/0"), name(group)].into()),
        role: GroupRole::Voter,
    };
    let meta = Meta::new();
    for (wrong, right) in [(found(9), found(2)), (join("order/0"), join("meta"))] {
        let before = meta.state();
        let refused = meta.apply(&wrong);
        assert!(matches!(refused, MetaReply::Refused(_)), "{wrong:?}");
        assert_eq!(meta.state(), before);
        assert_eq!(meta.apply(&right), MetaReply::Done);
        assert_ne!(meta.state(), before);
    }
}

#[test]
fn a_node_that_was_removed_never_comes_back() {
    let mut state = founded();
    let gone = NodeStanding::Removed;
    assert_eq!(
        state.apply(&MetaCommand::Left { node: 2 }),
        Err(MetaRefusal::Standing {
            node: 2,
            standing: NodeStanding::Joining
        })
    );
    state.apply(&MetaCommand::Leave { node: 2 }).unwrap();
    assert_eq!(state.groups_of(2).count(), 0);
    state.apply(&MetaCommand::Left { node: 2 }).unwrap();
    state.apply(&MetaCommand::Left { node: 2 }).unwrap();
    state.apply(&MetaCommand::Leave { node: 2 }).unwrap();
    for command in [
        join(2),
        MetaCommand::Seat { node: 2 },
        MetaCommand::Joined { node: 2 },
        MetaCommand::Move {
            node: 2,
            addresses: vec!["10.0.0.9:4000".to_owned()],
        },
    ] {
        let refused = state.apply(&command);
        let standing = MetaRefusal::Standing {
            node: 2,
            standing: gone,
        };
        assert_eq!(refused, Err(standing), "{command:?}");
    }
    // The removed node's address can be reused.
    let successor = NodeRecord::new(9, node(2).addresses);
    let join = MetaCommand::Join {
        record: successor,
        groups: GroupSelection::All,
        role: GroupRole::Voter,
    };
    state.apply(&join).unwrap();
}

#[test]
fn two_nodes_never_have_one_address() {
    let mut state = founded();
    let thief = NodeRecord::new(4, ["10.0.0.4:4000".to_owned(), "10.0.0.2:4000".to_owned()]);
    let theft = MetaCommand::Join {
        record: thief,
        groups: GroupSelection::All,
        role: GroupRole::Voter,
    };
    let taken = MetaRefusal::AddressTaken {
        node: 4,
        address: "10.0.0.2:4000".to_owned(),
        holder: 2,
    };
    assert_eq!(state.apply(&theft), Err(taken));
    let to = |address: &str| MetaCommand::Move {
        node: 2,
        addresses: vec![address.to_owned()],
    };
    assert!(matches!(
        state.apply(&to("10.0.0.3:4000")),
        Err(MetaRefusal::AddressTaken { holder: 3, .. })
    ));
    state.apply(&to("10.0.0.22:4000")).unwrap();
    assert!(matches!(
        state.apply(&join(2)),
        Err(MetaRefusal::OtherAddress { node: 2, .. })
    ));
}

#[test]
fn no_group_loses_its_last_voter() {
    let mut state = founded();
    state.apply(&group_founded("orders/0", 2)).unwrap();
    for node in [2, 3] {
        state.apply(&MetaCommand::Leave { node }).unwrap();
    }
    let last = state.apply(&MetaCommand::Leave { node: 1 });
    assert!(matches!(last, Err(MetaRefusal::LastVoter { node: 1, .. })));
    let demote = MetaCommand::Place {
        node: 1,
        groups: GroupSelection::All,
        role: Some(GroupRole::Learner),
    };
    assert!(matches!(
        state.apply(&demote),
        Err(MetaRefusal::LastVoter { .. })
    ));
}

#[test]
fn group_id_is_never_reused() {
    let mut state = founded();
    let create = |shard: u32, id| {
        let mut group = NewGroup::new(name(&format!("orders/{shard}")), [1]);
        group.id = id;
        MetaCommand::CreateGroup(group)
    };
    assert_eq!(state.groups[&name("orders/0")].id, 2);
    let remove = remove_group("orders/0", 2);
    state.apply(&remove).unwrap();
    state.apply(&remove).unwrap();
    assert!(matches!(
        state.apply(&create(1, Some(2))),
        Err(MetaRefusal::NumberTaken { id: 2, .. })
    ));
    state.apply(&create(1, None)).unwrap();
    assert_eq!(state.groups[&name("orders/1")].id, 3);
    assert!(matches!(
        state.apply(&create(1, Some(4))),
        Err(MetaRefusal::GroupExists { .. })
    ));
    let meta = state.apply(&remove_group("meta", 1));
    assert!(matches!(meta, Err(MetaRefusal::Meta { .. })));
}

/// A command may be retried after a lost response. If the group's name has been reused by then, the
/// command does not affect the new group.
#[test]
fn late_command_does_not_affect_a_new_group_with_the_same_name() {
    let mut state = founded();
    let new_founder = |id| MetaCommand::NewFounder {
        group: name("orders/0"),
        id,
        founder: 1,
    };
    state.apply(&remove_group("orders/0", 2)).unwrap();
    // Node 1 could bootstrap this group too, because node 2 never registered.
    let next = NewGroup::new(name("orders/0"), [1, 2]).bootstrapped_by(2);
    state.apply(&MetaCommand::CreateGroup(next)).unwrap();
    let before = state.clone();
    for late in [
        new_founder(2),
        group_founded("orders/0", 2),
        remove_group("orders/0", 2),
    ] {
        state.apply(&late).unwrap();
        assert_eq!(state, before, "{late:?}");
    }
    state.apply(&new_founder(3)).unwrap();
    state.apply(&group_founded("orders/0", 3)).unwrap();
    let next = &state.groups[&name("orders/0")];
    assert_eq!((next.founder, next.founded), (1, true));
    state.apply(&remove_group("orders/0", 3)).unwrap();
    assert!(!state.groups.contains_key(&name("orders/0")));
}

/// If the application has taken the highest valid group ID, new groups get the lowest free ID and
/// never a reserved ID.
#[test]
fn lowest_free_id_is_assigned_after_the_highest_is_taken() {
    let mut state = founded();
    let group = |shard: u32| NewGroup::new(name(&format!("orders/{shard}")), [1]);
    let mut create = |group: NewGroup| {
        let name = group.name.clone();
        state.apply(&MetaCommand::CreateGroup(group)).unwrap();
        state.groups[&name].id
    };
    assert_eq!(create(group(1).numbered(NUMBERS_END - 2)), NUMBERS_END - 2);
    assert_eq!(create(group(2)), NUMBERS_END - 1);
    assert_eq!(create(group(3).numbered(4)), 4);
    assert_eq!([create(group(4)), create(group(5))], [3, 5]);
    // An ID is not reused, even after its group is deleted.
    state.apply(&remove_group("orders/4", 3)).unwrap();
    let again = MetaCommand::CreateGroup(group(6));
    state.apply(&again).unwrap();
    assert_eq!(state.groups[&name("orders/6")].id, 6);
}

#[test]
fn node_joins_meta_as_learner_beyond_the_voter_limit() {
    let mut state = founded();
    for id in 4..=META_VOTERS_MAX as u64 + 1 {
        state.apply(&join(id)).unwrap();
    }
    let meta = &state.groups[&name("meta")];
    assert_eq!(meta.voters.len(), META_VOTERS_MAX);
    assert_eq!(meta.learners.len(), 1);
    assert_eq!(state.groups[&name("orders/0")].voters.len(), 8);
}

/// A group's bootstrap node can be replaced only if it has not registered. A registered node may
/// already have initialized the group on its own disk.
#[test]
fn only_an_unregistered_bootstrap_node_is_replaced() {
    let mut state = founded();
    let group = name("orders/0");
    let refused = state.apply(&MetaCommand::Leave { node: 1 });
    let unfounded = MetaRefusal::Unfounded {
        group: group.clone(),
        node: 1,
    };
    assert_eq!(refused, Err(unfounded));
    state.groups.get_mut(&group).unwrap().founder = 2;
    state.apply(&MetaCommand::Leave { node: 2 }).unwrap();
    let record = &state.groups[&group];
    assert_eq!((record.founder, record.founded), (1, false));
    state.apply(&group_founded("orders/0", 2)).unwrap();
    state.apply(&MetaCommand::Leave { node: 1 }).unwrap();
}

fn commands() -> impl Strategy<Value = MetaCommand> {
    let node = 1..6_u64;
    let group = (0..3_u32).prop_map(|shard| name(&format!("orders/{shard}")));
    let role = prop_oneof![Just(GroupRole::Voter), Just(GroupRole::Learner)];
    // Some of the names do not exist.
    let groups = prop_oneof![
        Just(GroupSelection::All),
        group
            .clone()
            .prop_map(|group| GroupSelection::Some([group].into())),
    ];
    prop_oneof![
        (group.clone(), node.clone()).prop_map(|(group, id)| MetaCommand::Found {
            uid: 7,
            founder: tests::node(1),
            joining: vec![tests::node(2)],
            meta: NewGroup::new(name("meta"), [1, 2]),
            groups: vec![NewGroup::new(group, [1, id])],
        }),
        (node.clone(), groups.clone(), role.clone()).prop_map(|(id, groups, role)| {
            MetaCommand::Join {
                record: tests::node(id),
                groups,
                role,
            }
        }),
        node.clone().prop_map(|node| MetaCommand::Seat { node }),
        node.clone().prop_map(|node| MetaCommand::Joined { node }),
        node.clone().prop_map(|node| MetaCommand::Leave { node }),
        node.clone().prop_map(|node| MetaCommand::Left { node }),
        (node.clone(), groups, proptest::option::of(role))
            .prop_map(|(node, groups, role)| { MetaCommand::Place { node, groups, role } }),
        (group.clone(), node)
            .prop_map(|(group, id)| { MetaCommand::CreateGroup(NewGroup::new(group, [1, id])) }),
        (group.clone(), 1..6_u64).prop_map(|(group, id)| MetaCommand::GroupFounded { group, id }),
        (group.clone(), 1..6_u64, 1..6_u64)
            .prop_map(|(group, id, founder)| MetaCommand::NewFounder { group, id, founder }),
        (group, 1..6_u64).prop_map(|(group, id)| MetaCommand::RemoveGroup { group, id }),
    ]
}

proptest! {
    /// After any sequence of commands, every group has a voter, group IDs are unique, and removed
    /// nodes are in no group. A refused or repeated command changes nothing.
    #[test]
    fn invariants_hold_for_any_command_sequence(
        begun in any::<bool>(),
        commands in proptest::collection::vec(commands(), 1..60),
    ) {
        let meta = if begun { Meta::restored(founded()) } else { Meta::new() };
        let mut gone = std::collections::BTreeSet::new();
        for command in &commands {
            let before = meta.state();
            let reply = meta.apply(command);
            let after = meta.state();
            match reply {
                MetaReply::Refused(_) => prop_assert_eq!(&before, &after),
                MetaReply::Done => {
                    let again = meta.apply(command);
                    prop_assert_eq!((again, &meta.state()), (MetaReply::Done, &after));
                }
            }
            let mut numbers: Vec<_> = after.groups.values().map(|group| group.id).collect();
            numbers.extend(&after.retired);
            let count = numbers.len();
            numbers.sort_unstable();
            numbers.dedup();
            prop_assert_eq!(numbers.len(), count);
            for (name, group) in &after.groups {
                prop_assert!(!group.voters.is_empty(), "{name} has no voter");
                prop_assert!(group.voters.is_disjoint(&group.learners));
                prop_assert!(group.founded || group.voters.contains(&group.founder));
            }
            for (&id, entry) in &after.nodes {
                let left = entry.standing == NodeStanding::Removed;
                prop_assert!(left || !gone.contains(&id), "node {id} came back");
                if left {
                    gone.insert(id);
                    prop_assert_eq!(after.groups_of(id).count(), 0);
                }
            }
        }
    }
}

#[test]
fn voting_holders_follow_a_move_and_leave_out_learners() {
    let mut state = founded();
    let orders = name("orders/0");
    let take = |state: &mut MetaState, step| {
        let steps = ReplicationCommand::Steps(vec![(orders.clone(), step)]);
        state.apply(&MetaCommand::Replication(steps)).unwrap();
        state.voting_holders(&orders).collect::<Vec<_>>()
    };
    let join_as_learner = |id| MetaCommand::Join {
        record: node(id),
        groups: GroupSelection::All,
        role: GroupRole::Learner,
    };
    for command in [
        group_founded("orders/0", state.groups[&orders].id),
        join_as_learner(4),
        join_as_learner(5),
        MetaCommand::Joined { node: 4 },
        MetaCommand::Replication(ReplicationCommand::Pause(false)),
    ] {
        state.apply(&command).unwrap();
    }

    let begin = MoveStep::Begin {
        voters: [1, 2, 3].into(),
        from: Some(1),
        to: Some(4),
    };
    assert_eq!(take(&mut state, begin), [1, 2, 3]);
    let advance = MoveStep::Advance(state.replica_move(&orders).unwrap());
    assert_eq!(take(&mut state, advance), [2, 3, 4]);
}
