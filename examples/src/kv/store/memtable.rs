//! Rows that are applied and not in the database yet.
//!
//! New ones go into one table while the one before it is written. A reader asks both first, and the database for what
//! they do not know.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::{Bytes, BytesMut};

use super::group::Group;
use super::limits::MEMTABLE_GROWTH;
use super::schema::{CLUSTER, Machine, user_key};
use crate::kv::lock::lock;

/// What a row takes beside its key and value, about.
const ROW_BYTES: usize = 96;

/// What changing a row costs beside its value: the page that it lies in.
const PAGE_BYTES: usize = 4096;

/// Keys and values are copied into blocks of this size. Freeing them one by one would hold the writer up.
const BLOCK_BYTES: usize = 64 * 1024;

/// `None` for a row that is to be removed.
type Rows = HashMap<Bytes, Option<Bytes>>;

/// A table that does not change any more.
#[derive(Debug, Default)]
pub(super) struct Frozen {
    pub(super) rows: Rows,
    /// The state machines of the groups that the rows are of, up to the last of them.
    pub(super) machines: BTreeMap<u64, Machine>,
}

/// A row, as the database is to have it.
pub(super) type Row<'a> = (&'a [u8], Option<&'a Bytes>);

impl Frozen {
    /// All rows in their order, so that neighbours in a page are written one after the other.
    pub(super) fn sorted(&self) -> Vec<Row<'_>> {
        let rows = self.rows.iter();
        let mut rows: Vec<Row<'_>> = rows.map(|(row, value)| (&**row, value.as_ref())).collect();
        rows.sort_unstable_by_key(|(row, _)| *row);
        rows
    }

    /// The same in parts of which each changes about so many bytes of pages; there is one at least.
    ///
    /// The cluster is in the last one, with up to where its group has applied. If the process ends between two parts,
    /// entries are applied again to rows that have them already: keys and values become the same, the cluster would not.
    pub(super) fn parts(&self, bytes: usize) -> Vec<Vec<Row<'_>>> {
        let (mut parts, mut part, mut filled) = (Vec::new(), Vec::new(), 0);
        let rows = self.sorted().into_iter();
        let (clusters, rows): (Vec<_>, Vec<_>) =
            rows.partition(|(row, _)| user_key(row) == CLUSTER);
        for (row, value) in rows {
            if filled >= bytes {
                parts.push(std::mem::take(&mut part));
                filled = 0;
            }
            filled += PAGE_BYTES + value.map_or(0, Bytes::len);
            part.push((row, value));
        }
        part.extend(clusters);
        parts.push(part);
        parts
    }
}

#[derive(Debug, Default)]
struct Tables {
    rows: Rows,
    /// What is left of the newest block.
    block: BytesMut,
    groups: BTreeMap<u64, Arc<Group>>,
    /// Of all that was put, also under the same key: as much is applied again after a crash.
    bytes: usize,
    frozen: Option<Arc<Frozen>>,
    /// How many rows the database had when it was last asked.
    stored: u64,
}

impl Tables {
    /// A copy: the bytes may be a small part of what a client has sent, which would stay with them.
    fn copy(&mut self, bytes: &[u8]) -> Bytes {
        // Large ones would leave much of each block unused.
        if bytes.len() > BLOCK_BYTES / 16 {
            return Bytes::copy_from_slice(bytes);
        }
        if self.block.capacity() < bytes.len() {
            self.block = BytesMut::with_capacity(BLOCK_BYTES);
        }
        self.block.extend_from_slice(bytes);
        self.block.split().freeze()
    }

    /// Rows lie anywhere among those of the database, and nearly as many pages are written for few as for many. So
    /// they may wait for more, while they are no fourth of what is there.
    fn is_full(&self, limit: usize) -> bool {
        let are_many = self.rows.len() as u64 >= self.stored / 4;
        self.bytes >= limit && (are_many || self.bytes / MEMTABLE_GROWTH >= limit)
    }
}

/// The rows of all groups. Only the writer changes them.
#[derive(Debug)]
pub(super) struct MemTables {
    tables: Mutex<Tables>,
    /// Bytes after which they are to be written; up to [`MEMTABLE_GROWTH`] times as many while the database is large.
    limit: usize,
    /// Held while the database has some of the frozen rows and lacks others.
    partly: Mutex<()>,
}

impl MemTables {
    pub(super) fn new(limit: usize) -> Self {
        Self {
            tables: Mutex::default(),
            limit,
            partly: Mutex::default(),
        }
    }

    /// Sets or removes a row. Returns whether it had a value before, if that is known here.
    pub(super) fn put(&self, row: &[u8], value: Option<&[u8]>) -> Option<bool> {
        let mut tables = lock(&self.tables);
        let bytes = row.len() + value.map_or(0, <[u8]>::len) + ROW_BYTES;
        tables.bytes = tables.bytes.saturating_add(bytes);
        let (key, value) = (tables.copy(row), value.map(|value| tables.copy(value)));
        match tables.rows.insert(key, value) {
            Some(old) => Some(old.is_some()),
            None => tables.frozen.as_ref()?.rows.get(row).map(Option::is_some),
        }
    }

    /// The state machine of `group` has gone on.
    pub(super) fn note(&self, group: &Arc<Group>) {
        let mut tables = lock(&self.tables);
        let noted = tables.groups.entry(group.id);
        noted.or_insert_with(|| Arc::clone(group));
    }

    /// The value of a row, or that it has none; `None` where only the database knows.
    pub(super) fn get(&self, row: &[u8]) -> Option<Option<Bytes>> {
        let tables = lock(&self.tables);
        let frozen = || tables.frozen.as_ref()?.rows.get(row);
        tables.rows.get(row).or_else(frozen).cloned()
    }

    /// Whether it is time to write them.
    pub(super) fn is_full(&self) -> bool {
        lock(&self.tables).is_full(self.limit)
    }

    /// Whether the database has everything.
    pub(super) fn is_empty(&self) -> bool {
        let tables = lock(&self.tables);
        tables.groups.is_empty() && tables.frozen.is_none()
    }

    /// What is to be written next; the same again until it [is](Self::written).
    pub(super) fn freeze(&self) -> Arc<Frozen> {
        let mut tables = lock(&self.tables);
        if let Some(frozen) = &tables.frozen {
            return Arc::clone(frozen);
        }
        let groups = std::mem::take(&mut tables.groups).into_iter();
        let frozen = Arc::new(Frozen {
            rows: std::mem::take(&mut tables.rows),
            machines: groups.map(|(id, group)| (id, group.machine())).collect(),
        });
        tables.bytes = 0;
        tables.frozen = Some(Arc::clone(&frozen));
        frozen
    }

    /// Keeps the database from having a part of what is frozen, as long as this is held. Who reads single rows need not
    /// ask for it: those are found here first.
    pub(super) fn all_or_nothing(&self) -> MutexGuard<'_, ()> {
        lock(&self.partly)
    }

    /// The database has so many rows.
    pub(super) fn are_stored(&self, rows: u64) {
        lock(&self.tables).stored = rows;
    }

    /// The database has what was frozen.
    pub(super) fn written(&self) {
        let written = lock(&self.tables).frozen.take();
        // Its rows are given back without the lock.
        drop(written);
    }
}

#[cfg(test)]
mod tests {
    use super::super::schema::data_key;
    use super::*;

    #[test]
    fn a_row_is_known_until_it_is_written() {
        let tables = MemTables::new(0);
        let value = |text: &'static str| Some(Bytes::from(text));
        assert_eq!(
            (tables.put(b"a", Some(b"1")), tables.get(b"b")),
            (None, None)
        );
        assert_eq!(tables.put(b"a", Some(b"2")), Some(true));
        let frozen = tables.freeze();
        assert_eq!(frozen.rows.len(), 1);
        assert_eq!(tables.get(b"a"), Some(value("2")));

        assert_eq!(tables.put(b"a", None), Some(true));
        assert_eq!(tables.put(b"a", Some(b"3")), Some(false));
        assert_eq!(tables.put(b"a", None), Some(true));
        assert_eq!(tables.get(b"a"), Some(None), "the newer one counts");
        assert!(Arc::ptr_eq(&tables.freeze(), &frozen), "it is not written");

        tables.written();
        assert_eq!(tables.freeze().rows.get(b"a".as_slice()), Some(&None));
        tables.written();
        assert_eq!(tables.get(b"a"), None);
    }

    #[test]
    fn values_are_whole_across_blocks_and_beside_them() {
        let tables = MemTables::new(0);
        let sizes = [0, 100, BLOCK_BYTES / 16, BLOCK_BYTES / 16 + 1];
        let value = |row: u8| vec![row; sizes[usize::from(row) % sizes.len()]];
        for row in 0..=u8::MAX {
            tables.put(&[row], Some(&value(row)));
        }
        for row in 0..=u8::MAX {
            assert_eq!(tables.get(&[row]), Some(Some(value(row).into())), "{row}");
        }
    }

    #[test]
    fn more_rows_are_gathered_for_a_large_database() {
        let tables = MemTables::new(4_000);
        tables.are_stored(1_000);
        let mut put = 0_u64;
        while !tables.is_full() {
            tables.put(&put.to_be_bytes(), Some(&[0; 1_000]));
            put += 1;
        }
        assert_eq!(put, 15, "four times the limit");
        tables.freeze();
        tables.are_stored(20);
        for row in 0..4_u64 {
            assert!(!tables.is_full());
            tables.put(&row.to_be_bytes(), Some(&[0; 1_000]));
        }
        assert!(!tables.is_full(), "no fourth of the rows");
        tables.put(b"one more", Some(b""));
        assert!(tables.is_full());
    }

    #[test]
    fn parts_have_all_rows_in_their_order() {
        let tables = MemTables::new(0);
        assert_eq!(tables.freeze().parts(1).len(), 1, "one without rows");
        tables.written();
        for key in 0..=u8::MAX {
            let row = data_key(1, 1, &[key.reverse_bits()]);
            tables.put(&row, (key > 9).then_some(b""));
        }
        let cluster = data_key(1, 1, CLUSTER);
        tables.put(&cluster, Some(b""));
        let frozen = tables.freeze();
        let parts = frozen.parts(10 * PAGE_BYTES);
        assert!(parts.iter().all(|part| part.len() <= 10), "{parts:?}");
        let mut rows = parts.concat();
        let last = rows.pop().map(|(row, _)| row.to_vec());
        assert_eq!(
            last,
            Some(cluster),
            "the cluster has its applied index beside it"
        );
        let keys = rows.into_iter().map(|(row, _)| user_key(row)[0]);
        assert!(keys.eq(0..=u8::MAX));
        assert_eq!(frozen.parts(usize::MAX).len(), 1);
    }

    #[test]
    fn rows_of_one_key_fill_it_too() {
        let tables = MemTables::new(4_000);
        let value = [0; 1_000];
        for _ in 0..3 {
            tables.put(b"a", Some(&value));
            assert!(!tables.is_full());
        }
        tables.put(b"a", Some(&value));
        assert!(tables.is_full());
        tables.freeze();
        assert!(!tables.is_full());
    }
}
