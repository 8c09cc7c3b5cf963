//! A group's log as openraft sees it, with a cache of its newest entries.
//!
//! openraft may read an entry as soon as `append` returns, before the entry is written, so the
//! cache briefly holds the only copy. Written entries stay cached while there is room, so that
//! replication rarely reads the disk.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use super::written::Written;
use crate::log_store::format::{Kind, Record};
use crate::log_store::limits::CACHED_ENTRY_OVERHEAD;

#[derive(Debug)]
struct Held {
    index: u64,
    entry: Bytes,
    /// The sequence number of the append that added the entry.
    append: u64,
}

impl Held {
    /// Returns the memory that the entry takes, in bytes.
    const fn cost(&self) -> usize {
        self.entry.len() + CACHED_ENTRY_OVERHEAD
    }
}

/// The bounds of a log, and its cached newest entries.
#[derive(Debug, Default)]
pub(crate) struct Tail {
    /// The indexes of the entries in the log.
    pub(crate) range: Range<u64>,
    pub(crate) purged: Option<Record>,
    pub(crate) committed: Option<Record>,
    /// The cached entries. They are always the newest entries in `range`.
    held: VecDeque<Held>,
    /// The sequence number of the last append that has been written.
    written: u64,
}

impl Tail {
    /// Creates the in-memory state of a log that was just recovered from disk. The cache starts
    /// empty.
    pub(crate) fn of(written: &Written) -> Self {
        let after_purged = written.purged.as_ref().map_or(0, |purged| purged.index + 1);
        let range = match written.places.ends() {
            Some((first, last)) => first..last + 1,
            None => after_purged..after_purged,
        };
        Self {
            range,
            purged: written.purged.clone(),
            committed: written.committed.clone(),
            ..Self::default()
        }
    }

    /// Returns the index that the next entry must have, or `None` if the log is new and any index
    /// is allowed.
    pub(crate) fn next(&self) -> Option<u64> {
        let is_new = self.range.is_empty() && self.purged.is_none();
        if is_new { None } else { Some(self.range.end) }
    }

    /// Updates the log's bounds and cache for a record that is being queued for writing.
    ///
    /// `append` is the sequence number of the append that the record belongs to. `total_bytes` is
    /// the total size of the cached entries of all groups, and is updated too.
    pub(crate) fn apply(&mut self, record: &Record, append: u64, total_bytes: &AtomicUsize) {
        let index = record.index;
        let range = &mut self.range;
        match record.kind {
            Kind::Mark | Kind::Vote => return,
            Kind::Committed => {
                self.committed = Some(record.clone());
                return;
            }
            Kind::Entry => {
                debug_assert!(
                    self.held.back().is_none_or(|last| last.index + 1 == index),
                    "cached entries have consecutive indexes"
                );
                if range.is_empty() {
                    range.start = index;
                }
                range.end = index + 1;
                let cached = Held {
                    index,
                    entry: record.body.clone(),
                    append,
                };
                total_bytes.fetch_add(cached.cost(), Ordering::Relaxed);
                self.held.push_back(cached);
                return;
            }
            Kind::Truncate => {
                let first_removed = index.max(range.start);
                range.end = range.end.min(first_removed);
            }
            Kind::Purge => {
                range.start = range.start.max(index + 1);
                range.end = range.end.max(range.start);
                let is_newer = match &self.purged {
                    Some(former) => former.index < index,
                    None => true,
                };
                if is_newer {
                    self.purged = Some(record.clone());
                }
            }
            Kind::Delete => {
                *range = 0..0;
                self.purged = None;
                self.committed = None;
            }
        }

        self.held.retain(|cached| {
            let stays = self.range.contains(&cached.index);
            if !stays {
                total_bytes.fetch_sub(cached.cost(), Ordering::Relaxed);
            }
            stays
        });
        self.shrink();
    }

    /// Frees the slots of a cache that used to be much longer.
    fn shrink(&mut self) {
        if self.held.capacity() > 4 * self.held.len() {
            self.held.shrink_to(2 * self.held.len());
        }
    }

    /// Returns the entry at `index`, if it is cached.
    pub(crate) fn get(&self, index: u64) -> Option<&Bytes> {
        let slot = index.checked_sub(self.held.front()?.index)?;
        let held = self.held.get(usize::try_from(slot).ok()?)?;
        Some(&held.entry)
    }

    /// Records that the append with the sequence number `append`, and all earlier appends, have
    /// been written to disk.
    pub(crate) fn written(&mut self, append: u64) {
        self.written = self.written.max(append);
    }

    /// Returns the sequence number of the append that added the oldest cached entry. Returns `None`
    /// if the cache is empty, or if that entry is not written yet and so cannot be evicted.
    pub(crate) fn oldest(&self) -> Option<u64> {
        let append = self.held.front()?.append;
        if append > self.written {
            return None;
        }
        Some(append)
    }

    /// Evicts this group's oldest cached entries until the cache size of all groups, `total_bytes`,
    /// is at most `limit`. Entries that are not written yet are never evicted.
    pub(crate) fn evict(&mut self, total_bytes: &AtomicUsize, limit: usize) {
        while total_bytes.load(Ordering::Relaxed) > limit
            && self.oldest().is_some()
            && let Some(evicted) = self.held.pop_front()
        {
            total_bytes.fetch_sub(evicted.cost(), Ordering::Relaxed);
        }
        self.shrink();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The memory of each entry in these tests.
    const COST: usize = 10 + CACHED_ENTRY_OVERHEAD;

    /// A log and its count of cached bytes.
    #[derive(Default)]
    struct Log(Tail, AtomicUsize);

    impl Log {
        /// Appends `count` entries of 10 bytes, each filled with its position in the append.
        fn append(&mut self, first: u64, count: u8, append: u64) {
            let bodies = (0..count).map(|number| vec![number; 10]);
            for (index, body) in (first..).zip(bodies) {
                let entry = Record::new(Kind::Entry, 1.into(), index, body.into());
                self.0.apply(&entry, append, &self.1);
            }
        }

        /// Applies a record, and returns the number of bytes cached afterwards.
        fn follow(&mut self, kind: Kind, index: u64) -> usize {
            let record = Record::new(kind, 1.into(), index, Bytes::new());
            self.0.apply(&record, 0, &self.1);
            self.1.load(Ordering::Relaxed)
        }

        /// Tries to evict `bytes`, and returns the number of bytes evicted.
        fn evict(&mut self, bytes: usize) -> usize {
            let held = self.1.load(Ordering::Relaxed);
            self.0.evict(&self.1, held.saturating_sub(bytes));
            held - self.1.load(Ordering::Relaxed)
        }
    }

    #[test]
    fn entries_are_held_until_they_are_written_and_room_is_needed() {
        let mut log = Log::default();
        assert_eq!(log.0.next(), None);
        log.append(5, 3, 1);
        log.append(8, 2, 2);
        assert_eq!((log.0.range.clone(), log.0.next()), (5..10, Some(10)));
        assert_eq!(log.evict(1), 0);
        log.0.written(1);
        assert_eq!(log.0.oldest(), Some(1));
        // Evicting one byte more than an entry's size removes two entries.
        assert_eq!(log.evict(COST + 1), 2 * COST);
        assert_eq!(log.0.get(6), None);
        assert_eq!(log.0.get(7).unwrap()[0], 2);
        assert_eq!(log.evict(9 * COST), COST);
        assert_eq!(log.0.oldest(), None);
        assert_eq!(log.0.get(9).unwrap()[0], 1);
        assert_eq!(log.0.get(10), None);
    }

    #[test]
    fn emptied_cache_frees_its_slots() {
        let mut log = Log::default();
        log.append(0, 200, 1);
        log.0.written(1);
        assert_eq!(log.evict(usize::MAX), 200 * COST);
        assert_eq!(log.0.held.capacity(), 0);
    }

    #[test]
    fn truncated_and_purged_entries_leave_the_cache() {
        let mut log = Log::default();
        log.append(0, 10, 1);
        assert_eq!(log.follow(Kind::Truncate, 8), 8 * COST);
        assert_eq!(log.follow(Kind::Truncate, 9), 8 * COST);
        assert_eq!(log.follow(Kind::Purge, 2), 5 * COST);
        assert_eq!(log.follow(Kind::Purge, 1), 5 * COST);
        assert_eq!(log.0.range, 3..8);
        assert_eq!(log.follow(Kind::Truncate, 0), 0);
        assert_eq!((log.0.range.clone(), log.0.next()), (3..3, Some(3)));
        // A snapshot extends beyond the end of the log.
        assert_eq!(log.follow(Kind::Purge, 20), 0);
        assert_eq!((log.0.range.clone(), log.0.next()), (21..21, Some(21)));
        log.append(21, 1, 2);
        assert_eq!(log.0.range, 21..22);
        assert_eq!(log.0.get(21).unwrap()[0], 0);
        assert_eq!(log.follow(Kind::Delete, 0), 0);
        assert_eq!((log.0.range.clone(), log.0.next()), (0..0, None));
    }
}
