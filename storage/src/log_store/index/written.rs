//! The state that results from applying one group's records in order. Writing and recovery share
//! this code, so both arrive at the same state.

use bytes::Bytes;

use super::places::{Place, Places};
use super::usage::Usage;
use crate::log_store::format::{Kind, Record};

/// The on-disk state of a group.
#[derive(Debug, Default)]
pub(crate) struct Written {
    pub(crate) places: Places,
    /// The last purge record. Like the `vote` and `committed` records, it is written again at the
    /// start of each segment.
    pub(crate) purged: Option<Record>,
    pub(crate) vote: Option<Record>,
    pub(crate) committed: Option<Record>,
}

impl Written {
    /// Applies one record that is stored at `place`.
    pub(crate) fn apply(&mut self, record: &Record, place: Place, usage: &mut Usage) {
        match record.kind {
            Kind::Mark => {}
            // Any entry that this one replaces was truncated earlier, or is the same entry.
            Kind::Entry => {
                usage.add(place);
                if let Some(replaced) = self.places.insert(record.index, place) {
                    usage.moved(replaced);
                }
            }
            Kind::Truncate => usage.remove(self.places.remove(record.index..u64::MAX)),
            Kind::Purge => {
                usage.remove(self.places.remove(0..record.index.saturating_add(1)));
                let is_newer = match &self.purged {
                    Some(former) => former.index < record.index,
                    None => true,
                };
                if is_newer {
                    self.purged = Some(deep_copy(record));
                }
            }
            Kind::Vote => self.vote = Some(deep_copy(record)),
            Kind::Committed => self.committed = Some(deep_copy(record)),
            Kind::Delete => {
                usage.remove(self.places.remove(0..u64::MAX));
                *self = Self::default();
            }
        }
    }

    /// Returns the group's latest purge, vote and commit records. Each segment starts with these
    /// records for all groups.
    pub(crate) fn state(&self) -> impl Iterator<Item = &Record> {
        [&self.purged, &self.vote, &self.committed]
            .into_iter()
            .flatten()
    }

    /// Returns whether nothing is stored for the group.
    pub(crate) fn is_empty(&self) -> bool {
        self.places.ends().is_none() && self.state().next().is_none()
    }

    /// Returns the first index of a gap in the log, or `None` if the log has no gap.
    pub(crate) fn hole(&self) -> Option<u64> {
        let (first, last) = self.places.ends()?;
        let start = match &self.purged {
            Some(purged) => purged.index + 1,
            None => first,
        };
        (start..last).find(|&index| self.places.get(index).is_none())
    }
}

/// Copies a record and its body, which may be a slice that would keep a whole segment in memory.
fn deep_copy(record: &Record) -> Record {
    let body = Bytes::copy_from_slice(&record.body);
    Record::new(record.kind, record.group, record.index, body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_that_lacks_an_entry_is_noticed() {
        let (mut log, mut usage) = (Written::default(), Usage::default());
        let mut hole_after = |kind, index| {
            let record = Record::new(kind, 1.into(), index, Bytes::new());
            let place = Place {
                segment: 1,
                offset: 0,
                size: 1,
            };
            log.apply(&record, place, &mut usage);
            log.hole()
        };
        assert_eq!(hole_after(Kind::Entry, 5), None);
        assert_eq!(hole_after(Kind::Entry, 8), Some(6));
        assert_eq!(hole_after(Kind::Entry, 6), Some(7));
        assert_eq!(hole_after(Kind::Entry, 7), None);
        // The entry after the last purged one must exist too.
        assert_eq!(hole_after(Kind::Purge, 6), None);
        assert_eq!(hole_after(Kind::Truncate, 7), None);
        assert_eq!(hole_after(Kind::Entry, 8), Some(7));
    }
}
