//! Allocates the sequence numbers of a client's in-flight commands.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};

use quicraft_transport::internal::lock;

/// Allocates the sequence numbers of a client's commands, starting at 1.
///
/// The difference between a new number and the oldest number still in flight is always less than
/// `window`. A session table therefore never rejects an in-flight command as too old.
#[derive(Debug)]
pub(crate) struct Numbers {
    window: u64,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The oldest number in flight, or the next number if none is in flight.
    oldest: u64,
    /// Whether each allocated number from `oldest` on is still in flight.
    in_flight: VecDeque<bool>,
}

/// The sequence number of one command. The command counts as in flight until the number is released,
/// which happens at the latest when the value from [`Numbers::take`] is dropped.
#[derive(Debug)]
pub(crate) struct Number {
    numbers: Arc<Numbers>,
    sequence: u64,
    /// The oldest number that was in flight when this one was allocated, which may be this one.
    oldest: u64,
    is_released_on_drop: bool,
}

impl Numbers {
    pub(crate) fn new(window: u32) -> Arc<Self> {
        Arc::new(Self {
            window: window as u64,
            state: Mutex::new(State {
                oldest: 1,
                in_flight: VecDeque::new(),
            }),
        })
    }

    /// Allocates the next sequence number. Returns `None` if that number would be too far ahead of
    /// the oldest command that is still in flight.
    pub(crate) fn take(self: &Arc<Self>) -> Option<Number> {
        let mut state = self.state();
        debug_assert_ne!(
            state.in_flight.front(),
            Some(&false),
            "the oldest number has been released"
        );
        let oldest = state.oldest;
        let ahead = state.in_flight.len() as u64;
        if ahead >= self.window {
            return None;
        }
        state.in_flight.push_back(true);
        Some(Number {
            numbers: Arc::clone(self),
            sequence: oldest + ahead,
            oldest,
            is_released_on_drop: true,
        })
    }

    pub(crate) fn oldest_in_flight(&self) -> Option<u64> {
        let state = self.state();
        if state.in_flight.is_empty() {
            return None;
        }
        Some(state.oldest)
    }

    /// Returns whether no command is in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.state().in_flight.is_empty()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // The state is consistent between calls, even after a panic.
        lock(&self.state)
    }
}

impl Number {
    pub(crate) const fn sequence(&self) -> u64 {
        self.sequence
    }

    pub(crate) const fn oldest(&self) -> u64 {
        self.oldest
    }

    /// Returns another handle with which the number can be released. Dropping that handle has no effect.
    pub(crate) fn share(&self) -> Self {
        Self {
            numbers: Arc::clone(&self.numbers),
            sequence: self.sequence,
            oldest: self.oldest,
            is_released_on_drop: false,
        }
    }

    /// Stops counting the command as in flight.
    pub(crate) fn release(&self) {
        let mut state = self.numbers.state();
        let Some(position) = self.sequence.checked_sub(state.oldest) else {
            return;
        };
        #[expect(clippy::cast_possible_truncation, reason = "the window is a `u32`")]
        let position = position as usize;
        state.in_flight[position] = false;
        while state.in_flight.front() == Some(&false) {
            state.in_flight.pop_front();
            state.oldest += 1;
        }
    }
}

impl Drop for Number {
    fn drop(&mut self) {
        if self.is_released_on_drop {
            self.release();
        }
    }
}
