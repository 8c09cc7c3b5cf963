//! Recovers a directory: finds the live segments and replays their records.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quicraft_transport::GroupId;
use quicraft_transport::internal::large_buffer;

use super::error::LogStoreError;
use super::format::{Ended, HEADER_BYTES, Header, NoHeader, Position, scan, to_u32, to_usize};
use super::index::{Place, Usage, Written};
use super::journal::Journal;
use super::segment::{Segment, name, number_of};
use super::watermark::Watermark;
use crate::disk::Disk;

/// The state recovered from a directory.
#[derive(Debug, Default)]
pub(super) struct Recovered {
    pub(super) groups: BTreeMap<GroupId, Written>,
    pub(super) usage: Usage,
    pub(super) segments: BTreeMap<u32, Arc<Segment>>,
    /// The position at which the newest segment's records end.
    ended: Ended,
    /// The newest segment's records that may not have been synced.
    maybe_unsynced: Bytes,
}

fn names(disk: &dyn Disk) -> Result<Vec<String>, LogStoreError> {
    disk.names()
        .map_err(LogStoreError::io("list", disk.path("")))
}

/// Reads the directory without modifying it.
pub(super) fn read(disk: &dyn Disk) -> Result<Recovered, LogStoreError> {
    let mut recovered = Recovered::default();
    // Read the watermark first, because a store may be extending the log concurrently.
    let watermark = Watermark::read(disk)?;
    let last_listed = names(disk)?.iter().filter_map(|name| number_of(name)).max();
    let last_synced = watermark.map(|position| position.segment);
    let Some(last) = last_listed.max(last_synced) else {
        return Ok(recovered);
    };

    let newest = open(disk, last)?;
    let mut segments = Vec::new();
    for number in newest.header.oldest..last {
        segments.push(open(disk, number)?);
    }
    segments.push(newest);

    let mut segments = segments.into_iter().peekable();
    while let Some(segment) = segments.next() {
        let sealed = segments.peek().map(|next| next.header.previous_end);
        recovered.replay(segment, sealed, watermark)?;
    }

    recovered.groups.retain(|_, written| !written.is_empty());
    for (&group, written) in &recovered.groups {
        if let Some(index) = written.hole() {
            return Err(LogStoreError::Hole { group, index });
        }
    }
    Ok(recovered)
}

/// Opens a segment that must exist.
fn open(disk: &dyn Disk, number: u32) -> Result<Arc<Segment>, LogStoreError> {
    let name = name(number);
    let path = disk.path(&name);
    let file = match disk.open(&name) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(LogStoreError::MissingSegment { path });
        }
        Err(error) => return Err(LogStoreError::from_io("open", &path, error)),
    };

    // A file that is too short leaves the bytes zero, which is not a valid header.
    let mut bytes = [0; HEADER_BYTES];
    let size = file.size().map_err(LogStoreError::io("read", &path))?;
    if size >= HEADER_BYTES as u64 {
        file.read(0, &mut bytes)
            .map_err(LogStoreError::io("read", &path))?;
    }

    match Header::read(&bytes) {
        Ok(header) if header.number == number && (1..=number).contains(&header.oldest) => {
            Ok(Arc::new(Segment::new(header, path, file)))
        }
        Err(NoHeader::Newer(found)) => Err(LogStoreError::NewerFormat { path, found }),
        Ok(_) | Err(NoHeader::Damaged) => Err(LogStoreError::Damaged {
            path,
            offset: 0,
            group: None,
        }),
    }
}

/// Reads a segment into memory. `sealed` is its end offset, if a later segment exists.
fn read_segment(segment: &Segment, sealed: Option<u32>) -> io::Result<Bytes> {
    // No valid segment is longer than this, so any excess is ignored.
    let size = u32::try_from(segment.file().size()?).unwrap_or(u32::MAX);
    let length = match sealed {
        Some(end) => end.min(size),
        None => size,
    };
    let mut bytes = large_buffer::zeroed(to_usize(length));
    segment.file().read(0, &mut bytes)?;
    Ok(Bytes::from(bytes))
}

impl Recovered {
    /// Replays the records of one segment. `sealed` is its end offset, if a later segment exists.
    fn replay(
        &mut self,
        segment: Arc<Segment>,
        sealed: Option<u32>,
        watermark: Option<Position>,
    ) -> Result<(), LogStoreError> {
        let Header {
            number,
            salt,
            opening_end,
            ..
        } = segment.header;
        let bytes =
            read_segment(&segment, sealed).map_err(LogStoreError::io("read", &segment.path))?;

        let recorded = match watermark {
            Some(position) if position.segment == number => position.offset,
            _ => 0,
        };
        // A sealed segment was synced in full, and any other at least to the end of its opening state.
        let synced_by_headers = sealed.unwrap_or(opening_end);
        let synced = to_usize(synced_by_headers.max(recorded));
        let ended = scan(&bytes, salt, synced, |record, offset| {
            let place = Place {
                segment: number,
                offset,
                size: to_u32(record.size()),
            };
            let written = self.groups.entry(record.group).or_default();
            written.apply(record, place, &mut self.usage);
        })
        .map_err(|damage| segment.damaged(damage))?;

        let records = ended.end.saturating_sub(to_usize(opening_end));
        self.usage.written(number, records);
        self.segments.insert(number, segment);
        self.maybe_unsynced = bytes.slice(ended.synced..ended.end);
        self.ended = ended;
        Ok(())
    }

    /// Prepares the directory for writing: truncates a torn write, rewrites data that may not be on
    /// disk, and deletes obsolete files.
    pub(super) fn resume(
        &mut self,
        disk: &Arc<dyn Disk>,
        ahead: usize,
    ) -> Result<Journal, LogStoreError> {
        let journal = match self.segments.last_key_value() {
            Some((_, newest)) => {
                self.repair(newest)?;
                Journal::resume(Arc::clone(disk), Arc::clone(newest), self.ended.end, ahead)
            }
            None => Journal::create_first(Arc::clone(disk), ahead)?,
        };
        // The newest segment may have been renamed just before a crash, so sync the directory.
        disk.sync()
            .map_err(LogStoreError::io("sync", disk.path("")))?;
        let current = Arc::clone(&journal.current);
        self.segments.insert(current.header.number, current);

        for name in names(&**disk)? {
            let is_obsolete = match number_of(&name) {
                Some(number) => !self.segments.contains_key(&number),
                None => name.strip_suffix(".new").and_then(number_of).is_some(),
            };
            if is_obsolete {
                disk.remove(&name)
                    .map_err(LogStoreError::io("delete", disk.path(&name)))?;
            }
        }
        Ok(journal)
    }

    fn repair(&self, newest: &Segment) -> Result<(), LogStoreError> {
        let path = &newest.path;
        let file = newest.file();
        let Ended { end, synced, torn } = self.ended;
        if torn > 0 {
            tracing::warn!(
                target: "quicraft::log_store",
                file = %path.display(),
                offset = end,
                bytes = torn,
                "truncated a write that was torn by a crash",
            );
        }

        // Rewrite possibly unsynced data before anything relies on it. After a failed sync it may
        // exist only in the page cache, and another sync would not write it.
        file.cut(end as u64)
            .and_then(|()| file.write(synced as u64, &self.maybe_unsynced))
            .and_then(|()| file.sync())
            .map_err(LogStoreError::io("repair", path))
    }
}
