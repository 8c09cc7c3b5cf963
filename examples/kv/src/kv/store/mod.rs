//! A node's storage: the logs, votes and state machines of all its Raft groups.
//!
//! ```text
//!  openraft --GroupLog-----> quicraft_manager::log_store --> files (one shared fsync), IOFlushed
//!  openraft --GroupMachine-> memory, responses --> writer thread --> redb, in batches
//! ```
//!
//! After a crash the database may lag behind the log, and the missing committed entries are applied
//! again.
//!
//! | Modules | Purpose |
//! | --- | --- |
//! | `log`, `old_logs` | log storage; moving the logs of version 0.1.0 out of the database |
//! | `machine`, `builder`, `install` | the state machine; building and installing snapshots |
//! | `snapshot`, `descriptors` | the snapshot file; retries when file descriptors run out |
//! | `inner` | shared state: the database, the write queue and the groups |
//! | `group`, `growth` | a group's in-memory state; when its next snapshot is due |
//! | `space` | scheduling snapshots according to the free disk space; compaction |
//! | `writer`, `operation` | the writer thread and the operations that it accepts |
//! | `apply`, `memtable` | applying entries; applied rows that are not in the database yet |
//! | `commits`, `behind`, `tables`, `sweep` | committing to the database and removing old rows |
//! | `schema`, `digest`, `limits` | the storage format; the state digest; all limits |
//! | `verified`, `snapshot_check` | detecting damage to the database and to snapshot files |
//! | `error`, `failure` | the error type; reporting the first failure |

mod apply;
mod behind;
mod builder;
mod commits;
mod descriptors;
mod digest;
mod error;
mod failure;
mod group;
mod growth;
mod inner;
mod install;
pub mod limits;
mod log;
mod machine;
mod memtable;
mod old_logs;
mod operation;
mod schema;
mod snapshot;
mod snapshot_check;
mod space;
mod sweep;
mod tables;
mod verified;
mod writer;

use std::fs::File;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use quicraft_manager::Meta;
use quicraft_manager::health::DiskWatch;
use quicraft_manager::log_store::{LogStore, LogStoreOptions};
use quicraft_transport::GroupId;
use redb::StorageBackend;
use redb::backends::FileBackend;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;

use self::commits::Commits;
use self::failure::Failure;
use self::inner::{Inner, QUEUE_PERMITS, blocking, create_tables};
use self::limits::{
    CACHE_BYTES, COMMIT_DEADLINE, LOG_CACHE_BYTES, LOG_SEGMENT_BYTES, MEMTABLE_BYTES,
    QUEUE_OPERATIONS, SNAPSHOT_BUILDS,
};
use self::operation::Message;
use self::verified::open_database;
use self::writer::Writer;
use super::folder::{DataFolder, Layout};
use crate::kv::lock::lock;

pub use self::builder::GroupSnapshotBuilder;
pub use self::error::StoreError;
pub use self::growth::Growth;
pub use self::log::{GroupLog, GroupLogReader};
pub use self::machine::GroupMachine;
pub use self::schema::AppliedState;
pub use self::snapshot::check_snapshot;
pub(crate) use self::snapshot_check::{DamageFlag, SnapshotCheck};

/// Options for opening a store.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct StoreOptions {
    /// The size of the database cache, in bytes. Defaults to 32 MiB.
    pub cache_bytes: usize,
    /// The size of the in-memory buffer for applied entries, in bytes, including overhead. When the
    /// buffer is full, its contents are written to the database. Defaults to 16 MiB.
    ///
    /// If the database is large, the buffer may grow to four times this size. A second buffer may
    /// be in memory while it is being written.
    pub memtable_bytes: usize,
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            cache_bytes: CACHE_BYTES,
            memtable_bytes: MEMTABLE_BYTES,
        }
    }
}

/// The store's write counters since it was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoreStats {
    /// The number of writes that were synced to disk.
    pub synced_commits: u64,
    /// The number of unsynced commits. These contain applied entries, which are already durable in
    /// the log.
    pub unsynced_commits: u64,
    /// The number of log appends that have become durable, summed over all groups.
    pub appends: u64,
}

/// Opens the log store, which holds the logs of all groups in files.
fn open_logs(folder: &DataFolder, must_exist: bool) -> Result<LogStore, StoreError> {
    let mut options = LogStoreOptions::default();
    options.segment_bytes = LOG_SEGMENT_BYTES;
    options.cache_bytes = LOG_CACHE_BYTES;
    options.must_exist = must_exist;
    Ok(LogStore::open(folder.logs(), options)?)
}

/// The storage of all groups on one node. Clones are cheap and share the same store.
///
/// The store has a writer thread. When all clones, logs and state machines have been dropped, that
/// thread finishes its queued work, exits and unlocks the data directory. Use [`Store::close`] to
/// wait for the thread to exit.
#[derive(Debug, Clone)]
pub struct Store {
    inner: Arc<Inner>,
}

impl Store {
    /// Opens the database and the logs in `folder`, creating them if necessary. Logs that
    /// version 0.1.0 has left in the database are moved into files.
    ///
    /// Blocks, possibly for a long time: every file is read in full to verify its checksums.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the database, the logs or the snapshot directory cannot be
    /// opened, or if the database or the logs have lost data.
    pub fn open(folder: DataFolder, options: StoreOptions) -> Result<Self, StoreError> {
        let path = folder.database();
        let file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path)
            .map_err(StoreError::file("open", &path))?;
        let backend = FileBackend::new(file).map_err(StoreError::database("open the file"))?;
        Self::open_on(folder, backend, options)
    }

    /// Opens a store whose database is on `backend` instead of in a file. Log files and snapshots
    /// are still stored in `folder`.
    ///
    /// # Errors
    ///
    /// See [`Store::open`].
    pub fn open_on(
        mut folder: DataFolder,
        backend: impl StorageBackend,
        options: StoreOptions,
    ) -> Result<Self, StoreError> {
        // The log store is created before the database, and the database before any group's log. If
        // the database exists, the log store must therefore exist too. If any group has a log, the
        // database must not be empty.
        let has_old_logs = folder.layout() == Layout::LogsInDatabase;
        if has_old_logs {
            old_logs::clear_files(&folder)?;
        }
        let logs = open_logs(&folder, folder.has_database() && !has_old_logs)?;
        let path = folder.database();
        let is_empty = backend.len().map_err(StoreError::file("read", &path))? == 0;
        if is_empty && !logs.groups().is_empty() {
            return Err(StoreError::DatabaseMissing { path });
        }
        let failure = Arc::new(Failure::new());
        let disk = logs.disk().clone();
        let mut db = open_database(&path, backend, options.cache_bytes, &failure, &disk)?;
        create_tables(&db)?;
        if has_old_logs {
            old_logs::move_to_files(&db, &logs, &mut folder)?;
        }
        old_logs::delete(&db)?;

        let snapshots = folder.snapshots();
        let found = snapshot::find_all(&snapshots)?;
        space::compact(&mut db, &path, found.values(), &logs)?;
        let db = Arc::new(db);
        let folder = Arc::new(folder);
        let (sender, receiver) = mpsc::channel(QUEUE_OPERATIONS);
        let memtables = space::memtables_on(&disk, options.memtable_bytes);
        let commits = Commits::new(
            Arc::clone(&db),
            Arc::clone(&memtables),
            Arc::clone(&failure),
            Arc::clone(&folder),
        );
        let counters = commits.counters();
        let writer = Writer { receiver, commits };
        let thread = std::thread::Builder::new()
            .name("kv-writer".to_owned())
            .spawn(move || writer.run())
            .map_err(StoreError::file(
                "start the writer thread for",
                folder.path(),
            ))?;
        Ok(Self {
            inner: Arc::new(Inner {
                db,
                memtables,
                logs,
                disk,
                sender,
                budget: Arc::new(Semaphore::new(QUEUE_PERMITS)),
                groups: Mutex::default(),
                found: Mutex::new(found),
                snapshots,
                builds: Semaphore::new(SNAPSHOT_BUILDS),
                temporary: AtomicU64::new(0),
                counters,
                failure,
                writer: Mutex::new(Some(thread)),
                folder,
            }),
        })
    }

    /// Returns the openraft log storage and state machine of group `id`. Only one Raft instance may
    /// use them.
    ///
    /// Blocks on the database.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::TooManyGroups`] at the group limit. Also fails if the group's log is
    /// still open, or if the store has failed or is corrupt.
    pub fn group(&self, id: u64) -> Result<(GroupLog, GroupMachine), StoreError> {
        let group = self.inner.group(id)?;
        let log = self.inner.logs.group(GroupId::new(id))?;
        let log = GroupLog::new(log, Arc::clone(&self.inner));
        group.count_stored(&*log.sizes());
        Ok((log, GroupMachine::new(Arc::clone(&self.inner), group)))
    }

    /// Reads `key` from this node's state machine for `group`. This is a local read, so it may be
    /// stale.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the database fails.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn get(&self, group: u64, key: Bytes) -> Result<Option<Bytes>, StoreError> {
        if let Some(value) = self.inner.get_applied(group, &key) {
            return Ok(value);
        }
        let inner = Arc::clone(&self.inner);
        blocking(move || inner.get(group, &key)).await
    }

    /// Returns the last applied log ID of `group` and the matching digest.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the group is not open yet and cannot be loaded.
    pub fn state(&self, group: u64) -> Result<AppliedState, StoreError> {
        let state = self.inner.group(group)?.state();
        Ok(AppliedState {
            applied: state.applied,
            digest: state.digest,
        })
    }

    /// Returns the cluster state that `group` has applied. This is only meaningful for the `meta`
    /// group.
    ///
    /// Blocks on the database if the group is not open yet.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the group is not open yet and cannot be loaded.
    pub fn cluster(&self, group: u64) -> Result<Meta, StoreError> {
        Ok(self.inner.group(group)?.cluster.clone())
    }

    /// Returns a [`Growth`], which lets a task wait until `group` should build a snapshot.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the group is not open yet and cannot be loaded.
    pub fn growth(&self, group: u64) -> Result<Arc<Growth>, StoreError> {
        Ok(Arc::clone(&self.inner.group(group)?.growth))
    }

    /// Permanently deletes the log, vote, keys and snapshots of `group`. Shut down its Raft
    /// instance first, and do not open the group until this call returns. Erasing a group that does
    /// not exist succeeds.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the store fails. The group may or may not have been erased.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the group may or may not have been erased. Call this method again.
    pub async fn erase(&self, group: u64) -> Result<(), StoreError> {
        self.inner.erase(group).await
    }

    /// Returns the write counters since the store was opened.
    pub fn stats(&self) -> StoreStats {
        let counters = &self.inner.counters;
        let logs = self.inner.logs.stats();
        let synced = counters.synced.load(Ordering::Relaxed);
        StoreStats {
            synced_commits: synced + logs.syncs,
            unsynced_commits: counters.unsynced.load(Ordering::Relaxed),
            appends: logs.appends,
        }
    }

    /// Waits until the store fails, and returns the error. If the store stays healthy, the future
    /// never completes.
    ///
    /// Possible causes include a full or unwritable disk, a corrupt file, a panic and running out
    /// of file descriptors. After a failure, the affected groups no longer acknowledge writes. A
    /// failed commit affects all groups. The caller must stop the node.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn failed(&self) -> StoreError {
        tokio::select! {
            error = self.inner.failure.first() => error,
            error = self.inner.logs.failed() => error.into(),
        }
    }

    /// Returns the `DiskWatch` that monitors the disk on which the data directory is stored.
    pub fn disk(&self) -> &DiskWatch {
        &self.inner.disk
    }

    /// Returns the data directory.
    pub fn folder(&self) -> &DataFolder {
        &self.inner.folder
    }

    /// Writes and syncs the queued operations, then stops the writer. Shut down every Raft instance
    /// first. Later operations fail with [`StoreError::Closed`]. Closing the store again is not an
    /// error.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Stalled`] if the disk does not respond in time.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the writer may still be running. Call this method again.
    pub async fn close(&self) -> Result<(), StoreError> {
        let stop = self.inner.sender.send(Message::Stop);
        // Only a timeout matters. A send error means that the writer has already stopped.
        let has_timed_out = timeout(COMMIT_DEADLINE, stop).await.is_err();
        if has_timed_out {
            return Err(StoreError::Stalled {
                waited: COMMIT_DEADLINE,
            });
        }
        // Log store errors are reported through `Store::failed`.
        drop(timeout(COMMIT_DEADLINE, self.inner.logs.close()).await);
        let thread = lock(&self.inner.writer).take();
        let Some(thread) = thread else { return Ok(()) };
        let ended = blocking(move || thread.join().map_err(|_| StoreError::Panicked));
        timeout(COMMIT_DEADLINE, ended)
            .await
            .unwrap_or(Err(StoreError::Stalled {
                waited: COMMIT_DEADLINE,
            }))
    }
}
