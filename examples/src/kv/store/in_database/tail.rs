//! The newest entries of a group's log, kept in memory, and the log's first and last positions.
//!
//! openraft may read an entry as soon as `append` returns, long before it is durable. Until then
//! the entry exists only here. Entries are kept a while longer, so that replication and applying
//! rarely read the disk. Each method takes a single lock, so its result is consistent.

use std::collections::BTreeMap;
use std::sync::Mutex;

use super::super::limits::TAIL_BYTES;
use crate::kv::lock::lock;
use crate::kv::types::{Entry, LogId};

#[derive(Debug)]
struct Held {
    entry: Entry,
    bytes: usize,
    /// The sequence number of the append that added the entry. The entry can be evicted once that
    /// append is durable.
    mark: u64,
}

#[derive(Debug, Default)]
struct Ends {
    held: BTreeMap<u64, Held>,
    bytes: usize,
    last: Option<LogId>,
    purged: Option<LogId>,
    next_mark: u64,
    /// All appends with a mark below this value are durable.
    durable: u64,
    truncations: u64,
}

/// A group's newest entries and the bounds of its log.
#[derive(Debug)]
pub(in crate::kv::store) struct Tail {
    ends: Mutex<Ends>,
}

/// A range of the log, split into the part on disk and the part in memory.
#[derive(Debug, Default)]
pub(in crate::kv::store) struct Found {
    /// The part of the range that is only on disk. Empty if `start >= end`.
    pub(in crate::kv::store) disk: (u64, u64),
    /// The in-memory entries that follow, each with its encoded length.
    pub(in crate::kv::store) held: Vec<(Entry, usize)>,
    /// The truncation count at the time of the lookup. See [`Tail::truncations`].
    pub(in crate::kv::store) truncations: u64,
}

impl Found {
    pub(in crate::kv::store) const fn needs_disk(&self) -> bool {
        self.disk.0 < self.disk.1
    }
}

impl Tail {
    /// Creates the tail of a newly opened log, whose entries are all on disk.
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

    /// Adds entries, each with its encoded length, and returns the mark that identifies this
    /// append.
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

    /// Records that all appends up to and including `mark` are durable, and evicts entries over the
    /// size limit.
    pub(in crate::kv::store) fn durable(&self, mark: u64) {
        let mut ends = lock(&self.ends);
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

    /// Removes the entries after `last`, or all entries if it is `None`. A shorter log is
    /// unchanged.
    pub(in crate::kv::store) fn truncate(&self, last: Option<LogId>) {
        let mut ends = lock(&self.ends);
        ends.truncations += 1;
        let from = last.map_or(0, |last| last.index + 1);
        let gone = ends.held.split_off(&from);
        ends.bytes -= gone.values().map(|held| held.bytes).sum::<usize>();
        if last.map(|last| last.index) < ends.last.map(|last| last.index) {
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

    /// Returns the number of truncations since the log was opened. As long as it is unchanged, any
    /// entry that [`Tail::find`] reported as on disk is visible to read transactions opened later.
    pub(in crate::kv::store) fn truncations(&self) -> u64 {
        lock(&self.ends).truncations
    }

    /// Looks up the part of `start..end` that the log contains. Returns in-memory entries up to
    /// `limit` bytes, but always includes the first.
    pub(in crate::kv::store) fn find(&self, start: u64, end: u64, limit: usize) -> Found {
        let ends = lock(&self.ends);
        let start = start.max(ends.purged.map_or(0, |purged| purged.index + 1));
        let end = end.min(ends.last.map_or(0, |last| last.index + 1));
        if start >= end {
            return Found::default();
        }
        let first_held = ends.held.keys().next().copied().unwrap_or(u64::MAX);
        let disk = (start, end.min(first_held));
        let mut held = Vec::new();
        let mut bytes = 0_usize;
        for one in ends.held.range(start..end).map(|(_, held)| held) {
            bytes = bytes.saturating_add(one.bytes);
            if bytes > limit && !held.is_empty() {
                break;
            }
            held.push((one.entry.clone(), one.bytes));
        }
        Found {
            disk,
            held,
            truncations: ends.truncations,
        }
    }
}
