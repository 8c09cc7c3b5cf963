//! Keeps the forwarded proposals whose outcomes are still far off, until their callers ask for them.
//!
//! A call holds part of its link's budget until it ends. A proposal that waits for a slow state
//! machine therefore ends its call with a ticket, and the caller waits in a second, small call.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use quicraft_transport::chance;
use tokio::time::Instant;

use crate::lock::lock;

/// The parked proposals of one group.
pub(super) struct Parked<T> {
    /// The offset of all tickets, so that a ticket from before a restart matches no proposal.
    offset: u64,
    last_number: AtomicU64,
    /// The proposals and their deadlines, by number.
    proposals: Mutex<BTreeMap<u64, (T, Instant)>>,
    capacity: usize,
}

impl<T> Parked<T> {
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            offset: chance::random(),
            last_number: AtomicU64::new(0),
            proposals: Mutex::default(),
            capacity,
        }
    }

    /// Keeps `proposal` at least until `deadline`, and returns its ticket. Returns the proposal itself
    /// if there is no room.
    pub(super) fn insert(&self, proposal: T, deadline: Instant) -> Result<u64, T> {
        let (mut proposals, now) = (lock(&self.proposals), Instant::now());
        while let Some(oldest) = proposals.first_entry().filter(|it| it.get().1 <= now) {
            oldest.remove();
        }
        if proposals.len() >= self.capacity {
            return Err(proposal);
        }
        let number = self.last_number.fetch_add(1, Ordering::Relaxed) + 1;
        proposals.insert(number, (proposal, deadline));
        Ok(number.wrapping_add(self.offset))
    }

    /// Removes and returns the proposal with this ticket.
    pub(super) fn take(&self, ticket: u64) -> Option<T> {
        let number = ticket.wrapping_sub(self.offset);
        lock(&self.proposals).remove(&number).map(|it| it.0)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn proposals_are_kept_up_to_the_capacity_until_they_are_taken_or_expire() {
        let (parked, deadline) = (Parked::new(2), Instant::now() + Duration::from_secs(1));
        let [a, b] = ['a', 'b'].map(|it| parked.insert(it, deadline).unwrap());
        assert_eq!(parked.insert('c', deadline), Err('c'));
        assert_eq!([b, b].map(|it| parked.take(it)), [Some('b'), None]);
        tokio::time::sleep_until(deadline).await;
        parked.insert('d', deadline).unwrap();
        assert_eq!(parked.take(a), None);
    }
}
