//! The state that all parts of a store share: the database, the write queue and the groups.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use bytes::Bytes;
use quicraft_manager::health::DiskWatch;
use quicraft_manager::log_store::LogStore;
use quicraft_transport::GroupId;
use redb::{Database, ReadTransaction, ReadableDatabase as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use super::commits::Counters;
use super::error::StoreError;
use super::failure::Failure;
use super::group::Group;
use super::limits::{COMMIT_DEADLINE, GROUPS, QUEUE_BYTES};
use super::memtable::MemTables;
use super::operation::{Done, Message, Operation, Queued};
use super::schema::{DATA, MACHINE, META, MachineState, data_key, read_record};
use super::snapshot::{Header, SnapshotFile, final_path, remove, rename, replace, temporary_path};
use super::sweep::Garbage;
use crate::kv::folder::DataFolder;
use crate::kv::lock::lock;

/// The number of queued bytes that one permit of [`Inner::budget`] stands for.
const BYTES_PER_PERMIT: usize = 1024;

/// The number of permits in [`Inner::budget`].
pub(super) const QUEUE_PERMITS: usize = QUEUE_BYTES / BYTES_PER_PERMIT;

/// The size in bytes of an operation that carries neither entries nor rows.
pub(super) const NO_PAYLOAD: usize = 0;

/// The state that is shared by all clones of a `Store`, and by the logs and state machines of its
/// groups.
#[derive(Debug)]
pub(super) struct Inner {
    pub(super) db: Arc<Database>,
    /// The applied rows that are not in the database yet.
    pub(super) memtables: Arc<MemTables>,
    /// The file-based storage for the Raft logs of all groups.
    pub(super) logs: LogStore,
    pub(super) disk: DiskWatch,
    pub(super) sender: mpsc::Sender<Message>,
    /// Limits the total size of the operations in the writer's queue.
    pub(super) budget: Arc<Semaphore>,
    pub(super) groups: Mutex<BTreeMap<u64, Arc<Group>>>,
    pub(super) found: Mutex<BTreeMap<u64, SnapshotFile>>,
    pub(super) snapshots: PathBuf,
    pub(super) builds: Semaphore,
    pub(super) temporary: AtomicU64,
    pub(super) counters: Arc<Counters>,
    pub(super) failure: Arc<Failure>,
    pub(super) writer: Mutex<Option<JoinHandle<()>>>,
    pub(super) folder: Arc<DataFolder>,
}

impl Inner {
    pub(super) fn group(&self, id: u64) -> Result<Arc<Group>, StoreError> {
        let mut groups = lock(&self.groups);
        if let Some(group) = groups.get(&id) {
            return Ok(Arc::clone(group));
        }
        if groups.len() >= GROUPS {
            return Err(StoreError::TooManyGroups {
                group: id,
                limit: GROUPS,
            });
        }
        let snapshot = lock(&self.found).remove(&id);
        let (group, leftover) = Group::load(&self.db, id, snapshot)?;
        let group = Arc::new(group);
        for garbage in leftover {
            self.remove_later(&group, garbage);
        }
        groups.insert(id, Arc::clone(&group));
        Ok(group)
    }

    /// Deletes all of a group's data. The group must not be running or be opened during the call.
    pub(super) async fn erase(&self, id: u64) -> Result<(), StoreError> {
        let group = self.group(id)?;
        // Delete the snapshot first, so that a crash cannot leave a snapshot with an empty log.
        if let Some(snapshot) = lock(&group.snapshot).take() {
            remove(&snapshot.path);
        }
        // Delete the log next. A group can be opened with data but no log, but not with a log and
        // no data.
        self.logs.delete_group(GroupId::new(id)).await?;
        let generation = group.new_generation();
        self.call(&group, NO_PAYLOAD, |done| Operation::Erase {
            generation,
            done,
        })
        .await?;
        lock(&self.groups).remove(&id);
        Ok(())
    }

    /// Creates a snapshot file and makes it the current snapshot of `group`. The closure `write`
    /// must write the snapshot to the path that it is given.
    ///
    /// Returns the snapshot's header, and the file opened for reading from the start.
    pub(super) fn keep_snapshot(
        &self,
        group: &Group,
        write: impl FnOnce(&Path) -> Result<Header, StoreError>,
    ) -> Result<(Header, File), StoreError> {
        let number = self.temporary.fetch_add(1, Ordering::Relaxed);
        let part = temporary_path(&self.snapshots, group.id, number);
        let header = write(&part).inspect_err(|_| remove(&part))?;
        let path = final_path(&self.snapshots, group.id, header.applied);
        // Hold the lock during the rename, so that a newer snapshot's file is not replaced.
        let mut current = lock(&group.snapshot);
        rename(&part, &path)?;
        let new = SnapshotFile {
            meta: header.meta(),
            path,
        };
        let (_, file) = new.open()?;
        let bytes = file
            .metadata()
            .map_err(StoreError::file("read", &new.path))?
            .len();
        group.growth.record_snapshot(bytes);
        replace(&mut current, new);
        Ok((header, file))
    }

    /// Asks the writer thread to delete obsolete rows. If the writer's queue is full, the request
    /// is dropped, and the rows are deleted after the node restarts.
    pub(super) fn remove_later(&self, group: &Arc<Group>, garbage: Garbage) {
        let Ok(permit) = Arc::clone(&self.budget).try_acquire_owned() else {
            return;
        };
        let queued = Queued {
            group: Arc::clone(group),
            operation: Operation::Remove { garbage },
            bytes: 0,
            _permit: permit,
        };
        drop(self.sender.try_send(Message::Work(queued)));
    }

    /// Returns whether applied rows may stay in memory until the writer thread stores them later.
    /// Returns `false` if the store has failed or was closed.
    pub(super) fn buffers_applied_rows(&self) -> bool {
        !self.sender.is_closed() && !self.failure.has_happened()
    }

    /// Looks up `key` among the applied changes that are not in the database yet.
    ///
    /// Returns `Some(None)` if the key was deleted. Returns `None` if the key is not in memory, in
    /// which case the caller must read the database.
    pub(super) fn get_applied(&self, group: u64, key: &[u8]) -> Option<Option<Bytes>> {
        let generation = lock(&self.groups).get(&group)?.state().generation;
        self.memtables.get(&data_key(group, generation, key))
    }

    /// Reads a key from the database. Use it when [`Self::get_applied`] returns `None`.
    pub(super) fn get(&self, group: u64, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let tx = self.read()?;
        let meta = tx
            .open_table(META)
            .map_err(StoreError::database("open the records"))?;
        let state = read_record(&meta, group, MACHINE, "machine state")?;
        let MachineState { generation, .. } = state.unwrap_or_default();
        let data = tx
            .open_table(DATA)
            .map_err(StoreError::database("open the data"))?;
        let value = data
            .get(data_key(group, generation, key).as_slice())
            .map_err(StoreError::database("read a key"))?;
        Ok(value.map(|value| Bytes::copy_from_slice(value.value())))
    }

    /// Opens a read transaction that sees all commits so far, including commits that are not synced
    /// to disk yet.
    pub(super) fn read(&self) -> Result<ReadTransaction, StoreError> {
        self.db
            .begin_read()
            .map_err(StoreError::database("begin reading"))
    }

    /// Opens a read transaction in which each group's data matches its applied index.
    ///
    /// A background write of applied entries spans several commits, and [`Self::read`] can see it
    /// half done. This method instead blocks until such a write has finished.
    pub(super) fn read_whole(&self) -> Result<ReadTransaction, StoreError> {
        let _whole = self.memtables.all_or_nothing();
        self.read()
    }

    /// Reserves space in the writer's queue for an operation whose size is `bytes`, waiting if the
    /// queue is full.
    ///
    /// Sending through the returned slot cannot fail. If the writer has stopped by then, the
    /// operation is dropped, and the task that waits for its result gets an error.
    async fn reserve(&self, bytes: usize) -> Result<Slot<'_>, StoreError> {
        let permits = bytes / BYTES_PER_PERMIT + 1;
        // An operation larger than the whole budget takes the whole budget.
        let cost = u32::try_from(permits.min(QUEUE_PERMITS)).unwrap_or(u32::MAX);
        let wait = async {
            let permit = Arc::clone(&self.budget)
                .acquire_many_owned(cost)
                .await
                .map_err(|_| StoreError::Closed)?;
            let sender = self
                .sender
                .reserve()
                .await
                .map_err(|_| StoreError::Closed)?;
            Ok(Slot {
                sender,
                permit,
                bytes,
            })
        };
        timeout(COMMIT_DEADLINE, wait)
            .await
            .unwrap_or(Err(StoreError::Stalled {
                waited: COMMIT_DEADLINE,
            }))
    }

    /// Marks the whole store as failed with `error`, and converts the error to the `io::Error` that
    /// openraft expects.
    ///
    /// openraft stops the group that receives the error. The node must then stop too, or it would
    /// remain a member of the group without taking part in it.
    pub(super) fn fatal(&self, error: StoreError) -> io::Error {
        self.failure.note(&error);
        error.into()
    }

    /// Sends one operation to the writer thread, and waits for its result.
    pub(super) async fn call<T>(
        &self,
        group: &Arc<Group>,
        bytes: usize,
        operation: impl FnOnce(Done<T>) -> Operation,
    ) -> Result<T, StoreError> {
        let (done, committed) = oneshot::channel();
        self.reserve(bytes).await?.send(group, operation(done));
        timeout(COMMIT_DEADLINE, committed)
            .await
            .map_err(|_| StoreError::Stalled {
                waited: COMMIT_DEADLINE,
            })?
            .unwrap_or(Err(StoreError::Closed))
    }

    /// Waits until all entries that `group` has applied are visible in the database.
    pub(super) async fn flush(&self, group: &Arc<Group>) -> Result<(), StoreError> {
        let durable = false;
        self.write_applied(group, durable).await
    }

    /// Like [`Self::flush`], but also waits until the entries are synced to disk.
    pub(super) async fn sync(&self, group: &Arc<Group>) -> Result<(), StoreError> {
        let durable = true;
        self.write_applied(group, durable).await
    }

    /// Asks the writer thread to store the applied entries, and to sync them if `durable` is
    /// `true`.
    async fn write_applied(&self, group: &Arc<Group>, durable: bool) -> Result<(), StoreError> {
        self.call(group, NO_PAYLOAD, |done| Operation::Flush { durable, done })
            .await
    }
}

/// Space in the writer's queue that is reserved for one operation.
struct Slot<'a> {
    sender: mpsc::Permit<'a, Message>,
    permit: OwnedSemaphorePermit,
    bytes: usize,
}

impl Slot<'_> {
    fn send(self, group: &Arc<Group>, operation: Operation) {
        self.sender.send(Message::Work(Queued {
            group: Arc::clone(group),
            operation,
            bytes: self.bytes,
            _permit: self.permit,
        }));
    }
}

/// Creates the tables, so that readers find them even in a new database.
pub(super) fn create_tables(db: &Database) -> Result<(), StoreError> {
    let tx = db
        .begin_write()
        .map_err(StoreError::database("begin writing"))?;
    tx.open_table(META)
        .map(drop)
        .map_err(StoreError::database("create the records"))?;
    tx.open_table(DATA)
        .map(drop)
        .map_err(StoreError::database("create the data"))?;
    tx.commit().map_err(StoreError::database("commit"))
}

/// Runs blocking disk work on tokio's blocking thread pool.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    tokio::task::spawn_blocking(work)
        .await
        .unwrap_or_else(|error| Err(error.into()))
}
