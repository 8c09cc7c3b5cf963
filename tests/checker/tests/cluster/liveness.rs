//! Tests the checks for timely leader election and bounded resource counts.

use quicraft_checker::cluster::{
    Count, CountBound, GroupView, Limits, NodeView, Observation, Violation,
};

use crate::build::{GROUP, follower, last, last_of, leader, node, observation, seconds};

fn at(second: u64, healed: Option<u64>, observation: Observation) -> Observation {
    Observation {
        at: seconds(second),
        healed_since: healed.map(seconds),
        ..observation
    }
}

fn nobody_leads() -> Observation {
    observation([(1, follower(3, 2, &[]))])
}

#[test]
fn missing_leader_is_reported_after_healing() {
    let lasted = seconds(11);
    let expected = Violation::NoLeader {
        group: GROUP,
        lasted,
    };
    assert_eq!(last(&[at(31, Some(20), nobody_leads())]), [expected]);
    assert_eq!(last(&[at(30, Some(20), nobody_leads())]), []);
    assert_eq!(last(&[at(99, None, nobody_leads())]), []);
    let led = observation([leader(1, 3, &[])]);
    assert_eq!(last(&[at(31, Some(20), led)]), []);
}

#[test]
fn leader_deadline_restarts_when_a_leader_is_lost() {
    let led = || observation([leader(1, 3, &[])]);
    let observations = |end| [at(25, Some(20), led()), at(end, Some(20), nobody_leads())];
    assert_eq!(last(&observations(35)), []);
    assert_eq!(
        last(&observations(36)),
        [Violation::NoLeader {
            group: GROUP,
            lasted: seconds(11)
        }]
    );
}

#[test]
fn leader_without_a_majority_does_not_count() {
    let (one, leads) = leader(1, 3, &[]);
    let follows = |id| (id, follower(3, 1, &[]));
    let elsewhere = |id| (id, follower(4, 2, &[]));
    let few = observation([(one, leads.clone()), elsewhere(2), elsewhere(3), follows(4)]);
    assert_eq!(last(&[at(31, Some(20), few)]).len(), 1);
    let many = observation([(one, leads.clone()), follows(2), elsewhere(3)]);
    assert_eq!(last(&[at(31, Some(20), many)]), []);
    let other_of_this_term = observation([(one, leads), (2, follower(3, 2, &[]))]);
    assert_eq!(last(&[at(31, Some(20), other_of_this_term)]).len(), 1);
}

/// Three removed nodes still run and report the group, but do not count towards the majority.
#[test]
fn non_voters_do_not_count_towards_the_majority() {
    let led_by = |voters: &[u64]| {
        let (node, view) = leader(1, 2, &[]);
        let voters = voters.iter().copied().collect();
        let mut nodes = vec![
            (node, GroupView { voters, ..view }),
            (2, follower(2, 1, &[])),
        ];
        nodes.extend((3..=5).map(|removed| (removed, follower(1, 3, &[]))));
        observation(nodes)
    };
    assert!(led_by(&[1, 2]).all_led());
    assert!(led_by(&[1, 2, 6]).all_led());
    assert!(!led_by(&[1, 2, 3, 4]).all_led());
    assert!(!led_by(&[]).all_led());
}

#[test]
fn exactly_the_listed_groups_need_a_leader() {
    let limits = |groups| Limits {
        groups: Some(groups),
        ..Limits::default()
    };
    let observation = || [at(31, Some(20), nobody_leads())];
    assert_eq!(last_of(limits(vec![]), &observation()), []);
    let found = last_of(limits(vec![GROUP, 99]), &observation());
    let groups: Vec<_> = found
        .iter()
        .map(|violation| match violation {
            Violation::NoLeader { group, .. } => *group,
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(groups, [GROUP, 99]);
}

fn bounded() -> Limits {
    let counts = vec![CountBound {
        what: "tasks",
        at_most: 100,
        at_rest: Some(10),
        rest_after: seconds(30),
    }];
    Limits {
        counts,
        ..Limits::default()
    }
}

fn holds(what: &'static str, value: u64) -> Observation {
    let counts = vec![Count { what, value }];
    let nodes = vec![NodeView {
        counts,
        ..node(3, Vec::<GroupView>::new())
    }];
    Observation {
        nodes,
        ..Observation::default()
    }
}

#[test]
fn count_above_its_bound_is_reported() {
    let exceeded = |value, at_most, at_rest| {
        vec![Violation::CountExceeded {
            node: 3,
            what: "tasks",
            value,
            at_most,
            at_rest,
        }]
    };
    let found = |observation| last_of(bounded(), &[observation]);
    assert_eq!(found(holds("tasks", 101)), exceeded(101, 100, false));
    assert_eq!(found(holds("tasks", 100)), []);
    assert_eq!(found(holds("streams", 101)), []);
    assert_eq!(
        found(at(50, Some(20), holds("tasks", 11))),
        exceeded(11, 10, true)
    );
    assert_eq!(found(at(50, Some(20), holds("tasks", 10))), []);
    assert_eq!(found(at(49, Some(20), holds("tasks", 11))), []);
}
