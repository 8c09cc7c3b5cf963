//! Decides when the writer thread commits to the database, and which commits are synced to disk.
//!
//! Applied entries are at first held only in memory. This is safe because a majority of nodes has
//! the entries in its durable logs, so they can be applied again after a crash.
//!
//! A background thread (the write-behind thread) commits the applied entries. It does so
//! when they exceed [`MEMTABLE_BYTES`], or before a log is purged.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;

use redb::{Database, Durability};

use super::apply::Applier;
use super::behind::Behind;
use super::error::StoreError;
use super::failure::Failure;
#[cfg(doc)]
use super::limits::MEMTABLE_BYTES;
use super::limits::{SWEEP_ROWS, UNSYNCED_BYTES, UNSYNCED_COMMITS};
use super::memtable::MemTables;
use super::operation::Queued;
use super::sweep::Garbage;
use super::tables::Tables;
use super::writer::refuse;
use crate::kv::folder::DataFolder;

/// Counts the commits that the writer thread has made since the store was opened.
#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) synced: AtomicU64,
    pub(super) unsynced: AtomicU64,
}

/// Commits the writer thread's work to the database, and tracks what has not been written or synced
/// yet.
pub(super) struct Commits {
    pub(super) applier: Applier,
    pub(super) failure: Arc<Failure>,
    db: Arc<Database>,
    memtables: Arc<MemTables>,
    behind: Option<JoinHandle<Result<Durability, StoreError>>>,
    counters: Arc<Counters>,
    garbage: VecDeque<Garbage>,
    /// The number of commits since the last synced commit. `unsynced_bytes` is their total size.
    unsynced: u32,
    unsynced_bytes: usize,
    /// The data directory. Holding it keeps the directory locked until after the last write.
    folder: Arc<DataFolder>,
}

impl Commits {
    pub(super) fn new(
        db: Arc<Database>,
        memtables: Arc<MemTables>,
        failure: Arc<Failure>,
        folder: Arc<DataFolder>,
    ) -> Self {
        Self {
            applier: Applier::new(Arc::clone(&db), Arc::clone(&memtables)),
            failure,
            db,
            memtables,
            behind: None,
            counters: Arc::default(),
            garbage: VecDeque::new(),
            unsynced: 0,
            unsynced_bytes: 0,
            folder,
        }
    }

    pub(super) fn counters(&self) -> Arc<Counters> {
        Arc::clone(&self.counters)
    }

    /// Returns whether there are obsolete rows to remove.
    pub(super) fn has_garbage(&self) -> bool {
        !self.garbage.is_empty()
    }

    /// Limits how much applied data exists only in memory, by starting a background write once the
    /// buffer is full. Call this after applying entries.
    pub(super) fn keep(&mut self) -> Result<(), StoreError> {
        if self.memtables.is_full() {
            self.write_behind(Vec::new())?;
        }
        Ok(())
    }

    pub(super) const fn is_long_unsynced(&self) -> bool {
        self.unsynced >= UNSYNCED_COMMITS || self.unsynced_bytes >= UNSYNCED_BYTES
    }

    /// Commits all applied entries and the operations in `work` in one transaction.
    pub(super) fn write(
        &mut self,
        work: &mut [Queued],
        durability: Durability,
    ) -> Result<(), StoreError> {
        self.join()?;
        let applied = self.memtables.freeze();
        commit(&self.db, durability, |tables| {
            tables.put(&applied.sorted())?;
            tables.record_machines(&applied, ..)?;
            for queued in work.iter_mut() {
                tables.execute(queued, &mut self.garbage)?;
            }
            let added = work.iter().map(|queued| queued.operation.rows()).sum();
            tables.sweep(&mut self.garbage, SWEEP_ROWS.max(added))
        })?;
        let bytes = work.iter().map(|queued| queued.bytes).sum();
        self.written(durability, bytes);
        Ok(())
    }

    /// Starts a background thread that writes all applied entries to the database. If an earlier
    /// background write is still running, waits for it first.
    ///
    /// `flushes` holds the flush operations that are waiting for the new write, and each of them
    /// receives its result.
    pub(super) fn write_behind(&mut self, flushes: Vec<Queued>) -> Result<(), StoreError> {
        if let Err(error) = self.join() {
            refuse(flushes, &error);
            return Err(error);
        }
        // If no flush is waiting, a full buffer triggered this write. Such writes are always
        // synced.
        let must_sync =
            flushes.is_empty() || flushes.iter().any(|queued| queued.operation.is_durable());
        let durability = if must_sync {
            Durability::Immediate
        } else {
            Durability::None
        };
        let behind = Behind {
            db: Arc::clone(&self.db),
            memtables: Arc::clone(&self.memtables),
            failure: Arc::clone(&self.failure),
            _folder: Arc::clone(&self.folder),
        };
        let thread = behind.start(durability, flushes).map_err(StoreError::file(
            "start the write-behind thread for",
            self.folder.path(),
        ))?;
        self.behind = Some(thread);
        Ok(())
    }

    /// Checks, without blocking, whether the background write has finished. If it failed, returns
    /// its error.
    pub(super) fn poll_write_behind(&mut self) -> Result<(), StoreError> {
        if self.behind.as_ref().is_some_and(JoinHandle::is_finished) {
            self.join()?;
        }
        Ok(())
    }

    /// Waits for the write-behind thread, if one is running.
    fn join(&mut self) -> Result<(), StoreError> {
        if let Some(behind) = self.behind.take() {
            let durability = behind.join().unwrap_or(Err(StoreError::Panicked))?;
            let other_bytes = 0;
            self.written(durability, other_bytes);
        }
        Ok(())
    }

    /// Updates the in-memory state and the counters after a commit that wrote the buffered rows.
    /// `bytes` is the size of any other operations in that commit.
    fn written(&mut self, durability: Durability, bytes: usize) {
        self.memtables.frozen_is_stored();
        self.memtables.written();
        self.applier.drop_cached_view();
        if matches!(durability, Durability::Immediate) {
            self.unsynced = 0;
            self.unsynced_bytes = 0;
            self.counters.synced.fetch_add(1, Ordering::Relaxed);
        } else {
            self.unsynced = self.unsynced.saturating_add(1);
            self.unsynced_bytes = self.unsynced_bytes.saturating_add(bytes);
            self.counters.unsynced.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Writes and syncs everything that is not durable yet, so that no entries have to be applied
    /// again after a graceful shutdown.
    pub(super) fn finish(&mut self) {
        let is_all_durable = self.unsynced == 0 && self.memtables.is_empty();
        if is_all_durable {
            return;
        }

        if let Err(error) = self.write(&mut [], Durability::Immediate) {
            tracing::error!(target: "quicraft::kv", error = %error, "the final commit before shutdown failed");
        }
    }
}

/// Runs `write` in one transaction and commits it.
pub(super) fn commit(
    db: &Database,
    durability: Durability,
    write: impl FnOnce(&mut Tables<'_>) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let mut tx = db
        .begin_write()
        .map_err(StoreError::database("begin writing"))?;
    tx.set_durability(durability)
        .map_err(StoreError::database("set the durability"))?;
    write(&mut Tables::open(&tx)?)?;
    tx.commit().map_err(StoreError::database("commit"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use openraft::EntryPayload;
    use openraft::testing::log_id;
    use redb::backends::InMemoryBackend;
    use redb::{ReadableDatabase as _, ReadableTableMetadata as _};

    use super::super::group::Group;
    use super::super::inner::create_tables;
    use super::super::schema::DATA;
    use super::*;
    use crate::kv::types::{Applied, Command, Entry, TypeConfig};

    fn database() -> Arc<Database> {
        let db = Database::builder()
            .create_with_backend(InMemoryBackend::new())
            .unwrap();
        create_tables(&db).unwrap();
        Arc::new(db)
    }

    fn commits(folder: DataFolder) -> Commits {
        let (memtables, failure) = (Arc::new(MemTables::new(1 << 20)), Arc::new(Failure::new()));
        let (db, folder) = (database(), Arc::new(folder));
        Commits::new(db, memtables, failure, folder)
    }

    /// Returns a pseudo-random number below `most`, using xorshift.
    fn dice(seed: &mut u64, most: u64) -> u64 {
        *seed ^= *seed << 13;
        *seed ^= *seed >> 7;
        *seed ^= *seed << 17;
        *seed % most
    }

    /// The response to a command must be the same whether the key's previous value is in memory, is
    /// being written in the background, or is in the database. A group's own task applies a command
    /// only if the database is not needed.
    #[test]
    fn responses_do_not_depend_on_where_the_rows_are_stored() {
        let parent = tempfile::tempdir().unwrap();
        let folder = DataFolder::open(&parent.path().join("data"), "test.example", 1).unwrap();
        let mut commits = commits(folder);
        let group = Arc::new(Group::load(&commits.db, 1, None).unwrap().0);
        let (mut held, mut seed) = (BTreeSet::new(), 4_711);
        let (empty, mut applied_on_task) = (database(), 0);
        for index in 1..=3_000 {
            let key = format!("key-{}", dice(&mut seed, 12));
            let (command, existed) = match dice(&mut seed, 3) {
                0 => (Command::delete(key.clone()), held.remove(&key)),
                _ => (Command::put(key.clone(), "value"), !held.insert(key)),
            };
            let entry = Entry {
                log_id: log_id::<TypeConfig>(1, 1, index),
                payload: EntryPayload::Normal(command),
            };
            // Simulate leadership changes: entries applied with no waiting client still affect
            // later responses.
            let is_awaited = index <= 2_000 || dice(&mut seed, 2) == 0;
            let (entries, tables) = ([entry], Arc::clone(&commits.memtables));
            // This applier would not find any stored key.
            let mut on_task = Applier::new(Arc::clone(&empty), tables);
            let answers = on_task.apply_in_memory(&group, &entries, is_awaited);
            applied_on_task += u32::from(answers.is_some());
            let on_writer = || commits.applier.apply(&group, &entries, is_awaited);
            let answers = answers.unwrap_or_else(on_writer);
            let expected = is_awaited.then(|| Applied::new(existed));
            assert_eq!(answers.unwrap(), expected.as_slice(), "entry {index}");
            match dice(&mut seed, 10) {
                0 => commits.write_behind(Vec::new()).unwrap(),
                1 => commits.write(&mut [], Durability::None).unwrap(),
                2 => commits.poll_write_behind().unwrap(),
                _ => {}
            }
        }
        assert!((500..2_500).contains(&applied_on_task), "{applied_on_task}");
        commits.finish();
        let data = commits.db.begin_read().unwrap().open_table(DATA).unwrap();
        assert_eq!(data.len().unwrap(), held.len() as u64);
        let (again, _) = Group::load(&commits.db, 1, None).unwrap();
        assert_eq!(again.state(), group.state());
    }
}
