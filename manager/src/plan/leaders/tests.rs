//! Compares plans with an exhaustive search, and checks their guarantees.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::observation::compare::Doubt;

fn group(number: usize, leader: u64, candidates: impl IntoIterator<Item = u64>) -> LedGroup {
    LedGroup {
        name: GroupName::parse(&format!("orders/{number}")).unwrap(),
        leader,
        candidates: candidates.into_iter().collect(),
        ranks: BTreeMap::new(),
    }
}

#[test]
fn voter_that_is_passed_over_only_for_its_zone_needs_no_later_plan() {
    let mut group = group(0, 1, [1, 2]);
    let rank = |fitness, cuts, zone| Rank {
        fitness,
        cuts,
        zone,
        ..Rank::default()
    };
    for (second, expected) in [
        (rank(Fitness::Impaired, 0, 0), false),
        (rank(Fitness::Fit, 1, 0), false),
        (rank(Fitness::Fit, 0, 1), true),
    ] {
        group.ranks = BTreeMap::from([(1, Rank::default()), (2, second)]);
        assert_eq!(group.can_use_every_voter(), expected, "{second:?}");
    }
    group.candidates.remove(&2);
    assert!(!group.can_use_every_voter());
}

#[test]
fn largest_set_of_shards_is_spread_with_the_fewest_transfers() {
    let groups: Vec<_> = (0..65_535).map(|number| group(number, 1, 1..=3)).collect();
    let plan = super::balance(&groups);
    for node in [2, 3] {
        let received = plan.iter().filter(|step| step.to == node);
        assert_eq!(received.count(), groups.len() / 3);
    }
}

fn nobody() -> BTreeSet<u64> {
    BTreeSet::new()
}

/// Returns `groups` with the given fitness for `nodes`.
fn ranked(groups: &[LedGroup], nodes: &BTreeSet<u64>, fitness: Fitness) -> Vec<LedGroup> {
    let rank = Rank {
        fitness,
        ..Rank::default()
    };
    let mut groups = groups.to_vec();
    for group in &mut groups {
        group.ranks.extend(nodes.iter().map(|&node| (node, rank)));
    }
    groups
}

fn balance(groups: &[LedGroup], impaired: &BTreeSet<u64>) -> Vec<Handover> {
    super::balance(&ranked(groups, impaired, Fitness::Impaired))
}

fn drain(groups: &[LedGroup], node: u64, unable: &BTreeSet<u64>) -> Vec<Handover> {
    super::drain(&ranked(groups, unable, Fitness::Unable), node)
}

#[test]
fn only_a_drain_falls_back_to_the_best_voter_that_is_not_fit() {
    let groups = ranked(&[group(0, 1, 1..=3)], &[1, 2].into(), Fitness::Lagging);
    let groups = ranked(&groups, &[3].into(), Fitness::Impaired);
    assert_eq!(super::balance(&groups), []);
    assert_eq!(super::drain(&groups, 1)[0].to, 3);
}

#[test]
fn only_a_drain_moves_leadership_to_a_replica_with_more_evidence_against_it() {
    let mut groups = ranked(&[group(0, 1, 1..=2)], &[1].into(), Fitness::Impaired);
    assert_eq!(super::balance(&groups).len(), 1);
    groups[0].ranks.entry(2).or_default().doubt = Doubt::Damaged;
    assert_eq!(super::balance(&groups), []);
    assert_eq!(super::drain(&groups, 1)[0].to, 2);
}

/// Returns the groups after `plan` has been applied.
fn after(groups: &[LedGroup], plan: &[Handover]) -> Vec<LedGroup> {
    let mut groups = groups.to_vec();
    for handover in plan {
        let group = groups
            .iter_mut()
            .find(|group| group.name == handover.group)
            .expect("a group of the input");
        assert_eq!(group.leader, handover.from, "{handover:?}");
        group.leader = handover.to;
    }
    groups
}

fn load(groups: &[LedGroup]) -> BTreeMap<u64, i64> {
    let mut load = BTreeMap::new();
    for group in groups {
        *load.entry(group.leader).or_default() += 1;
    }
    load
}

fn unevenness(groups: &[LedGroup]) -> i64 {
    load(groups).values().map(|led| led * led).sum()
}

/// Returns the lowest possible imbalance of leaders, and the fewest transfers that achieve it. Uses
/// an exhaustive search.
fn least(groups: &[LedGroup], unfit: &BTreeSet<u64>) -> (i64, usize) {
    fn search(
        rest: &[LedGroup],
        unfit: &BTreeSet<u64>,
        load: &mut BTreeMap<u64, i64>,
        moves: usize,
    ) -> (i64, usize) {
        let Some((group, rest)) = rest.split_first() else {
            return (load.values().map(|led| led * led).sum(), moves);
        };
        let mut open: Vec<u64> = group.candidates.difference(unfit).copied().collect();
        if open.is_empty() {
            open.push(group.leader);
        }
        let mut best = (i64::MAX, usize::MAX);
        for node in open {
            *load.entry(node).or_default() += 1;
            let moved = moves + usize::from(node != group.leader);
            best = best.min(search(rest, unfit, load, moved));
            *load.entry(node).or_default() -= 1;
        }
        best
    }
    search(groups, unfit, &mut BTreeMap::new(), 0)
}

#[test]
fn a_new_node_gets_its_share_and_nothing_else_moves() {
    let groups: Vec<_> = (0..64).map(|n| group(n, 1 + n as u64 % 3, 1..=5)).collect();
    let plan = balance(&groups, &nobody());
    // 64 = 4 x 13 + 12. Only the groups that the two new nodes receive are moved.
    let led: Vec<_> = load(&after(&groups, &plan)).into_values().collect();
    assert!(led.iter().all(|led| [12, 13].contains(led)), "{led:?}");
    assert!(plan.iter().all(|handover| handover.to > 3), "{plan:?}");
    assert!((25..=26).contains(&plan.len()), "{}", plan.len());
}

#[test]
fn load_moves_through_an_intermediate_node_when_voters_differ() {
    // Node 1 leads three groups and shares none with the idle node 3. Node 2 shares groups with
    // both.
    let mut groups: Vec<_> = (0..3).map(|n| group(n, 1, [1, 2])).collect();
    groups.push(group(3, 2, [2, 3]));
    let plan = balance(&groups, &nobody());
    let moved: Vec<_> = plan.iter().map(|move_| (move_.from, move_.to)).collect();
    assert_eq!(moved, [(1, 2), (2, 3)]);
}

#[test]
fn drain_moves_only_the_transferable_groups_of_the_drained_node() {
    // Node 1 leads one group that has no other candidate, and node 2 leads more than its share.
    let mut groups: Vec<_> = (0..4).map(|n| group(n, 1, 1..=3)).collect();
    groups.extend((4..8).map(|n| group(n, 2, 1..=3)));
    groups.push(group(8, 1, [1]));
    let plan = drain(&groups, 1, &nobody());
    assert_eq!(plan.len(), 4);
    assert!(
        plan.iter()
            .all(|handover| (handover.from, handover.to) == (1, 3))
    );
    // An unfit node receives no group.
    let plan = drain(&groups, 1, &BTreeSet::from([3]));
    assert!(
        plan.iter()
            .all(|handover| (handover.from, handover.to) == (1, 2))
    );
    assert_eq!(drain(&groups, 1, &BTreeSet::from([2, 3])), []);
    assert_eq!(drain(&groups, 3, &nobody()), []);
}

#[test]
fn a_leader_that_may_not_lead_gives_its_group_away() {
    let groups = [group(0, 4, 1..=3)];
    let plan = balance(&groups, &nobody());
    assert_eq!((plan[0].from, plan[0].to), (4, 1));
}

#[test]
fn a_thousand_groups_of_one_node_are_spread_over_seven() {
    let groups: Vec<_> = (0..1_000).map(|n| group(n, 7, 1..=7)).collect();
    let plan = balance(&groups, &nobody());
    let led: Vec<_> = load(&after(&groups, &plan)).into_values().collect();
    assert!(led.iter().all(|led| [142, 143].contains(led)), "{led:?}");
    assert_eq!(plan.len(), 857);
}

fn any_groups(most: usize) -> impl Strategy<Value = Vec<LedGroup>> {
    let one = (proptest::collection::btree_set(1..6_u64, 1..5), any::<u8>());
    proptest::collection::vec(one, 0..most).prop_map(|groups| {
        let groups = groups.into_iter().enumerate();
        let groups = groups.map(|(number, (candidates, choice))| {
            let leader = candidates
                .iter()
                .nth(usize::from(choice) % candidates.len());
            let leader = leader.copied().expect("not empty");
            group(number, leader, candidates)
        });
        groups.collect()
    })
}

fn any_unfit() -> impl Strategy<Value = BTreeSet<u64>> {
    proptest::collection::btree_set(1..6_u64, 0..3)
}

proptest! {
    /// No other assignment spreads leaders more evenly than the plan, and no equally even
    /// assignment needs fewer transfers.
    #[test]
    fn no_plan_is_fairer_or_shorter(groups in any_groups(8), unfit in any_unfit()) {
        let plan = balance(&groups, &unfit);
        let found = (unevenness(&after(&groups, &plan)), plan.len());
        prop_assert_eq!(found, least(&groups, &unfit));
    }

    /// A plan transfers leadership only to eligible voters, and moves no group twice. Planning
    /// again afterwards finds nothing to do, and the order of the input does not matter.
    #[test]
    fn plan_is_valid_and_stable(groups in any_groups(60), unfit in any_unfit()) {
        let plan = balance(&groups, &unfit);
        for handover in &plan {
            let group = groups.iter().find(|group| group.name == handover.group).unwrap();
            prop_assert!(group.candidates.contains(&handover.to), "{:?}", handover);
            prop_assert!(!unfit.contains(&handover.to), "{:?}", handover);
        }
        prop_assert!(plan.windows(2).all(|pair| pair[0].group < pair[1].group));
        prop_assert_eq!(balance(&after(&groups, &plan), &unfit), []);
        let mut turned = groups;
        turned.reverse();
        prop_assert_eq!(balance(&turned, &unfit), plan);
    }

    /// If all groups have the same voters, the number of groups that each node leads differs by at
    /// most one.
    #[test]
    fn shares_differ_by_one_where_all_vote_everywhere(
        leaders in proptest::collection::vec(1..6_u64, 1..100),
    ) {
        let groups: Vec<_> = leaders.iter().enumerate()
            .map(|(number, &leader)| group(number, leader, 1..=5)).collect();
        let load = load(&after(&groups, &balance(&groups, &nobody())));
        let all = (1..6_u64).map(|node| load.get(&node).copied().unwrap_or_default());
        let all: Vec<_> = all.collect();
        let (most, fewest) = (all.iter().max(), all.iter().min());
        prop_assert!(most.unwrap() - fewest.unwrap() <= 1, "{:?}", all);
    }

    /// A drained node gives up every group that has another eligible voter, and no other node's
    /// groups move.
    #[test]
    fn drained_node_keeps_no_transferable_group(groups in any_groups(60), node in 1..6_u64, unfit in any_unfit()) {
        let plan = drain(&groups, node, &unfit);
        prop_assert!(plan.iter().all(|handover| handover.from == node));
        for group in after(&groups, &plan) {
            let mut others = group.candidates.iter();
            let other = others.any(|other| *other != node && !unfit.contains(other));
            prop_assert!(group.leader != node || !other, "{:?}", group);
        }
        let moved = after(&groups, &plan);
        prop_assert_eq!(drain(&moved, node, &unfit), []);
    }
}
