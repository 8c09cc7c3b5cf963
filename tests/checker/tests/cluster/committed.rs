//! Tests that committed entries are never lost or changed, that only committed entries are applied,
//! and that equal logs produce equal states.

use quicraft_checker::cluster::{ClusterChecker, GroupView, Limits, LogId, LogView, Violation};

use crate::build::{GROUP, follower, id, last, observation};

fn knows(committed: LogId, view: GroupView) -> GroupView {
    GroupView {
        committed: Some(committed),
        ..view
    }
}

#[test]
fn two_committed_entries_at_one_index_are_reported() {
    let ours = knows(id(1, 1, 1), follower(2, 2, &[id(1, 1, 1)]));
    let theirs = knows(id(2, 2, 1), follower(2, 2, &[id(2, 2, 1)]));
    let found = last(&[
        observation([(1, ours.clone())]),
        observation([(2, theirs.clone())]),
    ]);
    let [
        Violation::CommittedChanged {
            group: GROUP,
            node: 2,
            was,
            now,
        },
    ] = found.as_slice()
    else {
        panic!("{found:?}")
    };
    assert_eq!((was.id, was.by, *now), (id(1, 1, 1), 1, id(2, 2, 1)));
    // Uncommitted entries may differ.
    let uncommitted = GroupView {
        committed: None,
        ..theirs
    };
    assert_eq!(
        last(&[observation([(1, ours)]), observation([(2, uncommitted)])]),
        []
    );
}

/// Committing an entry also commits all entries before it.
#[test]
fn entries_before_a_committed_entry_count_as_committed() {
    let ours = knows(id(2, 1, 2), follower(2, 1, &[id(1, 1, 1), id(2, 1, 2)]));
    let theirs = knows(id(2, 3, 1), follower(2, 3, &[id(2, 3, 1)]));
    let found = last(&[observation([(1, ours)]), observation([(2, theirs)])]);
    assert!(
        matches!(found.as_slice(), [Violation::CommittedChanged { .. }]),
        "{found:?}"
    );
}

/// Entries count as committed even if the node has not applied them yet.
#[test]
fn unapplied_entries_count_as_committed() {
    let ids = [id(1, 1, 1), id(1, 1, 2), id(1, 1, 3)];
    let ours = GroupView {
        applied: Some(ids[0]),
        ..knows(ids[2], follower(2, 2, &ids))
    };
    let theirs = knows(id(1, 2, 2), follower(2, 2, &[]));
    let found = last(&[observation([(1, ours)]), observation([(2, theirs)])]);
    assert!(
        matches!(found.as_slice(), [Violation::CommittedChanged { .. }]),
        "{found:?}"
    );
}

/// A log may lag behind the node's committed ID. Its stale entries do not count as committed.
#[test]
fn stale_entries_in_a_lagging_log_are_ignored() {
    let trails = knows(id(2, 1, 2), follower(2, 1, &[id(1, 3, 1), id(1, 3, 2)]));
    let other = knows(id(1, 1, 1), follower(2, 1, &[id(1, 1, 1), id(2, 1, 2)]));
    assert_eq!(
        last(&[observation([(1, trails)]), observation([(2, other)])]),
        []
    );
}

#[test]
fn dropping_a_committed_entry_is_reported() {
    let (first, second) = (id(1, 1, 1), id(1, 1, 2));
    let holds = knows(first, follower(1, 1, &[first, second]));
    let from = |from, entries: &[LogId]| GroupView {
        log: Some(LogView {
            from,
            entries: follower(1, 1, entries).log.expect("a log").entries,
        }),
        ..holds.clone()
    };
    let start = observation([(1, holds.clone())]);
    let found = last(&[start.clone(), observation([(1, from(1, &[]))])]);
    let [
        Violation::CommittedDropped {
            node: 1,
            was,
            now: None,
            ..
        },
    ] = found.as_slice()
    else {
        panic!("{found:?}")
    };
    assert_eq!(was.id, first);
    let found = last(&[start.clone(), observation([(1, from(1, &[id(2, 2, 1)]))])]);
    assert!(
        matches!(
            found.as_slice(),
            [Violation::CommittedDropped { now: Some(_), .. },]
        ),
        "{found:?}"
    );
    // Later entries may be dropped, and the committed entry may be reported again.
    assert_eq!(last(&[start.clone(), observation([(1, from(2, &[]))])]), []);
    assert_eq!(
        last(&[start.clone(), observation([(1, from(1, &[first]))])]),
        []
    );
    // Entries that a snapshot covers may be purged.
    let purged = GroupView {
        purged: Some(first),
        ..from(1, &[])
    };
    assert_eq!(last(&[start, observation([(1, purged)])]), []);
}

#[test]
fn applying_an_uncommitted_entry_is_reported() {
    let ids = [id(1, 1, 1), id(1, 1, 2)];
    let both = |applied: usize, committed: usize| GroupView {
        applied: Some(ids[applied]),
        ..knows(ids[committed], follower(1, 1, &ids))
    };
    let found = last(&[observation([(1, both(1, 0))])]);
    let (applied, committed) = (ids[1], ids[0]);
    let expected = Violation::AppliedUncommitted {
        group: GROUP,
        node: 1,
        applied,
        committed,
    };
    assert_eq!(found, [expected]);
    assert_eq!(last(&[observation([(1, both(1, 1))])]), []);
}

/// An entry applied on any node counts as committed.
#[test]
fn different_applied_entries_at_one_index_are_reported() {
    let applied = |id| GroupView {
        applied: Some(id),
        ..follower(2, 2, &[])
    };
    let found = last(&[observation([
        (1, applied(id(1, 1, 5))),
        (2, applied(id(2, 2, 5))),
    ])]);
    assert!(
        matches!(found.as_slice(), [Violation::CommittedChanged { .. }]),
        "{found:?}"
    );
    assert_eq!(
        last(&[observation([
            (1, applied(id(1, 1, 5))),
            (2, applied(id(2, 2, 6)))
        ])]),
        []
    );
}

#[test]
fn different_digests_at_one_log_id_are_reported() {
    let holds = |index, digest| GroupView {
        applied: Some(id(1, 1, index)),
        digest: Some(digest),
        ..follower(1, 1, &[])
    };
    let found = last(&[
        observation([(1, holds(4, 44))]),
        observation([(2, holds(4, 45))]),
    ]);
    let applied = id(1, 1, 4);
    let expected = Violation::StateDiffers {
        group: GROUP,
        applied,
        first: 1,
        second: 2,
    };
    assert_eq!(found, [expected]);
    assert_eq!(
        last(&[
            observation([(1, holds(4, 44))]),
            observation([(2, holds(4, 44))])
        ]),
        []
    );
    assert_eq!(
        last(&[
            observation([(1, holds(4, 44))]),
            observation([(2, holds(5, 45))])
        ]),
        []
    );
}

#[test]
fn convergence_requires_equal_log_ids_and_digests() {
    let holds = |index, digest| GroupView {
        applied: Some(id(1, 1, index)),
        digest: Some(digest),
        ..follower(1, 1, &[])
    };
    let checker = ClusterChecker::new(Limits::default());
    let converged = |views| checker.converged(&observation(views));
    assert_eq!(converged([(1, holds(4, 44)), (2, holds(4, 44))]), []);
    let found = converged([(1, holds(4, 44)), (2, holds(3, 43))]);
    let [
        Violation::NotConverged {
            first: 1,
            second: 2,
            first_applied,
            second_applied,
            ..
        },
    ] = found.as_slice()
    else {
        panic!("{found:?}")
    };
    assert_eq!(
        (*first_applied, *second_applied),
        (Some(id(1, 1, 4)), Some(id(1, 1, 3)))
    );
    assert_eq!(converged([(1, holds(4, 44)), (2, holds(3, 44))]).len(), 1);
    assert_eq!(converged([(1, holds(4, 44)), (2, holds(4, 45))]).len(), 1);
}
