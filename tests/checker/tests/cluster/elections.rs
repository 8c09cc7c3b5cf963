//! Tests the checks for election safety and leader completeness.

use quicraft_checker::cluster::{
    GroupView, LeaderIds, Limits, LogId, LogView, NodeView, Observation, Violation, Vote,
};

use crate::build::{GROUP, follower, granted, id, last, last_of, leader, observation};

fn per_term() -> Limits {
    Limits {
        leader_ids: LeaderIds::PerTerm,
        ..Limits::default()
    }
}

#[test]
fn two_leaders_in_one_term_are_reported_with_per_term_ids() {
    let observations = [
        observation([leader(1, 3, &[])]),
        observation([leader(2, 3, &[])]),
    ];
    let expected = Violation::TwoLeaders {
        group: GROUP,
        term: 3,
        first: 1,
        second: 2,
    };
    assert_eq!(
        last_of(per_term(), &observations),
        std::slice::from_ref(&expected)
    );
    let simultaneous = [observation([leader(1, 3, &[]), leader(2, 3, &[])])];
    assert_eq!(last_of(per_term(), &simultaneous), [expected]);
}

#[test]
fn leaders_in_different_terms_are_allowed() {
    let observations = [observation([leader(1, 3, &[]), leader(2, 4, &[])])];
    assert_eq!(last_of(per_term(), &observations), []);
}

/// With openraft's default leader IDs, a vote for node 2 outranks a vote for node 1 in the same
/// term.
#[test]
fn two_leaders_in_one_term_are_allowed_with_term_and_node_ids() {
    assert_eq!(
        last(&[observation([leader(1, 3, &[]), leader(2, 3, &[])])]),
        []
    );
}

#[test]
fn leaders_of_different_groups_are_independent() {
    let (one, first) = leader(1, 3, &[]);
    let (two, second) = leader(2, 3, &[]);
    let other = GroupView {
        group: GROUP + 1,
        ..second
    };
    assert_eq!(
        last_of(per_term(), &[observation([(one, first), (two, other)])]),
        []
    );
}

fn in_boot(boot: u128, (node, view): (u64, GroupView)) -> Observation {
    let nodes = vec![NodeView {
        node,
        boot,
        groups: vec![view],
        ..NodeView::default()
    }];
    Observation {
        nodes,
        ..Observation::default()
    }
}

#[test]
fn leading_the_same_term_after_a_restart_is_reported() {
    let observations = [in_boot(1, leader(1, 3, &[])), in_boot(2, leader(1, 3, &[]))];
    assert_eq!(
        last(&observations),
        [Violation::LedOn {
            group: GROUP,
            node: 1,
            term: 3
        }]
    );
    let restored = Limits {
        leader_restore: true,
        ..Limits::default()
    };
    assert_eq!(last_of(restored, &observations), []);
    assert_eq!(
        last(&[in_boot(1, leader(1, 3, &[])), in_boot(2, leader(1, 4, &[]))]),
        []
    );
}

const FIRST: [LogId; 2] = [
    LogId {
        term: 1,
        leader: 1,
        index: 1,
    },
    LogId {
        term: 1,
        leader: 1,
        index: 2,
    },
];

/// Returns an observation in which node 1 leads in term 1 and has committed both entries.
fn committed_in_term_one() -> Observation {
    let (node, view) = leader(1, 1, &FIRST);
    observation([(
        node,
        GroupView {
            committed: Some(FIRST[1]),
            ..view
        },
    )])
}

#[test]
fn leader_missing_a_committed_entry_is_reported() {
    let shorter = [
        committed_in_term_one(),
        observation([leader(2, 2, &FIRST[..1])]),
    ];
    let found = last(&shorter);
    let [
        Violation::LeaderLacks {
            group: GROUP,
            node: 2,
            term: 2,
            settled,
            holds,
        },
    ] = found.as_slice()
    else {
        panic!("{found:?}")
    };
    assert_eq!(
        (settled.id, settled.by, *holds),
        (FIRST[1], 1, Some(FIRST[0]))
    );
    let other = [
        committed_in_term_one(),
        observation([leader(2, 2, &[FIRST[0], id(2, 2, 2)])]),
    ];
    let found = last(&other);
    assert!(
        matches!(found.as_slice(), [Violation::LeaderLacks { .. }]),
        "{found:?}"
    );
    let whole = [committed_in_term_one(), observation([leader(2, 2, &FIRST)])];
    assert_eq!(last(&whole), []);
}

#[test]
fn leader_with_an_empty_log_is_reported_after_a_commit() {
    let empty = [committed_in_term_one(), observation([leader(2, 2, &[])])];
    let found = last(&empty);
    assert!(
        matches!(
            found.as_slice(),
            [Violation::LeaderLacks { holds: None, .. }]
        ),
        "{found:?}"
    );
}

/// Within one term, the leader with the greater node ID was elected later.
#[test]
fn later_leader_of_the_same_term_must_have_committed_entries() {
    let found = last(&[
        committed_in_term_one(),
        observation([leader(2, 1, &FIRST[..1])]),
    ]);
    assert!(
        matches!(found.as_slice(), [Violation::LeaderLacks { .. }]),
        "{found:?}"
    );
}

/// A partitioned leader continues in its term without knowing about later entries.
#[test]
fn earlier_leader_may_lack_later_commits() {
    let (node, view) = leader(2, 2, &[FIRST[0], id(2, 2, 2)]);
    let later = observation([(
        node,
        GroupView {
            committed: Some(id(2, 2, 2)),
            ..view
        },
    )]);
    assert_eq!(last(&[later, observation([leader(1, 1, &FIRST[..1])])]), []);
}

/// An old entry that a follower knows to be committed may only have been committed in the
/// follower's current term.
#[test]
fn earlier_leader_may_lack_an_old_entry_committed_later() {
    let old = id(1, 1, 1);
    let knows = GroupView {
        committed: Some(old),
        ..follower(3, 3, &[old])
    };
    assert_eq!(
        last(&[
            observation([(4, knows.clone())]),
            observation([leader(2, 2, &[])])
        ]),
        []
    );
    // The follower's own vote lags behind, but a leader of term 3 was observed.
    let trails = GroupView {
        vote: granted(1, 1),
        term: 1,
        ..knows
    };
    let observations = [
        observation([leader(3, 3, &[old]), (4, trails)]),
        observation([leader(2, 2, &[])]),
    ];
    assert_eq!(last(&observations), []);
}

/// If votes are not observable, the leader in the entry's ID determines the vote that committed it.
#[test]
fn earlier_leader_may_lack_an_entry_of_a_later_leader() {
    let later = id(3, 3, 1);
    let knows = GroupView {
        committed: Some(later),
        vote: None,
        ..follower(3, 3, &[later])
    };
    assert_eq!(
        last(&[
            observation([(4, knows.clone())]),
            observation([leader(2, 2, &[])])
        ]),
        []
    );
    let found = last(&[observation([(4, knows)]), observation([leader(2, 4, &[])])]);
    assert!(
        matches!(found.as_slice(), [Violation::LeaderLacks { .. }]),
        "{found:?}"
    );
}

#[test]
fn entries_in_a_snapshot_are_not_missing() {
    let (node, view) = leader(2, 2, &[id(2, 2, 3)]);
    let purged = GroupView {
        purged: Some(FIRST[1]),
        ..view.clone()
    };
    assert_eq!(
        last(&[committed_in_term_one(), observation([(node, purged)])]),
        []
    );
    let snapshot = GroupView {
        snapshot: Some(FIRST[1]),
        ..view
    };
    assert_eq!(
        last(&[committed_in_term_one(), observation([(node, snapshot)])]),
        []
    );
}

/// A node that installed a snapshot may have no entries at all.
#[test]
fn entries_in_a_snapshot_are_not_missing_from_an_empty_log() {
    let (node, view) = leader(2, 2, &[]);
    let log = Some(LogView {
        from: 1,
        entries: Vec::new(),
    });
    let empty = GroupView { log, ..view };
    let covered = GroupView {
        snapshot: Some(FIRST[1]),
        ..empty.clone()
    };
    assert_eq!(
        last(&[committed_in_term_one(), observation([(node, covered)])]),
        []
    );
    assert_eq!(
        last(&[committed_in_term_one(), observation([(node, empty)])]).len(),
        1
    );
}

/// Figure 8 of the Raft paper: an entry from term 2 is committed in term 4 because a majority has
/// it, and is then missing in term 5.
#[test]
fn losing_an_old_entry_committed_by_counting_replicas_is_reported() {
    let (old, other) = (id(2, 1, 2), id(3, 5, 2));
    let (one, view) = leader(1, 4, &[FIRST[0], old]);
    let counted = GroupView {
        committed: Some(old),
        ..view
    };
    let observations = [
        observation([leader(1, 2, &[FIRST[0], old])]),
        observation([leader(5, 3, &[FIRST[0], other])]),
        observation([(one, counted)]),
        observation([leader(5, 5, &[FIRST[0], other])]),
    ];
    let found = last(&observations);
    assert!(
        matches!(found.as_slice(), [Violation::LeaderLacks { .. }]),
        "{found:?}"
    );
}

#[test]
fn leader_is_checked_again_in_each_term() {
    let observations = [
        committed_in_term_one(),
        observation([leader(2, 2, &FIRST)]),
        observation([leader(2, 4, &FIRST[..1])]),
    ];
    let found = last(&observations);
    assert!(
        matches!(found.as_slice(), [Violation::LeaderLacks { .. }]),
        "{found:?}"
    );
}

/// Entries that the metrics report, but that were not observed in the log, are not missing.
#[test]
fn unobserved_entries_are_not_missing() {
    let (node, view) = leader(2, 2, &FIRST[..1]);
    let longer = GroupView {
        last_log: Some(id(2, 2, 3)),
        ..view.clone()
    };
    assert_eq!(
        last(&[committed_in_term_one(), observation([(node, longer)])]),
        []
    );
    let blind = GroupView {
        last_log: None,
        log: None,
        ..view
    };
    assert_eq!(
        last(&[committed_in_term_one(), observation([(node, blind)])]),
        []
    );
    // If a log was reported from its second entry on, the first entry is unknown.
    let second = [id(1, 1, 2), id(2, 2, 3)];
    let partly = GroupView {
        last_log: None,
        ..leader(2, 2, &second).1
    };
    assert_eq!(
        last(&[committed_in_term_one(), observation([(2, partly)])]),
        []
    );
    let short = GroupView {
        last_log: None,
        ..leader(2, 2, &FIRST[..1]).1
    };
    assert_eq!(
        last(&[committed_in_term_one(), observation([(2, short)])]).len(),
        1
    );
}

/// A leader that passed the check when it was elected is checked again when more is committed.
#[test]
fn leader_is_checked_again_after_further_commits() {
    let more = id(1, 1, 3);
    let (one, view) = leader(1, 1, &[FIRST[0], FIRST[1], more]);
    let first = observation([(
        one,
        GroupView {
            committed: Some(FIRST[1]),
            ..view.clone()
        },
    )]);
    let second = observation([
        (
            one,
            GroupView {
                committed: Some(more),
                ..view
            },
        ),
        leader(2, 2, &FIRST),
    ]);
    let found = last(&[first, observation([leader(2, 2, &FIRST)]), second]);
    // One of node 2's voters must already have acknowledged the entry, or node 1 could not have
    // committed it at any time.
    assert!(
        matches!(found.as_slice(), [Violation::LeaderLacks { node: 2, .. }]),
        "{found:?}"
    );
}

#[test]
fn requested_vote_is_less_than_granted_vote() {
    let asked = Vote {
        term: 3,
        node: 2,
        committed: false,
    };
    assert!(
        asked
            < Vote {
                committed: true,
                ..asked
            }
    );
    assert!(
        Vote {
            committed: true,
            ..asked
        } < Vote { node: 3, ..asked }
    );
}
