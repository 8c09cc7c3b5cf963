//! Keeps the forwarded proposals that will not complete soon, until their callers ask for the
//! outcomes.
//!
//! A call holds part of its link's budget until it ends. A proposal that waits for a slow state
//! machine therefore ends its call with a ticket, and the caller waits in a second, small call.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use quicraft_transport::internal::task::detach;
use quicraft_transport::internal::{chance, lock};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

/// The interval at which the proposals that nobody has asked for in time are dropped.
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);

/// The parked proposals of one group.
pub(super) struct Parked<T> {
    /// The offset of all tickets, so that a ticket from before a restart matches no proposal.
    offset: u64,
    state: Arc<Mutex<State<T>>>,
    capacity: usize,
}

struct State<T> {
    last_number: u64,
    /// The proposals, by number.
    proposals: BTreeMap<u64, Entry<T>>,
    /// Whether a task runs [`sweep`].
    is_swept: bool,
}

struct Entry<T> {
    proposal: T,
    deadline: Instant,
}

impl<T: Send + 'static> Parked<T> {
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            offset: chance::random(),
            state: Arc::new(Mutex::new(State {
                last_number: 0,
                proposals: BTreeMap::new(),
                is_swept: false,
            })),
            capacity,
        }
    }

    /// Keeps `proposal` at least until `deadline`, and returns its ticket. Returns the proposal itself
    /// if there is no room.
    pub(super) fn insert(&self, proposal: T, deadline: Instant) -> Result<u64, T> {
        let mut state = lock(&self.state);
        debug_assert!(
            state.is_swept || state.proposals.is_empty(),
            "no task expires the parked proposals"
        );
        if state.proposals.len() >= self.capacity {
            return Err(proposal);
        }

        state.last_number += 1;
        let number = state.last_number;
        state.proposals.insert(number, Entry { proposal, deadline });
        if !state.is_swept {
            state.is_swept = true;
            detach(&Handle::current(), sweep(Arc::downgrade(&self.state)));
        }
        Ok(number.wrapping_add(self.offset))
    }

    /// Removes and returns the proposal with this ticket.
    pub(super) fn take(&self, ticket: u64) -> Option<T> {
        let number = ticket.wrapping_sub(self.offset);
        let entry = lock(&self.state).proposals.remove(&number)?;
        Some(entry.proposal)
    }
}

/// Drops the proposals whose deadlines have passed, until there are no proposals left.
async fn sweep<T>(state: Weak<Mutex<State<T>>>) {
    loop {
        sleep(SWEEP_INTERVAL).await;
        let Some(state) = state.upgrade() else {
            return;
        };
        let mut state = lock(&state);
        let now = Instant::now();
        state.proposals.retain(|_, entry| entry.deadline > now);
        if state.proposals.is_empty() {
            state.is_swept = false;
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn proposals_are_kept_up_to_the_capacity_until_they_are_taken_or_expire() {
        let (parked, deadline) = (Parked::new(2), Instant::now() + Duration::from_secs(1));
        let [a, b] = ['a', 'b'].map(|it| parked.insert(it, deadline).unwrap());
        assert_eq!(parked.insert('c', deadline), Err('c'));
        assert_eq!([b, b].map(|it| parked.take(it)), [Some('b'), None]);
        let d = parked.insert('d', deadline + 2 * SWEEP_INTERVAL).unwrap();
        tokio::time::sleep_until(deadline + SWEEP_INTERVAL).await;
        assert_eq!([a, d].map(|it| parked.take(it)), [None, Some('d')]);
    }
}
