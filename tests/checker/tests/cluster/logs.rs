//! Tests the checks for log matching and log order.

use quicraft_checker::cluster::{EntryView, GroupView, LogView, Observation, Violation, Vote};

use crate::build::{GROUP, entry, follower, granted, id, last, observation};

#[test]
fn two_payloads_for_one_log_id_are_reported() {
    let shows = |payload| GroupView {
        log: Some(LogView {
            from: 1,
            entries: vec![EntryView {
                id: id(1, 1, 1),
                payload,
            }],
        }),
        ..follower(1, 1, &[id(1, 1, 1)])
    };
    let found = last(&[observation([(1, shows(5))]), observation([(2, shows(6))])]);
    let expected = Violation::EntryDiffers {
        group: GROUP,
        id: id(1, 1, 1),
        first: 1,
        second: 2,
    };
    assert_eq!(found, [expected]);
    assert_eq!(
        last(&[observation([(1, shows(5))]), observation([(2, shows(5))])]),
        []
    );
}

/// Returns the view of a node whose log has only the group's initial entry. `vote` is the vote that
/// the node has stored.
fn bootstrapped(payload: u64, vote: Option<Vote>) -> GroupView {
    let id = id(0, 1, 0);
    let entries = vec![EntryView { id, payload }];
    GroupView {
        group: GROUP,
        term: vote.map_or(0, |vote| vote.term),
        vote,
        saved_vote: vote,
        last_log: Some(id),
        log: Some(LogView { from: 0, entries }),
        ..GroupView::default()
    }
}

/// Returns an observation in which every node has restarted.
fn restarted(views: impl IntoIterator<Item = (u64, GroupView)>) -> Observation {
    let mut observation = observation(views);
    for node in &mut observation.nodes {
        node.boot += 100;
    }
    observation
}

/// Returns the violation for an initial entry that differs between two nodes.
fn initial_entry_differs(first: u64, second: u64) -> [Violation; 1] {
    [Violation::EntryDiffers {
        group: GROUP,
        id: id(0, 1, 0),
        first,
        second,
    }]
}

#[test]
fn initial_entry_may_change_only_in_a_crash_before_the_first_vote() {
    let before = |vote| observation([(1, bootstrapped(5, vote))]);
    let changed = |vote| [(1, bootstrapped(6, vote))];
    assert_eq!(last(&[before(None), restarted(changed(None))]), []);

    let differs = initial_entry_differs(1, 1);
    assert_eq!(last(&[before(None), observation(changed(None))]), differs);
    let requested = Some(Vote {
        term: 1,
        node: 1,
        committed: false,
    });
    for vote in [requested, granted(1, 1)] {
        assert_eq!(last(&[before(vote), restarted(changed(vote))]), differs);
    }
}

#[test]
fn second_bootstrap_may_elect_a_leader_before_it_is_observed() {
    let before = || observation([(1, bootstrapped(5, None))]);
    let elected = |node| (node, bootstrapped(6, granted(1, 1)));
    assert_eq!(last(&[before(), restarted([elected(2), elected(1)])]), []);
    // The bootstrap node has crashed again.
    assert_eq!(last(&[before(), restarted([elected(2)])]), []);
}

#[test]
fn replicated_initial_entry_must_survive_a_crash() {
    // The node stored its vote and replicated the entry between two observations.
    let before = observation([(1, bootstrapped(5, None))]);
    let follower = (2, bootstrapped(5, granted(1, 1)));
    let after = restarted([follower, (1, bootstrapped(6, None))]);
    assert_eq!(last(&[before, after]), initial_entry_differs(2, 1));
}

#[test]
fn two_predecessors_for_one_log_id_are_reported() {
    let last_entry = id(2, 2, 2);
    let shows = |first| follower(2, 2, &[first, last_entry]);
    let observations = [
        observation([(1, shows(id(1, 1, 1)))]),
        observation([(2, shows(id(1, 2, 1)))]),
    ];
    let found = last(&observations);
    let [
        Violation::PastDiffers {
            id: of,
            first: 1,
            was,
            second: 2,
            now,
            ..
        },
    ] = found.as_slice()
    else {
        panic!("{found:?}")
    };
    assert_eq!((*of, *was, *now), (last_entry, id(1, 1, 1), id(1, 2, 1)));
    assert_eq!(
        last(&[
            observation([(1, shows(id(1, 1, 1)))]),
            observation([(2, shows(id(1, 1, 1)))])
        ]),
        []
    );
    // Entries at the same index from different leaders are distinct entries.
    let other = follower(2, 3, &[id(1, 2, 1), id(2, 3, 2)]);
    assert_eq!(
        last(&[
            observation([(1, shows(id(1, 1, 1)))]),
            observation([(2, other)])
        ]),
        []
    );
}

/// The predecessor of a log's first entry becomes known from a purged ID or from another node.
#[test]
fn unknown_predecessor_is_filled_in_later() {
    let second = id(2, 2, 2);
    let alone = follower(2, 2, &[second]);
    let after = |purged| GroupView {
        purged: Some(purged),
        ..alone.clone()
    };
    let observations = [
        observation([(1, alone.clone())]),
        observation([(2, after(id(1, 1, 1)))]),
        observation([(3, follower(2, 2, &[id(1, 2, 1), second]))]),
    ];
    let found = last(&observations);
    assert!(
        matches!(found.as_slice(), [Violation::PastDiffers { .. }]),
        "{found:?}"
    );
}

#[test]
fn gaps_and_decreasing_leaders_in_a_log_are_reported() {
    let ordered = |ids: &[_]| last(&[observation([(1, follower(3, 1, ids))])]);
    for wrong in [
        [id(1, 1, 1), id(1, 1, 3)],
        [id(2, 1, 1), id(1, 1, 2)],
        [id(2, 2, 1), id(2, 1, 2)],
    ] {
        let found = ordered(&wrong);
        let expected = Violation::LogUnordered {
            group: GROUP,
            node: 1,
            previous: wrong[0],
            id: wrong[1],
        };
        assert_eq!(found, [expected]);
    }
    assert_eq!(ordered(&[id(1, 2, 1), id(2, 1, 2), id(2, 2, 3)]), []);
}

/// A reported log suffix is joined to the entries reported earlier.
#[test]
fn log_can_be_reported_in_parts() {
    let tells = |from, ids: &[_]| GroupView {
        log: Some(LogView {
            from,
            entries: ids.iter().copied().map(entry).collect(),
        }),
        ..follower(3, 1, ids)
    };
    let first = observation([(1, tells(1, &[id(1, 1, 1), id(1, 1, 2)]))]);
    let joined = observation([(1, tells(3, &[id(3, 1, 3)]))]);
    let other = observation([(2, follower(3, 1, &[id(2, 2, 2), id(3, 1, 3)]))]);
    let found = last(&[first.clone(), joined.clone(), other]);
    let [Violation::PastDiffers { was, now, .. }] = found.as_slice() else {
        panic!("{found:?}")
    };
    assert_eq!((*was, *now), (id(1, 1, 2), id(2, 2, 2)));
    let same = observation([(2, follower(3, 1, &[id(1, 1, 2), id(3, 1, 3)]))]);
    assert_eq!(last(&[first, joined, same]), []);
}

/// The next leader may replace uncommitted entries.
#[test]
fn uncommitted_entry_may_be_replaced() {
    let observations = [
        observation([(1, follower(1, 1, &[id(1, 1, 1), id(1, 1, 2)]))]),
        observation([(1, follower(2, 2, &[id(1, 1, 1), id(2, 2, 2)]))]),
    ];
    assert_eq!(last(&observations), []);
}

/// A snapshot replaces an uncommitted entry, and the log continues after it. The replaced entry is
/// not the predecessor of the next one.
#[test]
fn snapshot_may_replace_the_preceding_entry() {
    let replaced = GroupView {
        purged: Some(id(2, 2, 2)),
        log: Some(LogView {
            from: 3,
            entries: vec![entry(id(2, 2, 3))],
        }),
        ..follower(2, 2, &[])
    };
    let observations = [
        observation([(1, follower(2, 2, &[id(1, 1, 1), id(2, 2, 2), id(2, 2, 3)]))]),
        observation([(2, follower(1, 1, &[id(1, 1, 1), id(1, 1, 2)]))]),
        observation([(2, replaced)]),
    ];
    assert_eq!(last(&observations), []);
}
