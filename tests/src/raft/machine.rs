//! The openraft state machine of all test groups. It runs any [`State`] of `quicraft-storage`.
//!
//! That crate's own `Machine` lacks the controls that tests need: this one can stall after each
//! entry, and can be copied at the instant of a crash.
//!
//! A test that restarts a node can reuse the state machine, or pass a new one, which openraft
//! restores from the snapshot and the log.

use std::io::{self, Cursor};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{
    DefaultEntryOf, EntryPayloadOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf,
};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder, RaftTypeConfig, Snapshot};
use quicraft_storage::State;
use tokio::sync::watch;
use tokio::time::sleep;

use super::history::{Applied, History};
use super::types::TypeConfig;
use crate::lock;

type SnapshotData = Cursor<Vec<u8>>;

/// The state machine of one group on one node. Clones share the same state.
#[derive(Debug)]
pub struct Machine<T = History, C: RaftTypeConfig = TypeConfig> {
    inner: Arc<Mutex<Inner<T, C>>>,
    /// Signals every change of the state.
    changed: watch::Sender<()>,
}

#[derive(Debug, Clone, Default)]
struct Inner<T, C: RaftTypeConfig> {
    state: T,
    /// The last applied entry and the membership.
    position: SnapshotMetaOf<C>,
    /// The current snapshot, either built locally or received.
    snapshot: Option<(SnapshotMetaOf<C>, Bytes)>,
    snapshots_installed: u64,
    stall: Duration,
}

impl<T, C: RaftTypeConfig> Clone for Machine<T, C> {
    fn clone(&self) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
            changed: self.changed.clone(),
        }
    }
}

impl<T: Default, C: RaftTypeConfig> Default for Machine<T, C> {
    fn default() -> Self {
        Self::from_parts(Inner::default())
    }
}

impl Machine {
    /// Creates an empty state machine that records every command.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns every command applied so far, in order.
    pub fn applied(&self) -> Vec<Applied> {
        self.read(|history| history.0.clone())
    }

    /// Waits until at least `count` commands have been applied. The caller should add a timeout.
    pub async fn wait_for(&self, count: usize) {
        let mut changes = self.changed.subscribe();
        let reached = changes.wait_for(|()| self.read(|history| history.0.len() >= count));
        reached.await.expect("`self` holds the sender");
    }
}

impl<T, C: RaftTypeConfig> Machine<T, C> {
    fn from_parts(inner: Inner<T, C>) -> Self {
        Self {
            inner: Arc::new(Mutex::new(inner)),
            changed: watch::Sender::new(()),
        }
    }

    /// Returns an independent copy of the current state, as a process crash would leave it.
    pub fn copy(&self) -> Self
    where
        T: Clone,
    {
        Self::from_parts(lock(&self.inner).clone())
    }

    /// Calls `read` with the current state.
    pub fn read<R>(&self, read: impl FnOnce(&T) -> R) -> R {
        read(&lock(&self.inner).state)
    }

    /// Returns the log ID of the last applied entry.
    pub fn applied_id(&self) -> Option<LogIdOf<C>> {
        lock(&self.inner).position.last_log_id.clone()
    }

    /// Returns the current state, encoded as in a snapshot.
    ///
    /// # Errors
    ///
    /// If the state cannot be encoded.
    pub fn content(&self) -> io::Result<Vec<u8>>
    where
        T: State,
    {
        let mut bytes = Vec::new();
        let checkpoint = self.read(T::checkpoint)?;
        checkpoint(&mut bytes)?;
        Ok(bytes)
    }

    /// Sets how long the state machine stalls after applying each entry.
    pub fn set_stall(&self, stall: Duration) {
        lock(&self.inner).stall = stall;
    }

    /// Returns the number of snapshots installed from other nodes.
    pub fn snapshots_installed(&self) -> u64 {
        lock(&self.inner).snapshots_installed
    }
}

impl<T, C> RaftStateMachine<C> for Machine<T, C>
where
    C: RaftTypeConfig<R: Default, Payload = EntryPayloadOf<C>, Entry = DefaultEntryOf<C>>,
    T: State<Command = C::D, Response = C::R>,
{
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<C>>, StoredMembershipOf<C>)> {
        let position = lock(&self.inner).position.clone();
        Ok((position.last_log_id, position.last_membership))
    }

    async fn apply<I>(&mut self, mut entries: I) -> io::Result<()>
    where
        I: Stream<Item = io::Result<EntryResponder<C>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let (response, stall) = {
                let mut inner = lock(&self.inner);
                let id = entry.log_id;
                let response = match entry.payload {
                    EntryPayload::Blank => C::R::default(),
                    EntryPayload::Normal(command) => inner.state.apply(id.index, command)?,
                    EntryPayload::Membership(membership) => {
                        inner.position.last_membership =
                            StoredMembershipOf::<C>::new(Some(id.clone()), membership);
                        C::R::default()
                    }
                };
                inner.position.last_log_id = Some(id);
                (response, inner.stall)
            };
            self.changed.send_replace(());
            if let Some(responder) = responder {
                responder.send(response);
            }
            if !stall.is_zero() {
                sleep(stall).await;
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
        let bytes = Bytes::from(snapshot.into_inner());
        {
            let mut inner = lock(&self.inner);
            inner.state.restore(&mut &*bytes)?;
            inner.position = meta.clone();
            inner.snapshot = Some((meta.clone(), bytes));
            inner.snapshots_installed += 1;
        }
        self.changed.send_replace(());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<C, SnapshotData>>> {
        let Some((meta, bytes)) = lock(&self.inner).snapshot.clone() else {
            return Ok(None);
        };
        let snapshot = Cursor::new(bytes.to_vec());
        Ok(Some(Snapshot { meta, snapshot }))
    }
}

impl<T: State, C: RaftTypeConfig> RaftSnapshotBuilder<C> for Machine<T, C> {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<C, SnapshotData>> {
        let (meta, bytes) = {
            let mut inner = lock(&self.inner);
            let mut bytes = Vec::new();
            let checkpoint = inner.state.checkpoint()?;
            checkpoint(&mut bytes)?;
            let snapshot = (inner.position.clone(), Bytes::from(bytes));
            inner.snapshot.insert(snapshot).clone()
        };
        let snapshot = Cursor::new(bytes.to_vec());
        Ok(Snapshot { meta, snapshot })
    }
}
