//! The queue of one group's proposals that wait to be submitted.

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::callers::{Caller, Callers};
use crate::requests::forward::Outcome;

/// The maximum total size in bytes of a batch with more than one caller. This limits how long
/// appending a batch can delay a vote.
const BATCH_BYTES: usize = 1 << 20;

/// The commands of one caller, which wait for a batch.
pub(super) struct Queued<R> {
    pub(super) outcomes: oneshot::Receiver<Vec<Outcome<R>>>,
    /// Whether the caller must arrange for the queue to be drained.
    pub(super) is_first: bool,
    /// Whether the queue holds a full batch, so that waiting for more commands gains nothing.
    pub(super) is_full: bool,
}

/// Commands that are passed to the Raft together.
pub(super) struct Batch<D, R> {
    pub(super) commands: Vec<D>,
    pub(super) callers: Callers<R>,
    /// The time after which no caller waits any longer.
    pub(super) deadline: Instant,
}

struct Waiting<D, R> {
    commands: Vec<D>,
    bytes: usize,
    deadline: Instant,
    caller: Caller<R>,
}

/// A queue of commands of type `D` with responses of type `R`.
pub(super) struct WriteQueue<D, R> {
    /// The commands that are waiting for a batch. Their number is bounded, because
    /// `RaftManagerConfig::requests_max` limits the requests from both the application and peers.
    waiting: Vec<Waiting<D, R>>,
    /// The number and the total size of the waiting commands.
    commands: usize,
    bytes: usize,
    /// Whether a task is draining the queue, or is about to. There is only one such task at a time,
    /// which keeps the commands in order.
    is_served: bool,
}

impl<D, R> WriteQueue<D, R> {
    pub(super) const fn new() -> Self {
        Self {
            waiting: Vec::new(),
            commands: 0,
            bytes: 0,
            is_served: false,
        }
    }

    /// Returns the number of commands that wait for a batch.
    pub(super) const fn len(&self) -> usize {
        self.commands
    }

    /// Queues one or more `commands` whose total size is `bytes`.
    pub(super) fn push(&mut self, commands: Vec<D>, bytes: usize, deadline: Instant) -> Queued<R> {
        let (caller, outcomes) = Caller::new(commands.len());
        self.commands += commands.len();
        self.bytes += bytes;
        self.waiting.push(Waiting {
            commands,
            bytes,
            deadline,
            caller,
        });

        let is_first = !self.is_served;
        self.is_served = true;
        Queued {
            outcomes,
            is_first,
            is_full: self.bytes >= BATCH_BYTES,
        }
    }

    /// Removes and returns the next batch. After this returns `None`, the next caller is
    /// [the first](Queued::is_first) again.
    pub(super) fn take(&mut self) -> Option<Batch<D, R>> {
        let count = count_that_fit(
            self.waiting.iter().map(|waiting| waiting.bytes),
            BATCH_BYTES,
        );
        self.is_served = count > 0;
        let taken = &self.waiting[..count];
        let deadline = taken.iter().map(|waiting| waiting.deadline).max()?;

        let mut commands =
            Vec::with_capacity(taken.iter().map(|waiting| waiting.commands.len()).sum());
        let mut callers = Vec::with_capacity(count);
        for waiting in self.waiting.drain(..count) {
            self.bytes -= waiting.bytes;
            commands.extend(waiting.commands);
            callers.push(waiting.caller);
        }
        self.commands -= commands.len();
        debug_assert!(
            !self.waiting.is_empty() || (self.commands == 0 && self.bytes == 0),
            "an empty queue still counts commands"
        );
        Some(Batch {
            commands,
            callers: callers.into_iter().collect(),
            deadline,
        })
    }
}

/// Returns how many items, counted from the first, fit in `limit` bytes together. Unless `sizes` is
/// empty, the result is at least one, even if the first item is too large.
fn count_that_fit(sizes: impl Iterator<Item = usize>, limit: usize) -> usize {
    let mut count = 0;
    let mut total = 0_usize;
    for size in sizes {
        total = total.saturating_add(size);
        if total > limit && count > 0 {
            break;
        }
        count += 1;
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn push_reports_the_first_command_and_a_full_batch() {
        let mut queue = WriteQueue::<usize, ()>::new();
        let push = |queue: &mut WriteQueue<_, _>, bytes| {
            let queued = queue.push(vec![bytes], bytes, Instant::now());
            (queued.is_first, queued.is_full)
        };
        let pushed = [BATCH_BYTES - 1, 1, 1].map(|bytes| push(&mut queue, bytes));
        assert_eq!(pushed, [(true, false), (false, true), (false, true)]);
        assert_eq!(queue.take().unwrap().commands, [BATCH_BYTES - 1, 1]);
        assert_eq!(push(&mut queue, 2), (false, false));
        assert_eq!(queue.take().unwrap().commands, [1, 2]);
        assert!(queue.take().is_none());
        assert_eq!(push(&mut queue, 1), (true, false));
    }

    #[test]
    fn batch_fills_up_to_the_limit_with_at_least_one_item() {
        let count = |sizes: &[usize]| count_that_fit(sizes.iter().copied(), 10);
        assert_eq!((count(&[5, 5, 1]), count(&[5, 6])), (2, 1));
        assert_eq!((count(&[11, 1]), count(&[])), (1, 0));
    }
}
