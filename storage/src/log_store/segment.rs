//! One segment file of the log: its name, and how entries are read from it.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use quicraft_transport::GroupId;

use super::error::LogStoreError;
use super::format::{Damage, Header, Kind, Record, to_usize};
use super::index::Place;
use crate::disk::DiskFile;

/// An open segment. It stays readable after its file is deleted.
pub(super) struct Segment {
    pub(super) header: Header,
    pub(super) path: PathBuf,
    pub(super) file: Arc<dyn DiskFile>,
}

impl fmt::Debug for Segment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(f)
    }
}

/// Returns the final file name of the segment with the given number. The file has a temporary name
/// while it is being created.
pub(super) fn name(number: u32) -> String {
    format!("{number:010}.log")
}

/// Returns the segment number in `file`, or `None` if it is not a segment's file name.
pub(super) fn number_of(file: &str) -> Option<u32> {
    let number = file.strip_suffix(".log")?.parse().ok()?;
    (name(number) == file).then_some(number)
}

impl Segment {
    /// Reads and verifies the entry at `place`.
    pub(super) fn entry(
        &self,
        group: GroupId,
        index: u64,
        place: Place,
    ) -> Result<Bytes, LogStoreError> {
        let mut bytes = vec![0; to_usize(place.size)];
        let read = self.file.read(place.offset.into(), &mut bytes);
        read.map_err(LogStoreError::io("read", &self.path))?;
        match Record::read(&bytes.into(), self.header.salt, place.offset) {
            Ok((record, _))
                if (record.kind, record.group, record.index) == (Kind::Entry, group, index) =>
            {
                Ok(record.body)
            }
            _ => Err(self.damaged(Damage {
                offset: place.offset,
                group: Some(group),
            })),
        }
    }

    pub(super) fn damaged(&self, damage: Damage) -> LogStoreError {
        LogStoreError::Damaged {
            path: self.path.clone(),
            offset: damage.offset.into(),
            group: damage.group,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_segment_names_are_recognized() {
        assert_eq!(name(12), "0000000012.log");
        assert_eq!(number_of("0000000012.log"), Some(12));
        assert_eq!(number_of(&name(u32::MAX)), Some(u32::MAX));
        for other in [
            "12.log",
            "0000000012.new",
            "lock",
            "+000000012.log",
            "9999999999.log",
        ] {
            assert_eq!(number_of(other), None, "{other}");
        }
    }
}
