//! Writes the pending records of all groups in one batch, and keeps the in-memory index consistent
//! with the disk.
//!
//! This code runs on the writer thread, or is called directly by tests. It also compacts the
//! directory: when too much of the stored data is obsolete, or an [`erasure`] is due, each write
//! copies some live entries from the oldest segment to the newest. The copies come first in the batch,
//! because later records in the batch may remove those entries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quicraft_transport::GroupId;
use tokio::time::Instant;

use super::erasure;
use super::error::LogStoreError;
use super::format::{Kind, Record};
use super::index::{Place, Usage};
use super::journal::Journal;
use super::limits::{CARRY_BYTES, ERASURE_DELAY_MIN, SEGMENT_BYTES_MIN};
use super::options::LogStoreOptions;
use super::queue::{Done, Queued, entry_bytes};
use super::recover;
use super::segment::name;
use super::shared::{Group, Shared, lock};
use super::watermark::Watermark;
use crate::DiskWatch;
use crate::disk::Disk;

/// Once this many segments are no longer needed, a new segment is started early so that they can be
/// deleted.
///
/// The value must be more than one, because starting a new segment can leave the previous segment
/// unneeded in turn.
const IDLE_SEGMENTS: usize = 2;

/// The divisor of the segment size while the disk is low on space. Obsolete data is tolerated in
/// multiples of the segment size, so smaller segments release it.
const LOW_SPACE_DIVISOR: u64 = 16;

/// The number of segments that an erasure copies before it deletes any. The last one may be full.
const ERASURE_SEGMENTS: u64 = IDLE_SEGMENTS as u64 + 1;

/// The part of the store's state that only the writer thread uses.
#[derive(Debug)]
pub(super) struct Ledger {
    pub(super) shared: Arc<Shared>,
    pub(super) watch: DiskWatch,
    journal: Journal,
    watermark: Watermark,
    usage: Usage,
    /// The memory of all groups' maps from log index to location, in bytes.
    index_bytes: usize,
    size: metrics::Gauge,
    sync_seconds: metrics::Histogram,
    options: LogStoreOptions,
    /// The entries that still have to be copied before the oldest segment can be deleted.
    carry: Vec<(GroupId, u64)>,
    /// When to begin the next erasure, unless there is nothing to erase or one is in progress.
    erase_at: Option<Instant>,
    /// The groups that have cached entries that can be evicted. The key is the sequence number of
    /// the append that added the group's oldest cached entry.
    evictable: BTreeMap<u64, Arc<Group>>,
}

impl Ledger {
    /// Opens a directory for writing.
    pub(super) fn open(
        disk: &Arc<dyn Disk>,
        options: LogStoreOptions,
    ) -> Result<Self, LogStoreError> {
        let mut recovered = recover::read(&**disk)?;
        if options.must_exist && recovered.segments.is_empty() {
            let folder = disk.path("");
            return Err(LogStoreError::MissingLog { folder });
        }
        let journal = recovered.resume(disk, options.ahead_bytes())?;
        let mut ledger = Self {
            index_bytes: recovered
                .groups
                .values()
                .map(|written| written.places.memory())
                .sum(),
            shared: Arc::new(Shared::new(recovered.groups, recovered.segments)),
            watermark: Watermark::open(&**disk, journal.synced())?,
            watch: disk.watch(),
            journal,
            usage: recovered.usage,
            size: metrics::gauge!("quicraft_log_bytes"),
            sync_seconds: metrics::histogram!("quicraft_log_sync_seconds"),
            options,
            carry: Vec::new(),
            erase_at: None,
            evictable: BTreeMap::new(),
        };
        ledger.size.set(ledger.usage.total_bytes() as f64);
        ledger.choose_carry();
        ledger.plan_erasure();
        Ok(ledger)
    }

    /// Returns the time at which the writer must call [`Self::begin_erasure`], even if it is idle.
    pub(super) const fn erase_at(&self) -> Option<Instant> {
        self.erase_at
    }

    fn plan_erasure(&mut self) {
        // A pass starts up to two segments, each with the state of all groups.
        let fixed_bytes = 2 * u64::from(self.journal.current.header.opening_end);
        self.erase_at = self
            .usage
            .remains()
            .map(|remains| erasure::due_at(&remains, fixed_bytes, self.watch.lacks_bytes()));
    }

    /// Makes the next writes erase the removed entries, if that is due and the disk has room.
    pub(super) fn begin_erasure(&mut self) {
        if self.erase_at.is_none_or(|at| at > Instant::now()) {
            return;
        }
        self.erase_at = None;
        let Some(remains) = self.usage.remains() else {
            return;
        };
        let needed = remains
            .live_bytes
            .min(ERASURE_SEGMENTS * self.options.segment_bytes);
        if !erasure::has_room(needed, self.watch.level(), self.watch.lacks_bytes()) {
            self.erase_at = Some(Instant::now() + ERASURE_DELAY_MIN);
            return;
        }
        self.usage.erase(remains.end);
        if self.carry.is_empty() {
            self.choose_carry();
        }
    }

    /// Begins the next erasure now.
    #[cfg(test)]
    pub(super) fn hasten_erasure(&mut self) {
        self.erase_at = Some(Instant::now());
        self.begin_erasure();
    }

    /// Returns whether compaction still has entries to copy or segments to delete. If so, the
    /// writer should keep writing even when its queue is empty.
    pub(super) fn is_carrying(&self) -> bool {
        !self.carry.is_empty() || self.has_idle_segments()
    }

    /// Returns whether enough segments are no longer needed to start a new segment early.
    fn has_idle_segments(&self) -> bool {
        let current = self.current();
        if self.usage.idle(current) >= IDLE_SEGMENTS || self.usage.erasure_needs_segment(current) {
            return true;
        }
        // On a disk that is low on space, one segment's worth of bytes is enough.
        self.watch.lacks_bytes() && self.usage.idle_bytes(current) >= self.segment_bytes()
    }

    fn segment_bytes(&self) -> u64 {
        // Shrink the segments only if the disk lacks bytes. If it lacks inodes, more files would
        // make that worse.
        if self.watch.lacks_bytes() {
            (self.options.segment_bytes / LOW_SPACE_DIVISOR).max(SEGMENT_BYTES_MIN)
        } else {
            self.options.segment_bytes
        }
    }

    /// Writes all of `work`. No further write is allowed after an error, because the state of the
    /// disk is unknown.
    pub(super) fn write(&mut self, work: &[Queued]) -> Result<(), LogStoreError> {
        // A reader may have found a damaged entry.
        if let Some(error) = self.shared.failure.get() {
            return Err(error.clone());
        }
        let _operation = self.watch.begin("write the log");
        if self.journal.size() as u64 >= self.segment_bytes() || self.has_idle_segments() {
            self.roll()?;
        }

        let was_carrying = !self.carry.is_empty();
        let bytes = work.iter().map(|queued| entry_bytes(&queued.records)).sum();
        let carried = self.carry(CARRY_BYTES.max(bytes))?;
        let batch = || carried.iter().chain(work);

        let places: Vec<Place> = batch()
            .flat_map(|queued| &queued.records)
            .map(|record| self.journal.put(record))
            .collect();
        self.journal.write()?;
        if batch().any(Queued::is_durable) {
            let began = Instant::now();
            self.journal.sync()?;
            self.sync_seconds.record(began.elapsed());
            self.shared.syncs.fetch_add(1, Ordering::Relaxed);
        }

        self.usage.written(self.current(), self.journal.size());
        self.size.set(self.usage.total_bytes() as f64);
        let mut places = places.into_iter();
        for queued in batch() {
            self.apply(queued, &mut places);
        }
        debug_assert_eq!(places.len(), 0, "every written record is in the index");
        self.evict();

        // Check for compaction after a purge or a deletion, because it might be the last write, for
        // example if writes are refused for lack of space.
        let has_freed = batch()
            .flat_map(|queued| &queued.records)
            .any(|record| matches!(record.kind, Kind::Purge | Kind::Delete));
        if (was_carrying || has_freed) && self.carry.is_empty() {
            self.choose_carry();
        }
        self.plan_erasure();
        Ok(())
    }

    /// Writes the log's synced position to the watermark file, so that recovery can detect a log
    /// that has lost synced data at its end.
    pub(super) fn raise_watermark(&mut self) -> Result<(), LogStoreError> {
        let _operation = self.watch.begin("write the log's watermark");
        self.watermark.raise(self.journal.synced())
    }

    /// Syncs the last write and the watermark before the store closes.
    pub(super) fn finish(&mut self) -> Result<(), LogStoreError> {
        self.journal.sync()?;
        self.journal.mark()?;
        self.journal.sync()?;
        self.raise_watermark()?;
        self.watermark.sync()
    }

    /// Returns the number of the newest segment.
    fn current(&self) -> u32 {
        self.journal.current.header.number
    }

    fn apply(&mut self, queued: &Queued, places: &mut impl Iterator<Item = Place>) {
        let mut state = lock(&queued.group.state);
        self.index_bytes -= state.written.places.memory();
        for (record, place) in queued.records.iter().zip(places) {
            state.written.apply(record, place, &mut self.usage);
        }
        self.index_bytes += state.written.places.memory();

        state.tail.written(queued.append);
        if let Some(oldest) = state.tail.oldest()
            && state.evictable_as.is_none()
        {
            state.evictable_as = Some(oldest);
            self.evictable.insert(oldest, Arc::clone(&queued.group));
        }
        let evictable_as = state.evictable_as;
        drop(state);

        if queued
            .records
            .iter()
            .any(|record| record.kind == Kind::Delete)
        {
            lock(&self.shared.groups).remove(&queued.group.id);
            if let Some(key) = evictable_as {
                self.evictable.remove(&key);
            }
        }
    }

    /// Evicts the oldest written entries until the cache is within its limit.
    fn evict(&mut self) {
        let held = &self.shared.held;
        let cache_bytes = self.options.cache_bytes;
        // The index counts towards the limit and cannot be evicted. Count it for at most half of
        // the limit, so that a long log does not leave replication without a cache.
        let limit = cache_bytes - self.index_bytes.min(cache_bytes / 2);
        while held.load(Ordering::Relaxed) > limit
            && let Some((_, group)) = self.evictable.pop_first()
        {
            let mut state = lock(&group.state);
            state.tail.evict(held, limit);
            let oldest = state.tail.oldest();
            state.evictable_as = oldest;
            drop(state);
            if let Some(oldest) = oldest {
                self.evictable.insert(oldest, group);
            }
        }
    }

    /// Starts a new segment, and deletes the old ones that have no live entries.
    fn roll(&mut self) -> Result<(), LogStoreError> {
        let next = self.current().saturating_add(1);
        let oldest = self.usage.oldest(next);
        let mut state = Vec::new();
        for group in lock(&self.shared.groups).values() {
            state.extend(lock(&group.state).written.state().cloned());
        }
        self.journal.roll(oldest, &state)?;

        let mut segments = lock(&self.shared.segments);
        let kept = segments.split_off(&oldest);
        let obsolete = std::mem::replace(&mut *segments, kept);
        segments.insert(self.current(), Arc::clone(&self.journal.current));
        drop(segments);

        for (&number, segment) in &obsolete {
            if let Err(error) = self.journal.disk.remove(&name(number)) {
                // Deletion is retried the next time the directory is opened.
                tracing::warn!(
                    target: "quicraft::log_store",
                    file = %segment.path.display(), %error, "cannot delete an old segment"
                );
            }
        }
        self.usage.forget_before(oldest);
        self.choose_carry();
        Ok(())
    }

    /// Decides whether the oldest segment should be compacted, and if so, stores the list of its
    /// live entries in `self.carry`.
    fn choose_carry(&mut self) {
        self.carry.clear();
        let Some(number) = self.usage.to_carry(self.current(), self.segment_bytes()) else {
            return;
        };
        // Do not compact a shortened segment, because reading it would fail the store. As long as
        // the store runs, the node can still take a backup.
        let was_shortened = lock(&self.shared.segments)
            .get(&number)
            .is_some_and(|segment| segment.was_shortened());
        if was_shortened {
            return;
        }

        for (&id, group) in &*lock(&self.shared.groups) {
            let state = lock(&group.state);
            for index in state.written.places.in_segment(number) {
                self.carry.push((id, index));
            }
        }
    }

    /// Reads entries that need to be copied forward, until their total size reaches `bytes`.
    ///
    /// An unreadable entry fails the store. Otherwise neither its segment nor any later one could
    /// be deleted, and the disk would fill up.
    fn carry(&mut self, bytes: usize) -> Result<Vec<Queued>, LogStoreError> {
        let mut carried = Vec::new();
        let mut bytes_read = 0;
        while bytes_read < bytes
            && let Some((id, index)) = self.carry.pop()
        {
            // The group or the entry may have been removed since.
            let Some(group) = self.shared.group(id) else {
                continue;
            };
            let stored = group.stored(&lock(&group.state).written, &self.shared, index);
            let Ok(stored) = stored else {
                continue;
            };
            let record = Record::new(Kind::Entry, id, index, stored.load(id)?);
            bytes_read += record.size();
            carried.push(Queued {
                group,
                records: vec![record],
                append: Queued::NO_APPEND,
                done: Done::NONE,
                _permit: None,
            });
        }
        Ok(carried)
    }
}
