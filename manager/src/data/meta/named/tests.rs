//! Tests the commands that create and delete named shards.

use proptest::prelude::*;

use super::*;
use crate::data::meta::zones::{ZoneCommand, ZonePolicy};
use crate::{GroupRole, GroupSelection, MetaCommand, NodeRecord};

const SET: &str = "tenants";

fn node(id: u64) -> NodeRecord {
    NodeRecord::new(id, [format!("10.0.0.{id}:4000")])
}

fn group(name: &str) -> NewGroup {
    NewGroup::new(GroupName::parse(name).unwrap(), [1, 2, 3])
}

/// Returns a cluster of three nodes with the numbered shard `orders/0`.
fn cluster() -> MetaState {
    let mut state = MetaState::default();
    let found = MetaCommand::Found {
        uid: 7,
        founder: node(1),
        joining: vec![node(2), node(3)],
        meta: group("meta").numbered(1),
        groups: vec![group("orders/0")],
    };
    for command in [MetaCommand::Protocol(NAMED_SINCE), found] {
        state.apply(&command).unwrap();
    }
    state
}

fn begin(set: &str, token: u64) -> MetaCommand {
    MetaCommand::Named(NamedCommand::Begin {
        group: group(set),
        attempt: Attempt { creator: 1, token },
    })
}

fn founded(number: u32) -> MetaCommand {
    MetaCommand::Named(NamedCommand::Founded { number })
}

fn publish(number: u32, name: &str) -> MetaCommand {
    let name = name.to_owned();
    MetaCommand::Named(NamedCommand::Publish { number, name })
}

fn abandon(number: u32) -> MetaCommand {
    MetaCommand::Named(NamedCommand::Abandon { number })
}

fn remove(number: u32) -> MetaCommand {
    MetaCommand::RemoveGroup {
        group: GroupName::of_shard(SET, number),
        id: named_id(number),
    }
}

/// Creates a shard, and returns the commands that did so.
fn create(state: &mut MetaState, name: &str) -> [MetaCommand; 3] {
    let number = state.named.last_number + 1;
    let commands = [
        begin(SET, number.into()),
        founded(number),
        publish(number, name),
    ];
    for command in &commands {
        state.apply(command).unwrap();
    }
    commands
}

fn number_of(state: &MetaState, name: &str) -> Option<u32> {
    state.named_shard(SET, name)?.shard()
}

#[test]
fn first_shard_to_be_published_gets_the_name() {
    let mut state = cluster();
    for command in [begin(SET, 8), begin(SET, 9), founded(1), founded(2)] {
        state.apply(&command).unwrap();
    }
    assert_eq!(state.groups.len(), 2, "a pending shard is no group yet");
    state.apply(&publish(2, "acme")).unwrap();
    state.apply(&publish(1, "acme")).unwrap();
    assert_eq!(number_of(&state, "acme"), Some(2));
    assert!(state.is_deleted(named_id(1)) && !state.is_deleted(named_id(2)));
    assert!(!state.is_deleted(named_id(3)), "it does not exist yet");
}

#[test]
fn late_commands_neither_bring_a_name_back_nor_reach_its_next_shard() {
    let mut state = cluster();
    let first = create(&mut state, "acme");
    state.apply(&remove(1)).unwrap();
    for command in &first {
        state.apply(command).unwrap();
    }
    assert_eq!(number_of(&state, "acme"), None);

    create(&mut state, "acme");
    for command in [remove(1), abandon(3), publish(1, "acme")] {
        state.apply(&command).unwrap();
    }
    assert_eq!(number_of(&state, "acme"), Some(3));
}

#[test]
fn new_member_abandons_the_pending_shards_and_outdates_their_plan() {
    let mut state = cluster();
    state.apply(&begin(SET, 1)).unwrap();
    let join = MetaCommand::Join {
        record: node(4),
        groups: GroupSelection::All,
        role: GroupRole::Voter,
    };
    for command in [join, founded(1), publish(1, "acme"), begin(SET, 2)] {
        state.apply(&command).unwrap();
    }
    assert_eq!(number_of(&state, "acme"), None);
    assert!(state.named.pending.is_empty());
}

#[test]
fn set_is_either_named_or_numbered() {
    let mut state = cluster();
    let refusal = state.check(&begin("orders", 1)).unwrap_err();
    assert!(refusal.to_string().contains("numbered shards"), "{refusal}");
    create(&mut state, "acme");
    let numbered = MetaCommand::CreateGroup(group("tenants/0"));
    assert!(state.check(&numbered).is_err());

    // A later group is not assigned an ID after those of the named shards, and cannot choose one.
    let chosen = group("other").numbered(named_id(9));
    assert!(state.check(&MetaCommand::CreateGroup(chosen)).is_err());
    let later = group("other");
    state
        .apply(&MetaCommand::CreateGroup(later.clone()))
        .unwrap();
    assert_eq!(state.groups[&later.name].id, 3);
}

#[test]
fn names_are_limited() {
    let longest = "é".repeat(NAME_BYTES_MAX / 2) + "x";
    for name in ["a", "ann@example.com", "Zoë & Søn / ../ 'x'", &longest] {
        assert_eq!(check_name(name), Ok(()));
    }
    for name in ["", "a\n", "\u{1b}[2J", &(longest + "x")] {
        assert!(check_name(name).is_err(), "{name:?}");
    }
}

#[test]
fn number_of_shards_is_limited() {
    let mut state = cluster();
    for position in 0..NAMED_SHARDS_MAX {
        create(&mut state, &position.to_string());
    }
    assert_eq!(state.named.count(), NAMED_SHARDS_MAX);
    let refusal = state.apply(&begin(SET, 0)).unwrap_err();
    assert!(refusal.to_string().contains("limit of 65536"), "{refusal}");
    state.apply(&remove(1)).unwrap();
    create(&mut state, "next");
    assert!(number_of(&state, "next").is_some());
}

#[test]
fn deleted_shards_leave_nothing_but_a_counter() {
    let mut state = cluster();
    let policy = ZoneCommand::Policy {
        groups: GroupSelection::All,
        policy: ZonePolicy::default(),
    };
    state.apply(&MetaCommand::Zones(policy)).unwrap();
    let mut expected = state.clone();
    for number in 1..=100 {
        create(&mut state, "acme");
        assert!(
            state
                .zone_settings(&GroupName::of_shard(SET, number))
                .is_some()
        );
        state.apply(&remove(number)).unwrap();
    }
    expected.named.last_number = 100;
    assert_eq!(state, expected);
    assert_eq!(state.named.deletions(), 100);
}

fn any_command() -> impl Strategy<Value = MetaCommand> {
    let number = || 1..6_u32;
    prop_oneof![
        (0..4_u64).prop_map(|token| begin(SET, token)),
        number().prop_map(founded),
        (number(), "[ab]").prop_map(|(number, name)| publish(number, &name)),
        number().prop_map(abandon),
        number().prop_map(remove),
    ]
}

proptest! {
    #[test]
    fn shards_are_published_only_from_the_lowest_publishable_number(
        commands in prop::collection::vec(any_command(), 0..60),
    ) {
        let mut state = cluster();
        for command in &commands {
            let before = state.clone();
            state.apply(command).unwrap();
            let is_new = |(name, _): &(&GroupName, &GroupRecord)| !before.groups.contains_key(name);
            let candidates = state.named_from(before.named.lowest_publishable());
            prop_assert!(candidates.filter(is_new).eq(state.groups.iter().filter(is_new)));
            prop_assert!(state.named.lowest_publishable() >= before.named.lowest_publishable());
        }
    }

    #[test]
    fn deleted_shard_stays_deleted_and_every_name_has_one_group(
        commands in prop::collection::vec(any_command(), 0..60),
    ) {
        let mut state = cluster();
        for command in &commands {
            let deleted: Vec<_> = state.named.deleted_after(0).map(named_id).collect();
            state.apply(command).unwrap();
            prop_assert!(deleted.iter().all(|&id| state.is_deleted(id)));
            prop_assert_eq!(state.named.deleted_after(0).count() as u64, state.named.deletions());

            let groups = state.groups.keys().filter(|group| group.family() == SET);
            prop_assert_eq!(groups.clone().count(), state.named_shards(SET).count());
            for group in groups {
                let name = state.shard_name(group).unwrap();
                prop_assert_eq!(state.named_shard(SET, name), Some(group.clone()));
            }
            let stored = Stored::from(state.named.clone());
            prop_assert_eq!(&NamedState::from(stored), &state.named);
        }
    }
}
