//! Maps the log indexes of one group to locations on disk, using 12 bytes of memory per entry.

use std::collections::VecDeque;
use std::ops::Range;

/// A full map grows by its length divided by this value, plus [`GROWTH_MIN`] slots.
const GROWTH_DIVISOR: usize = 8;
const GROWTH_MIN: usize = 4;

/// The location of a record on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Place {
    /// The segment number.
    pub(crate) segment: u32,
    /// The record's offset in the segment.
    pub(crate) offset: u32,
    /// The record's size in bytes, including its header. A size of 0 means that there is no record.
    pub(crate) size: u32,
}

impl Place {
    fn exists(&self) -> bool {
        self.size != 0
    }
}

/// A map from log index to disk location.
///
/// The map may have gaps during recovery, because compaction stores copies of old entries after
/// newer entries. The size of a gap is bounded: the entries on both sides of it were once in the
/// log at the same time, so the gap is no longer than the log was then.
#[derive(Debug, Default)]
pub(crate) struct Places {
    /// The log index of the first slot.
    first: u64,
    places: VecDeque<Place>,
    /// The total size of all records.
    bytes: u64,
}

impl Places {
    /// Returns the number of slots before the slot for `index`.
    fn before(&self, index: u64) -> usize {
        usize::try_from(index.saturating_sub(self.first))
            .unwrap_or(usize::MAX)
            .min(self.places.len())
    }

    /// Sets the location of the entry at `index`, and returns its previous location.
    pub(crate) fn insert(&mut self, index: u64, place: Place) -> Option<Place> {
        if self.places.is_empty() {
            self.first = index;
        }
        while index < self.first {
            self.places.push_front(Place::default());
            self.first -= 1;
        }
        while index - self.first >= self.places.len() as u64 {
            // Doubling would leave up to half of a large map unused.
            if self.places.len() == self.places.capacity() {
                let growth = self.places.len() / GROWTH_DIVISOR + GROWTH_MIN;
                self.places.reserve_exact(growth);
            }
            self.places.push_back(Place::default());
        }

        let slot = self.before(index);
        let old = std::mem::replace(&mut self.places[slot], place);
        self.bytes = self.bytes + u64::from(place.size) - u64::from(old.size);
        if old.exists() { Some(old) } else { None }
    }

    pub(crate) fn get(&self, index: u64) -> Option<Place> {
        let slot = usize::try_from(index.checked_sub(self.first)?).ok()?;
        self.places.get(slot).copied().filter(Place::exists)
    }

    /// Returns the total size in bytes of the records of the entries in `indexes`.
    pub(crate) fn bytes(&self, indexes: Range<u64>) -> u64 {
        let start = self.before(indexes.start);
        let end = self.before(indexes.end).max(start);
        let length = self.places.len();
        // Sum the range or its complement, whichever is shorter. A log can have millions of
        // entries, and callers ask for either few or most of them.
        if end - start <= length / 2 {
            self.sum(start..end)
        } else {
            self.bytes - self.sum(0..start) - self.sum(end..length)
        }
    }

    fn sum(&self, slots: Range<usize>) -> u64 {
        self.places
            .range(slots)
            .map(|place| u64::from(place.size))
            .sum()
    }

    /// Returns the memory that the map takes, in bytes.
    pub(crate) fn memory(&self) -> usize {
        self.places.capacity() * size_of::<Place>()
    }

    /// Returns the first and the last log index in the map, or `None` if the map is empty.
    pub(crate) fn ends(&self) -> Option<(u64, u64)> {
        let first = self.places.iter().position(Place::exists)?;
        let last = self.places.iter().rposition(Place::exists)?;
        Some((self.first + first as u64, self.first + last as u64))
    }

    /// Removes the entries in `indexes`, and returns their locations. The range must be at the
    /// start or the end of the log.
    pub(crate) fn remove(&mut self, indexes: Range<u64>) -> Vec<Place> {
        debug_assert!(
            indexes.start == 0 || indexes.end == u64::MAX,
            "removing from the middle would shift later entries"
        );

        let start = self.before(indexes.start);
        let end = self.before(indexes.end);
        self.bytes -= self.sum(start..end);
        let removed = self
            .places
            .drain(start..end)
            .filter(Place::exists)
            .collect();
        if start == 0 {
            self.first += end as u64;
        }
        // Release the memory of a log that used to be long.
        self.places.shrink_to(2 * self.places.len());
        removed
    }

    /// Returns the indexes of the entries that are stored in `segment`.
    pub(crate) fn in_segment(&self, segment: u32) -> impl Iterator<Item = u64> {
        (self.first..)
            .zip(&self.places)
            .filter(move |(_, place)| place.segment == segment && place.exists())
            .map(|(index, _)| index)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum Step {
        Insert(u64),
        RemoveFrom(u64),
        RemoveUpto(u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        let index = || 0..300_u64;
        prop_oneof![
            8 => index().prop_map(Step::Insert),
            1 => index().prop_map(Step::RemoveFrom),
            1 => index().prop_map(Step::RemoveUpto),
        ]
    }

    #[test]
    fn growing_map_needs_little_more_than_12_bytes_per_entry() {
        let mut places = Places::default();
        for index in 0..10_000 {
            places.insert(index, Place::default());
        }
        assert!((120_000..140_000).contains(&places.memory()));
    }

    proptest! {
        /// `Places` behaves like a `BTreeMap`.
        #[test]
        fn places_are_kept_by_index(steps in prop::collection::vec(step(), 0..200)) {
            let mut places = Places::default();
            let mut map = BTreeMap::new();
            for (offset, step) in (0..).zip(steps) {
                let place = Place { segment: offset % 3, offset, size: 1 };
                let mut gone = Vec::new();
                let expected: Vec<Place> = match step {
                    Step::Insert(index) => {
                        gone.extend(places.insert(index, place));
                        map.insert(index, place).into_iter().collect()
                    }
                    Step::RemoveFrom(from) => {
                        gone.extend(places.remove(from..u64::MAX));
                        map.split_off(&from).into_values().collect()
                    }
                    Step::RemoveUpto(upto) => {
                        gone.extend(places.remove(0..upto + 1));
                        let kept = map.split_off(&(upto + 1));
                        std::mem::replace(&mut map, kept).into_values().collect()
                    }
                };
                gone.sort_by_key(|place| place.offset);
                let mut expected = expected;
                expected.sort_by_key(|place| place.offset);
                prop_assert_eq!(gone, expected);
            }
            let ends = map.keys().next().copied().zip(map.keys().next_back().copied());
            prop_assert_eq!(places.ends(), ends);
            for index in 0..301 {
                prop_assert_eq!(places.get(index), map.get(&index).copied());
            }
            for range in [100..200, 20..280] {
                prop_assert_eq!(places.bytes(range.clone()), map.range(range).count() as u64);
            }
            let there = map.iter().filter(|(_, place)| place.segment == 1);
            let there: Vec<_> = there.map(|(&index, _)| index).collect();
            prop_assert_eq!(places.in_segment(1).collect::<Vec<_>>(), there);
        }
    }
}
