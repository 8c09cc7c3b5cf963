//! Tests each cluster invariant with the shortest sequence of observations that violates it.

use std::time::Duration;

use quicraft_checker::cluster::{
    ClusterChecker, Count, CountBound, EndView, EntryView, GroupView, Limits, LogId, LogView, Mark,
    NodeView, Observation, Violation, Vote,
};

/// Asserts that the last observation, and no earlier one, reveals exactly this violation.
macro_rules! assert_reported {
    ($observations:expr, $violation:pat) => {
        let found = check(&$observations);
        assert!(matches!(found[..], [$violation]), "{found:?}");
    };
}

/// Returns the violations in the last observation, and asserts that earlier ones have none.
fn check(observations: &[Observation]) -> Vec<Violation> {
    let mut checker = ClusterChecker::new(Limits {
        counts: vec![CountBound {
            what: "tasks",
            at_most: 100,
            at_rest: Some(10),
            rest_after: Duration::from_secs(30),
        }],
        ..Limits::default()
    });
    let mut found = Vec::new();
    for (number, observation) in observations.iter().enumerate() {
        assert_eq!(found, [], "before observation {number}");
        found = checker.observe(observation);
    }
    found
}

/// Returns the log ID at `index` that `leader` proposed in `term`.
const fn id(term: u64, leader: u64, index: u64) -> LogId {
    LogId {
        term,
        leader,
        index,
    }
}

/// The entries that node 1 proposed in term 1.
const FIRST: LogId = id(1, 1, 1);
const SECOND: LogId = id(1, 1, 2);

fn granted(term: u64, node: u64) -> Option<Vote> {
    Some(Vote {
        term,
        node,
        committed: true,
    })
}

/// Returns a log that consists of these entries, all with the same payload.
fn log(ids: &[LogId], payload: u64) -> Option<LogView> {
    Some(LogView {
        from: ids.first().map_or(0, |id| id.index),
        entries: ids.iter().map(|&id| EntryView { id, payload }).collect(),
    })
}

/// Returns a node with one group, which has voted for `leader` in `term` and has this log.
fn node(node: u64, term: u64, leader: u64, ids: &[LogId]) -> NodeView {
    let group = GroupView {
        term,
        vote: granted(term, leader),
        leads: node == leader,
        last_log: ids.last().copied(),
        log: log(ids, 0),
        ..GroupView::default()
    };
    NodeView {
        node,
        boot: node.into(),
        groups: vec![group],
        ..NodeView::default()
    }
}

fn with(mut node: NodeView, change: impl FnOnce(&mut GroupView)) -> NodeView {
    change(&mut node.groups[0]);
    node
}

/// Marks the node's whole log as committed.
fn committed(node: NodeView) -> NodeView {
    with(node, |group| group.committed = group.last_log)
}

/// Returns a follower whose state machine has this digest at `applied`.
fn applied(id: u64, applied: LogId, digest: u64) -> NodeView {
    with(node(id, 1, 1, &[]), |group| {
        (group.applied, group.digest) = (Some(applied), Some(digest));
    })
}

fn restarted(mut node: NodeView) -> NodeView {
    node.boot += 100;
    node
}

/// Returns a node without groups that has a link to `peer`, modified by `change`.
fn linked(node: u64, peer: u64, change: impl FnOnce(&mut EndView)) -> NodeView {
    let mut end = EndView {
        peer,
        links: 1,
        link: Some(7),
        peer_boot: Some(peer.into()),
        ..EndView::default()
    };
    change(&mut end);
    NodeView {
        node,
        boot: node.into(),
        ends: vec![end],
        ..NodeView::default()
    }
}

/// Returns an observation at `second` of a cluster that has had no faults.
fn at<const N: usize>(second: u64, nodes: [NodeView; N]) -> Observation {
    Observation {
        at: Duration::from_secs(second),
        healed_since: Some(Duration::ZERO),
        nodes: nodes.into(),
    }
}

/// Returns one observation for each node, in order.
fn in_turn<const N: usize>(nodes: [NodeView; N]) -> [Observation; N] {
    nodes.map(|node| at(0, [node]))
}

#[test]
fn behaviour_that_openraft_allows_is_not_reported() {
    let replaced = [FIRST, id(2, 3, 2)];
    let observations = in_turn([
        with(node(1, 1, 1, &[FIRST, SECOND]), |group| {
            group.committed = Some(FIRST);
        }),
        // Two nodes lead in one term, and the greater one replaces the uncommitted entry.
        node(2, 2, 2, &[FIRST, id(2, 2, 2)]),
        committed(node(3, 2, 3, &replaced)),
        committed(node(2, 2, 3, &replaced)),
        // The first leader is partitioned, and does not know about the later commit.
        with(node(1, 1, 1, &[FIRST, SECOND]), |group| {
            group.committed = Some(FIRST);
        }),
        // A restarted node has forgotten what was committed.
        restarted(node(2, 2, 3, &replaced)),
        // The next leader has the committed entries only in its snapshot.
        with(node(4, 3, 4, &[]), |group| {
            group.snapshot = Some(replaced[1]);
        }),
    ]);
    assert_eq!(check(&observations), []);
}

#[test]
fn leading_the_same_term_after_a_restart_is_reported() {
    let leader = node(1, 3, 1, &[]);
    let observations = in_turn([leader.clone(), restarted(leader)]);
    assert_reported!(observations, Violation::LedOn { term: 3, .. });
}

#[test]
fn two_payloads_for_one_log_id_are_reported() {
    let other = with(node(2, 1, 1, &[FIRST]), |group| {
        group.log = log(&[FIRST], 1)
    });
    let observations = in_turn([node(1, 1, 1, &[FIRST]), other]);
    assert_reported!(observations, Violation::EntryDiffers { id: FIRST, .. });
}

#[test]
fn initial_entry_may_change_only_in_a_crash_before_the_first_vote() {
    let bootstrapped = |payload, vote| {
        with(node(1, 0, 0, &[]), |group| {
            (group.vote, group.saved_vote) = (vote, vote);
            group.log = log(&[id(0, 1, 0)], payload);
        })
    };
    let crash = |vote| in_turn([bootstrapped(5, vote), restarted(bootstrapped(6, vote))]);
    assert_eq!(check(&crash(None)), []);
    assert_reported!(crash(granted(1, 1)), Violation::EntryDiffers { .. });
}

#[test]
fn two_predecessors_for_one_log_id_are_reported() {
    let observations = in_turn([
        node(1, 2, 2, &[FIRST, id(2, 2, 2)]),
        node(2, 2, 2, &[id(1, 2, 1), id(2, 2, 2)]),
    ]);
    assert_reported!(observations, Violation::PastDiffers { was: FIRST, .. });
}

#[test]
fn gap_or_decreasing_term_in_a_log_is_reported() {
    for ids in [[FIRST, id(1, 1, 3)], [id(2, 1, 1), SECOND]] {
        let observations = in_turn([node(1, 3, 1, &ids)]);
        assert_reported!(observations, Violation::LogUnordered { .. });
    }
}

#[test]
fn leader_without_a_committed_entry_is_reported() {
    for ids in [&[][..], &[FIRST], &[FIRST, id(2, 2, 2)]] {
        let first_leader = committed(node(1, 1, 1, &[FIRST, SECOND]));
        let observations = in_turn([first_leader, node(2, 2, 2, ids)]);
        assert_reported!(observations, Violation::LeaderLacks { node: 2, .. });
    }
}

/// Committing an entry also commits all entries before it.
#[test]
fn two_committed_entries_at_one_index_are_reported() {
    let observations = in_turn([
        committed(node(1, 2, 3, &[FIRST, SECOND])),
        committed(node(2, 2, 3, &[id(2, 3, 1)])),
    ]);
    assert_reported!(observations, Violation::CommittedChanged { node: 2, .. });
}

#[test]
fn dropping_a_committed_entry_is_reported() {
    let before = committed(node(2, 1, 1, &[FIRST]));
    let after = with(before.clone(), |group| group.log = log(&[], 0));
    let observations = in_turn([before, after]);
    assert_reported!(observations, Violation::CommittedDropped { now: None, .. });
}

#[test]
fn applying_an_uncommitted_entry_is_reported() {
    let early = with(applied(2, SECOND, 0), |group| group.committed = Some(FIRST));
    assert_reported!(in_turn([early]), Violation::AppliedUncommitted { .. });
}

#[test]
fn different_digests_at_one_log_id_are_reported() {
    let observations = in_turn([applied(2, FIRST, 44), applied(3, FIRST, 45)]);
    assert_reported!(observations, Violation::StateDiffers { .. });
}

#[test]
fn decreasing_term_is_reported() {
    let term = |term| with(node(2, 1, 1, &[]), |group| group.term = term);
    assert_reported!(in_turn([term(4), term(3)]), Violation::TermWentBack { .. });
}

#[test]
fn group_that_is_opened_again_may_forget_only_an_unsaved_vote() {
    let opened = |opening, term, saved| {
        with(node(1, term, 3, &[]), |group| {
            (group.opening, group.saved_vote) = (opening, granted(saved, 3));
        })
    };
    assert!(check(&in_turn([opened(1, 4, 3), opened(2, 3, 3)])).is_empty());
    let observations = in_turn([opened(1, 4, 4), opened(2, 3, 3)]);
    assert_reported!(observations, Violation::VoteWentBack { saved: true, .. });
}

#[test]
fn decreasing_vote_is_reported() {
    let observations = in_turn([node(1, 4, 3, &[]), node(1, 4, 2, &[])]);
    assert_reported!(observations, Violation::VoteWentBack { saved: false, .. });
}

#[test]
fn saved_vote_that_decreases_across_a_restart_is_reported() {
    let saved = |term| {
        with(node(2, 9, 1, &[]), |group| {
            group.saved_vote = granted(term, 1)
        })
    };
    let observations = in_turn([saved(4), restarted(saved(3))]);
    assert_reported!(observations, Violation::VoteWentBack { saved: true, .. });
}

#[test]
fn decreasing_log_position_is_reported() {
    let position = |mark, id| {
        with(node(2, 1, 1, &[]), |group| match mark {
            Mark::Committed => group.committed = Some(id),
            Mark::Applied => group.applied = Some(id),
            Mark::Snapshot => group.snapshot = Some(id),
            Mark::Purged => group.purged = Some(id),
        })
    };
    for mark in [Mark::Committed, Mark::Applied, Mark::Snapshot, Mark::Purged] {
        let observations = in_turn([position(mark, SECOND), position(mark, FIRST)]);
        assert_reported!(observations, Violation::WentBack { was: SECOND, .. });
    }
}

#[test]
fn two_links_are_reported_after_the_grace_period() {
    let observations = [0, 5, 6].map(|second| at(second, [linked(1, 2, |end| end.links = 2)]));
    assert_reported!(observations, Violation::TwoLinks { links: 2, .. });
}

#[test]
fn disagreeing_ends_are_reported_after_the_grace_period() {
    let ends = [linked(1, 2, |_| ()), linked(2, 1, |end| end.link = Some(8))];
    let observations = [0, 5, 6].map(|second| at(second, ends.clone()));
    assert_reported!(observations, Violation::LinksDiffer { .. });
}

#[test]
fn links_to_two_incarnations_are_reported() {
    let observations = in_turn([linked(1, 2, |end| end.boots = vec![2, 5])]);
    assert_reported!(observations, Violation::TwoIncarnations { second: 5, .. });
}

#[test]
fn link_to_an_earlier_epoch_is_reported() {
    let nodes = [5, 5, 4].map(|epoch| linked(1, 2, |end| end.peer_epoch = Some(epoch)));
    assert_reported!(in_turn(nodes), Violation::StaleEpoch { was: 5, .. });
}

#[test]
fn count_above_its_bound_is_reported() {
    let tasks = |second, value| {
        let mut node = NodeView::default();
        let what = "tasks";
        node.counts.push(Count { what, value });
        at(second, [node])
    };
    let busy = [tasks(0, 100), tasks(0, 101)];
    assert_reported!(busy, Violation::CountExceeded { at_most: 100, .. });
    let at_rest = [tasks(29, 11), tasks(30, 10), tasks(30, 11)];
    assert_reported!(at_rest, Violation::CountExceeded { at_most: 10, .. });
}

#[test]
fn leader_without_a_majority_is_reported_after_the_deadline() {
    let nodes = [node(1, 3, 1, &[]), node(2, 4, 3, &[])];
    let observations = [10, 11].map(|second| at(second, nodes.clone()));
    assert_reported!(observations, Violation::NoLeader { .. });
}

#[test]
fn convergence_requires_equal_log_ids_and_digests() {
    let checker = ClusterChecker::new(Limits::default());
    let compare = |other| checker.converged(&at(0, [applied(2, SECOND, 44), other]));
    assert_eq!(compare(applied(3, SECOND, 44)), []);
    for other in [applied(3, FIRST, 44), applied(3, SECOND, 45)] {
        let found = compare(other);
        assert!(matches!(found[..], [Violation::NotConverged { .. }]));
    }
}
