//! Divides a node's budget for old log entries among its groups.
//!
//! Replaying the log is cheaper than a copy as long as the log is smaller than the state. Each
//! group therefore keeps old entries up to the size of its state. If the budget is too small for
//! that, every group keeps the same fraction of its state's size.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Old entries may use the free space above the disk's reserve, divided by this value. The log's files
/// can be twice as large as their entries, and the states need space to grow.
const ROOM_DIVISOR: u64 = 4;

/// The number of entries that [`first_within`] measures at a time, until it has overshot.
const FIRST_STEP: u64 = 1_024;

/// The factor by which that step shrinks after each overshoot, down to a single entry.
const STEP_DIVISOR: u64 = 32;

/// The total size in bytes of the states on one node.
#[derive(Debug, Default)]
pub(crate) struct Retention {
    state_bytes: AtomicU64,
}

/// One group's part of the total.
pub(super) struct Share {
    node: Arc<Retention>,
    state_bytes: u64,
}

impl Share {
    pub(super) const fn new(node: Arc<Retention>) -> Self {
        Self {
            node,
            state_bytes: 0,
        }
    }

    /// Records the size of the group's state, and returns the bytes of old entries that the group
    /// may keep. All groups together keep at most `bytes_max`, and at most a fraction of `room`,
    /// the free space above the disk's reserve.
    pub(super) fn update(&mut self, state_bytes: u64, bytes_max: u64, room: Option<u64>) -> u64 {
        // If the state has shrunk, adding the wrapped difference subtracts from the total.
        let growth = state_bytes.wrapping_sub(self.state_bytes);
        let previous_total = self.node.state_bytes.fetch_add(growth, Ordering::Relaxed);
        let total = previous_total.wrapping_add(growth);
        self.state_bytes = state_bytes;

        let limit = match room {
            Some(room) => bytes_max.min(room / ROOM_DIVISOR),
            None => bytes_max,
        };
        let share = u128::from(state_bytes) * u128::from(limit) / u128::from(total.max(1));
        u64::try_from(share).unwrap_or(u64::MAX).min(state_bytes)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.node
            .state_bytes
            .fetch_sub(self.state_bytes, Ordering::Relaxed);
    }
}

/// Returns the lowest index in `indexes` from which the remaining entries fit in `bytes_max`.
/// `bytes` returns the total size of a range of entries. The cost of the search grows with the
/// number of entries that do not fit.
pub(super) fn first_within(
    indexes: Range<u64>,
    bytes_max: u64,
    bytes: impl Fn(Range<u64>) -> u64,
) -> u64 {
    let mut excess = bytes(indexes.clone()).saturating_sub(bytes_max);
    let mut first = indexes.start;
    let mut step = FIRST_STEP;
    while excess > 0 && first < indexes.end {
        let next = indexes.end.min(first.saturating_add(step));
        let size = bytes(first..next);
        if size >= excess && step > 1 {
            // The result is among these entries, so search them in smaller steps.
            step /= STEP_DIVISOR;
        } else {
            first = next;
            excess = excess.saturating_sub(size);
        }
    }
    first
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_keep_as_much_as_their_states_have_within_the_limits_of_the_node() {
        let node = Arc::<Retention>::default();
        let [mut small, mut large] = [(); 2].map(|()| Share::new(Arc::clone(&node)));
        assert_eq!(small.update(100, 1_000, None), 100);
        assert_eq!(large.update(1_900, 1_000, None), 950);
        assert_eq!(small.update(100, 1_000, None), 50);
        assert_eq!(large.update(1_900, 1_000, Some(400)), 95);
        assert_eq!(large.update(900, u64::MAX, None), 900);
        drop(large);
        assert_eq!(small.update(100, 100, None), 100);
    }

    #[test]
    fn newest_entries_are_kept_up_to_the_byte_limit() {
        let first = |bytes_max| first_within(10..5_000, bytes_max, |it| (it.end - it.start) * 100);
        let limits = [0, 299, 300, 498_999, 499_000, u64::MAX];
        assert_eq!(limits.map(first), [5_000, 4_998, 4_997, 11, 10, 10]);
    }
}
