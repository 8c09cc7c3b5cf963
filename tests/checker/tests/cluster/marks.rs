//! Tests the checks for values that must never decrease on a node.

use quicraft_checker::cluster::{
    GroupView, LeaderIds, Limits, LogId, Mark, NodeView, Observation, Violation, Vote,
};

use crate::build::{GROUP, follower, granted, id, last, last_of};

fn run(boot: u128, disk: u64, view: GroupView) -> Observation {
    let nodes = vec![NodeView {
        node: 1,
        boot,
        disk,
        groups: vec![view],
        ..NodeView::default()
    }];
    Observation {
        nodes,
        ..Observation::default()
    }
}

#[test]
fn term_must_not_decrease_while_a_node_runs() {
    let term = |boot, term| {
        run(
            boot,
            0,
            GroupView {
                term,
                vote: None,
                ..follower(1, 1, &[])
            },
        )
    };
    let expected = Violation::TermWentBack {
        group: GROUP,
        node: 1,
        was: 4,
        now: 3,
    };
    assert_eq!(last(&[term(1, 4), term(1, 3)]), [expected]);
    assert_eq!(last(&[term(1, 4), term(1, 4)]), []);
    // A vote that was not yet saved may be lost in a crash.
    assert_eq!(last(&[term(1, 4), term(2, 3)]), []);
}

fn vote(term: u64, node: u64, committed: bool) -> Option<Vote> {
    Some(Vote {
        term,
        node,
        committed,
    })
}

fn acts_on(vote: Option<Vote>) -> Observation {
    run(
        1,
        0,
        GroupView {
            group: GROUP,
            term: 9,
            vote,
            ..GroupView::default()
        },
    )
}

#[test]
fn vote_must_not_decrease_while_a_node_runs() {
    for (was, now) in [
        (vote(4, 1, false), vote(3, 9, true)),
        (vote(4, 2, false), vote(4, 1, true)),
        (vote(4, 2, true), vote(4, 2, false)),
        (vote(4, 2, true), None),
    ] {
        let found = last(&[acts_on(was), acts_on(now)]);
        let was = was.expect("a vote");
        let expected = Violation::VoteWentBack {
            group: GROUP,
            node: 1,
            saved: false,
            was,
            now,
        };
        assert_eq!(found, [expected]);
    }
    for (was, now) in [
        (vote(4, 2, false), vote(4, 2, true)),
        (vote(4, 2, true), vote(4, 3, false)),
        (vote(4, 2, true), vote(5, 1, false)),
    ] {
        assert_eq!(last(&[acts_on(was), acts_on(now)]), []);
    }
}

#[test]
fn term_allows_one_vote_with_per_term_ids() {
    let limits = Limits {
        leader_ids: LeaderIds::PerTerm,
        ..Limits::default()
    };
    let turns = |was, now| last_of(limits.clone(), &[acts_on(was), acts_on(now)]).len();
    assert_eq!(turns(vote(4, 2, false), vote(4, 3, false)), 1);
    assert_eq!(turns(vote(4, 2, true), vote(4, 3, true)), 1);
    assert_eq!(turns(vote(4, 2, false), vote(4, 3, true)), 0);
    assert_eq!(turns(vote(4, 2, false), vote(4, 2, true)), 0);
    assert_eq!(turns(vote(4, 2, true), vote(4, 2, false)), 1);
    assert_eq!(turns(vote(4, 2, true), vote(5, 1, false)), 0);
}

/// The saved vote never decreases, unless the disk is replaced.
#[test]
fn saved_vote_must_not_decrease_across_restarts() {
    let saved = |boot, disk, saved_vote| {
        run(
            boot,
            disk,
            GroupView {
                saved_vote,
                ..follower(9, 9, &[])
            },
        )
    };
    let first = saved(1, 0, granted(4, 2));
    for boot in [1, 2] {
        let found = last(&[first.clone(), saved(boot, 0, granted(3, 2))]);
        let was = granted(4, 2).expect("a vote");
        let now = granted(3, 2);
        let expected = Violation::VoteWentBack {
            group: GROUP,
            node: 1,
            saved: true,
            was,
            now,
        };
        assert_eq!(found, [expected]);
    }
    assert_eq!(last(&[first.clone(), saved(2, 0, granted(4, 2))]), []);
    assert_eq!(last(&[first.clone(), saved(2, 1, granted(3, 2))]), []);
    // The saved vote is remembered across an observation that does not include it.
    let observations = [first, saved(2, 0, None), saved(3, 0, granted(3, 2))];
    assert_eq!(last(&observations).len(), 1);
}

#[test]
fn marks_must_not_decrease_while_a_node_runs() {
    let set = |mark, at: Option<LogId>| {
        let mut view = follower(1, 1, &[]);
        match mark {
            Mark::Committed => view.committed = at,
            Mark::Applied => view.applied = at,
            Mark::Snapshot => view.snapshot = at,
            Mark::Purged => view.purged = at,
        }
        view
    };
    for mark in [Mark::Committed, Mark::Applied, Mark::Snapshot, Mark::Purged] {
        let was = id(1, 1, 5);
        let first = run(1, 0, set(mark, Some(was)));
        for now in [Some(id(1, 1, 4)), None] {
            let found = last(&[first.clone(), run(1, 0, set(mark, now))]);
            let expected = Violation::WentBack {
                group: GROUP,
                node: 1,
                mark,
                was,
                now,
            };
            assert_eq!(found, [expected]);
        }
        assert_eq!(last(&[first.clone(), run(1, 0, set(mark, Some(was)))]), []);
        // After a restart, applied entries that were not synced are applied again.
        assert_eq!(last(&[first, run(2, 0, set(mark, None))]), []);
    }
}
