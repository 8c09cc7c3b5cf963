//! A brute-force reference checker that tries every order of a small history. It shares no logic
//! with the crate.

use std::collections::BTreeSet;

use quicraft_checker::history::{Action, Operation, Outcome, Value};

/// Returns whether `operations`, which all use one key, are linearizable from the value `held`.
pub(crate) fn explained(held: Option<Value>, operations: &[Operation]) -> bool {
    let possible = |operation: &Operation| operation.outcome != Outcome::NotDone;
    let left: Vec<Operation> = operations.iter().copied().filter(possible).collect();
    any_order(held, &left)
}

/// Returns the values that a register can hold after the operations in `left`, starting from
/// `held`. None of them may be open.
pub(crate) fn reached(held: Option<Value>, left: &[Operation]) -> BTreeSet<Option<Value>> {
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
