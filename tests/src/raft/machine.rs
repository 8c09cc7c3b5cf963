//! An in-memory state machine that records every command that it applies.
//!
//! A test that restarts a node can reuse the state machine, or pass a new one, which openraft
//! restores from the snapshot and the log.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{
    EntryPayloadOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf,
};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder, Snapshot, SnapshotMeta};
use tokio::sync::watch;
use tokio::time::sleep;

use super::snapshots::SnapshotStore;
use super::types::{Command, Recorded, TypeConfig};

/// A command that was applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// The index of the command's log entry.
    pub index: u64,
    /// The command's payload.
    pub command: Bytes,
}

/// The state machine of one group on one node. Clones share the same state.
#[derive(Debug, Clone)]
pub struct Machine<S> {
    state: Arc<Mutex<State>>,
    /// Publishes the number of commands applied so far.
    count: Arc<watch::Sender<usize>>,
    snapshots: S,
}

#[derive(Debug, Clone, Default)]
struct State {
    last: Option<LogIdOf<TypeConfig>>,
    membership: StoredMembershipOf<TypeConfig>,
    applied: Vec<Applied>,
    /// The current snapshot, either built locally or received.
    snapshot: Option<(SnapshotMetaOf<TypeConfig>, Bytes)>,
    snapshots_installed: u64,
    stall: Duration,
}

impl<S: SnapshotStore> Machine<S> {
    /// Creates an empty state machine that stores its snapshots in `snapshots`.
    pub fn new(snapshots: S) -> Self {
        Self {
            state: Arc::default(),
            count: Arc::new(watch::Sender::new(0)),
            snapshots,
        }
    }

    /// Returns an independent copy of the current state, as a process crash would leave it.
    pub fn copy(&self) -> Self {
        let state = self.state().clone();
        Self {
            count: Arc::new(watch::Sender::new(state.applied.len())),
            state: Arc::new(Mutex::new(state)),
            snapshots: self.snapshots.clone(),
        }
    }

    /// Sets how long the state machine stalls after applying each entry.
    pub fn set_stall(&self, stall: Duration) {
        self.state().stall = stall;
    }

    /// Returns every command applied so far, in order.
    pub fn applied(&self) -> Vec<Applied> {
        self.state().applied.clone()
    }

    /// Returns the number of snapshots installed from other nodes.
    pub fn snapshots_installed(&self) -> u64 {
        self.state().snapshots_installed
    }

    /// Waits until at least `count` commands have been applied. The caller should add a timeout.
    pub async fn wait_for(&self, count: usize) {
        let mut counts = self.count.subscribe();
        // The sender lives in `self`, so waiting cannot fail.
        if counts.wait_for(|&now| now >= count).await.is_err() {
            unreachable!("the machine holds the sender");
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn apply(&mut self, id: LogIdOf<TypeConfig>, payload: EntryPayloadOf<TypeConfig>) {
        self.last = Some(id);
        match payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(Command(command)) => self.applied.push(Applied {
                index: id.index,
                command,
            }),
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembershipOf::<TypeConfig>::new(Some(id), membership);
            }
        }
    }
}

/// Encodes the index, length and payload of each command, big-endian. Only tests use this format.
fn encode(applied: &[Applied]) -> Bytes {
    let mut bytes = BytesMut::new();
    for Applied { index, command } in applied {
        bytes.put_u64(*index);
        bytes.put_u64(command.len() as u64);
        bytes.put_slice(command);
    }
    bytes.freeze()
}

fn decode(mut bytes: Bytes) -> io::Result<Vec<Applied>> {
    let cut_short = || io::Error::new(io::ErrorKind::UnexpectedEof, "the snapshot is truncated");
    let mut applied = Vec::new();
    while bytes.has_remaining() {
        let index = bytes.try_get_u64().map_err(|_| cut_short())?;
        let length = bytes.try_get_u64().map_err(|_| cut_short())?;
        let length = usize::try_from(length).map_err(|_| cut_short())?;
        if length > bytes.len() {
            return Err(cut_short());
        }
        applied.push(Applied {
            index,
            command: bytes.split_to(length),
        });
    }
    Ok(applied)
}

impl<S: SnapshotStore> RaftStateMachine<TypeConfig> for Machine<S> {
    type SnapshotData = S::Data;
    type SnapshotBuilder = MachineSnapshotBuilder<S>;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogIdOf<TypeConfig>>, StoredMembershipOf<TypeConfig>), io::Error> {
        let state = self.state();
        Ok((state.last, state.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let index = entry.log_id.index;
            let (count, stall) = {
                let mut state = self.state();
                state.apply(entry.log_id, entry.payload);
                (state.applied.len(), state.stall)
            };
            self.count.send_replace(count);
            if let Some(responder) = responder {
                responder.send(Recorded { index });
            }
            if !stall.is_zero() {
                sleep(stall).await;
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        MachineSnapshotBuilder {
            machine: self.clone(),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<TypeConfig>,
        snapshot: Self::SnapshotData,
    ) -> Result<(), io::Error> {
        let bytes = self.snapshots.read(snapshot).await?;
        let applied = decode(bytes.clone())?;
        let count = applied.len();
        {
            let mut state = self.state();
            state.last = meta.last_log_id;
            state.membership = meta.last_membership.clone();
            state.applied = applied;
            state.snapshot = Some((meta.clone(), bytes));
            state.snapshots_installed += 1;
        }
        self.count.send_replace(count);
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<TypeConfig, Self::SnapshotData>>, io::Error> {
        let current = self.state().snapshot.clone();
        let Some((meta, bytes)) = current else {
            return Ok(None);
        };
        let snapshot = self.snapshots.open(&bytes).await?;
        Ok(Some(Snapshot { meta, snapshot }))
    }
}

/// Builds a snapshot of the state machine's current state.
#[derive(Debug)]
pub struct MachineSnapshotBuilder<S> {
    machine: Machine<S>,
}

impl<S: SnapshotStore> RaftSnapshotBuilder<TypeConfig> for MachineSnapshotBuilder<S> {
    type SnapshotData = S::Data;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<TypeConfig, S::Data>, io::Error> {
        let (meta, bytes) = {
            let mut state = self.machine.state();
            let meta = SnapshotMeta {
                last_log_id: state.last,
                last_membership: state.membership.clone(),
            };
            let bytes = encode(&state.applied);
            state.snapshot = Some((meta.clone(), bytes.clone()));
            (meta, bytes)
        };
        let snapshot = self.machine.snapshots.open(&bytes).await?;
        Ok(Snapshot { meta, snapshot })
    }
}
