//! An openraft state machine that works with any [`State`], and keeps its snapshots on disk.

mod build;
mod digest;
mod durable;
mod lending;
mod presence;
mod reads;
mod state;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Mutex, OnceLock};
use std::{fmt, io, mem};

use bytes::BytesMut;
use futures_util::{Stream, StreamExt as _};
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine, Snapshot};
use openraft::type_config::alias::{
    DefaultEntryOf, EntryPayloadOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf,
};
use openraft::{EntryPayload, LogIdOptionExt as _, OptionalSend, RaftTypeConfig};
use quicraft_transport::internal::{ValueForm, decode_value, encode_value, lock};
use quicraft_transport::{GroupId, Redacted};
use tokio::runtime::Handle;
use tokio::sync::{RwLock, SetOnce};
use tokio::time::Instant;

pub use self::digest::{Digest, Digests, TakenDigest};
use self::durable::Durability;
pub use self::reads::ReadError;
use self::reads::Reads;
pub use self::state::{Checkpoint, Durable, State};
use crate::error::redact;
use crate::limits::{APPLY_ENTRIES_MAX, APPLY_INLINE_MAX};
use crate::restart::RestartCheck;
use crate::runner::{SimulatedWork, catch_panic};
use crate::short_work::Wakeups;
use crate::snapshot::Contents;
use crate::{Copies, CopyStage, SnapshotData, Snapshots, StorageError};

/// The state machine of one group, from [`Storage::group`](crate::Storage::group). May be cloned to
/// obtain another handle to the same state.
pub struct Machine<C: RaftTypeConfig, S>(Arc<Shared<C, S>>);

struct Shared<C: RaftTypeConfig, S> {
    group: GroupId,
    applied: Arc<RwLock<Applied<C, S>>>,
    /// The reads that run on other threads. Created on first use, because most groups never have
    /// such reads.
    reads: OnceLock<Arc<Reads<Applied<C, S>>>>,
    /// The runtime on which the state machine was opened.
    runtime: Handle,
    may_block: bool,
    /// The error that may have left the state half changed. It is set under the write lock.
    failure: SetOnce<StorageError>,
    snapshots: Snapshots,
    /// Held while a snapshot is built or installed, so that an older one never replaces a newer one.
    snapshot_turn: Arc<tokio::sync::Mutex<()>>,
    /// The size of the current snapshot, if there is one.
    snapshot_bytes: Mutex<Option<u64>>,
    /// Held while an unreadable snapshot is replaced, and during the pause after a failure.
    rebuild_turn: Arc<tokio::sync::Mutex<()>>,
    /// The periodic check of the snapshot, if a restart would load one.
    file_check: OnceLock<RestartCheck>,
    digests: Digests,
    apply_seconds: metrics::Histogram,
    durability: Option<Box<Durability<C>>>,
}

/// The state, together with the position in the log that it reflects.
struct Applied<C: RaftTypeConfig, S> {
    state: S,
    position: SnapshotMetaOf<C>,
    /// Whether the latest batch of entries took longer than [`APPLY_INLINE_MAX`].
    was_slow: bool,
}

impl<C: RaftTypeConfig, S> Clone for Machine<C, S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<C: RaftTypeConfig, S> fmt::Debug for Machine<C, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Machine").field(&self.0.group).finish()
    }
}

impl<C: RaftTypeConfig, S: State> Machine<C, S> {
    /// Creates a state machine that has applied nothing.
    pub(crate) fn new(group: GroupId, state: S, snapshots: Snapshots) -> Self {
        Self::with(group, state, snapshots, None)
    }

    fn with(
        group: GroupId,
        mut state: S,
        snapshots: Snapshots,
        durability: Option<Box<Durability<C>>>,
    ) -> Self {
        // An alert can detect the first error only if the counter has been zero before.
        metrics::counter!("quicraft_snapshot_errors_total").increment(0);
        let may_block = state.may_block() || state.durable().is_some();
        snapshots.copies().size().is_in_memory = !may_block;
        Self(Arc::new(Shared {
            group,
            runtime: Handle::current(),
            may_block,
            applied: Arc::new(RwLock::new(Applied {
                state,
                position: SnapshotMetaOf::<C>::default(),
                was_slow: false,
            })),
            reads: OnceLock::new(),
            failure: SetOnce::new(),
            digests: Digests::new(snapshots.suspicion().clone()),
            snapshots,
            snapshot_turn: Arc::default(),
            snapshot_bytes: Mutex::new(None),
            rebuild_turn: Arc::default(),
            file_check: OnceLock::new(),
            apply_seconds: metrics::histogram!("quicraft_apply_seconds"),
            durability,
        }))
    }

    /// Loads the group's snapshot into `state`, if there is one. Also returns the index of the last
    /// entry in that snapshot.
    pub(crate) async fn open(
        group: GroupId,
        state: S,
        snapshots: Snapshots,
    ) -> Result<(Self, Option<u64>), StorageError> {
        let machine = Self::new(group, state, snapshots);
        machine
            .0
            .file_check
            .get_or_init(|| machine.add_file_check());

        let unreadable = StorageError::io("read", machine.0.snapshots.path());
        let Some((position, contents)) = machine.current().await.map_err(unreadable)? else {
            return Ok((machine, None));
        };
        let covered = position.last_log_id.index();
        machine
            .restore(position, move |load| load(&contents))
            .await?;
        Ok((machine, covered))
    }

    /// Calls `read` with the state that this node has applied so far. Commands wait until it
    /// returns, but not for a future that is no longer polled.
    ///
    /// The state may be behind the leader's. For a linearizable read, first wait for openraft or
    /// the manager to confirm that it is up to date.
    ///
    /// # Errors
    ///
    /// Returns the error that stopped the state machine, if it has [failed](Self::failed).
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn read<T>(&self, read: impl FnOnce(&S) -> T) -> Result<T, StorageError> {
        self.read_with_index(|state, _| read(state)).await
    }

    /// Reads like [`Machine::read`], and also passes the index of the last applied entry to `read`.
    /// That is 0 if no entry has been applied.
    ///
    /// # Errors
    ///
    /// See [`Machine::read`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    #[doc(hidden)]
    pub async fn read_with_index<T>(
        &self,
        read: impl FnOnce(&S, u64) -> T,
    ) -> Result<T, StorageError> {
        let applied = lending::guard(&self.0.applied, &self.0.runtime).await;
        self.check()?;
        let index = applied.position.last_log_id.index();
        Ok(read(&applied.state, index.unwrap_or(0)))
    }

    /// Reads like [`Machine::read`], but on a thread that concurrent reads share, for a function
    /// that may be slow. Slow reads get more threads, up to `READ_THREADS_MAX` for the node.
    ///
    /// # Errors
    ///
    /// Returns an error if the state machine has failed, if `read` panics, or if `read` has had to wait
    /// for so long that it would probably miss its `deadline`. A read that has begun is not interrupted.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe, but `read` may still be running after the future is dropped.
    #[doc(hidden)]
    pub async fn read_on_thread<T: Send + 'static>(
        &self,
        deadline: Option<Instant>,
        read: impl FnOnce(&S) -> T + Send + 'static,
    ) -> Result<T, ReadError> {
        let reads = self.0.reads.get_or_init(|| {
            let runner = self.0.snapshots.runner().clone();
            Reads::new(Arc::clone(&self.0.applied), runner, self.0.runtime.clone())
        });
        let machine = self.clone();
        let read = move |applied: &Applied<C, S>| -> Result<T, StorageError> {
            machine.check()?;
            Ok(read(&applied.state))
        };
        Ok(reads.run(deadline, read).await??)
    }

    /// Returns the group's `SnapshotIo`.
    pub fn snapshots(&self) -> Snapshots {
        self.0.snapshots.clone()
    }

    /// Returns the handle to this state's copies, which determine how much of the log is worth
    /// keeping.
    pub fn copies(&self) -> Copies {
        self.0.snapshots.copies().clone()
    }

    /// Returns the size in bytes of the current snapshot, or 0 if there is none.
    pub fn snapshot_bytes(&self) -> u64 {
        lock(&self.0.snapshot_bytes).unwrap_or(0)
    }

    /// Returns the reason why the latest attempt to build a snapshot failed, or `None` if it
    /// succeeded. The group keeps running after such a failure, but its log keeps growing.
    pub fn snapshot_error(&self) -> Option<StorageError> {
        self.0.snapshots.error()
    }

    /// Returns the error that stopped the state machine, if it has [failed](Self::failed).
    pub fn failure(&self) -> Option<&StorageError> {
        self.0.failure.get()
    }

    /// Waits until applying a command or loading a snapshot fails, and returns the error.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn failed(&self) -> StorageError {
        self.0.failure.wait().await.clone()
    }

    fn check(&self) -> Result<(), StorageError> {
        match self.failure() {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }

    fn fail(&self, error: StorageError) -> StorageError {
        // Keep the first failure, because later ones result from it.
        let is_first = self.0.failure.set(error.clone()).is_ok();
        if is_first {
            tracing::error!(
                target: "quicraft::storage",
                group = self.0.group.get(), error = Redacted::reveal(&error),
                "the state machine has failed"
            );
        }
        error
    }

    async fn current(&self) -> io::Result<Option<(SnapshotMetaOf<C>, Contents)>> {
        let Some((contents, metadata)) = self.0.snapshots.current().await? else {
            return Ok(None);
        };
        let position = decode_value(ValueForm::Named, &metadata).map_err(io::Error::other)?;
        Ok(Some((position, contents)))
    }

    /// Replaces the state with a snapshot. `source` runs on a thread that may block, and must pass
    /// the snapshot's data to the function that it receives.
    async fn restore<F>(&self, position: SnapshotMetaOf<C>, source: F) -> Result<(), StorageError>
    where
        F: FnOnce(&mut dyn FnMut(&Contents) -> io::Result<()>) -> io::Result<()> + Send + 'static,
    {
        self.0.digests.cancel().await;
        let turn = Arc::clone(&self.0.snapshot_turn).lock_owned().await;
        let mut applied = Arc::clone(&self.0.applied).write_owned().await;
        let this = self.clone();
        let path = self.0.snapshots.path();
        let runner = self.0.snapshots.runner();
        runner.simulate(SimulatedWork::Copy(self.0.group)).await;

        let restore = move || {
            let _turn = turn;
            let mut load = |contents: &Contents| this.load(&mut applied.state, contents);
            let loaded = catch_panic(|| source(&mut load));
            applied.position = position;

            let is_installed = true;
            let committed = match loaded {
                Ok(()) => catch_panic(|| this.commit(&mut applied, is_installed)),
                Err(error) => Err(error),
            };
            let restored = committed.map_err(|source| {
                this.fail(StorageError::Restore {
                    path: this.0.snapshots.path(),
                    source: Arc::new(source),
                })
            });
            Ok(restored)
        };
        runner
            .run(restore)
            .await
            .map_err(StorageError::io("load", path))?
    }

    /// Replaces `state` with the data of a snapshot. This function blocks.
    fn load(&self, state: &mut S, contents: &Contents) -> io::Result<()> {
        let length = contents.length();
        let meter = self.0.snapshots.meter(CopyStage::Loading, length);
        let mut input = meter.wrap(contents.reader());
        let restored = state.restore(&mut input).map_err(redact);

        *lock(&self.0.snapshot_bytes) = Some(length);
        self.0.snapshots.copies().size().set_loaded(length);

        // Read to the end to detect a damaged file, because the state machine may have ignored or
        // replaced a read error, or stopped reading early.
        io::copy(&mut input, &mut io::sink())?;
        restored
    }
}

pub(crate) fn encode<C: RaftTypeConfig>(position: &SnapshotMetaOf<C>) -> io::Result<BytesMut> {
    let mut bytes = BytesMut::new();
    encode_value(position, ValueForm::Named, usize::MAX, &mut bytes).map_err(io::Error::other)?;
    Ok(bytes)
}

impl<C, S> Machine<C, S>
where
    C: RaftTypeConfig<Payload = EntryPayloadOf<C>, Entry = DefaultEntryOf<C>>,
    S: State<Command = C::D, Response = C::R>,
    C::R: Default,
{
    /// Returns the position in `batch` and the index of the entry at which a digest is due.
    fn due_digest(&self, batch: &[io::Result<EntryResponder<C>>]) -> Option<(usize, u64)> {
        let after = self.0.digests.due_after()?;
        for (position, entry) in batch.iter().enumerate() {
            if let Ok((entry, _)) = entry
                && matches!(entry.payload, EntryPayload::Blank)
                && entry.log_id.index > after
            {
                return Some((position, entry.log_id.index));
            }
        }
        None
    }

    fn has_slow_command(state: &S, batch: &[io::Result<EntryResponder<C>>]) -> bool {
        for entry in batch {
            if let Ok((entry, _)) = entry
                && let EntryPayload::Normal(command) = &entry.payload
                && state.is_slow(command)
            {
                return true;
            }
        }
        false
    }

    async fn lock_and_apply(&self, batch: Vec<io::Result<EntryResponder<C>>>) -> io::Result<()> {
        // For a durable state, wait until the entries are in this node's log on disk. openraft
        // applies an entry as soon as a majority has it, and a durable state that got ahead of the
        // local log would have to be rebuilt after a crash.
        let last_index = batch.iter().rev().find_map(|entry| match entry {
            Ok((entry, _)) => Some(entry.log_id.index),
            Err(_) => None,
        });
        if let Some(durability) = &self.0.durability
            && let Some(last_index) = last_index
        {
            durability.log.synced(last_index).await?;
        }

        let mut applied = Arc::clone(&self.0.applied).write_owned().await;
        let runner = self.0.snapshots.runner();
        runner.simulate(SimulatedWork::Apply(self.0.group)).await;

        let is_slow =
            self.0.may_block || applied.was_slow || Self::has_slow_command(&applied.state, &batch);
        let this = self.clone();
        if is_slow {
            let apply = move || this.apply_batch(&mut applied, batch, ApplyResponder::send);
            return runner.run_unsynced(apply).await;
        }

        // Collect the responses and send them after the batch, because waking a task is cheaper
        // from a runtime worker thread.
        let apply = move |_: &Wakeups| {
            let mut responses = Vec::new();
            let result = this.apply_batch(&mut applied, batch, |responder, response| {
                responses.push((responder, response));
            });
            Ok((result, responses))
        };
        let (result, responses) = runner.run_short(apply).await?;
        for (responder, response) in responses {
            responder.send(response);
        }
        result
    }

    fn apply_batch(
        &self,
        applied: &mut Applied<C, S>,
        batch: Vec<io::Result<EntryResponder<C>>>,
        mut respond: impl FnMut(ApplyResponder<C>, C::R),
    ) -> io::Result<()> {
        self.check()?;
        let started = Instant::now();
        for entry in batch {
            let (entry, responder) = entry?;
            let index = entry.log_id.index;
            let response = match entry.payload {
                EntryPayload::Blank => C::R::default(),
                EntryPayload::Normal(command) => {
                    self.0.digests.record_command(index);
                    let apply = || applied.state.apply(index, command).map_err(redact);
                    catch_panic(apply).map_err(|source| {
                        self.fail(StorageError::Apply {
                            group: self.0.group,
                            index,
                            source: Arc::new(source),
                        })
                    })?
                }
                EntryPayload::Membership(membership) => {
                    let id = Some(entry.log_id.clone());
                    applied.position.last_membership = StoredMembershipOf::<C>::new(id, membership);
                    C::R::default()
                }
            };
            applied.position.last_log_id = Some(entry.log_id);
            if let Some(responder) = responder {
                respond(responder, response);
            }
        }

        let is_installed = false;
        let committed = catch_panic(|| self.commit(applied, is_installed));
        let took = started.elapsed();
        applied.was_slow = took > APPLY_INLINE_MAX;
        self.0.apply_seconds.record(took);
        Ok(committed.map_err(|source| self.fail_files("commit to", source))?)
    }
}

impl<C, S> RaftStateMachine<C> for Machine<C, S>
where
    C: RaftTypeConfig<Payload = EntryPayloadOf<C>, Entry = DefaultEntryOf<C>>,
    S: State<Command = C::D, Response = C::R>,
    C::R: Default,
{
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<C>>, StoredMembershipOf<C>)> {
        let position = self.0.applied.read().await.position.clone();
        Ok((position.last_log_id, position.last_membership))
    }

    async fn apply<I>(&mut self, entries: I) -> io::Result<()>
    where
        I: Stream<Item = io::Result<EntryResponder<C>>> + Unpin + OptionalSend,
    {
        let mut batches = entries.ready_chunks(APPLY_ENTRIES_MAX);
        while let Some(mut batch) = batches.next().await {
            if let Some((position, index)) = self.due_digest(&batch) {
                let rest = batch.split_off(position + 1);
                let up_to_digest = mem::replace(&mut batch, rest);
                self.lock_and_apply(up_to_digest).await?;
                self.start_digest(index).await;
            }
            if !batch.is_empty() {
                self.lock_and_apply(batch).await?;
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<C>,
        snapshot: SnapshotData,
    ) -> io::Result<()> {
        // The large futures are boxed, because openraft reserves memory for this method's future in
        // every group.
        let metadata = encode::<C>(meta)?;
        let draft = Box::pin(snapshot.into_draft(&self.0.snapshots)).await?;

        let is_durable = self.0.durability.is_some();
        let installed = self.restore(meta.clone(), move |load| {
            if is_durable {
                // Loading destroys the old state, so commit the file first. A restart can then load
                // it again after a crash.
                let contents = draft.commit(&metadata)?;
                load(&contents)
            } else {
                // The snapshot is kept only if it loads. Otherwise the group could never start
                // again.
                draft.commit_if(&metadata, load)?;
                Ok(())
            }
        });
        Box::pin(installed).await?;

        if is_durable {
            let _turn = self.0.snapshot_turn.lock().await;
            self.replace_file_with_sync().await?;
        }
        self.0.snapshots.set_error(None);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<C, SnapshotData>>> {
        let error = match self.current().await {
            Ok(Some((meta, contents))) => {
                let next_index = meta.last_log_id.next_index();
                let snapshot = if self.0.digests.is_suspect() {
                    SnapshotData::withheld()
                } else {
                    SnapshotData::stored(contents, next_index, self.on_unreadable())
                };
                return Ok(Some(Snapshot { meta, snapshot }));
            }
            Ok(None) if self.0.durability.is_some() => return Ok(self.without_file()),
            Ok(None) if lock(&self.0.snapshot_bytes).is_none() => return Ok(None),
            Ok(None) => self.0.snapshots.missing(),
            Err(error) => error,
        };
        // Return an unreadable snapshot instead of the error. openraft would stop the group after
        // an error, although the state in memory is intact.
        let meta = self.0.applied.read().await.position.clone();
        let snapshot = SnapshotData::unreadable(&error, &self.on_unreadable());
        Ok(Some(Snapshot { meta, snapshot }))
    }
}
