//! The limits and the results of a linearizability check.

use std::collections::BTreeMap;
use std::fmt;

use super::decide::{Decision, decide};
use super::effect::{Entry, Mismatched};
use super::operation::{Key, Operation, Outcome, Value};
use super::search::Fuel;
use super::shrink::{fails, shrink};
use super::timeline;

/// The budget of a check. A key that exceeds it is [`Undecided`] and never passes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of search steps per key, where a step tries one operation on one register
    /// state. Default: 2,000,000, which takes from a few seconds to a minute. Finding a minimal
    /// window may take as many steps again.
    pub steps_max: u64,
    /// The maximum memory for searching one piece of a key's history, in bytes. Default: 256 MiB.
    pub bytes_max: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            steps_max: 2_000_000,
            bytes_max: 256 << 20,
        }
    }
}

/// The overall result for a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// One register per key could have produced these responses.
    Linearizable,
    /// At least one key is not linearizable. See [`Report::anomalies`].
    NotLinearizable,
    /// No anomaly was found, but at least one key could not be decided. See [`Report::undecided`].
    Undecided,
}

/// The detailed results of a check.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The number of operations in the history.
    pub operations: usize,
    /// The number of operations whose outcome is unknown.
    pub unknown: usize,
    /// The number of distinct keys.
    pub keys: usize,
    /// The number of search steps for all keys.
    pub steps: u64,
    /// The keys that are not linearizable, in key order.
    pub anomalies: Vec<Anomaly>,
    /// The keys that could not be decided, in key order.
    pub undecided: Vec<Undecided>,
}

impl Report {
    /// Checks `operations`.
    pub(super) fn of(operations: &[Operation], limits: &Limits) -> Self {
        let mut keys: BTreeMap<Key, Vec<Operation>> = BTreeMap::new();
        for operation in operations {
            keys.entry(operation.key).or_default().push(*operation);
        }
        let unknown = |operation: &&Operation| operation.outcome == Outcome::Unknown;
        let mut report = Self {
            operations: operations.len(),
            unknown: operations.iter().filter(unknown).count(),
            keys: keys.len(),
            ..Self::default()
        };
        for (key, operations) in keys {
            report.add(key, &operations, limits);
        }
        report
    }

    /// Checks the operations of one key. A history is linearizable if each key's history is
    /// (Herlihy and Wing 1990, theorem 1).
    fn add(&mut self, key: Key, operations: &[Operation], limits: &Limits) {
        let fuel = Fuel::new(limits);
        let mut entries = Vec::with_capacity(operations.len());
        for (number, operation) in operations.iter().enumerate() {
            match Entry::of(number, operation) {
                Ok(entry) => entries.extend(entry),
                Err(Mismatched) => {
                    let operation = *operation;
                    self.undecided.push(Undecided::Mismatched { operation });
                    return;
                }
            }
        }
        match decide(&[None], &entries, &fuel) {
            Decision::Linearizable => {}
            Decision::NotLinearizable { before, piece } => {
                let (before, window) = smallest(before, piece, &entries, limits);
                let mut window: Vec<_> = window
                    .iter()
                    .map(|entry| operations[entry.number])
                    .collect();
                window.sort_by_key(|operation| (operation.begun, operation.ended));
                self.anomalies.push(Anomaly {
                    key,
                    of: operations.len(),
                    before,
                    window,
                });
            }
            Decision::OutOfFuel => self.undecided.push(Undecided::OutOfFuel {
                key,
                operations: operations.len(),
                unknown: operations
                    .iter()
                    .filter(|o| o.outcome == Outcome::Unknown)
                    .count(),
                steps: fuel.steps(),
                bytes: fuel.bytes(),
            }),
        }
        self.steps += fuel.steps();
    }

    /// Returns the overall result. An anomaly takes precedence over an undecided key, which takes
    /// precedence over a pass.
    pub fn verdict(&self) -> Verdict {
        if !self.anomalies.is_empty() {
            Verdict::NotLinearizable
        } else if !self.undecided.is_empty() {
            Verdict::Undecided
        } else {
            Verdict::Linearizable
        }
    }
}

/// Returns the minimal window to report for a key that is not linearizable. It is taken from
/// `piece` if that fails by itself, and otherwise from all of the key's operations.
fn smallest(
    before: Vec<Option<Value>>,
    piece: Vec<Entry>,
    all: &[Entry],
    limits: &Limits,
) -> (Vec<Option<Value>>, Vec<Entry>) {
    // The anomaly is already established, so shrinking gets its own budget.
    let fuel = Fuel::new(limits);
    if fails(&before, &piece, &fuel) {
        let window = shrink(&before, &piece, &fuel);
        (before, window)
    } else {
        let before = vec![None];
        let window = shrink(&before, all, &fuel);
        (before, window)
    }
}

/// A key whose history is not linearizable. Its `Display` output is a timeline.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct Anomaly {
    /// The key.
    pub key: Key,
    /// The total number of operations on the key.
    pub of: usize,
    /// The values that the register may have held at the start of the window.
    pub before: Vec<Option<Value>>,
    /// A minimal set of operations that is not linearizable, ordered by start time.
    pub window: Vec<Operation>,
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        timeline::write(f, self)
    }
}

/// The reason that a key could not be decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Undecided {
    /// The search exceeded its budget.
    #[error(
        "group {} key {} is undecided: {steps} steps and {bytes} bytes did not suffice for \
         {operations} operations, {unknown} of them unknown",
        key.group, key.number
    )]
    OutOfFuel {
        /// The key.
        key: Key,
        /// The number of operations on the key.
        operations: usize,
        /// The number of those whose outcome is unknown.
        unknown: usize,
        /// The number of steps taken.
        steps: u64,
        /// The peak memory use in bytes.
        bytes: u64,
    },
    /// An operation was recorded incorrectly: its outcome does not fit its action, or it ended
    /// before it began.
    #[error("the operation was recorded incorrectly: {operation:?}")]
    Mismatched {
        /// The operation.
        operation: Operation,
    },
}
