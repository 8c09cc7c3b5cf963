//! The snapshot file format, and tracking of each group's current snapshot.
//!
//! ```text
//!  magic "QCKVSN01" | header length u32 LE | header (bincode) |
//!  { key length u32 LE | value length u32 LE | key | value } ... |
//!  0xFFFF_FFFF u32 | number of rows u64 LE | blake3 of all bytes before the hash
//! ```
//!
//! A file is written under a temporary name, synced and renamed, so a file with a final name is
//! complete. Lengths are checked before allocating, because the file may come from another node.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Seek as _, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::error::StoreError;
use super::limits::{INSTALL_BYTES, KEY_BYTES, SNAPSHOT_HEADER_BYTES, VALUE_BYTES};
use super::schema::{decode, encode};
use super::snapshot_check::is_intact;
use crate::kv::types::{LogId, SnapshotMeta, StoredMembership};

const MAGIC: &[u8; 8] = b"QCKVSN01";
/// The value that marks the end of the rows in a snapshot file. It is written in place of a key
/// length, and no real key can be this long.
const END: u32 = u32::MAX;
const SUFFIX: &str = ".snapshot";
const TEMPORARY: &str = ".part";

/// The header of a snapshot file, which precedes the key-value rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) group: u64,
    pub(super) applied: Option<LogId>,
    pub(super) membership: StoredMembership,
    pub(super) digest: [u8; 32],
}

impl Header {
    pub(super) fn meta(&self) -> SnapshotMeta {
        SnapshotMeta {
            last_log_id: self.applied,
            last_membership: self.membership.clone(),
        }
    }
}

/// The path and metadata of a snapshot file that has been completely written.
#[derive(Debug, Clone)]
pub(super) struct SnapshotFile {
    pub(super) meta: SnapshotMeta,
    pub(super) path: PathBuf,
}

impl SnapshotFile {
    /// Opens the file for reading.
    pub(super) fn open(&self) -> Result<(SnapshotMeta, File), StoreError> {
        let file = File::open(&self.path).map_err(StoreError::file("open", &self.path))?;
        Ok((self.meta.clone(), file))
    }
}

/// Returns the path for a completed snapshot of `group` whose last included entry is `applied`.
pub(super) fn final_path(folder: &Path, group: u64, applied: Option<LogId>) -> PathBuf {
    let index = applied.map_or(0, |applied| applied.index);
    let term = applied.map_or(0, |applied| applied.leader_id.term);
    folder.join(format!("group-{group}-index-{index}-term-{term}{SUFFIX}"))
}

/// Returns the path for a snapshot that is still being written. The caller passes a different
/// `number` for each snapshot, so that the path is unique within this process.
pub(super) fn temporary_path(folder: &Path, group: u64, number: u64) -> PathBuf {
    folder.join(format!("group-{group}-{number}{TEMPORARY}"))
}

/// Durably renames a synced file to its final name.
pub(super) fn rename(from: &Path, to: &Path) -> Result<(), StoreError> {
    fs::rename(from, to).map_err(StoreError::file("rename", from))?;
    let folder = to.parent().unwrap_or_else(|| Path::new("."));
    File::open(folder)
        .and_then(|folder| folder.sync_all())
        .map_err(StoreError::file("sync", folder))
}

/// Stores `new` in `current`, unless `current` already holds a newer snapshot. Deletes the file of
/// the snapshot that is not kept.
pub(super) fn replace(current: &mut Option<SnapshotFile>, new: SnapshotFile) {
    if let Some(old) = current {
        if old.meta.last_log_id > new.meta.last_log_id {
            remove(&new.path);
            return;
        }
        // Keep the file if the paths are equal. Both snapshots then end at the same entry, and the
        // new file has already replaced the old file.
        if old.path != new.path {
            remove(&old.path);
        }
    }
    *current = Some(new);
}

/// Deletes a snapshot file. An error is logged but not returned, because a leftover file only
/// wastes disk space.
pub(super) fn remove(path: &Path) {
    if let Err(error) = fs::remove_file(path)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(
            target: "quicraft::kv", path = %path.display(), error = %error,
            "cannot remove an old snapshot"
        );
    }
}

/// Finds each group's newest snapshot in the directory. Deletes older, unfinished and damaged
/// snapshots, and ignores other files. openraft builds a new snapshot if a group needs one.
pub(super) fn find_all(folder: &Path) -> Result<BTreeMap<u64, SnapshotFile>, StoreError> {
    let mut found = BTreeMap::<u64, Option<SnapshotFile>>::new();
    let failed = || StoreError::file("read", folder);
    for file in fs::read_dir(folder).map_err(failed())? {
        let path = file.map_err(failed())?.path();
        let name = path
            .file_name()
            .map(|name| name.to_string_lossy().into_owned())
            .unwrap_or_default();
        if name.ends_with(TEMPORARY) {
            remove(&path);
        } else if name.ends_with(SUFFIX) {
            let file = File::open(&path).map_err(StoreError::file("open", &path))?;
            match verified_header(&file) {
                Ok(header) => {
                    let snapshot = SnapshotFile {
                        meta: header.meta(),
                        path,
                    };
                    replace(found.entry(header.group).or_default(), snapshot);
                }
                Err(error) => {
                    tracing::warn!(
                        target: "quicraft::kv", path = %path.display(), error = %error,
                        "deleting a damaged snapshot file"
                    );
                    remove(&path);
                }
            }
        }
    }
    Ok(found
        .into_iter()
        .filter_map(|(group, file)| Some((group, file?)))
        .collect())
}

/// Returns the header of a snapshot file, after verifying the hash of the whole file.
fn verified_header(mut file: &File) -> Result<Header, ReadError> {
    if !is_intact(file)? {
        return Err(ReadError::Hash);
    }
    file.rewind()?;
    Ok(SnapshotReader::open(io::BufReader::new(file))?.header)
}

/// Validates a whole snapshot received from another node, then rewinds the file. Blocks on the
/// disk.
///
/// # Errors
///
/// Returns [`io::ErrorKind::InvalidData`] if the sender's snapshot is corrupt. Any other error
/// comes from the local disk.
pub fn check_snapshot(mut file: &File) -> io::Result<()> {
    let refused = |error: ReadError| match error {
        ReadError::Io(error) if error.kind() != io::ErrorKind::UnexpectedEof => error,
        error => {
            let reason = format!("it was damaged before it was sent: {error}");
            io::Error::new(io::ErrorKind::InvalidData, reason)
        }
    };
    let input = io::BufReader::with_capacity(INSTALL_BYTES, file);
    let mut reader = SnapshotReader::open(input).map_err(refused)?;
    // The reader verifies the file when it reaches the end.
    while reader.next_row().map_err(refused)?.is_some() {}
    file.rewind()
}

/// Writes a snapshot, row by row.
pub(super) struct SnapshotWriter<W> {
    out: W,
    hasher: blake3::Hasher,
    rows: u64,
}

impl<W: Write> SnapshotWriter<W> {
    pub(super) fn create(out: W, header: &Header) -> Result<Self, WriteError> {
        let bytes = encode(header.group, "snapshot header", header)?;
        let mut writer = Self {
            out,
            hasher: blake3::Hasher::new(),
            rows: 0,
        };
        writer.put(MAGIC)?;
        writer.put_length(bytes.len())?;
        writer.put(&bytes)?;
        Ok(writer)
    }

    pub(super) fn row(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.put_length(key.len())?;
        self.put_length(value.len())?;
        self.put(key)?;
        self.put(value)?;
        self.rows += 1;
        Ok(())
    }

    pub(super) fn finish(mut self) -> io::Result<W> {
        self.put(&END.to_le_bytes())?;
        let rows = self.rows;
        self.put(&rows.to_le_bytes())?;
        let hash = self.hasher.finalize();
        self.out.write_all(hash.as_bytes())?;
        self.out.flush()?;
        Ok(self.out)
    }

    fn put_length(&mut self, length: usize) -> io::Result<()> {
        let length = u32::try_from(length).map_err(io::Error::other)?;
        self.put(&length.to_le_bytes())
    }

    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.hasher.update(bytes);
        self.out.write_all(bytes)
    }
}

/// An error from writing a snapshot.
#[derive(Debug, thiserror::Error)]
pub(super) enum WriteError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// A key and its value.
pub(super) type Row = (Vec<u8>, Vec<u8>);

/// Reads a snapshot row by row. The checksum is at the end of the file, so the rows are only known
/// to be intact after `next_row` has returned `None`.
pub(super) struct SnapshotReader<R> {
    input: R,
    hasher: blake3::Hasher,
    rows: u64,
    pub(super) header: Header,
}

/// The reason why a file is not an intact snapshot.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error("it is truncated or cannot be read: {0}")]
    Io(#[from] io::Error),
    #[error("it does not start with the snapshot magic number")]
    Magic,
    #[error("its {what} of {length} bytes is over the limit of {limit}")]
    TooLong {
        what: &'static str,
        length: u32,
        limit: usize,
    },
    #[error("its header is damaged: {0}")]
    Header(StoreError),
    #[error("it declares {declared} rows but contains {rows}")]
    Rows { declared: u64, rows: u64 },
    #[error("its hash does not match its contents")]
    Hash,
    #[error("it has trailing bytes")]
    Longer,
}

impl<R: Read> SnapshotReader<R> {
    pub(super) fn open(input: R) -> Result<Self, ReadError> {
        let header = Header {
            group: 0,
            applied: None,
            membership: StoredMembership::default(),
            digest: [0; 32],
        };
        let mut reader = Self {
            input,
            hasher: blake3::Hasher::new(),
            rows: 0,
            header,
        };
        let magic: [u8; 8] = reader.take()?;
        if magic != *MAGIC {
            return Err(ReadError::Magic);
        }
        let length = u32::from_le_bytes(reader.take()?);
        let bytes = reader.bytes("header", length, SNAPSHOT_HEADER_BYTES)?;
        // The group is not known yet, and only appears in the error message.
        let unknown_group = 0;
        reader.header =
            decode(unknown_group, "snapshot header", &bytes).map_err(ReadError::Header)?;
        Ok(reader)
    }

    /// Returns the next row, or `None` once the end is reached and the whole file is verified.
    pub(super) fn next_row(&mut self) -> Result<Option<Row>, ReadError> {
        let key_length = u32::from_le_bytes(self.take()?);
        if key_length == END {
            self.check_end()?;
            return Ok(None);
        }
        let value_length = u32::from_le_bytes(self.take()?);
        let key = self.bytes("key", key_length, KEY_BYTES)?;
        let value = self.bytes("value", value_length, VALUE_BYTES)?;
        self.rows += 1;
        Ok(Some((key, value)))
    }

    fn check_end(&mut self) -> Result<(), ReadError> {
        let declared = u64::from_le_bytes(self.take()?);
        if declared != self.rows {
            return Err(ReadError::Rows {
                declared,
                rows: self.rows,
            });
        }
        let hash = self.hasher.finalize();
        let stored_hash: [u8; 32] = self.take()?;
        if stored_hash != *hash.as_bytes() {
            return Err(ReadError::Hash);
        }
        let mut next_byte = [0];
        let trailing_bytes = self.input.read(&mut next_byte)?;
        if trailing_bytes > 0 {
            return Err(ReadError::Longer);
        }
        Ok(())
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], ReadError> {
        let mut bytes = [0; N];
        self.input.read_exact(&mut bytes)?;
        self.hasher.update(&bytes);
        Ok(bytes)
    }

    fn bytes(
        &mut self,
        what: &'static str,
        length: u32,
        limit: usize,
    ) -> Result<Vec<u8>, ReadError> {
        let size = usize::try_from(length).unwrap_or(usize::MAX);
        if size > limit {
            return Err(ReadError::TooLong {
                what,
                length,
                limit,
            });
        }
        let mut bytes = vec![0; size];
        self.input.read_exact(&mut bytes)?;
        self.hasher.update(&bytes);
        Ok(bytes)
    }
}

impl<R> SnapshotReader<R> {
    /// Returns the underlying reader.
    pub(super) fn into_input(self) -> R {
        self.input
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> Header {
        let membership = StoredMembership::default();
        Header {
            group: 3,
            applied: None,
            membership,
            digest: [9; 32],
        }
    }

    fn written(rows: &[(&[u8], &[u8])]) -> Vec<u8> {
        let mut writer = SnapshotWriter::create(Vec::new(), &header()).unwrap();
        for (key, value) in rows {
            writer.row(key, value).unwrap();
        }
        writer.finish().unwrap()
    }

    fn read(bytes: &[u8]) -> Result<Vec<Row>, ReadError> {
        let mut reader = SnapshotReader::open(bytes)?;
        assert_eq!(reader.header, header());
        let mut rows = Vec::new();
        while let Some(row) = reader.next_row()? {
            rows.push(row);
        }
        Ok(rows)
    }

    #[test]
    fn rows_round_trip() {
        assert_eq!(read(&written(&[])).unwrap(), []);
        let rows = read(&written(&[(b"a", b""), (b"bc", b"value")])).unwrap();
        assert_eq!(
            rows,
            [(b"a".into(), b"".into()), (b"bc".into(), b"value".into())]
        );
    }

    #[test]
    fn lengths_are_checked_at_the_limit_and_one_past_it() {
        let (key, value) = (vec![1; KEY_BYTES], vec![2; VALUE_BYTES]);
        assert_eq!(read(&written(&[(&key, &value)])).unwrap().len(), 1);
        let long = vec![1; KEY_BYTES + 1];
        let error = read(&written(&[(&long, b"")])).unwrap_err();
        assert!(
            matches!(error, ReadError::TooLong { what: "key", .. }),
            "{error}"
        );
        let large = vec![1; VALUE_BYTES + 1];
        let error = read(&written(&[(b"k", &large)])).unwrap_err();
        assert!(
            matches!(error, ReadError::TooLong { what: "value", .. }),
            "{error}"
        );
        let past = u32::try_from(SNAPSHOT_HEADER_BYTES + 1).unwrap();
        let bytes = [MAGIC.as_slice(), &past.to_le_bytes()].concat();
        let error = read(&bytes).unwrap_err();
        assert!(
            matches!(error, ReadError::TooLong { what: "header", .. }),
            "{error}"
        );
    }

    #[test]
    fn every_bit_flip_and_truncation_is_detected() {
        let whole = written(&[(b"key", b"value"), (b"other", b"another value")]);
        for at in 0..whole.len() {
            for bit in 0..8 {
                let mut bytes = whole.clone();
                bytes[at] ^= 1 << bit;
                let same = SnapshotReader::open(bytes.as_slice()).and_then(|mut reader| {
                    while reader.next_row()?.is_some() {}
                    Ok(())
                });
                assert!(same.is_err(), "byte {at}, bit {bit}");
            }
            assert!(read(&whole[..at]).is_err(), "truncated after {at} bytes");
        }
    }
}
