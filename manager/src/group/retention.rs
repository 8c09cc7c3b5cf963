//! Divides a node's budget for old log entries among its groups, and limits the age of those entries.
//!
//! Replaying the log is cheaper than a copy as long as the log is smaller than the state. Each
//! group therefore keeps old entries up to the size of its state. If the budget is too small for
//! that, every group keeps the same fraction of its state's size.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

/// Old entries may use the free space above the disk's reserve, divided by this value. The log's files
/// can be twice as large as their entries, and the states need space to grow.
const ROOM_DIVISOR: u64 = 4;

/// The number of entries that [`first_within`] measures at a time, until it has overshot.
const FIRST_STEP: u64 = 1_024;

/// The factor by which that step shrinks after each overshoot, down to a single entry.
const STEP_DIVISOR: u64 = 32;

/// Snapshots that follow each other within the retention time divided by this value expire together.
const AGE_DIVISOR: u32 = 8;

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

/// The times since which a group's snapshots have covered its entries.
#[derive(Default)]
pub(super) struct Ages {
    /// The snapshots that have not expired, oldest first. There are at most [`AGE_DIVISOR`] plus one.
    recent: VecDeque<Covered>,
    /// The index after the last entry that has expired.
    expired_end: u64,
}

struct Covered {
    since: Instant,
    end: u64,
}

impl Ages {
    /// Records that the latest snapshot covers the entries before `snapshot_end`. Returns the index
    /// after the last entry that must go, so that none stays covered for longer than `limit`.
    pub(super) fn update(&mut self, snapshot_end: u64, limit: Duration, now: Instant) -> u64 {
        while let Some(oldest) = self.recent.front()
            && now - oldest.since >= limit
        {
            self.expired_end = oldest.end;
            self.recent.pop_front();
        }

        let known_end = self.recent.back().map_or(self.expired_end, |last| last.end);
        if snapshot_end > known_end {
            match self.recent.back_mut() {
                Some(last) if now - last.since <= limit / AGE_DIVISOR => last.end = snapshot_end,
                _ => self.recent.push_back(Covered {
                    since: now,
                    end: snapshot_end,
                }),
            }
        }
        self.expired_end.min(snapshot_end)
    }

    /// Returns the time at which further entries expire, if any do.
    pub(super) fn next_expiry(&self, limit: Duration) -> Option<Instant> {
        self.recent.front()?.since.checked_add(limit)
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
    fn entries_expire_no_later_than_the_limit_after_their_snapshot() {
        let limit = Duration::from_secs(80);
        let start = Instant::now();
        let mut ages = Ages::default();
        let mut expired = |end, seconds| {
            let expired = ages.update(end, limit, start + Duration::from_secs(seconds));
            let next = ages.next_expiry(limit);
            (expired, next.map(|next| (next - start).as_secs()))
        };
        assert_eq!(expired(0, 0), (0, None));
        assert_eq!(expired(5, 0), (0, Some(80)));
        assert_eq!(expired(6, 10), (0, Some(80)));
        assert_eq!(expired(7, 11), (0, Some(80)));
        assert_eq!(expired(7, 79), (0, Some(80)));
        assert_eq!(expired(7, 80), (6, Some(91)));
        assert_eq!(expired(7, 91), (7, None));
    }

    #[test]
    fn newest_entries_are_kept_up_to_the_byte_limit() {
        let first = |bytes_max| first_within(10..5_000, bytes_max, |it| (it.end - it.start) * 100);
        let limits = [0, 299, 300, 498_999, 499_000, u64::MAX];
        assert_eq!(limits.map(first), [5_000, 4_998, 4_997, 11, 10, 10]);
    }
}
