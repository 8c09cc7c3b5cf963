//! Migrates the Raft logs from the database into files, before the node starts any group.
//!
//! The new layout is recorded in the data directory only after all log files are complete. If the
//! node crashes before that, it continues to use the logs in the database.

use std::fs;
use std::io;

use openraft::storage::{IOFlushed, RaftLogReader as _, RaftLogStorage as _};
use openraft::type_config::TypeConfigExt as _;
use quicraft_manager::log_store::LogStore;
use quicraft_transport::GroupId;
use redb::ReadableTable as _;

use super::error::StoreError;
use super::in_database::DatabaseLog;
use super::inner::{Inner, blocking};
use super::schema::META;
use super::{Arc, Store, open_logs};
use crate::kv::types::TypeConfig;

impl Store {
    /// Copies the logs and votes of all groups from the database into files, and returns the number
    /// of groups. Call it before opening any group, then close and reopen the store to use the
    /// files.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the migration fails. The logs in the database remain in effect.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, either the old or the new layout is in effect, with complete logs.
    pub async fn move_logs(&self) -> Result<usize, StoreError> {
        let inner = Arc::clone(&self.inner);
        let folder = Arc::clone(&self.inner.folder);
        let path = folder.logs();
        let (groups, files) = blocking(move || {
            // Remove any files left by an interrupted attempt.
            if let Err(error) = fs::remove_dir_all(&path)
                && error.kind() != io::ErrorKind::NotFound
            {
                return Err(StoreError::of_file("remove", &path, error));
            }
            let must_exist = false;
            Ok((groups(&inner)?, open_logs(&inner.folder, must_exist)?))
        })
        .await?;
        for &group in &groups {
            self.copy(group, &files).await?;
        }
        files.close().await?;
        blocking(move || {
            folder
                .note_moved_logs()
                .map_err(|error| StoreError::folder(folder.path(), error))
        })
        .await?;
        Ok(groups.len())
    }

    async fn copy(&self, id: u64, files: &LogStore) -> Result<(), StoreError> {
        let group = self.inner.group(id)?;
        let failed = |error: io::Error| {
            StoreError::of_file("move a log to", &self.inner.folder.logs(), error)
        };
        let mut from = DatabaseLog::new(Arc::clone(&self.inner), Arc::clone(&group));
        let mut to = files.group::<TypeConfig>(GroupId::new(id))?;
        let state = from.get_log_state().await.map_err(failed)?;
        let mut reader = from.get_log_reader().await;
        if let Some(purged) = state.last_purged_log_id {
            to.purge(purged).await.map_err(failed)?;
        }
        let mut next = state
            .last_purged_log_id
            .map_or(0, |purged| purged.index + 1);
        let end = state.last_log_id.map_or(0, |last| last.index + 1);
        while next < end {
            let entries = reader
                .limited_get_log_entries(next, end)
                .await
                .map_err(failed)?;
            let Some(last) = entries.last() else {
                return Err(StoreError::Hole {
                    group: id,
                    index: next,
                });
            };
            next = last.log_id.index + 1;
            let (written, flushed) = TypeConfig::oneshot();
            to.append(entries, IOFlushed::signal(written))
                .await
                .map_err(failed)?;
            flushed
                .await
                .unwrap_or(Err(StoreError::Closed.into()))
                .map_err(failed)?;
        }
        if let Some(vote) = group.vote() {
            to.save_vote(&vote).await.map_err(failed)?;
        }
        Ok(())
    }
}

/// Lists the groups that have records in the database.
fn groups(store: &Inner) -> Result<Vec<u64>, StoreError> {
    let tx = store.read()?;
    let records = tx
        .open_table(META)
        .map_err(StoreError::database("open the records"))?;
    let mut groups = Vec::new();
    for row in records
        .iter()
        .map_err(StoreError::database("read the records"))?
    {
        let (key, _record) = row.map_err(StoreError::database("read the records"))?;
        let (group, _field) = key.value();
        if groups.last() != Some(&group) {
            groups.push(group);
        }
    }
    Ok(groups)
}
