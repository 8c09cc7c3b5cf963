//! Generates histories of an in-memory register with concurrent clients and seeded delays. The
//! register can be given one bug.

use quicraft_checker::history::{Action, History, Key, Operation, Outcome, Ticket, Value};

/// A small random number generator (SplitMix64), so that a seed determines the history.
#[derive(Clone, Debug)]
pub(crate) struct Dice(pub(crate) u64);

impl Dice {
    pub(crate) fn roll(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.roll() % bound
    }

    pub(crate) fn percent(&mut self, share: u64) -> bool {
        self.below(100) < share
    }
}

/// A bug that the register exhibits once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// A read returns a value from before the last acknowledged write.
    StaleRead,
    /// A write is acknowledged but not applied.
    LostWrite,
    /// A swap is applied again later, regardless of the register's value at that time.
    TwiceSwap,
    /// A write is acknowledged, but applied after a later write.
    LateWrite,
}

/// The parameters of a generated history.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Workload {
    pub(crate) seed: u64,
    pub(crate) operations: usize,
    pub(crate) clients: usize,
    pub(crate) keys: u64,
    /// The percentage of operations that get no response.
    pub(crate) unknown: u64,
    /// The number of distinct values. With `None`, each value is written once.
    pub(crate) values: Option<u64>,
    pub(crate) bug: Option<Bug>,
}

impl Default for Workload {
    fn default() -> Self {
        Self {
            seed: 1,
            operations: 200,
            clients: 5,
            keys: 1,
            unknown: 0,
            values: None,
            bug: None,
        }
    }
}

/// An operation in flight.
#[derive(Debug)]
struct InFlight {
    ticket: Option<Ticket>,
    key: usize,
    action: Action,
    /// The register's response, once it has executed the operation.
    answer: Option<Outcome>,
    /// Whether the request was lost before it reached the register.
    is_lost: bool,
}

#[derive(Debug)]
struct Run {
    dice: Dice,
    workload: Workload,
    history: History,
    /// The successive values of each register, ending with the current one.
    held: Vec<Vec<Option<Value>>>,
    next_value: Value,
    /// Each client's operation in flight.
    clients: Vec<Option<InFlight>>,
    /// Operations that clients abandoned, which may still take effect.
    ghosts: Vec<InFlight>,
    /// Writes that the buggy register will apply later.
    later: Vec<(usize, Value)>,
    bug: Option<Bug>,
}

impl Workload {
    /// Runs the workload and returns its history.
    pub(crate) fn run(self) -> History {
        let mut run = Run {
            dice: Dice(self.seed),
            workload: self,
            history: History::new(),
            held: vec![vec![None]; self.keys as usize],
            next_value: 0,
            clients: (0..self.clients).map(|_| None).collect(),
            ghosts: Vec::new(),
            later: Vec::new(),
            bug: self.bug,
        };
        while run.history.len() < self.operations || run.clients.iter().any(Option::is_some) {
            run.step();
        }
        run.history
    }
}

impl Run {
    /// Advances a random client by one step.
    fn step(&mut self) {
        if !self.ghosts.is_empty() && self.dice.percent(5) {
            let ghost = self.dice.below(self.ghosts.len() as u64) as usize;
            let ghost = self.ghosts.swap_remove(ghost);
            self.apply(ghost.key, ghost.action);
        }
        if !self.later.is_empty() && self.dice.percent(10) {
            let (key, value) = self.later.swap_remove(0);
            self.held[key].push(Some(value));
        }
        let client = self.dice.below(self.clients.len() as u64) as usize;
        match self.clients[client].take() {
            None if self.history.len() < self.workload.operations => self.begin(client),
            None => {}
            Some(in_flight) => self.go_on(client, in_flight),
        }
    }

    fn begin(&mut self, client: usize) {
        let key = self.dice.below(self.workload.keys) as usize;
        let action = match self.dice.below(10) {
            0..4 => Action::Read,
            4..7 => Action::Write(self.value()),
            _ => {
                // Half of the swaps expect the current value.
                let held = &self.held[key];
                let back = if self.dice.percent(50) { 1 } else { 2 };
                let expected = held[held.len().saturating_sub(back)];
                Action::Swap {
                    expected,
                    new: self.value(),
                }
            }
        };
        let of = Key {
            group: key as u64 % 3,
            number: key as u64,
        };
        let ticket = self.history.begin(client as u64, 1, of, action);
        let is_lost = self.dice.percent(self.workload.unknown) && self.dice.percent(50);
        self.clients[client] = Some(InFlight {
            ticket: Some(ticket),
            key,
            action,
            answer: None,
            is_lost,
        });
    }

    fn value(&mut self) -> Value {
        self.next_value += 1;
        match self.workload.values {
            Some(values) => self.dice.below(values),
            None => self.next_value,
        }
    }

    fn go_on(&mut self, client: usize, mut in_flight: InFlight) {
        let gives_up = in_flight.is_lost || self.dice.percent(self.workload.unknown);
        if gives_up && self.dice.percent(50) {
            if let Some(ticket) = in_flight.ticket.take() {
                self.history.end(ticket, Outcome::Unknown);
            }
            if in_flight.answer.is_none() && !in_flight.is_lost {
                self.ghosts.push(in_flight);
            }
            return;
        }
        match in_flight.answer {
            None if !in_flight.is_lost => {
                in_flight.answer = Some(self.answer(in_flight.key, in_flight.action));
                self.clients[client] = Some(in_flight);
            }
            Some(answer) => {
                if let Some(ticket) = in_flight.ticket {
                    self.history.end(ticket, answer);
                }
            }
            None => self.clients[client] = Some(in_flight),
        }
    }

    /// Returns the register's response, which is wrong if the bug triggers.
    fn answer(&mut self, key: usize, action: Action) -> Outcome {
        // Trigger the bug halfway through, once the register has enough history.
        let is_due = self.history.len() * 2 > self.workload.operations && self.held[key].len() > 8;
        match (self.bug.filter(|_| is_due), action) {
            (Some(Bug::StaleRead), Action::Read) => {
                self.bug = None;
                let held = &self.held[key];
                Outcome::Read(held[held.len() - 7])
            }
            (Some(Bug::LostWrite), Action::Write(_)) => {
                self.bug = None;
                Outcome::Written
            }
            (Some(Bug::LateWrite), Action::Write(value)) => {
                self.bug = None;
                self.later.push((key, value));
                Outcome::Written
            }
            (Some(Bug::TwiceSwap), Action::Swap { new, .. }) => {
                let outcome = self.apply(key, action);
                if outcome == Outcome::Swapped {
                    self.bug = None;
                    self.later.push((key, new));
                }
                outcome
            }
            _ => self.apply(key, action),
        }
    }

    /// Executes an action on a correct register.
    fn apply(&mut self, key: usize, action: Action) -> Outcome {
        let held = &mut self.held[key];
        let now = held.last().copied().flatten();
        match action {
            Action::Read => Outcome::Read(now),
            Action::Write(value) => {
                held.push(Some(value));
                Outcome::Written
            }
            Action::Swap { expected, new } if expected == now => {
                held.push(Some(new));
                Outcome::Swapped
            }
            Action::Swap { .. } => Outcome::Kept(now),
        }
    }
}

/// Returns the value that an operation definitely wrote.
fn wrote(operation: &Operation) -> Option<Value> {
    match (operation.action, operation.outcome) {
        (Action::Write(value), Outcome::Written) => Some(value),
        (Action::Swap { new, .. }, Outcome::Swapped) => Some(new),
        _ => None,
    }
}

/// Returns the value that an operation definitely observed.
pub(crate) fn saw(operation: &Operation) -> Option<Value> {
    match (operation.action, operation.outcome) {
        (_, Outcome::Read(value) | Outcome::Kept(value)) => value,
        (Action::Swap { expected, .. }, Outcome::Swapped) => expected,
        _ => None,
    }
}

/// Returns whether a history with unique values is obviously wrong, because a value was observed
/// after it had definitely been overwritten.
pub(crate) fn is_plainly_wrong(operations: &[Operation]) -> bool {
    operations.iter().any(|reader| {
        let Some(seen) = saw(reader) else {
            return false;
        };
        let here = || operations.iter().filter(|other| other.key == reader.key);
        let Some(writer) = here().find(|other| wrote(other) == Some(seen)) else {
            return false;
        };
        here().any(|over| {
            wrote(over).is_some() && writer.ended < over.begun && over.ended < reader.begun
        })
    })
}
