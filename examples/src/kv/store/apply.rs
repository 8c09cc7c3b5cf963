//! Applies entries to the in-memory tables, so that responses do not wait for the database.

use std::sync::Arc;

use openraft::EntryPayload;
use redb::{Database, ReadOnlyTable, ReadableDatabase as _};

use super::digest;
use super::error::StoreError;
use super::group::Group;
use super::memtable::MemTables;
use super::schema::{CLUSTER, DATA, data_key, encode};
use crate::kv::types::{Applied, Command, Entry, StoredMembership};

/// Applies the committed log entries of all groups to the in-memory tables. It runs on the writer
/// thread.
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

    /// Applies `entries` to the group's state machine.
    ///
    /// If `is_awaited` is `true`, a client is waiting, and one response is returned for each entry.
    /// Otherwise, as on a follower, no responses are returned. This saves the database reads that
    /// determine whether each key existed.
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
        let (mut membership, mut new_cluster) = (None, false);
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
                    answer.existed = self.put(&row(key), Some(value), is_awaited)?;
                }
                EntryPayload::Normal(Command::Delete { key }) => {
                    answer.existed = self.put(&row(key), None, is_awaited)?;
                }
                EntryPayload::Normal(Command::Meta(command)) => {
                    answer = Applied::of_meta(group.cluster.apply(command));
                    new_cluster = true;
                }
                EntryPayload::Membership(new) => {
                    membership = Some(StoredMembership::new(Some(entry.log_id), new.clone()));
                }
            }
            state.digest = digest::chain(id, &state.digest, entry)?;
            state.applied = Some(entry.log_id);
            answers.extend(is_awaited.then_some(answer));
        }
        if new_cluster {
            let cluster = encode(id, "cluster", &*group.cluster.state())?;
            self.memtables.put(&row(CLUSTER), Some(&cluster));
        }
        group.publish_applied(state, membership);
        self.memtables.note(group);
        Ok(answers)
    }

    /// Sets the key `row` to `value`, or deletes the key if `value` is `None`.
    ///
    /// Returns whether the key had a value before. The result is only accurate if `is_awaited` is
    /// `true`, because the database is not consulted otherwise.
    fn put(
        &mut self,
        row: &[u8],
        value: Option<&[u8]>,
        is_awaited: bool,
    ) -> Result<bool, StoreError> {
        match self.memtables.put(row, value) {
            Some(existed) => Ok(existed),
            None => Ok(is_awaited && self.is_stored(row)?),
        }
    }

    fn is_stored(&mut self, row: &[u8]) -> Result<bool, StoreError> {
        let stored = match &self.stored {
            Some(stored) => stored,
            None => self.stored.insert(open(&self.db)?),
        };
        let found = stored.get(row);
        Ok(found.map_err(StoreError::database("read a key"))?.is_some())
    }

    /// Drops the cached read-only view of the database. Call this after each database write, so
    /// that redb can reuse the pages that the view refers to.
    pub(super) fn drop_cached_view(&mut self) {
        self.stored = None;
    }
}

fn open(db: &Database) -> Result<ReadOnlyTable<&'static [u8], &'static [u8]>, StoreError> {
    let tx = db.begin_read();
    let tx = tx.map_err(StoreError::database("begin reading"))?;
    tx.open_table(DATA)
        .map_err(StoreError::database("open the data"))
}
