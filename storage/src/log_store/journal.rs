//! Appends records to the newest segment, and starts new segments.
//!
//! A segment gets its final file name only after its header and the state of all groups are synced.
//! Every segment with a final name therefore has an intact start, and an earlier segment can be
//! deleted as soon as its entries are no longer needed.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quicraft_transport::GroupId;

use super::error::LogStoreError;
use super::format::{HEADER_BYTES, Header, Kind, Position, Record, to_u32, to_usize};
use super::index::Place;
use super::limits::BATCH_BYTES;
use super::segment::{Segment, name};
use crate::disk::{Disk, DiskFile};

/// The writer of the newest segment, to which all records are appended.
#[derive(Debug)]
pub(super) struct Journal {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) current: Arc<Segment>,
    /// The encoded records that the next write will append to the file.
    next: Vec<u8>,
    /// The offset just after the last record.
    end: usize,
    /// The offset up to which the file is synced.
    synced: usize,
    /// The file's length. The bytes after the last record are zeros.
    filled: usize,
    /// The number of zero bytes to preallocate when a write passes the end of the file.
    ahead: usize,
}

impl Journal {
    /// Resumes writing at `end` in a segment that is fully synced.
    pub(super) fn resume(
        disk: Arc<dyn Disk>,
        current: Arc<Segment>,
        end: usize,
        ahead: usize,
    ) -> Self {
        current.raise_length(end as u64);
        Self {
            disk,
            next: Vec::new(),
            end,
            synced: end,
            filled: end,
            ahead,
            current,
        }
    }

    /// Returns the size in bytes of the records in the current segment, excluding the group state
    /// that the segment starts with.
    pub(super) fn size(&self) -> usize {
        self.end - to_usize(self.current.header.opening_end)
    }

    /// Adds a record to the buffer for the next write, and returns the location that the record
    /// will have on disk.
    pub(super) fn put(&mut self, record: &Record) -> Place {
        let offset = to_u32(self.end + self.next.len());
        let Header { number, salt, .. } = self.current.header;
        record.write(salt, offset, to_u32(self.synced), &mut self.next);
        Place {
            segment: number,
            offset,
            size: to_u32(record.size()),
        }
    }

    /// Writes the buffered records. They are durable after the next [`Journal::sync`].
    pub(super) fn write(&mut self) -> Result<(), LogStoreError> {
        debug_assert!(self.synced <= self.end, "only written records are synced");
        debug_assert!(self.end <= self.filled, "the records end within the file");

        let end = self.end + self.next.len();
        if end >= self.filled {
            // Check whether another program has shortened the file, because this write would hide
            // that. Ignore errors, because the write also reports a failed disk.
            drop(self.current.check_length());
        }
        if end > self.filled {
            // Preallocate, because syncing a file that has not grown writes no file system
            // metadata.
            self.filled = end + self.ahead;
            self.next.resize(self.filled - self.end, 0);
        }

        let written = if u32::try_from(end).is_ok() {
            self.current.file().write(self.end as u64, &self.next)
        } else {
            Err(io::ErrorKind::FileTooLarge.into())
        };
        written.map_err(LogStoreError::io("write", &self.current.path))?;

        self.current.raise_length(self.filled as u64);
        self.end = end;
        self.next.clear();
        // Do not keep the memory of one large write forever.
        self.next.shrink_to(BATCH_BYTES);
        Ok(())
    }

    /// Makes everything written so far durable.
    pub(super) fn sync(&mut self) -> Result<(), LogStoreError> {
        if self.synced < self.end {
            self.current
                .file()
                .sync()
                .map_err(LogStoreError::io("sync", &self.current.path))?;
            self.synced = self.end;
        }
        Ok(())
    }

    /// Returns the position up to which the log is durable.
    pub(super) fn synced(&self) -> Position {
        Position {
            segment: self.current.header.number,
            offset: to_u32(self.synced),
        }
    }

    /// Writes an empty `Mark` record, whose header stores the offset up to which the segment is
    /// synced. Version 0.1.1 does not read the watermark file, and needs this record to
    /// distinguish corruption of the last write from a torn write.
    pub(super) fn mark(&mut self) -> Result<(), LogStoreError> {
        let no_group = GroupId::new(0);
        self.put(&Record::new(
            Kind::Mark,
            no_group,
            Record::NO_INDEX,
            Bytes::new(),
        ));
        self.write()
    }

    /// Starts a new segment that begins with the records in `state`. The new header records that
    /// segments numbered below `oldest` are no longer needed.
    pub(super) fn roll(&mut self, oldest: u32, state: &[Record]) -> Result<(), LogStoreError> {
        self.sync()?;
        let Some(next) = self.current.header.number.checked_add(1) else {
            return Err(LogStoreError::Io {
                action: "start a segment after",
                path: self.current.path.clone(),
                source: Arc::new(io::ErrorKind::FileTooLarge.into()),
            });
        };
        let disk = Arc::clone(&self.disk);
        *self = Self::create(disk, next, oldest, self.end, state, self.ahead)?;
        Ok(())
    }

    /// Creates the first segment of a new log.
    pub(super) fn create_first(disk: Arc<dyn Disk>, ahead: usize) -> Result<Self, LogStoreError> {
        let number = 1;
        let oldest = number;
        let previous_end = 0;
        Self::create(disk, number, oldest, previous_end, &[], ahead)
    }

    /// Creates a segment that starts with the records in `state`.
    fn create(
        disk: Arc<dyn Disk>,
        number: u32,
        oldest: u32,
        previous_end: usize,
        state: &[Record],
        ahead: usize,
    ) -> Result<Self, LogStoreError> {
        let salt = rand::random();
        let mut bytes = vec![0; HEADER_BYTES];
        for record in state {
            let offset = to_u32(bytes.len());
            let synced = 0;
            record.write(salt, offset, synced, &mut bytes);
        }
        let header = Header {
            number,
            oldest,
            previous_end: to_u32(previous_end),
            opening_end: to_u32(bytes.len()),
            salt,
        };
        bytes[..HEADER_BYTES].copy_from_slice(&header.bytes());

        let name = name(number);
        let path = disk.path(&name);
        let file =
            create_atomically(&*disk, &name, &bytes).map_err(LogStoreError::io("create", &path))?;
        let segment = Arc::new(Segment::new(header, path, file));
        Ok(Self::resume(disk, segment, bytes.len(), ahead))
    }
}

/// Durably creates the file `name`, which gets that name only once it contains all of `bytes`.
fn create_atomically(disk: &dyn Disk, name: &str, bytes: &[u8]) -> io::Result<Arc<dyn DiskFile>> {
    let partial = format!("{name}.new");
    let file = disk.create(&partial)?;
    file.write(0, bytes)?;
    file.sync()?;
    disk.rename(&partial, name)?;
    disk.sync()?;
    Ok(file)
}
