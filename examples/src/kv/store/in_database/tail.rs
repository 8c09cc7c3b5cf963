//! Keeps the newest entries of a group's log in memory, and tracks where the log starts and ends.
//!
//! openraft may read an entry as soon as `append` returns, long before the entry is durable. Until
//! then, the entry exists only in this buffer. Durable entries stay in the buffer for a while, so
//! that replication and the state machine rarely have to read from disk. Each method holds a single
//! lock while it runs, so its result is consistent.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;

use super::super::limits::TAIL_BYTES;
use crate::kv::lock::lock;
use crate::kv::types::{Entry, LogId};

#[derive(Debug)]
struct Held {
    entry: Entry,
    bytes: usize,
    /// The sequence number of the append operation that added this entry. The entry can be evicted
    /// from memory once that operation is durable.
    mark: u64,
}

#[derive(Debug, Default)]
struct Ends {
    held: BTreeMap<u64, Held>,
    bytes: usize,
    last: Option<LogId>,
    purged: Option<LogId>,
    next_mark: u64,
    /// The sequence number of the first append operation that is not durable yet. All earlier
    /// appends are durable.
    durable: u64,
    truncations: u64,
}

/// An in-memory buffer of a group's newest log entries. It also tracks where the log starts and
/// ends.
#[derive(Debug)]
pub(in crate::kv::store) struct Tail {
    ends: Mutex<Ends>,
}

/// A range of the log, split into the part on disk and the part in memory.
#[derive(Debug, Default)]
pub(in crate::kv::store) struct Found {
    /// The indexes that must be read from disk.
    pub(in crate::kv::store) disk: Range<u64>,
    /// The requested entries that are in memory, each with its encoded length. They follow the
    /// entries on disk.
    pub(in crate::kv::store) held: Vec<(Entry, usize)>,
    /// The number of times that the log had been truncated when this lookup was made. See
    /// [`Tail::truncations`].
    pub(in crate::kv::store) truncations: u64,
}

impl Found {
    pub(in crate::kv::store) const fn needs_disk(&self) -> bool {
        self.disk.start < self.disk.end
    }
}

impl Tail {
    /// Creates an empty buffer for a newly opened log, whose entries are all on disk.
    pub(in crate::kv::store) fn new(last: Option<LogId>, purged: Option<LogId>) -> Self {
        let last = last.max(purged);
        Self {
            ends: Mutex::new(Ends {
                last,
                purged,
                ..Ends::default()
            }),
        }
    }

    /// Adds newly appended entries, each with its encoded length, to the buffer. Returns the
    /// sequence number of this append, to be passed to [`Tail::durable`] later.
    pub(in crate::kv::store) fn push(&self, entries: Vec<(Entry, usize)>) -> u64 {
        let mut ends = lock(&self.ends);
        let mark = ends.next_mark;
        ends.next_mark += 1;
        for (entry, bytes) in entries {
            ends.last = Some(entry.log_id);
            let index = entry.log_id.index;
            ends.bytes += bytes;
            if let Some(old) = ends.held.insert(index, Held { entry, bytes, mark }) {
                ends.bytes -= old.bytes;
            }
        }
        mark
    }

    /// Records that all appends with a sequence number up to and including `mark` are durable. Then
    /// evicts the oldest durable entries while the buffer is over its size limit.
    pub(in crate::kv::store) fn durable(&self, mark: u64) {
        let mut ends = lock(&self.ends);
        debug_assert!(mark < ends.next_mark, "the mark must come from `push`");
        let durable = ends.durable.max(mark + 1);
        ends.durable = durable;
        while ends.bytes > TAIL_BYTES {
            let Some(first) = ends.held.first_entry() else {
                break;
            };
            if first.get().mark >= durable {
                break;
            }
            let gone = first.remove().bytes;
            ends.bytes -= gone;
        }
    }

    /// Removes the entries after the log ID `last`, or all entries if `last` is `None`. If the log
    /// ends before `last`, it is unchanged.
    pub(in crate::kv::store) fn truncate(&self, last: Option<LogId>) {
        let mut ends = lock(&self.ends);
        ends.truncations += 1;
        let from = last.map_or(0, |last| last.index + 1);
        let gone = ends.held.split_off(&from);
        ends.bytes -= gone.values().map(|held| held.bytes).sum::<usize>();
        let new_last_index = last.map(|last| last.index);
        let old_last_index = ends.last.map(|last| last.index);
        if new_last_index < old_last_index {
            ends.last = last.max(ends.purged);
        }
    }

    /// Removes the entries up to and including `upto`.
    pub(in crate::kv::store) fn purge(&self, upto: LogId) {
        let mut ends = lock(&self.ends);
        let kept = ends.held.split_off(&(upto.index + 1));
        ends.held = kept;
        ends.bytes = ends.held.values().map(|held| held.bytes).sum();
        ends.purged = ends.purged.max(Some(upto));
        ends.last = ends.last.max(Some(upto));
    }

    /// Returns the log IDs of the last purged entry and the last entry.
    pub(in crate::kv::store) fn ends(&self) -> (Option<LogId>, Option<LogId>) {
        let ends = lock(&self.ends);
        (ends.purged, ends.last)
    }

    /// Returns the number of times that the log has been truncated since it was opened.
    ///
    /// Readers use this count to detect a concurrent truncation. A reader first calls
    /// [`Tail::find`] to learn which entries are on disk, and then opens a read transaction. If the
    /// count has not changed in between, the transaction sees all of those entries.
    pub(in crate::kv::store) fn truncations(&self) -> u64 {
        lock(&self.ends).truncations
    }

    /// Looks up the log entries whose indexes are in `start..end`.
    ///
    /// Returns the range of indexes that must be read from disk, and the entries that are in
    /// memory. The in-memory entries total at most `limit` bytes, except that the first is always
    /// included.
    pub(in crate::kv::store) fn find(&self, start: u64, end: u64, limit: usize) -> Found {
        let ends = lock(&self.ends);
        let log_start = ends.purged.map_or(0, |purged| purged.index + 1);
        let log_end = ends.last.map_or(0, |last| last.index + 1);
        let start = start.max(log_start);
        let end = end.min(log_end);
        if start >= end {
            return Found::default();
        }
        let first_held = ends.held.keys().next().copied().unwrap_or(u64::MAX);
        let disk = start..end.min(first_held);
        let mut held = Vec::new();
        let mut bytes = 0_usize;
        for (_index, cached) in ends.held.range(start..end) {
            bytes = bytes.saturating_add(cached.bytes);
            if bytes > limit && !held.is_empty() {
                break;
            }
            held.push((cached.entry.clone(), cached.bytes));
        }
        Found {
            disk,
            held,
            truncations: ends.truncations,
        }
    }
}
