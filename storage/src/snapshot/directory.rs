//! Creates, replaces and deletes the snapshot files in a directory.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use quicraft_transport::GroupId;
use quicraft_transport::internal::descriptors::is_exhausted;
use quicraft_transport::internal::folder_lock::FolderLock;
use quicraft_transport::internal::lock;
use tokio::sync::OwnedMutexGuard;

use super::file::{Contents, FileWriter, no_room};
use super::memory::MemoryTurns;
use crate::disk::Disk;
use crate::progress::Meter;
use crate::restart::{LostFile, RestartCheck, check_access};
use crate::runner::Runner;
use crate::{Copies, CopyStage, DiskWatch, SpaceClaim, StorageError};

const COMPLETE: &str = ".snapshot";
const TEMPORARY: &str = ".tmp";
/// The file that is locked while the directory is open.
pub(crate) const LOCK: &str = "lock";
/// The file that holds the [`StorageId`]. It exists once a durable state has been opened.
const ID: &str = "id";

/// A random value that ties durable states to the logs and snapshots of one node.
pub(crate) type StorageId = [u8; 16];

/// Opens the snapshot of `group` in a `directory` that is not open, only for reading. Also returns the
/// snapshot's metadata.
pub(crate) fn open_stored(
    directory: &Path,
    group: GroupId,
) -> io::Result<Option<(Contents, Vec<u8>)>> {
    let path = directory.join(format!("{}{COMPLETE}", group.get()));
    match File::open(&path) {
        Ok(file) => Contents::open(Arc::new(file), path, group).map(Some),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// The directory that holds the snapshots of all groups.
#[derive(Debug)]
pub(crate) struct SnapshotDirectory {
    disk: Arc<dyn Disk>,
    watch: DiskWatch,
    runner: Runner,
    owners: Mutex<Owners>,
    /// Held while a snapshot is written whose expected size does not fit on the disk.
    low_space_turn: Arc<tokio::sync::Mutex<()>>,
    memory_turns: MemoryTurns,
    id: Mutex<Option<StorageId>>,
}

/// Records which handle may replace each group's snapshot.
///
/// openraft does not wait for a snapshot that is being built when a group shuts down. Such a
/// snapshot must not appear after the group has been deleted or opened again.
#[derive(Debug)]
struct Owners {
    groups: BTreeMap<GroupId, u64>,
    next: u64,
    is_closed: bool,
    lock: Option<FolderLock>,
    /// The check of the directory's own files.
    check: Option<RestartCheck>,
}

impl SnapshotDirectory {
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        watch: DiskWatch,
        runner: Runner,
        lock: Option<FolderLock>,
    ) -> Self {
        let owners = Mutex::new(Owners {
            groups: BTreeMap::new(),
            next: 0,
            is_closed: false,
            lock,
            check: None,
        });
        Self {
            disk,
            watch,
            runner,
            owners,
            low_space_turn: Arc::default(),
            memory_turns: MemoryTurns::default(),
            id: Mutex::default(),
        }
    }

    /// Removes what a crash may have left behind: temporary files, and the snapshots of groups
    /// whose log has been deleted. `logs` lists the groups that have a log, in ascending order.
    pub(crate) fn clean_up(&self, logs: &[GroupId]) -> io::Result<()> {
        for name in self.disk.names()? {
            let group = name.strip_suffix(COMPLETE).and_then(|id| id.parse().ok());
            let is_orphan = group.is_some_and(|id| logs.binary_search(&GroupId::new(id)).is_err());
            if is_orphan || name.ends_with(TEMPORARY) {
                self.disk.remove(&name)?;
            }
        }
        // Sync the directory, because the last process may have died between a rename and its sync.
        // A power failure could otherwise undo a snapshot after the log that it covers has been
        // purged.
        self.disk.sync()
    }

    /// Adds the directory's own files to those that are checked, until the directory is closed.
    pub(crate) fn add_check(self: &Arc<Self>) {
        let directory = Arc::downgrade(self);
        let check = self.watch.restart_checks().add(None, move || {
            let Some(directory) = directory.upgrade() else {
                return Ok(());
            };
            directory.replace_lost_id()?;
            check_access(&directory.disk.path(""))?;
            check_access(&directory.disk.path(LOCK))
        });
        lock(&self.owners).check = Some(check);
    }

    /// Stores the ID again if its file is lost. After a restart, every durable state would otherwise seem to
    /// belong to another node. This function blocks.
    fn replace_lost_id(&self) -> Result<(), LostFile> {
        // The lock keeps two calls from writing the same temporary file.
        let known = lock(&self.id);
        let Some(id) = *known else {
            return Ok(());
        };
        if lock(&self.owners).is_closed {
            return Ok(());
        }
        match self.read_id() {
            Ok(stored) if stored == id => return Ok(()),
            Err(error) if is_exhausted(&error) => return Ok(()),
            Ok(_) | Err(_) => {}
        }

        let path = self.disk.path(ID);
        if let Err(error) = self.store_id(id) {
            return Err(LostFile::new(
                path,
                format!("is lost, and cannot be written again: {error}"),
            ));
        }
        tracing::warn!(
            target: "quicraft::storage", path = %path.display(),
            "the file was missing or damaged, and has been written again"
        );
        Ok(())
    }

    /// Returns the storage's ID, after creating it if necessary. This function blocks.
    fn load_id(&self) -> io::Result<StorageId> {
        let mut known = lock(&self.id);
        if let Some(id) = *known {
            return Ok(id);
        }

        let id = match self.read_id() {
            Ok(id) => id,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let id = rand::random();
                self.store_id(id)?;
                id
            }
            Err(error) => return Err(error),
        };
        *known = Some(id);
        Ok(id)
    }

    /// Returns the total size in bytes of the states that are not durable.
    fn total_state_bytes(&self) -> u64 {
        let mut total = 0;
        self.watch.all_copies().for_each(&mut |_, copies| {
            let size = copies.size();
            if !size.is_durable {
                total += size.bytes;
            }
        });
        total
    }

    fn read_id(&self) -> io::Result<StorageId> {
        let mut id = StorageId::default();
        self.disk.open(ID)?.read(0, &mut id)?;
        Ok(id)
    }

    fn store_id(&self, id: StorageId) -> io::Result<()> {
        let temporary = format!("{ID}{TEMPORARY}");
        let file = self.disk.create(&temporary)?;
        file.write(0, &id)?;
        file.sync()?;
        self.change_if(
            |owners| !owners.is_closed,
            |disk| disk.rename(&temporary, ID),
        )
    }

    /// Makes a durable change to the directory, if `is_allowed` returns `true`.
    fn change_if(
        &self,
        is_allowed: impl FnOnce(&Owners) -> bool,
        change: impl FnOnce(&dyn Disk) -> io::Result<()>,
    ) -> io::Result<()> {
        let owners = lock(&self.owners);
        if !is_allowed(&owners) {
            return Err(io::Error::other("the group has been closed"));
        }
        change(&*self.disk)?;
        drop(owners);
        self.disk.sync()
    }

    /// Returns the handle to a group's snapshot. Earlier handles can no longer change it.
    pub(crate) fn group(self: &Arc<Self>, group: GroupId) -> Snapshots {
        let mut owners = lock(&self.owners);
        owners.next += 1;
        let owner = owners.next;
        owners.groups.insert(group, owner);
        self.watch.snapshot_errors().set(group, None);
        Snapshots {
            directory: Arc::clone(self),
            group,
            owner: Some(owner),
            copies: self.watch.all_copies().add(group),
            suspicion: Suspicion::default(),
        }
    }

    /// Returns a handle whose snapshots are discarded as soon as they are complete.
    pub(crate) fn scratch(self: &Arc<Self>, group: GroupId) -> Snapshots {
        Snapshots {
            directory: Arc::clone(self),
            group,
            owner: None,
            copies: Copies::default(),
            suspicion: Suspicion::default(),
        }
    }

    /// Runs the checks of the disk's files one last time, on a thread that may block.
    pub(crate) async fn prepare_restart(&self) {
        let watch = self.watch.clone();
        let check = move || {
            watch.restart_checks().run();
            Ok(watch.restart_checks().losses())
        };
        for (_, lost) in self.runner.run(check).await.unwrap_or_default() {
            tracing::error!(target: "quicraft::storage", "the next start may fail, because {lost}");
        }
    }

    /// Prevents all further changes, and unlocks the directory.
    pub(crate) fn close(&self) {
        let mut owners = lock(&self.owners);
        owners.is_closed = true;
        owners.lock = None;
        owners.check = None;
    }
}

/// The snapshots of one group. Pass this to the transport or the manager as the group's
/// [`SnapshotIo`](quicraft_transport::openraft_010::SnapshotIo).
///
/// Snapshots are streamed to and from the disk, whatever their size. A snapshot that would fill the
/// disk is refused. An interrupted transfer resumes unless the receiving node has restarted.
#[derive(Clone, Debug)]
pub struct Snapshots {
    directory: Arc<SnapshotDirectory>,
    group: GroupId,
    /// The number of this handle, or `None` for a scratch handle.
    owner: Option<u64>,
    copies: Copies,
    suspicion: Suspicion,
}

/// Whether a group's state is known to be wrong, so that its snapshots must not be read.
#[derive(Clone, Debug, Default)]
pub(crate) struct Suspicion(Arc<AtomicBool>);

impl Suspicion {
    pub(crate) fn set(&self, is_suspect: bool) {
        self.0.store(is_suspect, Ordering::Relaxed);
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl Snapshots {
    fn name(&self) -> String {
        format!("{}{COMPLETE}", self.group.get())
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.directory.disk.path(&self.name())
    }

    pub(crate) fn runner(&self) -> &Runner {
        &self.directory.runner
    }

    pub(crate) const fn copies(&self) -> &Copies {
        &self.copies
    }

    pub(crate) const fn suspicion(&self) -> &Suspicion {
        &self.suspicion
    }

    /// Starts to report the progress of a stage that has about `total` bytes.
    pub(crate) fn meter(&self, stage: CopyStage, total: u64) -> Meter {
        self.directory
            .watch
            .meters()
            .begin(self.group, stage, total)
    }

    /// Returns the error of the latest attempt to build a snapshot.
    pub(crate) fn error(&self) -> Option<StorageError> {
        self.directory.watch.snapshot_errors().get(self.group)
    }

    /// Records the result of an attempt to build a snapshot, unless the group has been closed.
    pub(crate) fn set_error(&self, error: Option<StorageError>) {
        let owners = lock(&self.directory.owners);
        if self.is_owner(&owners) {
            self.directory
                .watch
                .snapshot_errors()
                .set(self.group, error);
        }
    }

    fn is_owner(&self, owners: &Owners) -> bool {
        let Some(owner) = self.owner else {
            return false;
        };
        !owners.is_closed && owners.groups.get(&self.group) == Some(&owner)
    }

    /// Returns whether this handle may still change the group's snapshot.
    pub(crate) fn is_current(&self) -> bool {
        self.is_owner(&lock(&self.directory.owners))
    }

    /// Runs `check` periodically, until the returned value is dropped.
    pub(crate) fn add_check(
        &self,
        check: impl Fn() -> Result<(), LostFile> + Send + Sync + 'static,
    ) -> RestartCheck {
        self.directory
            .watch
            .restart_checks()
            .add(Some(self.group), check)
    }

    pub(crate) const fn is_scratch(&self) -> bool {
        self.owner.is_none()
    }

    /// Opens the current snapshot, if there is one, and returns its data and its metadata.
    pub(crate) async fn current(&self) -> io::Result<Option<(Contents, Vec<u8>)>> {
        let this = self.clone();
        self.runner().run(move || this.open_current()).await
    }

    /// Works like [`Self::current`], but blocks.
    pub(crate) fn open_current(&self) -> io::Result<Option<(Contents, Vec<u8>)>> {
        match self.directory.disk.open(&self.name()) {
            Ok(file) => Contents::open(file, self.path(), self.group).map(Some),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the error for a snapshot that should exist, but does not.
    pub(crate) fn missing(&self) -> io::Error {
        let message = format!("{} is missing", self.path().display());
        io::Error::new(io::ErrorKind::NotFound, message)
    }

    /// Returns the storage's ID, after creating it if necessary.
    pub(crate) async fn storage_id(&self) -> io::Result<StorageId> {
        let directory = Arc::clone(&self.directory);
        self.runner().run(move || directory.load_id()).await
    }

    /// Runs `save`, which saves the group's state in memory, once the node has the memory for that.
    pub(crate) async fn in_memory_turn<T>(&self, save: impl Future<Output = T>) -> T {
        let bytes = self.copies.state_bytes();
        self.directory
            .memory_turns
            .run(bytes, || self.directory.total_state_bytes(), save)
            .await
    }

    /// Starts a new snapshot of `bytes` bytes.
    pub(crate) async fn draft(&self, bytes: u64) -> io::Result<Draft> {
        let watch = self.directory.watch.snapshot_disk();
        let margin = watch.margin_for(self.copies.size().is_durable);
        let claim = watch
            .claim_leaving(margin, bytes)
            .await
            .map_err(|missing| no_room(bytes, Some(missing)))?;
        self.create(claim, None).await
    }

    /// Starts a new snapshot whose size is unknown, but is expected to be about `bytes` bytes.
    ///
    /// If the disk lacks that room, the snapshot is still attempted, because deletions may have
    /// made the state smaller. Such snapshots are written one at a time, so that they do not
    /// compete for the remaining space.
    pub(crate) async fn growing_draft(&self, bytes: u64) -> io::Result<Draft> {
        let watch = self.directory.watch.snapshot_disk();
        if let Some(claim) = watch.claim(bytes).await {
            return self.create(claim, None).await;
        }

        let turn = Arc::clone(&self.directory.low_space_turn)
            .lock_owned()
            .await;
        // The claim starts empty, and the writer extends it block by block.
        let Some(claim) = watch.claim(0).await else {
            return Err(no_room(0, None));
        };
        self.create(claim, Some(turn)).await
    }

    async fn create(
        &self,
        claim: SpaceClaim,
        turn: Option<OwnedMutexGuard<()>>,
    ) -> io::Result<Draft> {
        let group = self.group.get();
        let random = rand::random::<u64>();
        let file = TemporaryFile {
            snapshots: self.clone(),
            name: Some(format!("{group}-{random:016x}{TEMPORARY}")),
            _turn: turn,
        };
        let create = move || {
            let created = file.snapshots.directory.disk.create(file.name())?;
            let mut writer = FileWriter::new(created, file.snapshots.path())?;
            writer.claim = Some(claim);
            Ok(Draft { writer, file })
        };
        self.runner().run(create).await
    }

    /// Durably deletes the snapshot, if there is one.
    pub(crate) async fn delete(self) -> io::Result<()> {
        let runner = self.runner().clone();
        let delete = move || {
            self.change(|disk| match disk.remove(&self.name()) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                removed => removed,
            })
        };
        runner.run(delete).await
    }

    /// Removes a deleted group from the directory's tables, unless another handle has taken it over. No
    /// clone of this handle can change the snapshot afterwards.
    pub(crate) fn forget(&self) {
        let mut owners = lock(&self.directory.owners);
        if self.is_owner(&owners) {
            owners.groups.remove(&self.group);
            self.directory.watch.all_copies().remove(self.group);
        }
    }

    /// Makes a durable change to the directory, unless another handle has taken over the group.
    fn change(&self, change: impl FnOnce(&dyn Disk) -> io::Result<()>) -> io::Result<()> {
        self.directory
            .change_if(|owners| self.is_owner(owners), change)
    }
}

/// A snapshot that is being written. Dropping it removes its file.
#[derive(Debug)]
pub(crate) struct Draft {
    writer: FileWriter,
    file: TemporaryFile,
}

impl Draft {
    /// Returns the writer for the snapshot's data. Its methods block.
    pub(crate) fn data(&mut self) -> &mut dyn Write {
        &mut self.writer
    }

    /// Returns the error of the first write that has failed, if any has.
    pub(crate) fn check(&self) -> io::Result<()> {
        self.writer.check()
    }

    /// Completes the snapshot, and makes it the group's current one. This function blocks.
    pub(crate) fn commit(self, metadata: &[u8]) -> io::Result<Contents> {
        let accept_any = |_: &Contents| Ok(());
        self.commit_if(metadata, accept_any)
    }

    /// Completes the snapshot, and makes it the group's current one if `check` accepts its data.
    /// This function blocks.
    pub(crate) fn commit_if(
        self,
        metadata: &[u8],
        check: impl FnOnce(&Contents) -> io::Result<()>,
    ) -> io::Result<Contents> {
        let Self { writer, mut file } = self;
        let snapshots = file.snapshots.clone();
        let contents = writer.finish(snapshots.group, metadata)?;
        check(&contents)?;
        if !snapshots.is_scratch() {
            snapshots.change(|disk| disk.rename(file.name(), &snapshots.name()))?;
            file.name = None;
        }
        Ok(contents)
    }
}

#[derive(Debug)]
struct TemporaryFile {
    snapshots: Snapshots,
    /// The file's name, until the file is renamed.
    name: Option<String>,
    _turn: Option<OwnedMutexGuard<()>>,
}

impl TemporaryFile {
    fn name(&self) -> &str {
        self.name.as_deref().unwrap_or_default()
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        if let Some(name) = &self.name {
            // If this fails, the next start removes the file.
            drop(self.snapshots.directory.disk.remove(name));
        }
    }
}
