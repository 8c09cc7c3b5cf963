//! Opens the database so that it never returns damaged data.
//!
//! redb stores a checksum for every page, but does not verify it when it reads the page. Two checks
//! close that gap without changing the file format:
//!
//! - When the database opens, redb verifies every page that is in use. It does that after a crash
//!   anyway, so only a start after a graceful shutdown takes longer.
//! - While the database is open, [`Verified`] remembers a checksum of each page that was read or
//!   written, and compares it on every later read from the file. This takes 1 MiB of memory per GiB
//!   of database. Reads from redb's cache cost nothing extra.

use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use quicraft_manager::health::DiskWatch;
use redb::{BackendError, Database, DatabaseError, StorageBackend, StorageError};

use super::error::StoreError;
use super::failure::Failure;
use crate::kv::lock::lock;

/// redb's page size in bytes. Apart from its header, redb reads and writes only whole pages.
const PAGE: usize = 4096;

/// The placeholder for a page whose checksum is not known. No computed checksum has this value.
const UNKNOWN: u32 = 0;

/// Opens the database on `backend` and verifies its checksums. `path` names the database file in
/// error messages. Corruption that is detected later, while the database is in use, is reported to
/// `failure`. Writes and syncs are recorded in `disk`.
pub(super) fn open_database(
    path: &Path,
    backend: impl StorageBackend,
    cache_bytes: usize,
    failure: &Arc<Failure>,
    disk: &DiskWatch,
) -> Result<Database, StoreError> {
    let backend = Verified {
        backend,
        sums: Mutex::default(),
        path: path.to_owned(),
        failure: Arc::clone(failure),
        disk: disk.clone(),
    };
    let opened = Database::builder()
        .set_cache_size(cache_bytes)
        .set_check_integrity_on_open(true)
        .create_with_backend(backend);
    opened.map_err(|error| {
        if is_damage(&error) {
            damaged(path, error.into())
        } else {
            StoreError::of_database("open the database", error.into())
        }
    })
}

fn is_damage(error: &DatabaseError) -> bool {
    match error {
        DatabaseError::Storage(StorageError::Corrupted(_)) => true,
        // The file does not start with redb's magic number, or is truncated.
        DatabaseError::Storage(StorageError::Io(error)) => matches!(
            error.kind(),
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof
        ),
        _ => false,
    }
}

fn damaged(path: &Path, source: redb::Error) -> StoreError {
    StoreError::DatabaseDamaged {
        path: path.to_owned(),
        source: Arc::new(source),
    }
}

/// A redb storage backend that detects corruption on disk. It remembers the checksum of each page
/// that it reads or writes, and fails a later read if the page no longer matches.
#[derive(Debug)]
struct Verified<B> {
    backend: B,
    /// The checksum of each page, by page number.
    sums: Mutex<Vec<u32>>,
    path: PathBuf,
    failure: Arc<Failure>,
    disk: DiskWatch,
}

/// Splits `bytes`, which start at the file position `offset`, into database pages. Returns the page
/// number and checksum of each page. The checksum is [`UNKNOWN`] if `bytes` holds only part of the
/// page.
fn pages(offset: u64, bytes: &[u8]) -> impl Iterator<Item = (usize, u32)> {
    let first_page = usize::try_from(offset / PAGE as u64).unwrap_or(usize::MAX);
    let skipped = usize::try_from(offset % PAGE as u64).unwrap_or(0);
    let head_length = bytes.len().min(PAGE - skipped);
    let (head, rest) = bytes.split_at(head_length);
    let pieces = std::iter::once(head).chain(rest.chunks(PAGE));
    (first_page..).zip(pieces.map(checksum))
}

/// Returns the checksum of a whole page, or [`UNKNOWN`] if `piece` is only part of one.
fn checksum(piece: &[u8]) -> u32 {
    if piece.len() != PAGE {
        return UNKNOWN;
    }
    // A real checksum must differ from the placeholder.
    crc32fast::hash(piece).max(UNKNOWN + 1)
}

impl<B> Verified<B> {
    /// Calls `visit` with the stored checksum of `page`.
    fn with_sum<T>(&self, page: usize, visit: impl FnOnce(&mut u32) -> T) -> T {
        let mut sums = lock(&self.sums);
        if sums.len() <= page {
            sums.resize(page + 1, UNKNOWN);
        }
        visit(&mut sums[page])
    }
}

impl<B: StorageBackend> StorageBackend for Verified<B> {
    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.backend.read(offset, out)?;
        for (page, sum) in pages(offset, out).filter(|&(_, sum)| sum != UNKNOWN) {
            let is_intact = self.with_sum(page, |known| {
                // Trust the first read of a page, because it is part of redb's own integrity check
                // when the database opens.
                if *known == UNKNOWN {
                    *known = sum;
                }
                *known == sum
            });
            if !is_intact {
                let reason = format!("page {page} has changed on the disk");
                let error = damaged(&self.path, redb::Error::Corrupted(reason.clone()));
                self.failure.note(&error);
                return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
            }
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let _operation = self.disk.begin("write the database");
        self.backend.write(offset, data)?;
        for (page, sum) in pages(offset, data) {
            self.with_sum(page, |known| *known = sum);
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let pages = usize::try_from(len / PAGE as u64).unwrap_or(usize::MAX);
        lock(&self.sums).truncate(pages);
        self.backend.set_len(len)
    }

    fn len(&self) -> io::Result<u64> {
        self.backend.len()
    }

    fn sync_data(&self) -> io::Result<()> {
        let _operation = self.disk.begin("sync the database");
        self.backend.sync_data()
    }

    fn close(&self) -> io::Result<()> {
        self.backend.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.try_lock_range(start, end)
    }

    fn try_lock_shared_range(
        &self,
        start: Bound<u64>,
        end: Bound<u64>,
    ) -> Result<bool, BackendError> {
        self.backend.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.query_lock_range(start, end)
    }
}

#[cfg(test)]
mod tests {
    use redb::backends::InMemoryBackend;

    use super::*;

    #[test]
    fn only_changes_that_bypass_the_backend_fail_a_read() {
        let file = Verified {
            backend: InMemoryBackend::new(),
            sums: Mutex::default(),
            path: "kv.redb".into(),
            failure: Arc::new(Failure::new()),
            disk: DiskWatch::new("data"),
        };
        let (page, length) = (PAGE as u64, 3 * PAGE as u64);
        let read = || file.read(0, &mut [0; 3 * PAGE]);
        file.set_len(length).unwrap();
        file.write(0, &[1; 3 * PAGE]).unwrap();
        // Neither a write across a page boundary nor truncating and extending the file is damage.
        file.write(page - 1, &[2; 2]).unwrap();
        file.set_len(2 * page + 1).unwrap();
        file.set_len(length).unwrap();
        read().unwrap();

        file.backend.write(page + 7, &[3]).unwrap();
        for _ in 0..2 {
            assert_eq!(read().unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
    }
}
