//! Records operations as they happen.

use super::operation::{Action, Key, Operation, Outcome};
use super::verdict::{Limits, Report};

/// A handle to a started operation, which is needed to end it.
#[derive(Debug, PartialEq, Eq)]
#[must_use = "an operation that is not ended counts as unknown"]
pub struct Ticket(usize);

/// The operations of all clients, ordered by a single logical clock.
///
/// Each operation uses about 80 bytes.
#[derive(Clone, Debug, Default)]
pub struct History {
    operations: Vec<Operation>,
    /// The logical time of the next start or end.
    next: u64,
}

impl History {
    /// Creates an empty history.
    pub fn new() -> Self {
        Self::default()
    }

    /// Records that `client` sends `action` to `node`, at the next logical time.
    pub fn begin(&mut self, client: u64, node: u64, key: Key, action: Action) -> Ticket {
        let begun = self.tick();
        self.operations.push(Operation {
            client,
            node,
            key,
            action,
            begun,
            ended: u64::MAX,
            outcome: Outcome::Unknown,
        });
        Ticket(self.operations.len() - 1)
    }

    /// Records an operation's outcome, at the next logical time.
    pub fn end(&mut self, ticket: Ticket, outcome: Outcome) {
        let ended = self.tick();
        if let Some(operation) = self.operations.get_mut(ticket.0) {
            operation.ended = ended;
            operation.outcome = outcome;
        }
    }

    /// Adds an operation with caller-supplied times, for example from a clock that several
    /// processes share. Do not mix this with [`begin`](Self::begin) unless the times are
    /// comparable.
    pub fn push(&mut self, operation: Operation) {
        let ended = if operation.ended == u64::MAX {
            operation.begun
        } else {
            operation.ended
        };
        self.next = self.next.max(ended.saturating_add(1));
        self.operations.push(operation);
    }

    /// Returns all operations in the order in which they were recorded.
    pub fn operations(&self) -> &[Operation] {
        &self.operations
    }

    /// Returns the number of operations started.
    pub fn len(&self) -> usize {
        self.operations.len()
    }

    /// Returns whether the history has no operations.
    pub fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    /// Checks whether the history of each key is linearizable.
    pub fn check(&self, limits: &Limits) -> Report {
        Report::of(&self.operations, limits)
    }

    fn tick(&mut self) -> u64 {
        let order = self.next;
        self.next += 1;
        order
    }
}
