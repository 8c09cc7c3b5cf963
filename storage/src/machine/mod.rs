//! An openraft state machine that works with any [`State`], and keeps its snapshots on disk.

mod state;
#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::{fmt, io};

use bytes::BytesMut;
use futures_util::{Stream, StreamExt as _};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine, Snapshot};
use openraft::type_config::alias::{
    DefaultEntryOf, EntryPayloadOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf,
};
use openraft::{EntryPayload, LogIdOptionExt as _, OptionalSend, RaftTypeConfig};
use quicraft_transport::GroupId;
use quicraft_transport::openraft_010::{ValueForm, decode_value, encode_value};
use tokio::sync::{RwLock, SetOnce};

pub use self::state::{Checkpoint, State};
use crate::limits::APPLY_ENTRIES_MAX;
use crate::lock::lock;
use crate::runner::catch_panic;
use crate::snapshot::Contents;
use crate::{SnapshotData, Snapshots, StorageError};

/// The state machine of one group, from [`Storage::group`](crate::Storage::group). May be cloned to
/// obtain another handle to the same state.
pub struct Machine<C: RaftTypeConfig, S>(Arc<Shared<C, S>>);

struct Shared<C: RaftTypeConfig, S> {
    group: GroupId,
    applied: Arc<RwLock<Applied<C, S>>>,
    may_block: bool,
    /// The error that may have left the state half changed. It is set under the write lock.
    failure: SetOnce<StorageError>,
    snapshots: Snapshots,
    /// Held while a snapshot is built or installed, so that an older one never replaces a newer one.
    snapshot_turn: Arc<tokio::sync::Mutex<()>>,
    snapshot_bytes: AtomicU64,
    snapshot_error: Mutex<Option<StorageError>>,
}

/// The state, together with the position in the log that it reflects.
struct Applied<C: RaftTypeConfig, S> {
    state: S,
    position: SnapshotMetaOf<C>,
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
    /// Loads the group's snapshot into `state`, if there is one. Also returns the index of the last
    /// entry in that snapshot.
    pub(crate) async fn open(
        group: GroupId,
        state: S,
        snapshots: Snapshots,
    ) -> Result<(Self, Option<u64>), StorageError> {
        let position = SnapshotMetaOf::<C>::default();
        let machine = Self(Arc::new(Shared {
            group,
            may_block: state.may_block(),
            applied: Arc::new(RwLock::new(Applied { state, position })),
            failure: SetOnce::new(),
            snapshots,
            snapshot_turn: Arc::default(),
            snapshot_bytes: AtomicU64::new(0),
            snapshot_error: Mutex::new(None),
        }));
        let Some((position, contents)) = machine.current().await? else {
            return Ok((machine, None));
        };
        let covered = position.last_log_id.index();
        machine
            .restore(position, move |load| load(&contents))
            .await?;
        Ok((machine, covered))
    }

    /// Calls `read` with the state that this node has applied so far. Commands wait until it
    /// returns.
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
        let applied = self.0.applied.read().await;
        self.check()?;
        Ok(read(&applied.state))
    }

    /// Returns the group's `SnapshotIo`.
    pub fn snapshots(&self) -> Snapshots {
        self.0.snapshots.clone()
    }

    /// Returns the size in bytes of the current snapshot, or 0 if there is none.
    pub fn snapshot_bytes(&self) -> u64 {
        self.0.snapshot_bytes.load(Ordering::Relaxed)
    }

    /// Returns the reason why the latest attempt to build a snapshot failed, or `None` if it
    /// succeeded. The group keeps running after such a failure, but its log keeps growing.
    pub fn snapshot_error(&self) -> Option<StorageError> {
        lock(&self.0.snapshot_error).clone()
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
        self.failure().cloned().map_or(Ok(()), Err)
    }

    fn fail(&self, error: StorageError) -> StorageError {
        // An earlier failure is the cause of this one.
        drop(self.0.failure.set(error.clone()));
        error
    }

    async fn current(&self) -> Result<Option<(SnapshotMetaOf<C>, Contents)>, StorageError> {
        let current = self.0.snapshots.current().await.and_then(|current| {
            let Some((contents, metadata)) = current else {
                return Ok(None);
            };
            let position = decode_value(ValueForm::Named, &metadata).map_err(io::Error::other)?;
            Ok(Some((position, contents)))
        });
        current.map_err(StorageError::io("read", self.0.snapshots.path()))
    }

    /// Replaces the state with a snapshot. `source` runs on a thread that may block, and must pass
    /// the snapshot's data to the function that it receives.
    async fn restore<F>(&self, position: SnapshotMetaOf<C>, source: F) -> Result<(), StorageError>
    where
        F: FnOnce(&mut dyn FnMut(&Contents) -> io::Result<()>) -> io::Result<()> + Send + 'static,
    {
        let turn = Arc::clone(&self.0.snapshot_turn).lock_owned().await;
        let mut applied = Arc::clone(&self.0.applied).write_owned().await;
        let (this, path) = (self.clone(), self.0.snapshots.path());
        let restore = move || {
            let (_turn, bytes) = (turn, &this.0.snapshot_bytes);
            let mut load = |contents: &Contents| {
                let mut input = contents.reader();
                applied.state.restore(&mut input)?;
                bytes.store(contents.length(), Ordering::Relaxed);
                // The state machine may have ignored an error, or stopped reading early.
                io::copy(&mut input, &mut io::sink()).map(drop)
            };
            let restored = catch_panic(|| source(&mut load)).map_err(|source| {
                let (path, source) = (this.0.snapshots.path(), Arc::new(source));
                this.fail(StorageError::Restore { path, source })
            });
            applied.position = position;
            Ok(restored)
        };
        let restored = self.0.snapshots.runner().run(restore).await;
        restored.map_err(StorageError::io("load", path))?
    }

    async fn build(&self) -> io::Result<SnapshotOf<C, SnapshotData>> {
        let turn = Arc::clone(&self.0.snapshot_turn).lock_owned().await;
        let mut draft = self.0.snapshots.draft(self.snapshot_bytes()).await?;
        let applied = Arc::clone(&self.0.applied).read_owned().await;
        self.check()?;
        let (this, runner) = (self.clone(), self.0.snapshots.runner());
        let capture = move || Ok((applied.position.clone(), applied.state.checkpoint()?));
        let (meta, checkpoint) = runner.run(capture).await?;
        let write = move || {
            let _turn = turn;
            checkpoint(draft.data())?;
            let contents = draft.commit(&encode::<C>(&meta)?, |_| Ok(()))?;
            let bytes = &this.0.snapshot_bytes;
            bytes.store(contents.length(), Ordering::Relaxed);
            let snapshot = SnapshotData::stored(contents);
            Ok(Snapshot { meta, snapshot })
        };
        runner.run(write).await
    }
}

fn encode<C: RaftTypeConfig>(position: &SnapshotMetaOf<C>) -> io::Result<BytesMut> {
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
    fn apply_batch(
        &self,
        applied: &mut Applied<C, S>,
        batch: Vec<io::Result<EntryResponder<C>>>,
    ) -> io::Result<()> {
        self.check()?;
        for entry in batch {
            let (entry, responder) = entry?;
            let index = entry.log_id.index;
            let response = match entry.payload {
                EntryPayload::Blank => C::R::default(),
                EntryPayload::Normal(command) => {
                    let response = catch_panic(|| applied.state.apply(index, command));
                    response.map_err(|source| {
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
                responder.send(response);
            }
        }
        Ok(())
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
        while let Some(batch) = batches.next().await {
            let mut applied = Arc::clone(&self.0.applied).write_owned().await;
            if self.0.may_block {
                let this = self.clone();
                let apply = move || this.apply_batch(&mut applied, batch);
                self.0.snapshots.runner().run(apply).await?;
            } else {
                self.apply_batch(&mut applied, batch)?;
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
        let (metadata, draft) = (encode::<C>(meta)?, snapshot.into_draft(&self.0.snapshots));
        let draft = draft.await?;
        // The snapshot is kept only if it loads. Otherwise the group could never start again.
        let installed = self.restore(meta.clone(), move |load| {
            draft.commit(&metadata, load).map(drop)
        });
        Ok(installed.await?)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<C, SnapshotData>>> {
        Ok(self.current().await?.map(|(meta, contents)| Snapshot {
            meta,
            snapshot: SnapshotData::stored(contents),
        }))
    }
}

impl<C: RaftTypeConfig, S: State> RaftSnapshotBuilder<C> for Machine<C, S> {
    type SnapshotData = SnapshotData;

    /// Builds a snapshot. If that fails, this method returns a snapshot without any entries, which
    /// openraft ignores. An error would stop the group, although its log is intact.
    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<C, SnapshotData>> {
        let built = self.build().await;
        let built = built.map_err(StorageError::io("write", self.0.snapshots.path()));
        *lock(&self.0.snapshot_error) = built.as_ref().err().cloned();
        Ok(built.unwrap_or_else(|error| {
            tracing::error!(
                target: "quicraft::storage",
                group = self.0.group.get(), error = error.in_full(),
                "cannot build a snapshot; the group keeps running, but its log keeps growing"
            );
            Snapshot {
                meta: SnapshotMetaOf::<C>::default(),
                snapshot: SnapshotData::NONE,
            }
        }))
    }
}
