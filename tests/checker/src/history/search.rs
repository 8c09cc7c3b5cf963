//! Searches for an order of entries that is valid for a register, using `todc-utils`.
//!
//! The library implements Wing and Gong's algorithm with Lowe's memoization. It takes a complete
//! history and returns yes or no, with no bound on its work. To add a bound, all operations share
//! one [`Fuel`] budget. Once it is used up, every operation is rejected, which ends the search
//! after one pass over the remaining candidates. Such a "no" is reported as [`Answer::OutOfFuel`].
//!
//! The library tries operations in order of their start, and a write is always possible. It would
//! therefore try many orders of writes before finding that a read fits nowhere. The register prunes
//! the search in two ways, neither of which loses a needed order:
//!
//! - It counts the operations that must still observe a unique value ([`Held::owed`]), and rejects
//!   writes until they all have.
//! - It accepts read-only operations only in order of their start ([`Held::looked`]), because all
//!   orders of them are equivalent.

use std::cell::Cell;
use std::collections::HashMap;
use std::fmt;
use std::rc::Rc;

use todc_utils::linearizability::WGLChecker;
use todc_utils::linearizability::history::{Action as Event, History as Events};
use todc_utils::specifications::Specification;

use super::effect::{Effect, Entry};
use super::operation::Value;
use super::verdict::Limits;

/// The bytes that the library stores per memoized state, in addition to one per start and end.
const MEMORY_OF_STATE: u64 = 112;

/// The budget of steps and memory for a search.
#[derive(Debug)]
pub(super) struct Fuel {
    steps: Cell<u64>,
    steps_max: u64,
    bytes: Cell<u64>,
    bytes_most: Cell<u64>,
    bytes_max: u64,
}

impl Fuel {
    /// Creates the budget that `limits` allows for one key.
    pub(super) fn new(limits: &Limits) -> Rc<Self> {
        Rc::new(Self {
            steps: Cell::new(0),
            steps_max: limits.steps_max,
            bytes: Cell::new(0),
            bytes_most: Cell::new(0),
            bytes_max: limits.bytes_max,
        })
    }

    /// Returns the number of steps taken so far.
    pub(super) fn steps(&self) -> u64 {
        self.steps.get()
    }

    /// Returns the peak memory of any one search, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes_most.get()
    }

    fn is_empty(&self) -> bool {
        self.steps.get() >= self.steps_max || self.bytes.get() >= self.bytes_max
    }

    /// Consumes one step. Returns `false` if the budget is used up.
    fn step(&self) -> bool {
        let left = !self.is_empty();
        if left {
            self.steps.set(self.steps.get() + 1);
        }
        left
    }

    /// Accounts for a memoized state. This is an upper bound, because the library stores each only
    /// once.
    fn remember(&self, bytes: u64) {
        self.bytes.set(self.bytes.get().saturating_add(bytes));
        self.bytes_most
            .set(self.bytes_most.get().max(self.bytes.get()));
    }

    /// Resets the memory count for a new search.
    fn begin(&self) {
        self.bytes.set(0);
    }
}

/// The result of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// A valid order exists.
    Yes,
    /// No valid order exists.
    No,
    /// The search exceeded its budget.
    OutOfFuel,
}

/// Searches for a valid order of `entries` that takes a register from `before` to `after`, or to
/// any value if `after` is `None`. The entries must be sorted by start time.
pub(super) fn explains(
    before: Option<Value>,
    entries: &[Entry],
    after: Option<Option<Value>>,
    fuel: &Rc<Fuel>,
) -> Answer {
    fuel.begin();
    if fuel.is_empty() {
        return Answer::OutOfFuel;
    }
    let mut tries = vec![Try::Start(before)];
    tries.extend(entries.iter().map(|entry| Try::Do(entry.effect)));
    // Sort the events by time. Starts precede ends at the same time, and open operations end last.
    let mut moments: Vec<(u64, bool, usize)> = Vec::with_capacity(2 * entries.len());
    let mut open = Vec::new();
    for (number, entry) in entries.iter().enumerate() {
        let number = number + 1;
        moments.push((entry.begun, false, number));
        match entry.ended {
            Some(ended) => moments.push((ended, true, number)),
            None => open.push((u64::MAX, true, number)),
        }
    }
    moments.sort_unstable();
    let mut order = vec![(false, 0), (true, 0)];
    order.extend(
        moments
            .into_iter()
            .chain(open)
            .map(|(_, ends, number)| (ends, number)),
    );
    if let Some(after) = after {
        order.extend([(false, tries.len()), (true, tries.len())]);
        tries.push(Try::Do(Effect::Saw(after)));
    }
    let memory = MEMORY_OF_STATE + order.len() as u64;
    let owed = owed(&tries);
    let events = order.into_iter().map(|(ends, number)| {
        let what = tries[number];
        let owes = what.writes().and_then(|value| owed.get(&value).copied());
        let attempt = Attempt {
            number,
            what,
            owes,
            memory,
            fuel: Rc::clone(fuel),
        };
        (
            number,
            if ends {
                Event::Response(attempt)
            } else {
                Event::Call(attempt)
            },
        )
    });
    if WGLChecker::<Register>::is_linearizable(Events::from_actions(events.collect())) {
        Answer::Yes
    } else if fuel.is_empty() {
        Answer::OutOfFuel
    } else {
        Answer::No
    }
}

/// An operation as it is passed to the library.
#[derive(Clone, Copy, Debug)]
enum Try {
    /// Sets the register's initial value.
    Start(Option<Value>),
    /// An operation from the history.
    Do(Effect),
}

impl Try {
    fn writes(self) -> Option<Option<Value>> {
        match self {
            Self::Start(value) => Some(value),
            Self::Do(effect) => effect.writes().map(Some),
        }
    }

    fn needs(self) -> Option<Option<Value>> {
        match self {
            Self::Do(Effect::Saw(value) | Effect::Swap { from: value, .. }) => Some(value),
            Self::Start(_) | Self::Do(_) => None,
        }
    }
}

/// Counts, for each value that has a single writer, the operations that must observe it.
fn owed(tries: &[Try]) -> HashMap<Option<Value>, usize> {
    let mut writers: HashMap<Option<Value>, usize> = HashMap::new();
    for value in tries.iter().filter_map(|what| what.writes()) {
        *writers.entry(value).or_default() += 1;
    }
    writers.retain(|_, writers| *writers == 1);
    let mut owed: HashMap<_, usize> = writers.into_keys().map(|value| (value, 0)).collect();
    for value in tries.iter().filter_map(|what| what.needs()) {
        if let Some(owed) = owed.get_mut(&value) {
            *owed += 1;
        }
    }
    owed
}

/// A register operation that consumes fuel each time it is tried.
#[derive(Clone)]
struct Attempt {
    /// The operation's position in start order.
    number: usize,
    what: Try,
    /// The number of operations that must observe the written value, if this is its only writer.
    owes: Option<usize>,
    memory: u64,
    fuel: Rc<Fuel>,
}

impl fmt::Debug for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.what.fmt(f)
    }
}

/// The state of the register during a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Held {
    value: Option<Value>,
    /// The number of operations that must observe the value before it may be overwritten, if known.
    owed: Option<usize>,
    /// The number of the last read-only operation on this value.
    looked: usize,
}

/// The specification of a register that starts empty.
struct Register;

impl Register {
    /// Returns the state after `attempt`, or `None` if it is not possible.
    fn after(attempt: &Attempt, held: Held) -> Option<Held> {
        let written = |value| Held {
            value,
            owed: attempt.owes,
            looked: 0,
        };
        let effect = match attempt.what {
            Try::Start(value) => return Some(written(value)),
            Try::Do(effect) => effect,
        };
        let value = effect.apply(held.value)?;
        let sees = usize::from(attempt.what.needs().is_some());
        let owed = held.owed.map(|owed| owed.saturating_sub(sees));
        let writes = match effect {
            Effect::Write(_) | Effect::Swap { .. } => true,
            Effect::MaybeSwap { from, .. } => from == held.value,
            Effect::Saw(_) | Effect::SawOther(_) | Effect::Impossible => false,
        };
        if writes {
            let is_seen = owed.is_none_or(|owed| owed == 0);
            is_seen.then(|| written(value))
        } else {
            let looked = attempt.number;
            (looked > held.looked).then_some(Held {
                value,
                owed,
                looked,
            })
        }
    }
}

impl Specification for Register {
    type State = Held;
    type Operation = Attempt;

    fn init() -> Held {
        Held {
            value: None,
            owed: None,
            looked: 0,
        }
    }

    fn apply(attempt: &Attempt, held: &Held) -> (bool, Held) {
        if !attempt.fuel.step() {
            return (false, *held);
        }
        match Self::after(attempt, *held) {
            Some(after) => {
                attempt.fuel.remember(attempt.memory);
                (true, after)
            }
            None => (false, *held),
        }
    }
}
