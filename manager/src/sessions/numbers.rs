//! Allocates the sequence numbers of a client's in-flight commands.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard};

use crate::lock::lock;

/// Allocates the sequence numbers of a client's commands, starting at 1.
///
/// The difference between a new number and the oldest number still in flight is always less than
/// `window`. A session table therefore never rejects an in-flight command as too old.
#[derive(Debug)]
pub(super) struct Numbers {
    window: u64,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    next: u64,
    in_flight: BTreeSet<u64>,
}

/// The sequence number of one command. The command counts as in flight until this value is dropped.
#[derive(Debug)]
pub(super) struct Number<'a> {
    numbers: &'a Numbers,
    sequence: u64,
    /// The oldest number that was in flight when this one was allocated, which may be this one.
    oldest: u64,
}

impl Numbers {
    pub(super) const fn new(window: u32) -> Self {
        Self {
            window: window as u64,
            state: Mutex::new(State {
                next: 1,
                in_flight: BTreeSet::new(),
            }),
        }
    }

    /// Allocates the next sequence number. Returns `None` if that number would be too far ahead of
    /// the oldest command that is still in flight.
    pub(super) fn take(&self) -> Option<Number<'_>> {
        let mut state = self.state();
        let sequence = state.next;
        let oldest = state.in_flight.first().copied().unwrap_or(sequence);
        if sequence - oldest >= self.window {
            return None;
        }
        state.next += 1;
        state.in_flight.insert(sequence);
        Some(Number {
            numbers: self,
            sequence,
            oldest,
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // The state is consistent between calls, even after a panic.
        lock(&self.state)
    }
}

impl Number<'_> {
    pub(super) const fn sequence(&self) -> u64 {
        self.sequence
    }

    pub(super) const fn oldest(&self) -> u64 {
        self.oldest
    }
}

impl Drop for Number<'_> {
    fn drop(&mut self) {
        self.numbers.state().in_flight.remove(&self.sequence);
    }
}
