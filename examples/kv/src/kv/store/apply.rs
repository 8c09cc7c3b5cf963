//! Applies entries to the in-memory tables, so that responses do not wait for the database.

use std::sync::Arc;

use openraft::EntryPayload;
use redb::{Database, ReadOnlyTable, ReadableDatabase as _};

use super::digest;
use super::error::StoreError;
use super::group::Group;
use super::growth::ROW_BYTES;
use super::memtable::MemTables;
use super::schema::{CLUSTER, DATA, data_key, encode};
use crate::kv::types::{Applied, Command, Entry, StoredMembership};

/// Applies the committed log entries of all groups to the in-memory tables.
pub(super) struct Applier {
    db: Arc<Database>,
    memtables: Arc<MemTables>,
    /// A cached read-only view of the database's key-value table. It is discarded after each write
    /// to the database.
    stored: Option<ReadOnlyTable<&'static [u8], &'static [u8]>>,
}

impl Applier {
    pub(super) const fn new(db: Arc<Database>, memtables: Arc<MemTables>) -> Self {
        Self {
            db,
            memtables,
            stored: None,
        }
    }

    /// Applies `entries` like [`Self::apply`], but on any thread and without blocking. Returns
    /// `None` and changes nothing if that would need the database, or if the buffered rows have to
    /// be written first.
    pub(super) fn apply_in_memory(
        &mut self,
        group: &Arc<Group>,
        entries: &[Entry],
        is_awaited: bool,
    ) -> Option<Result<Vec<Applied>, StoreError>> {
        let memtables = Arc::clone(&self.memtables);
        let _pinned = memtables.pin();
        let generation = group.state().generation;
        let is_buffered = |key| {
            memtables
                .get(&data_key(group.id, generation, key))
                .is_some()
        };
        let is_in_memory = entries.iter().all(|entry| match &entry.payload {
            EntryPayload::Normal(Command::Put { key, .. }) => !is_awaited || is_buffered(key),
            EntryPayload::Normal(Command::Delete { key }) => is_buffered(key),
            _ => true,
        });
        if !is_in_memory || memtables.is_full() {
            return None;
        }
        Some(self.apply(group, entries, is_awaited))
    }

    /// Applies `entries` to the group's state machine. This may read the database.
    ///
    /// If `is_awaited` is `true`, a client is waiting, and one response is returned for each entry.
    /// Otherwise, as on a follower, no responses are returned. This saves the database reads that
    /// determine whether each key existed before a put.
    pub(super) fn apply(
        &mut self,
        group: &Arc<Group>,
        entries: &[Entry],
        is_awaited: bool,
    ) -> Result<Vec<Applied>, StoreError> {
        let id = group.id;
        let mut state = group.state();
        let row = |key: &[u8]| data_key(id, state.generation, key);
        let mut answers = Vec::with_capacity(if is_awaited { entries.len() } else { 0 });
        let mut membership = None;
        let mut is_cluster_changed = false;
        let mut deleted_bytes = 0;
        for entry in entries {
            let index = entry.log_id.index;
            if let Some(applied) = state.applied
                && index <= applied.index
            {
                return Err(StoreError::AppliedAgain {
                    group: id,
                    index,
                    applied: applied.index,
                });
            }
            let mut answer = Applied::default();
            match &entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(Command::Put { key, value }) => {
                    answer.existed = self.put(&row(key), value, is_awaited)?;
                }
                EntryPayload::Normal(Command::Delete { key }) => {
                    let size = self.delete(&row(key))?;
                    answer.existed = size.is_some();
                    if let Some(size) = size {
                        deleted_bytes += (key.len() + size) as u64 + ROW_BYTES;
                    }
                }
                EntryPayload::Normal(Command::Meta(command)) => {
                    answer = Applied::of_meta(group.cluster.apply(command));
                    is_cluster_changed = true;
                }
                EntryPayload::Membership(new) => {
                    membership = Some(StoredMembership::new(Some(entry.log_id), new.clone()));
                }
            }
            state.digest = digest::chain(id, &state.digest, entry)?;
            state.applied = Some(entry.log_id);
            if is_awaited {
                answers.push(answer);
            }
        }

        if is_cluster_changed {
            let cluster = encode(id, "cluster", &*group.cluster.state())?;
            self.memtables.put(&row(CLUSTER), Some(&cluster));
        }
        group.publish_applied(state, membership);
        self.memtables.note(group);
        if deleted_bytes > 0 {
            group.growth.deleted(deleted_bytes);
        }
        Ok(answers)
    }

    /// Sets the key `row` to `value`.
    ///
    /// Returns whether the key had a value before. The result is only accurate if `is_awaited` is
    /// `true`, because the database is not consulted otherwise.
    fn put(&mut self, row: &[u8], value: &[u8], is_awaited: bool) -> Result<bool, StoreError> {
        match self.memtables.put(row, Some(value)) {
            Some(existed) => Ok(existed),
            None if is_awaited => Ok(self.stored_size(row)?.is_some()),
            None => Ok(false),
        }
    }

    /// Deletes the key `row`, and returns the size of the value that it had, if any.
    fn delete(&mut self, row: &[u8]) -> Result<Option<usize>, StoreError> {
        let size = match self.memtables.get(row) {
            Some(value) => value.map(|value| value.len()),
            None => self.stored_size(row)?,
        };
        self.memtables.put(row, None);
        Ok(size)
    }

    fn stored_size(&mut self, row: &[u8]) -> Result<Option<usize>, StoreError> {
        let stored = match &self.stored {
            Some(stored) => stored,
            None => self.stored.insert(open(&self.db)?),
        };
        let found = stored
            .get(row)
            .map_err(StoreError::database("read a key"))?;
        Ok(found.map(|value| value.value().len()))
    }

    /// Drops the cached read-only view of the database. Call this after each database write, so
    /// that redb can reuse the pages that the view refers to.
    pub(super) fn drop_cached_view(&mut self) {
        self.stored = None;
    }
}

fn open(db: &Database) -> Result<ReadOnlyTable<&'static [u8], &'static [u8]>, StoreError> {
    let tx = db
        .begin_read()
        .map_err(StoreError::database("begin reading"))?;
    tx.open_table(DATA)
        .map_err(StoreError::database("open the data"))
}
