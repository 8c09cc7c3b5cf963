//! Combines the log store and the snapshots of a node, and keeps them consistent with each other.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, Stream, TryStreamExt as _};
use openraft::storage::{RaftLogReader as _, RaftLogStorage as _, RaftStateMachine};
use openraft::type_config::alias::{SnapshotMetaOf, VoteOf};
use openraft::vote::{RaftLeaderId, RaftVote as _};
use openraft::{LogIdOptionExt as _, RaftTypeConfig};
use quicraft_transport::GroupId;
use quicraft_transport::internal::folder_lock::FolderLock;
use quicraft_transport::openraft_010::{SnapshotIo as _, SnapshotSink as _};

use crate::disk::{Anchor, Disk, create_directory};
use crate::error::redact;
use crate::log_store::{GroupLog, LogStore, LogStoreError, LogStoreOptions};
use crate::machine::encode;
use crate::runner::{Runner, SimulatedWork};
use crate::snapshot::{LOCK, SnapshotDirectory};
use crate::{Checkpoint, Machine, State, StorageError};

/// The names of the two subdirectories.
pub(crate) const LOG: &str = "log";
pub(crate) const SNAPSHOTS: &str = "snapshots";

/// The logs and snapshots of all groups of a node. May be cloned to obtain another handle to the
/// same storage.
///
/// The directory has two subdirectories. `log` belongs to the [log store](crate::log_store), and
/// `snapshots` holds the latest snapshot of each group.
#[derive(Clone, Debug)]
pub struct Storage {
    log: LogStore,
    snapshots: Arc<SnapshotDirectory>,
}

impl Storage {
    /// Opens the storage in `directory`, creating it if necessary. Blocks while it reads the log.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`LogStore::open`], which include a log that was deleted.
    pub fn open(
        directory: impl AsRef<Path>,
        mut options: LogStoreOptions,
    ) -> Result<Self, StorageError> {
        let path = directory.as_ref().join(SNAPSHOTS);
        // The log is created first, so it cannot be missing if the snapshot directory exists.
        if path.is_dir() {
            options.must_exist = true;
        }
        let log = LogStore::open(directory.as_ref().join(LOG), options)?;

        let failed = |action| StorageError::io(action, &path);
        create_directory(&path).map_err(failed("create"))?;
        let lock = FolderLock::take(&path, LOCK).map_err(failed("lock"))?;
        let lock = lock.ok_or_else(|| LogStoreError::InUse {
            folder: path.clone(),
            holder: "a storage that has not been closed".to_owned(),
        })?;

        log.disk().set_snapshot_disk(log.disk().include(&path));

        // The parent is held open, so that a deleted snapshot directory can be created again.
        let parent = Anchor::open(directory.as_ref()).map_err(failed("open"))?;
        let storage = Self::new(
            log,
            parent.disk(SNAPSHOTS),
            Runner::BlockingPool(Arc::default()),
            Some(lock),
        )?;
        storage.snapshots.add_check();
        Ok(storage)
    }

    /// Opens the snapshots on a simulated disk. All blocking work runs on the caller's task, after
    /// `delay`. This function is for Quicraft's own tests and is not a stable API.
    #[doc(hidden)]
    pub fn simulated(
        log: LogStore,
        snapshots: Arc<dyn Disk>,
        delay: impl Fn() -> BoxFuture<'static, ()> + Send + Sync + 'static,
    ) -> Result<Self, StorageError> {
        Self::simulated_with(log, snapshots, move |work| match work {
            SimulatedWork::Sync => delay(),
            SimulatedWork::Apply(_) | SimulatedWork::Copy(_) => Box::pin(std::future::ready(())),
        })
    }

    /// Works like [`Storage::simulated`], but `delay` can also hold up the state machines.
    #[doc(hidden)]
    pub fn simulated_with(
        log: LogStore,
        snapshots: Arc<dyn Disk>,
        delay: impl Fn(SimulatedWork) -> BoxFuture<'static, ()> + Send + Sync + 'static,
    ) -> Result<Self, StorageError> {
        Self::new(log, snapshots, Runner::Simulated(Arc::new(delay)), None)
    }

    fn new(
        log: LogStore,
        disk: Arc<dyn Disk>,
        runner: Runner,
        lock: Option<FolderLock>,
    ) -> Result<Self, StorageError> {
        let failed = StorageError::io("open", disk.path(""));
        let snapshots = SnapshotDirectory::new(disk, log.disk().clone(), runner, lock);
        snapshots.clean_up(&log.groups()).map_err(failed)?;
        Ok(Self {
            log,
            snapshots: Arc::new(snapshots),
        })
    }

    /// Returns the log store, which reports failures and provides the watch of the disk.
    pub const fn log(&self) -> &LogStore {
        &self.log
    }

    /// Opens the log and the state machine of a group. `state` must be the group's initial, empty
    /// state. It is replaced with the group's snapshot if there is one, and openraft then applies
    /// the rest of the log. A [durable](crate::Durable) state continues from its own files instead.
    ///
    /// # Errors
    ///
    /// Returns a [`StorageError`] if the group is already open, or if its snapshot is damaged, is
    /// missing or cannot be loaded.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn group<C, S>(
        &self,
        id: GroupId,
        mut state: S,
    ) -> Result<(GroupLog<C>, Machine<C, S>), StorageError>
    where
        C: RaftTypeConfig,
        S: State,
        Machine<C, S>: RaftStateMachine<C>,
    {
        let mut log = self.log.group::<C>(id)?;
        let snapshots = self.snapshots.group(id);
        if state.durable().is_some() {
            // Boxed, because most callers never need this large future.
            let machine = Box::pin(Machine::reopen(id, state, snapshots, &mut log)).await?;
            return Ok((log, machine));
        }

        let path = snapshots.path();
        let (machine, covered) = Machine::<C, S>::open(id, state, snapshots).await?;
        let bounds = log
            .get_log_state()
            .await
            .map_err(StorageError::io("read the log that belongs to", &path))?;
        match bounds.last_purged_log_id.index() {
            Some(purged) if Some(purged) > covered => {
                Err(StorageError::MissingSnapshot { path, purged })
            }
            _ => Ok((log, machine)),
        }
    }

    /// Stores another replica's snapshot for a group whose [durable](crate::Durable) state is
    /// [lost](StorageError::StateLost). The snapshot has `length` bytes, and must not end before
    /// the start of the log. [`Storage::group`] then rebuilds the state from it, and keeps the log
    /// and the vote.
    ///
    /// # Errors
    ///
    /// Returns a [`StorageError`] if the group is open, if `chunks` fails or has another length, or
    /// if the disk fails or lacks the space.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, either the whole snapshot is stored or none of it.
    #[doc(hidden)]
    pub async fn store_snapshot<C>(
        &self,
        id: GroupId,
        position: &SnapshotMetaOf<C>,
        length: u64,
        mut chunks: impl Stream<Item = io::Result<Bytes>> + Unpin,
    ) -> Result<(), StorageError>
    where
        C: RaftTypeConfig,
        C::LeaderId: RaftLeaderId<Committed = C::LeaderId> + Ord,
    {
        let mut log = self.log.group::<C>(id)?;
        let snapshots = self.snapshots.group(id);
        snapshots.copies().size().is_durable = true;

        let store = async {
            let mut sink = snapshots.receive(length).await?;
            let mut left = length;
            while left > 0 {
                let chunk = match chunks.try_next().await? {
                    Some(chunk) if !chunk.is_empty() => chunk,
                    _ => return Err(io::Error::from(io::ErrorKind::UnexpectedEof)),
                };
                left = left
                    .checked_sub(chunk.len() as u64)
                    .ok_or(io::ErrorKind::InvalidData)?;
                sink.write(&chunk).await?;
            }

            raise_vote(&mut log, position).await?;
            let draft = sink.finish().await?.into_draft(&snapshots).await?;
            let metadata = encode::<C>(position)?;
            let commit = move || {
                draft.commit(&metadata)?;
                Ok(())
            };
            snapshots.runner().run(commit).await
        };
        store
            .await
            .map_err(StorageError::io("write", snapshots.path()))
    }

    /// Stores the state that `checkpoint` writes as the snapshot of a group that has no data yet. The
    /// group then opens as if it had applied and purged its log up to `position`. This method is for the
    /// `quicraft` crate and is not a stable API.
    ///
    /// # Errors
    ///
    /// Returns a [`StorageError`] if the group is open, if `checkpoint` fails, or if the disk fails or
    /// lacks the space.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, either the whole snapshot is stored or none of it.
    #[doc(hidden)]
    pub async fn store_first<C>(
        &self,
        id: GroupId,
        position: SnapshotMetaOf<C>,
        checkpoint: Checkpoint,
    ) -> Result<(), StorageError>
    where
        C: RaftTypeConfig,
        C::LeaderId: RaftLeaderId<Committed = C::LeaderId> + Ord,
    {
        let mut log = self.log.group::<C>(id)?;
        let snapshots = self.snapshots.group(id);
        let store = async {
            raise_vote(&mut log, &position).await?;
            let mut draft = snapshots.growing_draft(0).await?;
            let metadata = encode::<C>(&position)?;
            let write = move || {
                let saved = checkpoint(draft.data());
                // Prefer the disk's own error, whose text is public, to the state's version of it.
                draft.check()?;
                saved.map_err(redact)?;
                draft.commit(&metadata).map(drop)
            };
            snapshots.runner().run(write).await
        };
        store
            .await
            .map_err(StorageError::io("write", snapshots.path()))
    }

    /// Creates a state machine on which a copy of the group `id` can be tried out, without changing
    /// the group's files. `state` must be the group's initial, empty state.
    ///
    /// The snapshots that the state machine installs or builds are written to temporary files, and
    /// then discarded. If a build fails, `build_snapshot` returns the error.
    pub fn scratch<C: RaftTypeConfig, S: State>(&self, id: GroupId, state: S) -> Machine<C, S> {
        Machine::new(id, state, self.snapshots.scratch(id))
    }

    /// Deletes the log and the snapshot of a group, whose Raft must have been shut down. Succeeds
    /// if nothing is stored for the group. The entries then leave the shared log's files
    /// [within an hour](crate::log_store#erasure).
    ///
    /// # Errors
    ///
    /// Returns a [`StorageError`] if the group is still open, or if the disk fails.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, call this method again before you open the group. After a crash,
    /// the group is either completely deleted or unchanged.
    pub async fn delete_group(&self, id: GroupId) -> Result<(), StorageError> {
        // If the process dies between these steps, the next start removes the orphaned snapshot.
        self.log.delete_group(id).await?;
        let snapshots = self.snapshots.group(id);
        let failed = StorageError::io("delete", snapshots.path());
        snapshots.clone().delete().await.map_err(failed)?;
        snapshots.forget();
        Ok(())
    }

    /// Finishes all queued writes and unlocks the directory. Shut down the groups' Rafts first. A
    /// snapshot that is still being written is discarded.
    ///
    /// # Errors
    ///
    /// Returns the error that stopped the log store, if it has failed.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the directory may not be unlocked yet. Call this method again.
    pub async fn close(&self) -> Result<(), StorageError> {
        let has_failed = self.log.failed().now_or_never().is_some();
        if !has_failed {
            self.snapshots.prepare_restart().await;
        }
        self.snapshots.close();
        Ok(self.log.close().await?)
    }
}

/// Raises the vote in `log` to the leader of the last entry at `position` if necessary, because the vote
/// must never be behind the log. That leader has already won its election.
async fn raise_vote<C>(log: &mut GroupLog<C>, position: &SnapshotMetaOf<C>) -> io::Result<()>
where
    C: RaftTypeConfig,
    C::LeaderId: RaftLeaderId<Committed = C::LeaderId> + Ord,
{
    let Some(last) = &position.last_log_id else {
        return Ok(());
    };
    let voted = log.get_log_reader().await.read_vote().await?;
    if voted.is_some_and(|vote| *vote.leader_id() >= last.leader_id) {
        return Ok(());
    }
    let is_committed = false;
    let vote = VoteOf::<C>::from_leader_id(last.leader_id.clone(), is_committed);
    log.save_vote(&vote).await
}
