//! Runs a state that keeps itself on disk, and so needs a snapshot only for other nodes.
//!
//! openraft purges its log only after a snapshot. For such a state, building one only syncs the
//! state. The file is written when a follower or a backup opens the snapshot, and is deleted when
//! its last reader has finished.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use futures_util::FutureExt as _;
use openraft::entry::RaftEntry as _;
use openraft::storage::{RaftLogReader as _, RaftLogStorage as _, Snapshot};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf};
use openraft::{LogIdOptionExt as _, RaftTypeConfig};
use quicraft_transport::GroupId;
use quicraft_transport::internal::{ValueForm, decode_value, lock};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::{Applied, Durable, Machine, State, encode};
use crate::copies::Holder;
use crate::error::redact;
use crate::limits::{REBUILD_PAUSE, UNREAD_SNAPSHOT_LIFETIME};
use crate::log_store::{GroupLog, LogProgress};
use crate::snapshot::{Contents, StorageId};
use crate::{SnapshotData, Snapshots, StorageError};

/// A commit updates the recorded size of the files. The pause between two such updates is at least
/// the duration of the last update times this value.
const SIZE_PAUSE_FACTOR: u32 = 100;

/// The parts of a machine that only a durable state needs.
pub(super) struct Durability<C: RaftTypeConfig> {
    storage: StorageId,
    pub(super) log: LogProgress,
    /// The position of the snapshot file, or else the position at which the state was last synced.
    current: Mutex<SnapshotMetaOf<C>>,
    /// The number of snapshot files that have been written.
    files: AtomicU64,
    /// The time from which a commit updates the size of the files.
    size_due: Mutex<Instant>,
    /// The task that deletes the snapshot file.
    expiry: Mutex<Option<AbortOnDropHandle<()>>>,
}

impl<C: RaftTypeConfig> Durability<C> {
    fn current(&self) -> SnapshotMetaOf<C> {
        lock(&self.current).clone()
    }

    fn set_current(&self, position: SnapshotMetaOf<C>) {
        *lock(&self.current) = position;
    }
}

/// The reason why a durable state cannot continue from its files.
#[derive(Clone, Copy, Debug)]
enum Mismatch {
    Missing,
    OtherStorage,
    BehindLog,
    AheadOfLog,
    OtherHistory,
}

impl Mismatch {
    /// Returns the `reason` for [`StorageError::StateLost`].
    const fn reason(self) -> &'static str {
        match self {
            Self::Missing => "are missing or incomplete",
            Self::OtherStorage => "belong to another node or cluster",
            Self::BehindLog => "are older than the start of the log",
            Self::AheadOfLog => "are ahead of the log",
            Self::OtherHistory => "have another history than the log",
        }
    }
}

/// The position that a durable state has stored. It is encoded as the storage's ID, one byte for
/// `is_installed`, and openraft's `SnapshotMeta`.
struct Stored<C: RaftTypeConfig> {
    storage: StorageId,
    /// Whether the state was loaded from a snapshot and has applied nothing since. Only then may it
    /// be ahead of the log.
    is_installed: bool,
    position: SnapshotMetaOf<C>,
}

impl<C: RaftTypeConfig> Stored<C> {
    fn decode(bytes: &[u8]) -> Option<Self> {
        let (&storage, rest) = bytes.split_first_chunk()?;
        let (&is_installed, rest) = rest.split_first()?;
        Some(Self {
            storage,
            is_installed: is_installed != 0,
            position: decode_value(ValueForm::Named, rest).ok()?,
        })
    }

    /// Returns the reason why `log` cannot continue this state, if there is one.
    async fn mismatch(&self, log: &mut GroupLog<C>) -> io::Result<Option<Mismatch>> {
        let bounds = log.get_log_state().await?;
        let applied = &self.position.last_log_id;
        if applied.index() < bounds.last_purged_log_id.index() {
            return Ok(Some(Mismatch::BehindLog));
        }

        if applied.index() > bounds.last_log_id.index() {
            let has_voted = log.get_log_reader().await.read_vote().await?.is_some();
            if self.is_installed && has_voted {
                return Ok(None);
            }
            return Ok(Some(Mismatch::AheadOfLog));
        }

        if log_id_at(log, applied.index()).await? != *applied {
            return Ok(Some(Mismatch::OtherHistory));
        }
        Ok(None)
    }
}

/// Returns the ID of the entry at `index`, or of the last purged entry if `index` is not after it.
async fn log_id_at<C: RaftTypeConfig>(
    log: &mut GroupLog<C>,
    index: Option<u64>,
) -> io::Result<Option<LogIdOf<C>>> {
    let purged = log.get_log_state().await?.last_purged_log_id;
    let index = match index {
        Some(index) if Some(index) > purged.index() => index,
        _ => return Ok(purged),
    };

    let mut reader = log.get_log_reader().await;
    let entries = reader.try_get_log_entries(index..=index).await?;
    Ok(entries.first().map(|entry| entry.log_id()))
}

/// Removes the uncommitted entries from `log` if it contradicts the snapshot that ends at `end`, as
/// Raft does when it installs a snapshot. None of those entries can be committed after `end`.
async fn remove_conflicts<C: RaftTypeConfig>(
    log: &mut GroupLog<C>,
    end: &Option<LogIdOf<C>>,
) -> io::Result<()> {
    let bounds = log.get_log_state().await?;
    // openraft purges a log that ends before the snapshot.
    let is_before = bounds.last_log_id < *end && bounds.last_log_id.index() < end.index();
    if is_before || log_id_at(log, end.index()).await? == *end {
        return Ok(());
    }
    let committed = log.read_committed().await?;
    log.truncate_after(committed.max(bounds.last_purged_log_id))
        .await
}

impl<C: RaftTypeConfig, S: State> Machine<C, S> {
    /// Continues from the files of a durable `state` if they match `log`. Otherwise rebuilds the
    /// state from the snapshot file or from the start of the log. The files stay unchanged if that
    /// is not possible.
    pub(crate) async fn reopen(
        group: GroupId,
        state: S,
        snapshots: Snapshots,
        log: &mut GroupLog<C>,
    ) -> Result<Self, StorageError> {
        let path = snapshots.path();
        let unreadable = || StorageError::io("read the log that belongs to", &path);
        let storage = snapshots
            .storage_id()
            .await
            .map_err(StorageError::io("identify the storage of", &path))?;
        let durability = Durability {
            storage,
            log: log.progress(),
            current: Mutex::default(),
            files: AtomicU64::new(0),
            size_due: Mutex::new(Instant::now()),
            expiry: Mutex::default(),
        };
        snapshots.copies().size().is_durable = true;
        let machine = Self::with(group, state, snapshots, Some(Box::new(durability)));

        let (_, reopened) = machine.on_files("open", |state| state.reopen()).await?;
        let position = match reopened.as_deref().and_then(Stored::<C>::decode) {
            None => Err(Mismatch::Missing),
            Some(stored) if stored.storage != storage => Err(Mismatch::OtherStorage),
            Some(stored) => match stored.mismatch(log).await.map_err(unreadable())? {
                Some(mismatch) => Err(mismatch),
                None => Ok(stored.position),
            },
        };

        // A snapshot file that cannot be opened counts as missing.
        let file = machine.current().await.unwrap_or(None);
        let covered = file
            .as_ref()
            .and_then(|(position, _)| position.last_log_id.index());
        let bounds = log.get_log_state().await.map_err(unreadable())?;
        match (position, bounds.last_purged_log_id.index()) {
            (Ok(position), _) if position.last_log_id.index() >= covered => {
                machine.0.applied.write().await.position = position;
            }
            (Err(mismatch), Some(purged)) if Some(purged) > covered => {
                return Err(StorageError::StateLost {
                    group,
                    reason: mismatch.reason(),
                    purged,
                });
            }
            _ => match file {
                Some((position, contents)) => {
                    remove_conflicts(log, &position.last_log_id)
                        .await
                        .map_err(StorageError::io("shorten the log that belongs to", &path))?;
                    machine
                        .restore(position, move |load| load(&contents))
                        .await?;
                }
                None => {
                    machine.on_files("create", |state| state.reset()).await?;
                }
            },
        }

        machine.replace_file_with_sync().await?;
        Ok(machine)
    }

    /// Syncs a [durable](Durable) state and closes its files, so that they can be opened again.
    /// Does nothing for other states. Shut down the group's Raft first.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the files are closed at the latest when the last handle is dropped.
    pub async fn close(&self) {
        let Some(durability) = &self.0.durability else {
            return;
        };
        drop(lock(&durability.expiry).take());
        let mut applied = Arc::clone(&self.0.applied).write_owned().await;
        let is_intact = self.check().is_ok();
        let close = move || {
            let state = files(&mut applied)?;
            let synced = if is_intact { state.sync() } else { Ok(()) };
            state.close();
            synced
        };
        // After a failure, the log still has every entry since the last sync.
        drop(self.0.snapshots.runner().run(close).await);
    }

    /// Calls `work` on a thread that may block, and also returns the state's position. An error
    /// stops the machine, because the contents of the files are then unknown.
    async fn on_files<T: Send + 'static>(
        &self,
        action: &'static str,
        work: impl FnOnce(&mut dyn Durable) -> io::Result<T> + Send + 'static,
    ) -> Result<(SnapshotMetaOf<C>, T), StorageError> {
        let mut applied = Arc::clone(&self.0.applied).write_owned().await;
        self.check()?;
        let work = move || {
            let position = applied.position.clone();
            let output = work(files(&mut applied)?).map_err(redact)?;
            Ok((position, output))
        };
        self.0
            .snapshots
            .runner()
            .run(work)
            .await
            .map_err(|source| self.fail_files(action, source))
    }

    pub(super) fn fail_files(&self, action: &'static str, source: io::Error) -> StorageError {
        self.fail(StorageError::StateFiles {
            group: self.0.group,
            action,
            source: Arc::new(source),
        })
    }

    /// Stores the changes to a durable state together with its position. This function blocks.
    pub(super) fn commit(&self, applied: &mut Applied<C, S>, is_installed: bool) -> io::Result<()> {
        let Some(state) = applied.state.durable() else {
            return Ok(());
        };

        let storage = match &self.0.durability {
            Some(durability) => durability.storage,
            // A scratch machine has no storage, and is never reopened.
            None => StorageId::default(),
        };
        let flag = [u8::from(is_installed)];
        let position = encode::<C>(&applied.position)?;
        let stored = [&storage[..], &flag, &position].concat();
        state.commit(&stored).map_err(redact)?;

        // Update the size here too, because a few short commands can make the files too large for a
        // copy long before the next sync.
        let began = Instant::now();
        let Some(durability) = &self.0.durability else {
            return Ok(());
        };
        let size_due = *lock(&durability.size_due);
        if size_due <= began {
            let bytes = state.size();
            self.0.snapshots.copies().size().set_files(bytes);
            *lock(&durability.size_due) = began + began.elapsed() * SIZE_PAUSE_FACTOR;
        }
        Ok(())
    }

    /// Makes everything that has been applied durable, and returns the position of the snapshot
    /// that this amounts to.
    pub(super) async fn sync(
        &self,
        durability: &Durability<C>,
    ) -> Result<SnapshotMetaOf<C>, StorageError> {
        let files_before = durability.files.load(Ordering::Relaxed);
        let _turn = self.0.snapshot_turn.lock().await;
        let applied = self.0.applied.read().await.position.last_log_id.clone();
        // A file that was written in the meantime has not been sent yet, so it must stay.
        let is_new = durability.files.load(Ordering::Relaxed) != files_before;
        if is_new {
            return Ok(durability.current());
        }

        if applied != durability.current().last_log_id {
            self.replace_file_with_sync().await?;
        }
        Ok(durability.current())
    }

    /// Syncs the state, and then deletes the snapshot file if there is one. The caller must hold
    /// the snapshot turn, unless the machine is still being opened.
    pub(super) async fn replace_file_with_sync(&self) -> Result<(), StorageError> {
        let Some(durability) = &self.0.durability else {
            return Ok(());
        };
        let (position, bytes) = self
            .on_files("sync", |state| {
                state.sync()?;
                Ok(state.size())
            })
            .await?;
        durability.set_current(position);
        self.0.snapshots.copies().size().set_files(bytes);

        let failed = StorageError::io("delete", self.0.snapshots.path());
        *lock(&self.0.snapshot_bytes) = None;
        self.snapshots().delete().await.map_err(failed)
    }

    /// Records that a snapshot file has been written at `position`, and schedules its deletion.
    pub(super) fn on_file_written(&self, position: &SnapshotMetaOf<C>) {
        let Some(durability) = &self.0.durability else {
            return;
        };
        durability.set_current(position.clone());
        durability.files.fetch_add(1, Ordering::Relaxed);

        let copies = self.copies();
        copies.release(Holder::FirstReader);
        copies.hold(Holder::FirstReader, position.last_log_id.next_index());
        copies.pause(Holder::FirstReader, UNREAD_SNAPSHOT_LIFETIME);

        let shared = Arc::downgrade(&self.0);
        let expire = async move {
            copies.ended().await;
            if let Some(machine) = shared.upgrade().map(Self) {
                let _turn = machine.0.snapshot_turn.lock().await;
                // If the deletion fails, the next sync tries again.
                drop(machine.replace_file_with_sync().await);
            }
        };
        *lock(&durability.expiry) = Some(AbortOnDropHandle::new(tokio::spawn(expire)));
    }

    /// Returns the snapshot that the last sync amounts to, unless nothing had been applied by then.
    pub(super) fn without_file(&self) -> Option<SnapshotOf<C, SnapshotData>> {
        let meta = self.0.durability.as_ref()?.current();
        let wanted = meta.last_log_id.clone()?;
        let snapshot = if self.0.digests.is_suspect() {
            SnapshotData::withheld()
        } else {
            self.deferred(wanted)
        };
        Some(Snapshot { meta, snapshot })
    }

    /// Returns the data of the snapshot at `wanted`, which has no file yet.
    fn deferred(&self, wanted: LogIdOf<C>) -> SnapshotData {
        let machine = self.clone();
        let next_index = wanted.index + 1;
        let write = async move {
            let (sender, written) = oneshot::channel();
            // Write the file in a separate task, so that a cancelled transfer does not waste the
            // work. The transfer will be retried.
            drop(tokio::spawn(async move {
                let turn = Arc::clone(&machine.0.rebuild_turn).lock_owned().await;
                machine.copies().hold(Holder::Writer, next_index);
                let file = machine.current_or_new_file().await;
                machine.copies().release(Holder::Writer);

                let has_failed = file.is_err();
                drop(sender.send(file));
                drop(machine);
                if has_failed {
                    sleep(REBUILD_PAUSE).await;
                }
                drop(turn);
            }));

            let (position, contents) = written.await.map_err(io::Error::other)??;
            if position.last_log_id != Some(wanted) {
                return Err(io::Error::new(
                    io::ErrorKind::Interrupted,
                    "a more recent snapshot has just been written, and is used next",
                ));
            }
            Ok(contents)
        };
        SnapshotData::deferred(write.boxed(), next_index, self.on_unreadable())
    }

    async fn current_or_new_file(&self) -> io::Result<(SnapshotMetaOf<C>, Contents)> {
        if let Ok(Some(file)) = self.current().await {
            return Ok(file);
        }
        self.build().await?;
        self.current()
            .await?
            .ok_or_else(|| io::Error::new(io::ErrorKind::Interrupted, "the snapshot is outdated"))
    }
}

fn files<C: RaftTypeConfig, S: State>(applied: &mut Applied<C, S>) -> io::Result<&mut dyn Durable> {
    applied
        .state
        .durable()
        .ok_or_else(|| io::Error::other("the state is no longer durable"))
}
