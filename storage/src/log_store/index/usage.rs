//! Tracks how many bytes of each segment are still needed, to decide which segments can be deleted.
//!
//! Segments are deleted strictly oldest first. A record that removes entries must stay on disk for
//! as long as those entries do, or recovery would bring the entries back.

use std::collections::BTreeMap;

use tokio::time::Instant;

use super::places::Place;

/// The extra disk space, in segments, that is tolerated before compaction starts. It is added to
/// twice the size of all live entries.
///
/// With a smaller value, an idle store would copy its entries for little gain.
const SPARE_SEGMENTS: u64 = 2;

/// The byte counts of one segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Bytes {
    /// The size of all records in the segment, excluding the group state that every segment starts
    /// with.
    written: u64,
    /// The size of the entries that are still live.
    live: u64,
    /// When the first of the segment's entries was removed from its log.
    removed_at: Option<Instant>,
}

/// The oldest segments, up to the last one that holds a removed entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Remains {
    /// When the first of those entries was removed.
    pub(crate) since: Instant,
    /// The number after that of the last segment.
    pub(crate) end: u32,
    pub(crate) live_bytes: u64,
    pub(crate) obsolete_bytes: u64,
}

/// The byte counts of all segments.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    segments: BTreeMap<u32, Bytes>,
    /// The segments before this one are [being erased](Self::erase).
    erase_before: u32,
}

impl Usage {
    /// Records that `segment` holds `bytes` bytes of records.
    pub(crate) fn written(&mut self, segment: u32, bytes: usize) {
        self.segments.entry(segment).or_default().written = bytes as u64;
    }

    /// Records a live entry at `place`.
    pub(crate) fn add(&mut self, place: Place) {
        self.segments.entry(place.segment).or_default().live += u64::from(place.size);
    }

    /// Records that the entry at `place` has been copied to a later place. Segments are deleted
    /// oldest first, so the original never outlasts the copy.
    pub(crate) fn moved(&mut self, place: Place) {
        if let Some(bytes) = self.segments.get_mut(&place.segment) {
            bytes.live = bytes.live.saturating_sub(u64::from(place.size));
        }
    }

    /// Records that the entries at `places` were removed from their log.
    pub(crate) fn remove(&mut self, places: impl IntoIterator<Item = Place>) {
        for place in places {
            if let Some(bytes) = self.segments.get_mut(&place.segment) {
                bytes.live = bytes.live.saturating_sub(u64::from(place.size));
                bytes.removed_at.get_or_insert_with(Instant::now);
            }
        }
    }

    /// Returns the size in bytes of the records in all segments.
    pub(crate) fn total_bytes(&self) -> u64 {
        self.segments.values().map(|bytes| bytes.written).sum()
    }

    /// Returns the number of the oldest segment that is still needed. The segment `current`, which
    /// is being written, is always needed.
    pub(crate) fn oldest(&self, current: u32) -> u32 {
        for (&segment, bytes) in self.segments.range(..current) {
            if bytes.live > 0 {
                return segment;
            }
        }
        current
    }

    /// Returns the number of segments that still exist but can be deleted.
    pub(crate) fn idle(&self, current: u32) -> usize {
        self.segments.range(..self.oldest(current)).count()
    }

    /// Returns the size in bytes of the segments that still exist but can be deleted.
    pub(crate) fn idle_bytes(&self, current: u32) -> u64 {
        self.segments
            .range(..self.oldest(current))
            .map(|(_, bytes)| bytes.written)
            .sum()
    }

    /// Returns the segments that must be deleted to erase all removed entries. Returns `None` if there
    /// are no such entries, or while other segments are being erased.
    pub(crate) fn remains(&self) -> Option<Remains> {
        if self.is_erasing() {
            return None;
        }
        let mut remains: Option<Remains> = None;
        let mut written = 0;
        let mut live = 0;
        for (&segment, bytes) in &self.segments {
            written += bytes.written;
            live += bytes.live;
            if let Some(removed_at) = bytes.removed_at {
                remains = Some(Remains {
                    since: remains.map_or(removed_at, |earlier| earlier.since.min(removed_at)),
                    end: segment.saturating_add(1),
                    live_bytes: live,
                    obsolete_bytes: written.saturating_sub(live),
                });
            }
        }
        remains
    }

    /// Makes the segments before `end` due for compaction, however little obsolete data they have.
    pub(crate) const fn erase(&mut self, end: u32) {
        self.erase_before = end;
    }

    fn is_erasing(&self) -> bool {
        self.segments.range(..self.erase_before).next().is_some()
    }

    /// Returns whether an erasure needs a new segment, because it includes the segment `current` or
    /// has copied all live entries.
    pub(crate) fn erasure_needs_segment(&self, current: u32) -> bool {
        self.is_erasing()
            && (current < self.erase_before || self.oldest(current) >= self.erase_before)
    }

    /// Forgets the segments before `oldest`, which have been deleted.
    pub(crate) fn forget_before(&mut self, oldest: u32) {
        debug_assert!(
            self.segments
                .range(..oldest)
                .all(|(_, bytes)| bytes.live == 0),
            "a deleted segment has no live entries"
        );
        self.segments = self.segments.split_off(&oldest);
    }

    /// Returns the number of the oldest needed segment if it should be compacted. Compaction copies
    /// the segment's live entries to the segment `current`, so that the old segment and any unused
    /// segments after it can be deleted.
    ///
    /// Compaction is due once the total size of the segments exceeds twice the size of the live
    /// entries plus [`SPARE_SEGMENTS`] segments. It is always due for a segment that is
    /// [being erased](Self::erase).
    pub(crate) fn to_carry(&self, current: u32, segment_bytes: u64) -> Option<u32> {
        let oldest = self.oldest(current);
        let mut written = 0;
        let mut live = 0;
        for (_, bytes) in self.segments.range(oldest..) {
            written += bytes.written;
            live += bytes.live;
        }

        let tolerated = 2 * live + SPARE_SEGMENTS * segment_bytes;
        if oldest < current && (written > tolerated || oldest < self.erase_before) {
            Some(oldest)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn place(segment: u32, size: u32) -> Place {
        Place {
            segment,
            offset: 0,
            size,
        }
    }

    #[test]
    fn empty_segments_are_released_oldest_first() {
        let mut usage = Usage::default();
        for segment in 1..=4 {
            usage.written(segment, 100);
            usage.add(place(segment, 50));
        }
        assert_eq!(usage.oldest(4), 1);
        usage.remove([place(2, 50)]);
        assert_eq!(usage.oldest(4), 1);
        usage.remove([place(1, 50)]);
        assert_eq!(usage.oldest(4), 3);
        usage.remove([place(3, 50)]);
        usage.remove([place(4, 50)]);
        assert_eq!((usage.oldest(4), usage.idle(4)), (4, 3));
        usage.forget_before(4);
        assert_eq!(usage.segments.len(), 1);
    }

    #[test]
    fn oldest_segment_is_compacted_when_over_half_is_garbage() {
        let mut usage = Usage::default();
        usage.written(1, 100);
        usage.add(place(1, 60));
        usage.written(2, 100);
        usage.written(3, 100);
        usage.written(4, 20);
        // The threshold is twice the 60 live bytes plus two segments.
        assert_eq!(usage.to_carry(4, 100), None);
        usage.written(4, 21);
        assert_eq!(usage.to_carry(4, 100), Some(1));
        assert_eq!(usage.to_carry(1, 100), None);
        usage.remove([place(1, 60)]);
        assert_eq!(usage.to_carry(4, 100), None);
    }
}
