//! The state machine's data: the registers and a digest of all applied entries. Both releases use
//! the same format.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::{Bytes, BytesMut};
use openraft::type_config::alias::StoredMembershipOf;
use quicraft_transport::openraft_010::{Codec as _, RaftCodec};
use serde::{Deserialize, Serialize};

use super::command::{Change, Request};
use super::release::{EntryId, KvTypes};

/// The padding before a snapshot's content. It fills about fifty datagrams, so that faults can hit
/// a transfer in flight.
const PADDING: usize = 64 << 10;

/// The state after applying one entry. State machines that applied the same entries have the same
/// digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Step {
    /// The entry's log ID.
    pub id: EntryId,
    /// A digest of the registers and of all entries up to this one.
    pub digest: u64,
}

/// The registers of one group on one node. Clones share the same state.
#[derive(Debug, Clone, Default)]
pub struct Registers {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct State {
    pub(super) last: Option<EntryId>,
    pub(super) membership: StoredMembershipOf<KvTypes>,
    pub(super) content: Content,
    /// The entries applied since the last observation.
    pub(super) unseen: Vec<Step>,
}

/// The content of a snapshot.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Content {
    registers: BTreeMap<u64, u64>,
    digest: u64,
}

impl Content {
    /// Applies an entry, given its request and the hash of its meaning if it is a command.
    fn apply(&mut self, index: u64, command: Option<(Request, u64)>) -> bool {
        let took = command.is_some_and(|(request, _)| {
            let value = self.registers.get(&request.register).copied();
            let new = match request.change {
                Change::Write(new) => new,
                Change::Swap { from, to } if value == from => to,
                Change::Swap { .. } => return false,
            };
            self.registers.insert(request.register, new);
            true
        });
        let mut hasher = DefaultHasher::new();
        (self.digest, index, command, took).hash(&mut hasher);
        self.digest = hasher.finish();
        took
    }

    pub(super) fn encode(&self) -> io::Result<Bytes> {
        let mut bytes = BytesMut::zeroed(PADDING);
        RaftCodec::encode(self, &mut bytes).map_err(io::Error::other)?;
        Ok(bytes.freeze())
    }

    /// Decodes a snapshot. Panics if it is incomplete, because the transport must deliver it
    /// intact.
    pub(super) fn decode(bytes: &[u8]) -> Self {
        let content = bytes.get(PADDING..).map(RaftCodec::decode::<Self>);
        match content {
            Some(Ok(content)) => content,
            other => panic!("invalid snapshot of {} bytes: {other:?}", bytes.len()),
        }
    }
}

impl Registers {
    pub(super) fn new(state: State) -> Self {
        Self {
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Returns the current local value of a register.
    pub fn value(&self, register: u64) -> Option<u64> {
        self.state().content.registers.get(&register).copied()
    }

    /// Returns the last applied entry and the digest of all applied entries.
    pub fn applied(&self) -> (Option<EntryId>, u64) {
        let state = self.state();
        (state.last, state.content.digest)
    }

    /// Returns all registers.
    pub fn all(&self) -> BTreeMap<u64, u64> {
        self.state().content.registers.clone()
    }

    /// Returns the entries applied since the last call.
    pub fn unseen(&self) -> Vec<Step> {
        std::mem::take(&mut self.state().unseen)
    }

    /// Applies an entry and returns whether it set a register.
    pub(super) fn apply(&self, id: EntryId, command: Option<(Request, u64)>) -> bool {
        let mut state = self.state();
        state.last = Some(id);
        let took = state.content.apply(id.index, command);
        let digest = state.content.digest;
        state.unseen.push(Step { id, digest });
        took
    }

    pub(super) fn install(&self, mut state: State) {
        let mut before = self.state();
        state.unseen = std::mem::take(&mut before.unseen);
        if let Some(id) = state.last {
            let digest = state.content.digest;
            state.unseen.push(Step { id, digest });
        }
        *before = state;
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
