//! Reads the Raft logs that version 0.1.0 stored in the database, and moves them into files when the store
//! opens.
//!
//! The new layout is recorded in the data directory only after all log files are durable, and the old logs
//! are deleted only after that. If the node crashes before, its next start repeats the move.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::thread;

use openraft::LogIdOptionExt as _;
use openraft::storage::{IOFlushed, RaftLogStorage as _};
use openraft::type_config::TypeConfigExt as _;
use quicraft_manager::log_store::LogStore;
use quicraft_transport::GroupId;
use redb::{Database, ReadOnlyTable, ReadableDatabase as _, ReadableTable as _, TableDefinition};
use tokio::runtime;

use super::error::StoreError;
use super::limits::MOVE_BYTES;
use super::schema::{META, decode, read_record};
use crate::kv::folder::DataFolder;
use crate::kv::types::{Entry, LogId, TypeConfig, Vote};

/// The table that maps a group ID and a log index to an entry.
const LOG: TableDefinition<'static, (u64, u64), &[u8]> = TableDefinition::new("log");
/// The field number in [`META`] of the last saved vote.
const VOTE: u8 = 1;
/// The field number in [`META`] of the ID of the last purged log entry.
const PURGED: u8 = 2;

/// Deletes the log files that an interrupted move has left.
pub(super) fn clear_files(folder: &DataFolder) -> Result<(), StoreError> {
    let path = folder.logs();
    match fs::remove_dir_all(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(StoreError::of_file("remove", &path, error))
        }
        _ => Ok(()),
    }
}

/// Copies the logs and votes of all groups into `files`, which must be empty, and records the new layout.
pub(super) fn move_to_files(
    db: &Database,
    files: &LogStore,
    folder: &mut DataFolder,
) -> Result<(), StoreError> {
    let old = OldLogs::open(db, folder)?;
    let groups = old.groups()?;
    let copy_all = || {
        let runtime = runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .map_err(StoreError::file("start a runtime for", &folder.logs()))?;
        groups
            .iter()
            .try_for_each(|&group| runtime.block_on(old.copy(group, files)))
    };
    // The log store is async. The calling thread may belong to a runtime, and then cannot start another.
    let copied = thread::scope(|scope| scope.spawn(copy_all).join());
    copied.unwrap_or(Err(StoreError::Panicked))?;
    drop(old);

    folder
        .note_moved_logs()
        .map_err(|error| StoreError::folder(folder.path(), error))?;
    tracing::info!(target: "quicraft::kv", groups = groups.len(), "moved the logs into files");
    Ok(())
}

/// Deletes the logs and votes that the database still has after they were moved.
pub(super) fn delete(db: &Database) -> Result<(), StoreError> {
    let tx = db
        .begin_write()
        .map_err(StoreError::database("begin writing"))?;
    let has_existed = tx
        .delete_table(LOG)
        .map_err(StoreError::database("remove the log"))?;
    if !has_existed {
        return Ok(());
    }
    tx.open_table(META)
        .map_err(StoreError::database("open the records"))?
        .retain(|(_, field), _| !matches!(field, VOTE | PURGED))
        .map_err(StoreError::database("remove the votes"))?;
    tx.commit().map_err(StoreError::database("commit"))
}

struct OldLogs<'a> {
    /// This is `None` if the first start of version 0.1.0 has crashed before it created the table.
    log: Option<ReadOnlyTable<(u64, u64), &'static [u8]>>,
    records: ReadOnlyTable<(u64, u8), &'static [u8]>,
    folder: &'a DataFolder,
}

impl<'a> OldLogs<'a> {
    fn open(db: &Database, folder: &'a DataFolder) -> Result<Self, StoreError> {
        let tx = db
            .begin_read()
            .map_err(StoreError::database("begin reading"))?;
        let log = match tx.open_table(LOG) {
            Err(redb::TableError::TableDoesNotExist(_)) => None,
            opened => Some(opened.map_err(StoreError::database("open the log"))?),
        };
        let records = tx
            .open_table(META)
            .map_err(StoreError::database("open the records"))?;
        Ok(Self {
            log,
            records,
            folder,
        })
    }

    /// Lists the groups that have records or entries.
    fn groups(&self) -> Result<BTreeSet<u64>, StoreError> {
        let mut groups = BTreeSet::new();
        let records = self.records.iter();
        for row in records.map_err(StoreError::database("read the records"))? {
            let (key, _record) = row.map_err(StoreError::database("read the records"))?;
            groups.insert(key.value().0);
        }
        // The first entry of a group is written before its first vote.
        if let Some(log) = &self.log {
            for row in log.iter().map_err(StoreError::database("read the log"))? {
                let (key, _entry) = row.map_err(StoreError::database("read the log"))?;
                groups.insert(key.value().0);
            }
        }
        Ok(groups)
    }

    async fn copy(&self, group: u64, files: &LogStore) -> Result<(), StoreError> {
        let failed = |error| StoreError::of_file("move a log to", &self.folder.logs(), error);
        let mut to = files.group::<TypeConfig>(GroupId::new(group))?;
        let purged: Option<LogId> = read_record(&self.records, group, PURGED, "purged log id")?;
        if let Some(purged) = purged {
            to.purge(purged).await.map_err(failed)?;
        }

        let mut next = purged.next_index();
        loop {
            let entries = self.read(group, next)?;
            if entries.is_empty() {
                break;
            }
            next += entries.len() as u64;
            let (written, flushed) = TypeConfig::oneshot();
            to.append(entries, IOFlushed::signal(written))
                .await
                .map_err(failed)?;
            let flushed = flushed.await.map_err(|_| StoreError::Closed)?;
            flushed.map_err(failed)?;
        }

        // This also makes a purge durable.
        let vote: Option<Vote> = read_record(&self.records, group, VOTE, "vote")?;
        if let Some(vote) = vote {
            to.save_vote(&vote).await.map_err(failed)?;
        }
        Ok(())
    }

    /// Reads about [`MOVE_BYTES`] of entries, starting with the index `start`.
    fn read(&self, group: u64, start: u64) -> Result<Vec<Entry>, StoreError> {
        let mut entries = Vec::new();
        let Some(log) = &self.log else {
            return Ok(entries);
        };
        let rows = log
            .range((group, start)..=(group, u64::MAX))
            .map_err(StoreError::database("read the log"))?;
        let mut bytes = 0;
        for (row, index) in rows.zip(start..) {
            let (_key, value) = row.map_err(StoreError::database("read the log"))?;
            let entry: Entry = decode(group, "log entry", value.value())?;
            if entry.log_id.index != index {
                return Err(StoreError::Hole { group, index });
            }
            entries.push(entry);
            bytes += value.value().len();
            if bytes >= MOVE_BYTES {
                break;
            }
        }
        Ok(entries)
    }
}
