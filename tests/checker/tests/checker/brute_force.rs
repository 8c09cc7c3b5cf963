//! Compares the linearizability checker with a brute-force search on arbitrary small histories,
//! including repeated values, open operations and arbitrary responses. Also checks that each
//! reported window is itself not linearizable.
//!
//! The search tries every order of the operations, and shares no logic with the crate.

use std::collections::BTreeSet;

use proptest::prelude::*;
use quicraft_checker::history::{Action, Limits, Operation, Outcome, Value, Verdict};

use crate::history::{KEY, history};

/// Returns whether `operations`, which all use one key, are linearizable from the value `held`.
fn explained(held: Option<Value>, operations: &[Operation]) -> bool {
    let possible = |operation: &Operation| operation.outcome != Outcome::NotDone;
    let left: Vec<Operation> = operations.iter().copied().filter(possible).collect();
    any_order(held, &left)
}

/// Returns the values that a register can hold after the operations in `left`, starting from
/// `held`. None of them may be open.
fn reached(held: Option<Value>, left: &[Operation]) -> BTreeSet<Option<Value>> {
    if left.is_empty() {
        return BTreeSet::from([held]);
    }
    let first_ended = left.iter().map(|operation| operation.ended).min();
    let mut found = BTreeSet::new();
    for (first, next) in left.iter().enumerate() {
        if first_ended.is_some_and(|ended| ended < next.begun) {
            continue;
        }
        let mut rest = left.to_vec();
        rest.remove(first);
        if let Some(held) = after(held, next) {
            found.extend(reached(held, &rest));
        }
    }
    found
}

fn is_open(operation: &Operation) -> bool {
    operation.outcome == Outcome::Unknown
}

fn any_order(held: Option<Value>, left: &[Operation]) -> bool {
    // An open operation may never take effect.
    if left.iter().all(is_open) {
        return true;
    }
    (0..left.len()).any(|first| {
        let next = left[first];
        let comes_late = left.iter().enumerate().any(|(other, earlier)| {
            other != first && !is_open(earlier) && earlier.ended < next.begun
        });
        if comes_late {
            return false;
        }
        let mut rest = left.to_vec();
        rest.remove(first);
        after(held, &next).is_some_and(|held| any_order(held, &rest))
    })
}

/// Returns the register's value after `next`, or `None` if its outcome is impossible.
fn after(held: Option<Value>, next: &Operation) -> Option<Option<Value>> {
    match (next.action, next.outcome) {
        (Action::Read, Outcome::Unknown) => Some(held),
        (_, Outcome::Read(value)) => (held == value).then_some(held),
        (Action::Write(value), _) => Some(Some(value)),
        (Action::Swap { expected, new }, Outcome::Swapped) => {
            (held == expected).then_some(Some(new))
        }
        (Action::Swap { expected, new }, Outcome::Unknown) => {
            Some(if held == expected { Some(new) } else { held })
        }
        (Action::Swap { expected, .. }, Outcome::Kept(value)) => {
            (held == value && held != expected).then_some(held)
        }
        (Action::Swap { expected, .. }, Outcome::KeptUnseen) => (held != expected).then_some(held),
        (_, outcome) => panic!("the outcome does not fit the action: {outcome:?}"),
    }
}

fn value(values: Value) -> impl Strategy<Value = Option<Value>> {
    prop_oneof![1 => Just(None), 4 => (1..=values).prop_map(Some)]
}

fn action_and_outcome(values: Value) -> impl Strategy<Value = (Action, Outcome)> {
    let read = prop_oneof![
        6 => value(values).prop_map(Outcome::Read),
        1 => Just(Outcome::Unknown),
    ];
    let written = prop_oneof![
        3 => Just(Outcome::Written),
        2 => Just(Outcome::Unknown),
        1 => Just(Outcome::NotDone),
    ];
    let swapped = prop_oneof![
        3 => Just(Outcome::Swapped),
        2 => Just(Outcome::Unknown),
        2 => value(values).prop_map(Outcome::Kept),
        1 => Just(Outcome::KeptUnseen),
    ];
    prop_oneof![
        4 => read.prop_map(|outcome| (Action::Read, outcome)),
        3 => (1..=values, written).prop_map(|(value, outcome)| (Action::Write(value), outcome)),
        3 => (value(values), 1..=values, swapped)
            .prop_map(|(expected, new, outcome)| (Action::Swap { expected, new }, outcome)),
    ]
}

fn operation(values: Value, moments: u64) -> impl Strategy<Value = Operation> {
    (action_and_outcome(values), 0..moments, 0..moments / 2).prop_map(
        |((action, outcome), begun, lasts)| Operation {
            client: 0,
            node: 0,
            key: KEY,
            action,
            begun,
            ended: begun + lasts,
            outcome,
        },
    )
}

/// Generates a completed operation that is likely to be linearizable.
fn plausible(values: Value, moments: u64) -> impl Strategy<Value = Operation> {
    let action_and_outcome = prop_oneof![
        12 => (1..=values).prop_map(|value| (Action::Write(value), Outcome::Written)),
        1 => value(values).prop_map(|value| (Action::Read, Outcome::Read(value))),
        1 => (value(values), 1..=values).prop_map(|(expected, new)| {
            (Action::Swap { expected, new }, Outcome::Swapped)
        }),
        1 => (value(values), 1..=values).prop_map(|(expected, new)| {
            (Action::Swap { expected, new }, Outcome::KeptUnseen)
        }),
    ];
    (action_and_outcome, 0..moments, 0..moments).prop_map(|((action, outcome), begun, lasts)| {
        Operation {
            client: 0,
            node: 0,
            key: KEY,
            action,
            begun,
            ended: begun + lasts,
            outcome,
        }
    })
}

fn agrees(operations: &[Operation]) -> Result<(), TestCaseError> {
    let report = history(operations).check(&Limits::default());
    let expected = if explained(None, operations) {
        Verdict::Linearizable
    } else {
        Verdict::NotLinearizable
    };
    prop_assert_eq!(report.verdict(), expected);
    for anomaly in &report.anomalies {
        for &before in &anomaly.before {
            prop_assert!(
                !explained(before, &anomaly.window),
                "the window is linearizable:\n{}",
                anomaly
            );
        }
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1_000, ..ProptestConfig::default() })]

    #[test]
    fn matches_brute_force_with_repeated_values(
        operations in prop::collection::vec(operation(3, 12), 1..=6),
    ) {
        agrees(&operations)?;
    }

    #[test]
    fn matches_brute_force_with_many_values(
        operations in prop::collection::vec(operation(8, 20), 1..=7),
    ) {
        agrees(&operations)?;
    }

    #[test]
    fn matches_brute_force_with_unique_values(
        operations in prop::collection::vec(operation(5, 14), 1..=7),
    ) {
        let mut operations = operations;
        for (number, operation) in operations.iter_mut().enumerate() {
            let own = number as Value + 1;
            operation.action = match operation.action {
                Action::Read => Action::Read,
                Action::Write(_) => Action::Write(own),
                Action::Swap { expected, .. } => Action::Swap { expected, new: own },
            };
        }
        agrees(&operations)?;
    }

    /// Chains many small histories, each of which starts from the values that the previous one can
    /// leave.
    #[test]
    fn matches_brute_force_piece_by_piece(
        pieces in prop::collection::vec(prop::collection::vec(plausible(3, 8), 1..=5), 1..40),
    ) {
        let mut held = BTreeSet::from([None]);
        let mut all = Vec::new();
        for (number, piece) in pieces.into_iter().enumerate() {
            let shift = number as u64 * 20;
            let shifted = piece.into_iter().map(|operation| Operation {
                begun: operation.begun + shift,
                ended: operation.ended + shift,
                ..operation
            });
            let piece: Vec<Operation> = shifted.collect();
            held = held.iter().flat_map(|held| reached(*held, &piece)).collect();
            all.extend(piece);
        }
        let report = history(&all).check(&Limits::default());
        let expected =
            if held.is_empty() { Verdict::NotLinearizable } else { Verdict::Linearizable };
        prop_assert_eq!(report.verdict(), expected);
        for anomaly in report.anomalies.iter().filter(|anomaly| anomaly.window.len() <= 8) {
            for &before in &anomaly.before {
                prop_assert!(!explained(before, &anomaly.window), "linearizable:\n{}", anomaly);
            }
        }
    }
}
