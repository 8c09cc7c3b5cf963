//! Tracks how much a group has applied since its last snapshot, and decides when the next snapshot
//! is due.
//!
//! A snapshot copies all of a group's data, and the log can only be purged afterwards. Counting
//! only entries would cause two problems: a group with a million keys would copy them all far too
//! often, and a log of large values could fill the disk. A snapshot is therefore due when both of
//! these conditions hold:
//!
//! - The group has applied the configured number of entries, or [`LOG_BYTES`] bytes.
//! - The applied entries add up to at least the size of the last snapshot.
//!
//! As a result, snapshots write at most one extra byte for each byte that clients write, and the
//! log grows to about the size of the group's data.
//!
//! Deletes are small entries that make much data obsolete. A snapshot is therefore also due when
//! half of the data in the last snapshot and the log has been deleted.

use std::sync::Mutex;

use tokio::sync::Notify;

use super::limits::{DELETED_BYTES_MIN, LOG_BYTES, RELEASED_BYTES_MIN};
use crate::kv::lock::lock;

/// The number of bytes that a snapshot needs for each key-value pair, in addition to the key and
/// the value.
pub(super) const ROW_BYTES: u64 = 8;

/// When disk space is short, a snapshot is built early if it releases at least
/// `1 / RELEASED_DIVISOR` of the space that the last snapshot and the log occupy, and at least
/// `RELEASED_BYTES_MIN` bytes.
const RELEASED_DIVISOR: u64 = 16;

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
    /// The size of the last snapshot in bytes. It is 0 after a restart, so the first snapshot after
    /// a restart is not postponed because of its size.
    snapshot_bytes: u64,
    /// The size in bytes of the last snapshot and of the entries that it does not cover.
    held: u64,
    /// The size in bytes of the entries applied since the last snapshot began.
    recent: u64,
    /// The size in bytes of the keys and values deleted since the last snapshot began.
    deleted: u64,
    /// The number of applied entries that the task in [`Growth::snapshot_due`] is waiting for, or
    /// `None` if no task is waiting.
    awaited: Option<u64>,
}

impl Counted {
    const fn is_due(&self, entries: u64) -> bool {
        let is_long = self.entries >= entries || self.bytes >= LOG_BYTES;
        let has_shrunk = self.deleted >= DELETED_BYTES_MIN && self.deleted >= self.held / 2;
        let has_outgrown_snapshot = self.bytes >= self.snapshot_bytes;
        (is_long && has_outgrown_snapshot) || has_shrunk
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

    /// Records that the group has applied more entries. `entries` is their number, and `bytes` is
    /// the total size of their keys and values.
    pub(super) fn applied(&self, entries: usize, bytes: usize) {
        let entries = entries as u64;
        let overhead = entries.saturating_mul(ROW_BYTES);
        let bytes = overhead.saturating_add(bytes as u64);
        let mut counted = lock(&self.counted);
        counted.entries = counted.entries.saturating_add(entries);
        counted.bytes = counted.bytes.saturating_add(bytes);
        counted.held = counted.held.saturating_add(bytes);
        counted.recent = counted.recent.saturating_add(bytes);
        self.notify_if_due(&mut counted);
    }

    /// Records what the group has on disk when it opens. `snapshot` is the size of its snapshot,
    /// and `log` is the size of the entries applied after that snapshot, both in bytes.
    pub(super) fn opened(&self, snapshot: u64, log: u64) {
        let mut counted = lock(&self.counted);
        counted.bytes = log;
        counted.held = snapshot.saturating_add(log);
    }

    /// Records that the group has deleted keys and values with a total size of `bytes`.
    pub(super) fn deleted(&self, bytes: u64) {
        let mut counted = lock(&self.counted);
        counted.deleted = counted.deleted.saturating_add(bytes);
        self.notify_if_due(&mut counted);
    }

    /// Returns an upper bound on the size of the group's data, in bytes.
    pub(super) fn data_bytes_max(&self) -> u64 {
        lock(&self.counted).held
    }

    /// Returns whether a snapshot of `bytes` bytes should be built although disk space is short.
    /// That is the case if the snapshot is due anyway, with `entries` as the threshold for the
    /// number of entries, or if it would release enough space.
    pub(super) fn is_worthwhile(&self, entries: u64, bytes: u64) -> bool {
        let counted = lock(&self.counted);
        let released_min = RELEASED_BYTES_MIN.max(counted.held / RELEASED_DIVISOR);
        let released = counted.held.saturating_sub(bytes);
        counted.is_due(entries) || released >= released_min
    }

    /// Records that a snapshot of the current data is about to be built. Deletes that happen during
    /// the build count towards the next snapshot.
    pub(super) fn snapshot_begins(&self) {
        let mut counted = lock(&self.counted);
        counted.recent = 0;
        counted.deleted = 0;
    }

    fn notify_if_due(&self, counted: &mut Counted) {
        if counted
            .awaited
            .is_some_and(|awaited| counted.is_due(awaited))
        {
            counted.awaited = None;
            self.due.notify_one();
        }
    }

    /// Records that the group has a new snapshot, and restarts the counts from zero. `bytes` is the
    /// size of the snapshot.
    pub(super) fn record_snapshot(&self, bytes: u64) {
        let mut counted = lock(&self.counted);
        counted.entries = 0;
        counted.bytes = 0;
        counted.snapshot_bytes = bytes;
        counted.held = bytes.saturating_add(counted.recent);
        counted.recent = 0;
    }

    /// Waits until the group should build a snapshot. Only one task may wait at a time.
    ///
    /// A snapshot is due when both of these conditions hold for the entries applied since the last
    /// snapshot:
    ///
    /// - Their number has reached `entries`, or their total size has reached [`LOG_BYTES`].
    /// - Their total size has reached the size of the last snapshot.
    ///
    /// It is also due when half of the data in the last snapshot and the log has been deleted.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn snapshot_due(&self, entries: u64) {
        loop {
            let is_due = self.check_due(entries);
            if is_due {
                return;
            }
            self.due.notified().await;
        }
    }

    /// Returns whether a snapshot is due. If not, arranges for `due` to be notified when it is.
    fn check_due(&self, entries: u64) -> bool {
        let mut counted = lock(&self.counted);
        let is_due = counted.is_due(entries);
        counted.awaited = if is_due { None } else { Some(entries) };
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

        growth.record_snapshot(10_000);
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
        growth.record_snapshot(2 * LOG_BYTES);
        growth.applied(1, LOG_BYTES as usize);
        assert!(!is_due(&growth), "the last snapshot was larger");
    }

    #[test]
    fn deleting_half_of_the_data_makes_a_snapshot_due() {
        let growth = Growth::new(0);
        growth.opened(6 * DELETED_BYTES_MIN, 2 * DELETED_BYTES_MIN);
        growth.deleted(4 * DELETED_BYTES_MIN - 1);
        assert!(!is_due(&growth));
        growth.deleted(1);
        assert!(is_due(&growth));

        growth.snapshot_begins();
        growth.deleted(2 * DELETED_BYTES_MIN);
        growth.record_snapshot(4 * DELETED_BYTES_MIN);
        assert!(is_due(&growth), "deletes during a build still count");
        growth.snapshot_begins();
        growth.record_snapshot(2);
        growth.deleted(DELETED_BYTES_MIN - 1);
        assert!(!is_due(&growth));
    }

    #[test]
    fn on_a_full_disk_a_snapshot_must_release_space() {
        let growth = Growth::new(0);
        growth.opened(0, 32 * RELEASED_BYTES_MIN);
        assert!(!growth.is_worthwhile(100, 30 * RELEASED_BYTES_MIN + 1));
        assert!(growth.is_worthwhile(100, 30 * RELEASED_BYTES_MIN));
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
        growth.record_snapshot(0);
        // No stale notification remains.
        assert!(!is_due(&growth));
    }
}
