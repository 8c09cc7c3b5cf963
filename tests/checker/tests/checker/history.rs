//! Tests the parts of the linearizability checker that small histories of one key do not reach:
//! several keys, long histories, the limits and the report.

use quicraft_checker::history::{
    Action, History, Key, Limits, Operation, Outcome, Undecided, Value, Verdict,
};

pub(crate) const KEY: Key = Key {
    group: 7,
    number: 1,
};

fn operation(begun: u64, ended: u64, action: Action, outcome: Outcome) -> Operation {
    Operation {
        client: begun,
        node: 1,
        key: KEY,
        action,
        begun,
        ended,
        outcome,
    }
}

fn write(begun: u64, ended: u64, value: Value) -> Operation {
    operation(begun, ended, Action::Write(value), Outcome::Written)
}

fn read(begun: u64, ended: u64, value: Value) -> Operation {
    operation(begun, ended, Action::Read, Outcome::Read(Some(value)))
}

fn open(operation: Operation) -> Operation {
    Operation {
        outcome: Outcome::Unknown,
        ..operation
    }
}

pub(crate) fn history(operations: &[Operation]) -> History {
    let mut history = History::new();
    for operation in operations {
        history.push(*operation);
    }
    history
}

fn verdict(operations: &[Operation]) -> Verdict {
    history(operations).check(&Limits::default()).verdict()
}

#[test]
fn keys_are_checked_independently() {
    let elsewhere = |key| Operation {
        key,
        ..read(4, 5, 1)
    };
    for key in [Key { group: 8, ..KEY }, Key { number: 2, ..KEY }] {
        let operations = [write(0, 1, 1), write(2, 3, 2), elsewhere(key)];
        let report = history(&operations).check(&Limits::default());
        assert_eq!((report.keys, report.anomalies.len()), (2, 1));
        assert_eq!(report.anomalies[0].key, key);
    }
}

#[test]
fn the_smallest_window_is_printed() {
    let mut operations: Vec<Operation> = Vec::new();
    for number in 0..200 {
        operations.push(write(number * 4, number * 4 + 1, number));
        operations.push(read(number * 4 + 2, number * 4 + 3, number));
    }
    operations.push(write(1000, 1001, 1001));
    operations.push(write(1002, 1006, 1002));
    operations.push(Operation {
        client: 3,
        node: 5,
        ..read(1010, 1014, 1001)
    });
    operations.push(read(1020, 1021, 1002));
    let report = history(&operations).check(&Limits::default());
    let [anomaly] = report.anomalies.as_slice() else {
        panic!("{report:?}")
    };
    let expected = "\
group 7 key 1 is not linearizable: 3 of its 404 operations cannot be explained
  initial value: 191
  client 1000 at node 1: write 1001 -> done      1000 to 1001     ||
  client 1002 at node 1: write 1002 -> done      1002 to 1006       ||
  client 3 at node 5: read -> 1001               1010 to 1014         ||
";
    assert_eq!(anomaly.to_string(), expected);
}

#[test]
fn mismatched_outcome_is_undecided() {
    for wrong in [
        operation(0, 1, Action::Read, Outcome::Written),
        operation(0, 1, Action::Write(1), Outcome::Kept(None)),
        operation(5, 4, Action::Read, Outcome::Read(None)),
    ] {
        let report = history(&[wrong]).check(&Limits::default());
        assert_eq!(report.verdict(), Verdict::Undecided);
        assert_eq!(
            report.undecided,
            [Undecided::Mismatched { operation: wrong }]
        );
    }
}

/// Running out of steps never reports an anomaly, in whichever piece of the history it happens.
#[test]
fn step_limit_never_causes_a_false_anomaly() {
    let mut operations = Vec::new();
    for number in 0..100 {
        operations.push(write(number * 10, number * 10 + 5, number));
        operations.push(read(number * 10 + 1, number * 10 + 6, number));
    }
    let with = |steps_max| {
        let limits = Limits {
            steps_max,
            ..Limits::default()
        };
        history(&operations).check(&limits)
    };
    let steps = with(u64::MAX).steps;
    assert_eq!(with(steps).verdict(), Verdict::Linearizable);
    for fewer in 0..steps {
        assert_eq!(
            with(fewer).verdict(),
            Verdict::Undecided,
            "{fewer} of {steps}"
        );
    }
}

/// Each read starts exactly when the write that it misses ends, so the history must not be split
/// there.
#[test]
fn splitting_keeps_touching_operations_together() {
    let mut operations = vec![write(0, 5, 0)];
    for number in 1..100 {
        operations.push(write(number * 10, number * 10 + 5, number));
        operations.push(read(number * 10 + 5, number * 10 + 6, number - 1));
    }
    assert_eq!(verdict(&operations), Verdict::Linearizable);
}

/// One of two writes of the same value is open and takes effect at the very end of a long history.
#[test]
fn splitting_keeps_open_operations_open() {
    let mut operations = vec![open(write(0, 1, 7)), write(0, 1, 7)];
    for number in 1..100 {
        operations.push(write(number * 10, number * 10 + 5, 100 + number));
        operations.push(read(number * 10 + 6, number * 10 + 7, 100 + number));
    }
    operations.push(read(2000, 2001, 7));
    assert_eq!(verdict(&operations), Verdict::Linearizable);
    operations.push(write(2010, 2011, 8));
    operations.push(read(2020, 2021, 7));
    assert_eq!(verdict(&operations), Verdict::NotLinearizable);
}

#[test]
fn exceeding_the_memory_limit_is_undecided() {
    let operations = [write(0, 9, 1), read(1, 8, 1), read(2, 7, 1)];
    let with = |bytes_max| {
        history(&operations).check(&Limits {
            bytes_max,
            ..Limits::default()
        })
    };
    assert_eq!(with(10_000).verdict(), Verdict::Linearizable);
    assert_eq!(with(100).verdict(), Verdict::Undecided);
}

#[test]
fn an_operation_that_never_ended_is_unknown() {
    let mut history = History::new();
    let _never = history.begin(1, 1, KEY, Action::Write(1));
    for seen in [None, Some(1)] {
        let ticket = history.begin(2, 1, KEY, Action::Read);
        history.end(ticket, Outcome::Read(seen));
    }
    let report = history.check(&Limits::default());
    assert_eq!(
        (report.verdict(), report.unknown),
        (Verdict::Linearizable, 1)
    );
    let ticket = history.begin(2, 1, KEY, Action::Read);
    history.end(ticket, Outcome::Read(None));
    assert_eq!(
        history.check(&Limits::default()).verdict(),
        Verdict::NotLinearizable
    );
}
