//! Tests the checker of named shards with short histories of one name.

use std::time::Duration;

use quicraft_checker::named::{NamedChecker, Promise, Span, Tenant, Violation};

const NAME: &str = "acme";

const fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

const fn span(began: u64, ended: u64) -> Span {
    Span {
        began: at(began),
        ended: at(ended),
    }
}

fn tenant(shard: u32, records: &[u64]) -> Tenant {
    Tenant {
        name: NAME.to_owned(),
        shard,
        records: records.to_vec(),
    }
}

/// Returns the violations after `calls`. Before them, shard 1 was created by 2 s, and acknowledged the
/// write 7 at 4 s.
fn after(calls: impl FnOnce(&mut NamedChecker)) -> Vec<Violation> {
    let mut checker = NamedChecker::default();
    checker.found(NAME, span(1, 2), Some(1));
    checker.begin_write(7, 1);
    checker.acknowledged(7, span(3, 4), 1, 0);
    calls(&mut checker);
    checker.violations()
}

fn delete(checker: &mut NamedChecker, span: Span) {
    checker.begin_deletion(NAME, span);
    checker.end_deletion(NAME, span, true);
}

#[test]
fn lookup_may_find_a_shard_only_until_its_deletion_has_returned() {
    let found_from = |began| {
        after(|checker| {
            delete(checker, span(5, 7));
            checker.found(NAME, span(began, 9), Some(1));
        })
    };
    assert_eq!(found_from(6), []);
    assert!(matches!(found_from(8)[..], [Violation::Reappeared { .. }]));
}

#[test]
fn lookup_may_miss_a_shard_only_until_its_creation_has_returned() {
    let missed_from = |began| after(|checker| checker.found(NAME, span(began, 9), None));
    assert_eq!(missed_from(1), []);
    assert!(matches!(missed_from(3)[..], [Violation::Vanished { .. }]));
}

#[test]
fn abandoned_deletion_may_remove_only_a_shard_of_its_own_time() {
    let given_up_at = |ended| {
        after(|checker| {
            checker.begin_deletion(NAME, span(5, ended));
            delete(checker, span(8, 9));
            checker.found(NAME, span(10, 11), Some(2));
            checker.gone(NAME, 2, at(20));
        })
    };
    assert_eq!(given_up_at(12), []);
    assert!(matches!(
        given_up_at(6)[..],
        [Violation::Vanished { shard: 2, .. }]
    ));
}

#[test]
fn shard_has_one_name() {
    let violations = after(|checker| checker.named("other", 1));
    assert!(matches!(violations[..], [Violation::TwoNames { .. }]));
}

#[test]
fn write_may_reach_another_shard_only_in_its_seed() {
    let wrong = Violation::WrongIncarnation {
        write: 7,
        shard: 2,
        meant_for: Some(1),
    };
    let read = after(|checker| checker.read(&tenant(2, &[7]), span(5, 6)));
    let acknowledged = after(|checker| checker.acknowledged(7, span(5, 6), 2, 0));
    assert_eq!([read, acknowledged], [[wrong.clone()], [wrong]]);

    let restored = after(|checker| {
        checker.begin_seed(NAME, vec![7, 8]);
        checker.read(&tenant(2, &[7, 8]), span(5, 6));
    });
    assert_eq!(restored, []);
}

#[test]
fn read_must_have_the_writes_that_were_acknowledged_before_it() {
    let empty_from = |began| after(|checker| checker.read(&tenant(1, &[]), span(began, 9)));
    assert_eq!(empty_from(3), []);
    assert!(matches!(empty_from(5)[..], [Violation::Lost { .. }]));
}

#[test]
fn write_is_applied_at_most_once_and_not_after_a_refusal() {
    let twice = after(|checker| checker.read(&tenant(1, &[7, 7]), span(5, 6)));
    let refused = after(|checker| checker.refused(7));
    let surplus = Violation::Surplus { shard: 1, write: 7 };
    assert_eq!([twice, refused], [[surplus.clone()], [surplus]]);
}

#[test]
fn even_an_outdated_read_must_have_the_whole_seed() {
    let violations = after(|checker| {
        checker.begin_seed(NAME, vec![8]);
        checker.counted(2, span(0, 5), 0);
        checker.seeded(&tenant(2, &[8]), at(6));
    });
    assert_eq!(violations, [Violation::Incomplete { shard: 2 }]);
}

#[test]
fn restore_may_lose_only_the_calls_that_ended_after_its_backup_began() {
    let restored = |before, tenants: &[Tenant]| {
        let promise = Promise {
            before: at(before),
            ..Promise::default()
        };
        after(|checker| checker.start_over(&promise, tenants, at(9)))
    };
    let empty = [tenant(1, &[])];
    assert_eq!(restored(1, &[]), []);
    assert!(matches!(restored(3, &[])[..], [Violation::Vanished { .. }]));
    assert_eq!(restored(3, &empty), []);
    assert!(matches!(restored(5, &empty)[..], [Violation::Lost { .. }]));
}

#[test]
fn recovery_must_keep_the_knowledge_of_its_survivors() {
    let recovered =
        |promise| after(|checker| checker.start_over(&promise, &[tenant(1, &[])], at(9)));
    let held = recovered(Promise {
        held: vec![tenant(1, &[7])],
        ..Promise::default()
    });
    assert!(matches!(held[..], [Violation::Lost { .. }]));
    let deleted = recovered(Promise {
        deleted: [1].into(),
        ..Promise::default()
    });
    assert!(matches!(deleted[..], [Violation::Reappeared { .. }]));
}
