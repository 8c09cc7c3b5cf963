//! Tracks how much a group has applied since its last snapshot, and decides when the next one is
//! due.
//!
//! A snapshot copies all of a group's data, and the log can only be purged afterwards. Counting
//! entries alone would copy a million keys over and over, and would let large values fill the disk.
//! A snapshot is therefore due after the configured number of entries or [`LOG_BYTES`], but only
//! once the applied bytes reach the size of the last snapshot. Each write then costs at most one
//! extra copy of its bytes, and the log grows to about the size of the data.

use std::sync::Mutex;

use tokio::sync::Notify;

use super::limits::LOG_BYTES;
use crate::kv::lock::lock;

/// The overhead of one entry in a snapshot, in bytes, in addition to its key and value.
const ROW_BYTES: u64 = 8;

/// Counts the entries and bytes that a group has applied since its last snapshot.
#[derive(Debug)]
pub struct Growth {
    counted: Mutex<Counted>,
    due: Notify,
}

#[derive(Debug, Clone, Copy, Default)]
struct Counted {
    entries: u64,
    bytes: u64,
    /// The size of the last snapshot. It is 0 after a restart, so the first snapshot has no minimum
    /// size.
    snapshot_bytes: u64,
    /// The entry threshold of the waiting task, if there is one.
    awaited: Option<u64>,
}

impl Counted {
    const fn is_due(&self, entries: u64) -> bool {
        (self.entries >= entries || self.bytes >= LOG_BYTES) && self.bytes >= self.snapshot_bytes
    }
}

impl Growth {
    /// Creates the counter for a group that has already applied `entries` entries since its
    /// snapshot.
    pub(super) fn new(entries: u64) -> Self {
        let counted = Counted {
            entries,
            ..Counted::default()
        };
        Self {
            counted: Mutex::new(counted),
            due: Notify::new(),
        }
    }

    /// Counts applied entries. `bytes` is the total size of their keys and values.
    pub(super) fn applied(&self, entries: usize, bytes: usize) {
        let (entries, bytes) = (entries as u64, bytes as u64);
        let mut counted = lock(&self.counted);
        counted.entries = counted.entries.saturating_add(entries);
        let bytes = bytes.saturating_add(entries.saturating_mul(ROW_BYTES));
        counted.bytes = counted.bytes.saturating_add(bytes);
        if counted
            .awaited
            .is_some_and(|awaited| counted.is_due(awaited))
        {
            counted.awaited = None;
            self.due.notify_one();
        }
    }

    /// Resets the counters after a snapshot of size `bytes`.
    pub(super) fn has_snapshot(&self, bytes: u64) {
        let mut counted = lock(&self.counted);
        (counted.entries, counted.bytes, counted.snapshot_bytes) = (0, 0, bytes);
    }

    /// Waits until a snapshot is due: the group has applied `entries` entries or [`LOG_BYTES`], and
    /// at least as many bytes as its last snapshot. Only one task may wait at a time.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn snapshot_due(&self, entries: u64) {
        while !self.is_due_or_awaited(entries) {
            self.due.notified().await;
        }
    }

    fn is_due_or_awaited(&self, entries: u64) -> bool {
        let mut counted = lock(&self.counted);
        let is_due = counted.is_due(entries);
        counted.awaited = (!is_due).then_some(entries);
        is_due
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn is_due(growth: &Growth) -> bool {
        growth.snapshot_due(100).now_or_never().is_some()
    }

    #[test]
    fn a_snapshot_waits_for_entries_and_for_the_bytes_of_the_last_one() {
        let growth = Growth::new(0);
        growth.applied(99, 1_000_000);
        assert!(!is_due(&growth));
        growth.applied(1, 0);
        assert!(is_due(&growth));

        growth.has_snapshot(10_000);
        growth.applied(100, 10_000 - 100 * 8 - 1);
        assert!(!is_due(&growth), "one byte short of the snapshot's size");
        growth.applied(0, 1);
        assert!(is_due(&growth));
    }

    #[test]
    fn a_few_large_entries_make_a_snapshot_due() {
        let growth = Growth::new(0);
        growth.applied(1, LOG_BYTES as usize - 9);
        assert!(!is_due(&growth));
        growth.applied(0, 1);
        assert!(is_due(&growth));
        growth.has_snapshot(2 * LOG_BYTES);
        growth.applied(1, LOG_BYTES as usize);
        assert!(!is_due(&growth), "the last snapshot was larger");
    }

    #[test]
    fn entries_from_before_a_restart_count() {
        let growth = Growth::new(99);
        assert!(!is_due(&growth));
        growth.applied(1, 1);
        assert!(is_due(&growth));
    }

    #[tokio::test]
    async fn the_waiter_wakes_when_a_snapshot_is_due() {
        let growth = Growth::new(0);
        let due = async { growth.snapshot_due(2).await };
        let applied = async {
            tokio::task::yield_now().await;
            growth.applied(1, 1);
            growth.applied(1, 1);
        };
        tokio::join!(due, applied);
        growth.has_snapshot(0);
        // No stale notification remains.
        assert!(!is_due(&growth));
    }
}
