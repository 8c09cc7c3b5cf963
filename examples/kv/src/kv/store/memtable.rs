//! In-memory tables (memtables) for key-value rows that have been applied but are not in the
//! database yet.
//!
//! New rows go into the active table. To write them to the database, the table is frozen and a new
//! active table is started. Readers check both tables before they read the database.

use std::collections::{BTreeMap, HashMap};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};

use bytes::{Bytes, BytesMut};

use super::group::Group;
use super::limits::MEMTABLE_GROWTH;
use super::schema::{CLUSTER, Machine, group_of, user_key};
use crate::kv::lock::lock;

/// The approximate number of bytes of memory that a row uses in addition to its key and value.
const ROW_BYTES: usize = 96;

/// The size of a database page, in bytes. Changing a row is assumed to write one page in addition
/// to the row's value.
const PAGE_BYTES: usize = 4096;

/// The size of the shared memory blocks that keys and values are copied into. Freeing a separate
/// allocation for each key and value would slow down the writer thread.
const BLOCK_BYTES: usize = 64 * 1024;

/// The size in bytes above which a key or value gets its own allocation, because large items would
/// leave much of each shared block unused.
const SHARED_BYTES_MAX: usize = BLOCK_BYTES / 16;

/// Rows by key. A value of `None` marks a deletion.
type Rows = HashMap<Bytes, Option<Bytes>>;

/// An in-memory table that no longer accepts changes and is waiting to be written to the database.
#[derive(Debug, Default)]
pub(super) struct Frozen {
    pub(super) rows: Rows,
    /// The applied index, digest and membership of each affected group, as of the last change in
    /// this table.
    pub(super) machines: BTreeMap<u64, Machine>,
}

/// A row to write: its key, and its value or `None` to delete it.
pub(super) type Row<'a> = (&'a [u8], Option<&'a Bytes>);

impl Frozen {
    /// Returns the rows in key order, so that rows on the same page are written consecutively.
    pub(super) fn sorted(&self) -> Vec<Row<'_>> {
        let mut rows: Vec<Row<'_>> = self
            .rows
            .iter()
            .map(|(row, value)| (&**row, value.as_ref()))
            .collect();
        rows.sort_unstable_by_key(|(row, _)| *row);
        rows
    }

    /// Sorts the rows by key and splits them into one or more stages. A stage ends at the first
    /// boundary between two groups after it has modified about `bytes` of database pages.
    pub(super) fn stages(&self, bytes: usize) -> Vec<Stage<'_>> {
        let mut stages = Vec::new();
        let mut rows: Vec<Row<'_>> = Vec::new();
        let mut first_group = 0;
        let mut filled = 0;
        for row in self.sorted() {
            let (key, _) = row;
            if filled >= bytes
                && let Some(&(previous_key, _)) = rows.last()
                && group_of(previous_key) != group_of(key)
            {
                let last_group = group_of(previous_key);
                stages.push(Stage {
                    rows: std::mem::take(&mut rows),
                    groups: first_group..=last_group,
                });
                first_group = last_group + 1;
                filled = 0;
            }
            filled += modified_bytes(row);
            rows.push(row);
        }
        stages.push(Stage {
            rows,
            groups: first_group..=u64::MAX,
        });
        stages
    }
}

/// Returns an estimate of the size of the database pages that writing `row` modifies.
fn modified_bytes((_, value): Row<'_>) -> usize {
    PAGE_BYTES + value.map_or(0, Bytes::len)
}

/// All rows of a range of groups, which become durable together with those groups' applied indexes.
#[derive(Debug)]
pub(super) struct Stage<'a> {
    rows: Vec<Row<'a>>,
    pub(super) groups: RangeInclusive<u64>,
}

impl<'a> Stage<'a> {
    /// Splits the rows into one or more parts, each to be written in its own transaction. `bytes` is
    /// the approximate total size of the database pages that one part may modify.
    ///
    /// The row that holds the cluster state goes in the last part, which is committed together with
    /// the applied index. After a crash between two parts, some entries are applied a second time.
    /// That is harmless for puts and deletes, but changes to the cluster state are not idempotent.
    pub(super) fn parts(&self, bytes: usize) -> Vec<Vec<Row<'a>>> {
        let (clusters, rows): (Vec<_>, Vec<_>) = self
            .rows
            .iter()
            .copied()
            .partition(|(row, _)| user_key(row) == CLUSTER);

        let mut parts = Vec::new();
        let mut part = Vec::new();
        let mut filled = 0;
        for row in rows {
            if filled >= bytes {
                parts.push(std::mem::take(&mut part));
                filled = 0;
            }
            filled += modified_bytes(row);
            part.push(row);
        }
        part.extend(clusters);
        parts.push(part);
        parts
    }
}

#[derive(Debug, Default)]
struct Tables {
    rows: Rows,
    /// The unused space in the memory block that keys and values are currently copied into.
    block: BytesMut,
    groups: BTreeMap<u64, Arc<Group>>,
    /// The total size of all changes in the active table, in bytes. Changes that were later
    /// overwritten still count, because they too have to be applied again after a crash.
    bytes: usize,
    frozen: Option<Arc<Frozen>>,
    /// The size of the frozen table in bytes, or 0 once its rows are in the database.
    frozen_bytes: usize,
    /// The last known number of rows in the database.
    stored: u64,
}

impl Tables {
    /// Returns a copy of `bytes`. The data is copied because a reference to the original could keep
    /// a much larger request buffer in memory.
    fn copy(&mut self, bytes: &[u8]) -> Bytes {
        if bytes.len() > SHARED_BYTES_MAX {
            return Bytes::copy_from_slice(bytes);
        }
        if self.block.capacity() < bytes.len() {
            self.block = BytesMut::with_capacity(BLOCK_BYTES);
        }
        self.block.extend_from_slice(bytes);
        self.block.split().freeze()
    }

    /// Returns whether the buffered rows should be written to the database now.
    ///
    /// The buffer is normally full at `limit` bytes. With a large database, it keeps growing until
    /// it holds a quarter as many rows as the database, or reaches `MEMTABLE_GROWTH` times `limit`.
    /// Larger batches are more efficient, because rows are scattered over the database and a small
    /// batch modifies almost as many pages as a large batch.
    fn is_full(&self, limit: usize) -> bool {
        if self.bytes < limit {
            return false;
        }
        let has_enough_rows = self.rows.len() as u64 >= self.stored / 4;
        let is_fully_grown = self.bytes / MEMTABLE_GROWTH >= limit;
        has_enough_rows || is_fully_grown
    }
}

/// The applied rows of all groups that are not in the database yet. Only the writer thread freezes
/// and discards tables.
#[derive(Debug)]
pub(super) struct MemTables {
    tables: Mutex<Tables>,
    /// The size in bytes at which the buffered rows are written to the database. If the database is
    /// large, the buffer may grow to [`MEMTABLE_GROWTH`] times this size.
    limit: usize,
    /// A lock that is held while buffered rows are written to the database in several transactions.
    /// Readers take the lock to avoid seeing such a write half done.
    partly: Mutex<()>,
    /// See [`Self::pin`]. The writer thread holds this lock only while it swaps the tables.
    pinned: RwLock<()>,
}

impl MemTables {
    pub(super) fn new(limit: usize) -> Self {
        Self {
            tables: Mutex::default(),
            limit,
            partly: Mutex::default(),
            pinned: RwLock::default(),
        }
    }

    /// Prevents the tables from being frozen or discarded while the returned guard is held, so that
    /// a thread other than the writer can apply entries. The guard ensures that a group's new rows
    /// are never frozen without the matching applied index, and that a row that was found in memory
    /// stays in memory.
    pub(super) fn pin(&self) -> RwLockReadGuard<'_, ()> {
        self.pinned.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the key `row` to `value`, or marks the key as deleted if `value` is `None`.
    ///
    /// Returns whether the key had a value before. Returns `None` if the key was not in memory, in
    /// which case the caller must check the database to find out.
    pub(super) fn put(&self, row: &[u8], value: Option<&[u8]>) -> Option<bool> {
        let mut tables = lock(&self.tables);
        let bytes = row.len() + value.map_or(0, <[u8]>::len) + ROW_BYTES;
        tables.bytes = tables.bytes.saturating_add(bytes);
        let key = tables.copy(row);
        let value = value.map(|value| tables.copy(value));
        if let Some(old) = tables.rows.insert(key, value) {
            return Some(old.is_some());
        }
        let frozen = tables.frozen.as_ref()?;
        let old = frozen.rows.get(row)?;
        Some(old.is_some())
    }

    /// Records that `group` has applied new entries, so that its applied state is included in the
    /// next write to the database.
    pub(super) fn note(&self, group: &Arc<Group>) {
        let mut tables = lock(&self.tables);
        tables
            .groups
            .entry(group.id)
            .or_insert_with(|| Arc::clone(group));
    }

    /// Returns the buffered value of the key `row`. Returns `Some(None)` if the key was deleted,
    /// and `None` if the key is not in memory.
    pub(super) fn get(&self, row: &[u8]) -> Option<Option<Bytes>> {
        let tables = lock(&self.tables);
        if let Some(value) = tables.rows.get(row) {
            return Some(value.clone());
        }
        tables.frozen.as_ref()?.rows.get(row).cloned()
    }

    /// Returns whether enough rows are buffered that they should be written to the database now.
    pub(super) fn is_full(&self) -> bool {
        lock(&self.tables).is_full(self.limit)
    }

    /// Returns an estimate of the disk space that the buffered rows will need, in bytes. redb
    /// rounds the size of a page up to a power of two, which can double the space needed.
    pub(super) fn disk_bytes(&self) -> u64 {
        let tables = lock(&self.tables);
        2 * (tables.bytes as u64 + tables.frozen_bytes as u64)
    }

    /// Records that the frozen rows are in the database, and need no further disk space.
    pub(super) fn frozen_is_stored(&self) {
        lock(&self.tables).frozen_bytes = 0;
    }

    /// Returns whether everything has been written to the database.
    pub(super) fn is_empty(&self) -> bool {
        let tables = lock(&self.tables);
        tables.groups.is_empty() && tables.frozen.is_none()
    }

    /// Returns the buffered rows as an immutable table to write to the database, and starts a new
    /// table for later changes. Further calls return the same immutable table until
    /// [`Self::written`] is called.
    pub(super) fn freeze(&self) -> Arc<Frozen> {
        let _unpinned = self.pinned.write();
        let mut tables = lock(&self.tables);
        if let Some(frozen) = &tables.frozen {
            return Arc::clone(frozen);
        }
        let groups = std::mem::take(&mut tables.groups);
        let frozen = Arc::new(Frozen {
            rows: std::mem::take(&mut tables.rows),
            machines: groups
                .into_iter()
                .map(|(id, group)| (id, group.machine()))
                .collect(),
        });
        tables.frozen_bytes = std::mem::take(&mut tables.bytes);
        tables.frozen = Some(Arc::clone(&frozen));
        frozen
    }

    /// Takes the lock that is held while buffered rows are written to the database in several
    /// transactions. A reader that holds this lock never sees such a write half done.
    ///
    /// Reading a single key does not require the lock, because a row that is being written is still
    /// found in memory first.
    pub(super) fn all_or_nothing(&self) -> MutexGuard<'_, ()> {
        lock(&self.partly)
    }

    /// Records the number of rows in the database.
    pub(super) fn set_stored_rows(&self, rows: u64) {
        lock(&self.tables).stored = rows;
    }

    /// Discards the table that [`Self::freeze`] returned. Call this after its rows have been
    /// written to the database.
    pub(super) fn written(&self) {
        let unpinned = self.pinned.write();
        let written = lock(&self.tables).frozen.take();
        drop(unpinned);
        debug_assert!(written.is_some(), "only a frozen table can be written");
        // Free the rows without holding a lock.
        drop(written);
    }
}

#[cfg(test)]
mod tests {
    use super::super::schema::data_key;
    use super::*;

    #[test]
    fn a_row_stays_in_memory_until_it_is_written() {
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
        assert_eq!(tables.get(b"a"), Some(None), "the active table wins");
        assert!(Arc::ptr_eq(&tables.freeze(), &frozen), "still frozen");

        tables.written();
        assert_eq!(tables.freeze().rows.get(b"a".as_slice()), Some(&None));
        tables.written();
        assert_eq!(tables.get(b"a"), None);
    }

    #[test]
    fn values_stay_intact_inside_and_outside_blocks() {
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
    fn more_rows_are_buffered_for_a_large_database() {
        let tables = MemTables::new(4_000);
        tables.set_stored_rows(1_000);
        let mut put = 0_u64;
        while !tables.is_full() {
            tables.put(&put.to_be_bytes(), Some(&[0; 1_000]));
            put += 1;
        }
        assert_eq!(put, 15, "four times the limit");
        tables.freeze();
        tables.set_stored_rows(20);
        for row in 0..4_u64 {
            assert!(!tables.is_full());
            tables.put(&row.to_be_bytes(), Some(&[0; 1_000]));
        }
        assert!(!tables.is_full(), "under a quarter of the stored rows");
        tables.put(b"one more", Some(b""));
        assert!(tables.is_full());
    }

    #[test]
    fn parts_contain_all_rows_in_key_order() {
        let tables = MemTables::new(0);
        assert_eq!(
            tables.freeze().stages(1)[0].parts(1).len(),
            1,
            "one empty part"
        );
        tables.written();
        for key in 0..=u8::MAX {
            let row = data_key(1, 1, &[key.reverse_bits()]);
            tables.put(&row, (key > 9).then_some(b""));
        }
        let cluster = data_key(1, 1, CLUSTER);
        tables.put(&cluster, Some(b""));
        let frozen = tables.freeze();
        let parts = frozen.stages(1)[0].parts(10 * PAGE_BYTES);
        assert!(parts.iter().all(|part| part.len() <= 10), "{parts:?}");
        let mut rows = parts.concat();
        let last = rows.pop().map(|(row, _)| row.to_vec());
        assert_eq!(
            last,
            Some(cluster),
            "the cluster state is committed with its applied index"
        );
        let keys = rows.into_iter().map(|(row, _)| user_key(row)[0]);
        assert!(keys.eq(0..=u8::MAX));
        assert_eq!(frozen.stages(1)[0].parts(usize::MAX).len(), 1);
    }

    #[test]
    fn stages_cover_all_groups_and_never_split_one() {
        let tables = MemTables::new(0);
        for (group, keys) in [(1, 3), (4, 1), (5, 1), (9, 2)] {
            for key in 0..keys {
                tables.put(&data_key(group, 1, &[key]), Some(b""));
            }
        }
        let frozen = tables.freeze();
        let stages = frozen.stages(2 * PAGE_BYTES).into_iter();
        let stages: Vec<_> = stages
            .map(|stage| (stage.groups, stage.rows.len()))
            .collect();
        assert_eq!(stages, [(0..=1, 3), (2..=5, 2), (6..=u64::MAX, 2)]);
    }

    #[test]
    fn overwrites_of_one_key_count_towards_the_limit() {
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
