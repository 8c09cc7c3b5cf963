//! Tests the checks of the writes that must survive a restore or a repair.

use std::time::Duration;

use quicraft_checker::durability::{DurabilityChecker, ReplicaReads, Violation};

const GRACE: Duration = Duration::from_secs(5);
const PAST_GRACE: Duration = Duration::from_millis(5_001);

/// Returns a checker for which the writes 1 and 2 have been acknowledged.
fn checker() -> DurabilityChecker {
    let mut checker = DurabilityChecker::new(GRACE);
    checker.acknowledge(1);
    checker.acknowledge(2);
    checker
}

/// Returns a working voter that answers only local reads.
fn holding(node: u64, writes: &[u64]) -> ReplicaReads {
    ReplicaReads {
        node,
        is_reachable_voter: true,
        connected_for: Some(PAST_GRACE),
        local: Some(writes.iter().copied().collect()),
        ..ReplicaReads::default()
    }
}

/// Returns a working voter that also answers linearizable reads.
fn serving(node: u64, writes: &[u64]) -> ReplicaReads {
    ReplicaReads {
        linearizable: Some(writes.iter().copied().collect()),
        ..holding(node, writes)
    }
}

/// Returns a checker whose group has given up write 2 at the time zero.
fn after_loss() -> DurabilityChecker {
    let mut checker = checker();
    assert_eq!(checker.observe(Duration::ZERO, &[serving(2, &[1])]), []);
    assert_eq!(checker.writes_given_up(), 1);
    checker
}

#[test]
fn write_that_a_working_voter_held_must_survive() {
    let mut checker = checker();
    assert_eq!(checker.observe(Duration::ZERO, &[holding(1, &[1, 2])]), []);
    let lost = Violation::Lost {
        write: 2,
        holder: 1,
        reader: 2,
    };
    assert_eq!(checker.observe(GRACE, &[serving(2, &[1])]), [lost]);
}

#[test]
fn write_may_be_lost_if_no_working_voter_holds_it() {
    let unreachable = ReplicaReads {
        is_reachable_voter: false,
        ..holding(1, &[1, 2])
    };
    let damaged = ReplicaReads {
        is_damaged: true,
        ..holding(1, &[1, 2])
    };
    let unacknowledged = holding(1, &[1, 3]);
    for holder in [unreachable, damaged, unacknowledged] {
        assert_eq!(checker().observe(GRACE, &[holder, serving(2, &[1])]), []);
    }

    let mut checker = checker();
    assert_eq!(checker.observe(Duration::ZERO, &[holding(1, &[1, 2])]), []);
    checker.forget_holders();
    assert_eq!(checker.observe(GRACE, &[serving(2, &[1])]), []);
}

#[test]
fn writes_are_lost_if_only_a_damaged_replica_remains() {
    let mut checker = checker();
    assert_eq!(checker.observe(Duration::ZERO, &[holding(1, &[1, 2])]), []);
    let damaged = [ReplicaReads {
        is_damaged: true,
        ..serving(2, &[1, 2])
    }];
    assert_eq!(checker.observe(GRACE, &damaged), []);
    let lost = Violation::NoIntactReplica {
        write: 1,
        holder: 1,
    };
    assert_eq!(checker.observe(PAST_GRACE, &damaged), [lost]);
}

#[test]
fn linearizable_read_from_a_left_history_is_reported_immediately() {
    let left = Violation::LeftHistory {
        node: 1,
        write: 2,
        is_local: false,
    };
    let found = after_loss().observe(Duration::ZERO, &[serving(1, &[1, 2])]);
    assert_eq!(found, [left]);
}

#[test]
fn local_read_from_a_left_history_is_reported_after_the_grace_period() {
    let mut checker = after_loss();
    let connected_for = |time| ReplicaReads {
        connected_for: time,
        ..holding(1, &[1, 2])
    };
    assert_eq!(checker.observe(GRACE, &[holding(1, &[1, 2])]), []);
    assert_eq!(checker.observe(PAST_GRACE, &[connected_for(None)]), []);
    assert_eq!(
        checker.observe(PAST_GRACE, &[connected_for(Some(GRACE))]),
        []
    );
    let left = Violation::LeftHistory {
        node: 1,
        write: 2,
        is_local: true,
    };
    assert_eq!(checker.observe(PAST_GRACE, &[holding(1, &[1, 2])]), [left]);
}

#[test]
fn grace_period_starts_again_while_a_restored_replica_leaves_the_group_without_a_leader() {
    let left = Violation::LeftHistory {
        node: 1,
        write: 2,
        is_local: true,
    };
    let with_restored = |replica| {
        let restored = ReplicaReads {
            is_restored: true,
            ..replica
        };
        [holding(1, &[1, 2]), restored]
    };
    let mut checker = after_loss();
    let stalled = with_restored(holding(2, &[1]));
    assert_eq!(checker.observe(PAST_GRACE, &stalled), []);
    let served = with_restored(serving(2, &[1]));
    assert_eq!(checker.observe(PAST_GRACE + GRACE, &served), []);
    assert_eq!(checker.observe(2 * PAST_GRACE, &served), [left]);
}

#[test]
fn group_may_return_to_an_old_history_once_the_current_one_is_forgotten() {
    let mut checker = after_loss();
    checker.forget_holders();
    checker.forget_history();
    assert_eq!(checker.observe(PAST_GRACE, &[serving(1, &[1, 2])]), []);
}
