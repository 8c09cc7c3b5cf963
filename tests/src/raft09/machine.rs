//! An openraft 0.9 state machine that records every applied command and keeps snapshots in memory.

use std::io::Cursor;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::{Buf, BufMut, Bytes};
use openraft09::{
    EmptyNode, Entry, EntryPayload, LogId, RaftSnapshotBuilder, Snapshot, SnapshotMeta,
    StorageError, StoredMembership,
};
use tokio::sync::watch;

use super::Config09;

/// The state machine of one group on one node. Clones share the same state.
#[derive(Debug, Clone)]
pub struct Machine09 {
    state: Arc<Mutex<State>>,
    /// Publishes the number of commands applied so far.
    count: Arc<watch::Sender<usize>>,
}

#[derive(Debug, Default)]
struct State {
    last: Option<LogId<u64>>,
    membership: StoredMembership<u64, EmptyNode>,
    applied: Vec<Bytes>,
    snapshot: Option<Snapshot<Config09>>,
    installed: u64,
    begun: u64,
}

impl Default for Machine09 {
    fn default() -> Self {
        Self {
            state: Arc::default(),
            count: Arc::new(watch::Sender::new(0)),
        }
    }
}

impl Machine09 {
    /// Returns every command applied so far, in order.
    pub fn applied(&self) -> Vec<Bytes> {
        self.state().applied.clone()
    }

    /// Returns the number of snapshots installed from other nodes.
    pub fn snapshots_installed(&self) -> u64 {
        self.state().installed
    }

    /// Returns how often `begin_receiving_snapshot` has been called.
    pub fn snapshots_begun(&self) -> u64 {
        self.state().begun
    }

    /// Waits until at least `count` commands have been applied. The caller should add a timeout.
    pub async fn wait_for(&self, count: usize) {
        let mut counts = self.count.subscribe();
        // The sender lives in `self`, so waiting cannot fail.
        drop(counts.wait_for(|&now| now >= count).await);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Encodes the length and payload of each command. Only tests use this format.
fn encode(applied: &[Bytes]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for command in applied {
        bytes.put_u64(command.len() as u64);
        bytes.put_slice(command);
    }
    bytes
}

fn decode(mut bytes: Bytes) -> Vec<Bytes> {
    let mut applied = Vec::new();
    while bytes.has_remaining() {
        let length = usize::try_from(bytes.get_u64()).unwrap_or(usize::MAX);
        applied.push(bytes.split_to(length));
    }
    applied
}

impl Machine09 {
    pub(super) fn applied_state(&self) -> (Option<LogId<u64>>, StoredMembership<u64, EmptyNode>) {
        let state = self.state();
        (state.last, state.membership.clone())
    }

    pub(super) async fn apply(
        &self,
        entries: Vec<Entry<Config09>>,
    ) -> Result<Vec<u64>, StorageError<u64>> {
        let mut state = self.state();
        let mut responses = Vec::new();
        for Entry { log_id, payload } in entries {
            state.last = Some(log_id);
            match payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(command) => state.applied.push(command),
                EntryPayload::Membership(membership) => {
                    state.membership = StoredMembership::new(Some(log_id), membership);
                }
            }
            responses.push(log_id.index);
        }
        self.count.send_replace(state.applied.len());
        Ok(responses)
    }

    pub(super) async fn install_snapshot(
        &self,
        meta: &SnapshotMeta<u64, EmptyNode>,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageError<u64>> {
        let mut state = self.state();
        state.last = meta.last_log_id;
        state.membership = meta.last_membership.clone();
        state.applied = decode(snapshot.get_ref().clone().into());
        state.snapshot = Some(Snapshot {
            meta: meta.clone(),
            snapshot,
        });
        state.installed += 1;
        self.count.send_replace(state.applied.len());
        Ok(())
    }

    pub(super) fn begin_receiving(&self) -> Box<Cursor<Vec<u8>>> {
        self.state().begun += 1;
        Box::default()
    }

    pub(super) fn current(&self) -> Result<Option<Snapshot<Config09>>, StorageError<u64>> {
        Ok(self.state().snapshot.clone())
    }
}

impl RaftSnapshotBuilder<Config09> for Machine09 {
    async fn build_snapshot(&mut self) -> Result<Snapshot<Config09>, StorageError<u64>> {
        let mut state = self.state();
        let index = state.last.map_or(0, |last| last.index);
        let snapshot = Snapshot {
            meta: SnapshotMeta {
                last_log_id: state.last,
                last_membership: state.membership.clone(),
                snapshot_id: format!("at-{index}"),
            },
            snapshot: Box::new(Cursor::new(encode(&state.applied))),
        };
        state.snapshot = Some(snapshot.clone());
        Ok(snapshot)
    }
}
