//! Compares the checker with a brute-force search on arbitrary small histories, including repeated
//! values, open operations and arbitrary responses. Also checks that each reported window is itself
//! not linearizable.

use std::collections::BTreeSet;

use proptest::prelude::*;
use quicraft_checker::history::{Action, History, Key, Limits, Operation, Outcome, Value, Verdict};

use crate::all_orders::{explained, reached};

const KEY: Key = Key {
    group: 4,
    number: 2,
};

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

fn history(operations: &[Operation]) -> History {
    let mut history = History::new();
    for (client, operation) in operations.iter().enumerate() {
        history.push(Operation {
            client: client as u64,
            ..*operation
        });
    }
    history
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
    #![proptest_config(ProptestConfig { cases: 3_000, ..ProptestConfig::default() })]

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
