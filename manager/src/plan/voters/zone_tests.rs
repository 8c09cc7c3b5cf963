//! Applies the planned steps to a cluster state, and checks where the voters end up.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::{Inputs, Paused, assignments, paused, plan};
use crate::data::meta::zones::{LEADER_ZONES_MAX, ZONE_BYTES_MAX};
use crate::data::zones::*;
use crate::observation::peers::Table;
use crate::plan::joint::{VoteChange, Way, choose};
use crate::{
    GroupName, GroupRole, GroupSelection, Meta, MetaCommand, MetaReply, NewGroup, NodeRecord,
};

fn zone(name: char) -> Zone {
    name.to_string().parse().unwrap()
}

fn orders(shard: usize) -> GroupName {
    GroupName::parse(&format!("orders/{shard}")).unwrap()
}

fn record(node: u64) -> NodeRecord {
    NodeRecord::new(node, [format!("10.0.0.{node}:4000")])
}

struct Cluster(Meta);

impl Cluster {
    /// Forms a cluster with one node for each letter of `zones`, and groups with these voters.
    fn new(zones: &str, groups: &[&[u64]]) -> Self {
        let (cluster, nodes) = (Self(Meta::new()), 1..=zones.len() as u64);
        let groups = groups.iter().enumerate();
        let groups = groups.map(|(shard, voters)| NewGroup::new(orders(shard), voters.to_vec()));
        cluster.apply(MetaCommand::Found {
            uid: 7,
            founder: record(1),
            joining: nodes.clone().skip(1).map(record).collect(),
            meta: NewGroup::new(GroupName::meta(), nodes.clone()),
            groups: groups.collect(),
        });
        for (name, group) in &cluster.0.state().groups {
            let (group, id) = (name.clone(), group.id);
            cluster.apply(MetaCommand::GroupFounded { group, id });
        }
        for (node, name) in nodes.zip(zones.chars()) {
            cluster.joined(node, name);
        }
        cluster
    }

    fn apply(&self, command: MetaCommand) {
        assert_eq!(self.0.apply(&command), MetaReply::Done, "{command:?}");
    }

    fn zones(&self, command: ZoneCommand) {
        self.apply(MetaCommand::Zones(command));
    }

    fn join(&self, node: u64, role: GroupRole) {
        let (record, groups) = (record(node), GroupSelection::All);
        self.apply(MetaCommand::Join {
            record,
            groups,
            role,
        });
    }

    fn joined(&self, node: u64, name: char) {
        let zone = Some(zone(name));
        self.zones(ZoneCommand::Label { node, zone });
        self.apply(MetaCommand::Joined { node });
    }

    fn remove(&self, node: u64, successor: Option<u64>) {
        self.zones(ZoneCommand::Vacate { node, successor });
        self.spread(&[]);
        self.apply(MetaCommand::Leave { node });
        self.apply(MetaCommand::Left { node });
    }

    /// Applies steps until none is left, and returns their number.
    fn spread(&self, down: &[u64]) -> usize {
        let mut count = 0;
        loop {
            let (state, table) = (self.0.state(), Table::down(down));
            let steps = assignments(&state, &plan(Inputs::new(&state, &table), 0));
            if steps.is_empty() {
                return count;
            }
            count += steps.len();
            assert!(count < 1_000, "the plan does not converge: {steps:?}");
            for commands in steps.into_values() {
                // The second round stands for a second node that planned the same steps.
                [&commands, &commands]
                    .into_iter()
                    .flatten()
                    .for_each(|it| self.apply(it.clone()));
            }
        }
    }

    /// Returns whether `voters` keep a majority after the loss of any zone.
    fn survives_any_zone(&self, voters: &BTreeSet<u64>) -> bool {
        let (state, mut in_zone) = (self.0.state(), BTreeMap::<_, usize>::new());
        for &voter in voters {
            *in_zone.entry(state.zone(voter).cloned()).or_default() += 1;
        }
        in_zone.values().all(|lost| lost * 2 < voters.len())
    }

    /// Returns the voters and the learners of a group.
    fn members(&self, shard: usize) -> (Vec<u64>, Vec<u64>) {
        let group = self.0.state().groups[&orders(shard)].clone();
        (Vec::from_iter(group.voters), Vec::from_iter(group.learners))
    }
}

#[test]
fn zone_names_are_validated() {
    for valid in ["a", "eu-west_1.A", &"z".repeat(ZONE_BYTES_MAX)] {
        assert_eq!(valid.parse::<Zone>().unwrap().as_str(), valid);
    }
    for invalid in ["", "a b", "<a>", "ä", &"z".repeat(ZONE_BYTES_MAX + 1)] {
        assert_eq!(invalid.parse::<Zone>().unwrap_err().name, invalid);
    }
}

#[test]
fn leader_zones_are_limited() {
    let cluster = Cluster::new("a", &[]);
    let apply = |count| {
        let policy = ZonePolicy::leaders_in(vec![zone('a'); count]);
        let groups = GroupSelection::All;
        let command = ZoneCommand::Policy { groups, policy };
        cluster.0.apply(&MetaCommand::Zones(command))
    };
    assert_eq!(apply(LEADER_ZONES_MAX), MetaReply::Done);
    assert_ne!(apply(LEADER_ZONES_MAX + 1), MetaReply::Done);
    cluster.apply(MetaCommand::CreateGroup(NewGroup::new(orders(0), [1])));
    assert_eq!(
        cluster.0.state().leader_zones(&orders(0)).len(),
        LEADER_ZONES_MAX
    );
}

#[test]
fn voters_in_one_zone_move_to_the_least_loaded_nodes_of_other_zones() {
    let cluster = Cluster::new("aaabbbccc", &[&[1_u64, 2, 3][..]; 3]);
    cluster.spread(&[]);
    let voters = (0..3).flat_map(|shard| cluster.members(shard).0);
    assert_eq!(voters.collect::<BTreeSet<_>>().len(), 9);
    assert!((0..3).all(|shard| cluster.members(shard).1.is_empty()));
}

#[test]
fn fourth_voter_in_three_zones_stands_by_until_it_is_needed() {
    let cluster = Cluster::new("abc", &[&[1, 2, 3]]);
    cluster.join(4, GroupRole::Voter);
    assert!(paused(&cluster.0.state()).eq([Paused::Joining(4)]));
    cluster.joined(4, 'a');
    cluster.spread(&[]);
    assert_eq!(cluster.members(0), (vec![2, 3, 4], vec![1]));
    cluster.join(5, GroupRole::Voter);
    cluster.joined(5, 'b');
    cluster.spread(&[]);
    assert_eq!(cluster.members(0), (vec![1, 2, 3, 4, 5], vec![]));
}

#[test]
fn removed_voter_gets_a_substitute_but_a_replaced_voter_does_not() {
    let cluster = Cluster::new("abcabc", &[&[1, 2, 3]]);
    cluster.remove(3, None);
    assert_eq!(cluster.members(0), (vec![1, 2, 6], vec![]));
    cluster.join(7, GroupRole::Voter);
    let (node, successor) = (1, Some(7));
    cluster.zones(ZoneCommand::Vacate { node, successor });
    cluster.joined(7, 'a');
    cluster.remove(node, successor);
    cluster.spread(&[]);
    assert_eq!(cluster.members(0), (vec![2, 6, 7], vec![]));
    assert_eq!(cluster.0.state().zone(1), None);
}

#[test]
fn learners_unreachable_nodes_and_exempt_groups_are_left_alone() {
    let cluster = Cluster::new("aabc", &[&[1, 2, 3], &[1, 2, 3]]);
    let groups = GroupSelection::Some([orders(1)].into());
    let policy = ZonePolicy {
        spread: false,
        ..ZonePolicy::default()
    };
    cluster.zones(ZoneCommand::Policy { groups, policy });
    cluster.join(5, GroupRole::Learner);
    cluster.joined(5, 'c');
    cluster.spread(&[4]);
    assert_eq!(cluster.members(0), (vec![1, 2, 3], vec![5]));
    cluster.spread(&[]);
    assert!(cluster.members(0).0.ends_with(&[3, 4]));
    assert_eq!(cluster.members(1), (vec![1, 2, 3], vec![5]));
}

#[test]
fn voter_without_a_zone_pauses_spreading() {
    let cluster = Cluster::new("aaabc", &[&[1, 2, 3]]);
    let (node, zone) = (2, None);
    cluster.zones(ZoneCommand::Label { node, zone });
    assert!(paused(&cluster.0.state()).eq([Paused::NoZone(2)]));
    assert_eq!(cluster.spread(&[]), 0);
}

#[test]
fn preferred_leader_zone_gets_a_voter() {
    let cluster = Cluster::new("abcd", &[&[1, 2, 3]]);
    assert_eq!(cluster.spread(&[]), 0);
    let (groups, policy) = (GroupSelection::All, ZonePolicy::leaders_in([zone('d')]));
    cluster.zones(ZoneCommand::Policy { groups, policy });
    cluster.spread(&[]);
    let (voters, learners) = cluster.members(0);
    assert!(voters.len() == 3 && voters.contains(&4) && learners.is_empty());
}

#[test]
fn eligible_meta_learner_replaces_a_departing_voter_without_zones() {
    let (cluster, meta) = (Cluster::new("abcabca", &[&[1]]), GroupName::meta());
    let (groups, policy) = (
        GroupSelection::All,
        ZonePolicy {
            spread: false,
            ..ZonePolicy::default()
        },
    );
    cluster.zones(ZoneCommand::Policy { groups, policy });
    // Node 8 is added as a non-voter, and node 9 never finishes joining.
    cluster.join(8, GroupRole::Learner);
    (9..=11).for_each(|node| cluster.join(node, GroupRole::Voter));
    [8, 10, 11]
        .into_iter()
        .for_each(|node| cluster.joined(node, 'a'));
    let substitutes = |departing, down: &[u64]| {
        let (state, table) = (cluster.0.state(), Table::down(down));
        let planned = plan(
            Inputs {
                departing,
                ..Inputs::new(&state, &table)
            },
            0,
        );
        assert!(planned.iter().all(|it| it.group == meta));
        planned
            .into_iter()
            .filter_map(|it| it.to)
            .collect::<Vec<_>>()
    };
    assert_eq!(substitutes(Some(2), &[]), [10]);
    assert_eq!(substitutes(Some(2), &[10]), [11]);
    assert_eq!(substitutes(Some(2), &[10, 11]), [0; 0]);
    assert_eq!(
        substitutes(Some(11), &[]),
        [0; 0],
        "a learner frees no vote"
    );
    assert_eq!(substitutes(None, &[]), [0; 0]);
}

#[test]
fn votes_change_together_if_one_alone_would_make_a_zone_indispensable() {
    let (cluster, group) = (Cluster::new("abc", &[&[1, 2, 3]]), orders(0));
    let way = |node, voters: &[u64], learners: &[u64], is_forced| {
        let voters = &voters.iter().copied().collect();
        let change = VoteChange {
            group: &group,
            node,
            voters,
            learners,
            is_forced,
        };
        choose(&cluster.0.state(), &Table::default(), change)
    };
    cluster.join(4, GroupRole::Voter);
    assert_eq!(
        way(4, &[1, 2, 3], &[4], false),
        Way::Later,
        "its zone is unknown"
    );
    cluster.joined(4, 'a');
    assert_eq!(way(4, &[1, 2, 3], &[4], false), Way::Later);
    assert_eq!(way(4, &[1, 2, 3], &[4], true), Way::Alone);
    cluster.spread(&[]);
    for node in [1, 4] {
        assert_eq!(
            way(node, &[1, 2, 3], &[4], false),
            Way::Jointly([2, 3, 4].into())
        );
    }
    assert_eq!(
        way(1, &[2, 3, 4], &[1], false),
        Way::Later,
        "it is a standby now"
    );
    cluster.join(5, GroupRole::Voter);
    cluster.joined(5, 'b');
    cluster.spread(&[]);
    assert_eq!(
        way(5, &[2, 3, 4], &[1, 5], false),
        Way::Jointly((1..=5).collect())
    );
}

#[test]
fn standby_keeps_its_vote_if_another_voter_has_left_since_the_plan() {
    let cluster = Cluster::new("abcab", &[&[1, 2, 3, 5]]);
    cluster.spread(&[]);
    let group = orders(0);
    let state = cluster.0.state();
    let standby = &state.spread_settings(&group).unwrap().standby;
    let way = |voters: &[u64]| {
        let change = VoteChange {
            group: &group,
            node: *standby.first().unwrap(),
            voters: &voters.iter().copied().collect(),
            learners: &[],
            is_forced: false,
        };
        choose(&cluster.0.state(), &Table::default(), change)
    };
    assert_eq!(way(&[1, 2, 3, 5]), Way::Alone);

    cluster.apply(MetaCommand::Place {
        node: 3,
        groups: GroupSelection::Some([group.clone()].into()),
        role: None,
    });
    assert_eq!(way(&[1, 2, 5]), Way::Later);
}

#[test]
fn fourth_vote_waits_even_if_a_zone_is_unknown_or_the_voters_seem_down() {
    let (cluster, group) = (Cluster::new("abc", &[&[1, 2, 3]]), orders(0));
    let change = VoteChange {
        group: &group,
        node: 4,
        voters: &[1, 2, 3].into(),
        learners: &[4],
        is_forced: false,
    };
    let way = |table| choose(&cluster.0.state(), &table, change);
    let label = |zone| cluster.zones(ZoneCommand::Label { node: 3, zone });
    cluster.join(4, GroupRole::Voter);
    label(None);
    assert_eq!(way(Table::default()), Way::Later);
    label(Some(zone('c')));
    cluster.joined(4, 'a');
    assert_eq!(way(Table::down(&[2, 3])), Way::Later);
}

#[test]
fn node_whose_removal_has_begun_gets_no_fourth_vote() {
    let cluster = Cluster::new("abca", &[&[1, 2, 3, 4]]);
    cluster.zones(ZoneCommand::Vacate {
        node: 4,
        successor: None,
    });
    let way = |is_forced| {
        let change = VoteChange {
            group: &orders(0),
            node: 4,
            voters: &[1, 2, 3].into(),
            learners: &[4],
            is_forced,
        };
        choose(&cluster.0.state(), &Table::default(), change)
    };
    assert_eq!(way(false), Way::Later);
    assert_eq!(way(true), Way::Alone);
}

#[test]
fn fourth_and_fifth_vote_change_together_before_the_last_zone_is_known() {
    let (cluster, group) = (Cluster::new("abc", &[&[1, 2, 3]]), orders(0));
    for node in [4, 5] {
        cluster.join(node, GroupRole::Voter);
    }
    cluster.joined(4, 'a');
    cluster.apply(MetaCommand::Joined { node: 5 });
    let change = VoteChange {
        group: &group,
        node: 5,
        voters: &[1, 2, 3].into(),
        learners: &[4, 5],
        is_forced: false,
    };
    let way = choose(&cluster.0.state(), &Table::default(), change);
    assert_eq!(way, Way::Jointly((1..=5).collect()));
}

#[test]
fn removal_takes_a_surplus_vote_with_it_before_the_planner_has_recorded_that() {
    let cluster = Cluster::new("abcac", &[&[1, 2, 3, 4, 5]]);
    let (node, successor) = (3, None);
    cluster.zones(ZoneCommand::Vacate { node, successor });
    let change = VoteChange {
        group: &orders(0),
        node,
        voters: &(1..=5).collect(),
        learners: &[],
        is_forced: true,
    };
    let way = choose(&cluster.0.state(), &Table::default(), change);
    cluster.spread(&[]);
    let planned = &BTreeSet::from_iter(cluster.members(0).0) - &[node].into();
    assert!(cluster.survives_any_zone(&planned));
    assert_eq!(way, Way::Jointly(planned));
}

#[test]
fn unsafe_removal_neither_waits_for_a_learner_nor_takes_another_vote() {
    let cluster = Cluster::new("abc", &[&[1, 2, 3]]);
    let way = |down: &[u64]| {
        let change = VoteChange {
            group: &orders(0),
            node: 3,
            voters: &[1, 2, 3].into(),
            learners: &[4],
            is_forced: true,
        };
        choose(&cluster.0.state(), &Table::down(down), change)
    };
    cluster.join(4, GroupRole::Voter);
    assert_eq!(way(&[3]), Way::Alone, "node 4 may still be catching up");
    cluster.joined(4, 'a');
    cluster.spread(&[]);
    assert_eq!(cluster.members(0), (vec![2, 3, 4], vec![1]));
    assert_eq!(way(&[4]), Way::Alone, "node 1 has no substitute");
}

proptest! {
    /// The removal of a node and the planner change votes concurrently. Whichever of them takes a
    /// step first, a group that survives the loss of any zone before and after also survives it then.
    #[test]
    fn removals_keep_groups_tolerant_of_any_zone_in_every_order(
        zones in "abc[a-d]{2,5}",
        voters in proptest::collection::btree_set(1..6_u64, 3..6),
        removed in proptest::collection::btree_set(1..6_u64, 1..3),
        order in Just((1..9_u64).collect::<Vec<_>>()).prop_shuffle(),
    ) {
        let (cluster, group) = (Cluster::new(&zones, &[&Vec::from_iter(voters)]), orders(0));
        cluster.spread(&[]);
        let mut voters = BTreeSet::from_iter(cluster.members(0).0);
        for &node in &removed {
            cluster.zones(ZoneCommand::Vacate { node, successor: None });
        }
        cluster.spread(&[]);
        let wanted = &BTreeSet::from_iter(cluster.members(0).0) - &removed;
        prop_assume!(cluster.survives_any_zone(&voters) && cluster.survives_any_zone(&wanted));
        for &node in &order {
            if voters.contains(&node) == wanted.contains(&node) {
                continue;
            }
            let learners = &Vec::from_iter(&wanted - &voters);
            let is_forced = removed.contains(&node);
            let change = VoteChange { group: &group, node, voters: &voters, learners, is_forced };
            voters = match choose(&cluster.0.state(), &Table::default(), change) {
                Way::Alone => &voters ^ &[node].into(),
                Way::Jointly(next) => next,
                Way::Later => continue,
            };
            prop_assert!(cluster.survives_any_zone(&voters), "{voters:?} after node {node}");
        }
        prop_assert_eq!(voters, wanted);
    }

    /// With three zones, every group of at least three voters survives the loss of any zone. The
    /// plan ends, keeps the number of replicas, and does not react to an outage.
    #[test]
    fn spreading_converges_to_groups_that_survive_any_zone(
        zones in "abc[a-e]{4,7}",
        groups in proptest::collection::vec(proptest::collection::btree_set(1..8_u64, 3..8), 1..5),
        down in proptest::collection::vec(1..11_u64, 0..5),
    ) {
        let groups: Vec<_> = groups.into_iter().map(Vec::from_iter).collect();
        let cluster = Cluster::new(&zones, &groups.iter().map(Vec::as_slice).collect::<Vec<_>>());
        cluster.spread(&[]);
        let state = cluster.0.state();
        for group in state.groups.values() {
            prop_assert!(cluster.survives_any_zone(&group.voters), "{group:?}");
        }
        for (shard, before) in groups.iter().enumerate() {
            let (voters, learners) = cluster.members(shard);
            prop_assert_eq!(voters.len() + learners.len(), before.len());
        }
        prop_assert_eq!(cluster.spread(&down), 0);
    }
}
