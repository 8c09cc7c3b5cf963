//! The state machine's data: the registers and a digest of all applied entries. Both releases use
//! the same format.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::{Bytes, BytesMut};
use openraft::type_config::alias::StoredMembershipOf;
use quicraft_manager::{CommandId, SessionLimits, SessionTable};
use quicraft_transport::internal::{Codec as _, RaftCodec};
use rpds::RedBlackTreeMapSync;
use serde::{Deserialize, Serialize};

use super::command::{Change, Full, KvCommand, Order, Request};
use super::release::{EntryId, KvTypes};
use super::response::{KvResponse, hashed};

/// The padding before a snapshot's content. It fills about fifty datagrams, so that faults can hit
/// a transfer in flight.
const PADDING: usize = 64 << 10;

/// The limits of the session table. They are low, so that sessions are evicted in every run.
pub const SESSION_LIMITS: SessionLimits = SessionLimits::new(3, 64);

/// A learner that has become a voter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Promotion {
    /// openraft's ID of the node.
    pub node: u64,
    /// The index of the entry that made the node a learner.
    pub added: u64,
}

/// A command as the registers see it.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct Decoded {
    pub(super) request: Request,
    /// The hash of the command's meaning.
    pub(super) meaning: u64,
    /// The command's ID, if a client session proposed it.
    pub(super) id: Option<CommandId>,
}

impl Decoded {
    pub(super) fn of<O: Full>(command: &KvCommand<O>) -> Self {
        Self {
            request: command.request(),
            meaning: hashed(&command.meaning()),
            id: command.id(),
        }
    }
}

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
    /// The index at which each learner was added, unless that was before the last snapshot.
    pub(super) learners: BTreeMap<u64, u64>,
    /// The promotions since the last observation.
    pub(super) promotions: Vec<Promotion>,
}

/// The content of a snapshot.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Content {
    registers: BTreeMap<u64, u64>,
    /// How often each operation has been executed. Clones share its memory.
    executions: RedBlackTreeMapSync<u64, u32>,
    sessions: SessionTable<bool>,
    digest: u64,
}

impl Default for Content {
    fn default() -> Self {
        Self {
            registers: BTreeMap::new(),
            executions: RedBlackTreeMapSync::new_sync(),
            sessions: SessionTable::new(SESSION_LIMITS),
            digest: 0,
        }
    }
}

impl Content {
    /// Returns the value of a register.
    pub fn value(&self, register: u64) -> Option<u64> {
        self.registers.get(&register).copied()
    }

    /// Returns the digest of all applied commands, and all registers.
    pub fn summary(&self) -> (u64, BTreeMap<u64, u64>) {
        (self.digest, self.registers.clone())
    }

    /// Returns how often an operation has been executed.
    pub fn executions(&self, operation: u64) -> u32 {
        self.executions.get(&operation).copied().unwrap_or(0)
    }

    /// Returns the operations that have been executed.
    pub fn operations(&self) -> BTreeSet<u64> {
        self.executions.keys().copied().collect()
    }

    /// Applies a command, and mixes `salt` into the digest that the checker compares.
    pub fn change(&mut self, command: &KvCommand<Order>, salt: u64) -> KvResponse {
        let took = self.apply(salt, Some(Decoded::of(command)));
        KvResponse::to(command, took == Some(true))
    }

    /// Applies an entry. See [`Registers::apply`].
    pub(super) fn apply(&mut self, index: u64, command: Option<Decoded>) -> Option<bool> {
        let took = command.and_then(|Decoded { request, id, .. }| {
            let mut execute = || {
                let earlier = self.executions.get(&request.operation).unwrap_or(&0);
                self.executions.insert_mut(request.operation, earlier + 1);
                let value = self.registers.get(&request.register).copied();
                let new = match request.change {
                    Change::Write(new) => new,
                    Change::Swap { from, to } if value == from => to,
                    Change::Swap { .. } => return false,
                };
                self.registers.insert(request.register, new);
                true
            };
            match id {
                Some(id) => self.sessions.apply(id, index, execute).ok(),
                None => Some(execute()),
            }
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

    /// Calls `read` with the current local data.
    pub fn read<T>(&self, read: impl FnOnce(&Content) -> T) -> T {
        read(&self.state().content)
    }

    /// Returns the last applied entry and the digest of all applied entries.
    pub fn applied(&self) -> (Option<EntryId>, u64) {
        let state = self.state();
        (state.last, state.content.digest)
    }

    /// Returns the entries applied since the last call.
    pub fn unseen(&self) -> Vec<Step> {
        std::mem::take(&mut self.state().unseen)
    }

    /// Returns the promotions applied since the last call.
    pub fn promotions(&self) -> Vec<Promotion> {
        std::mem::take(&mut self.state().promotions)
    }

    /// Replaces the membership with the one in the entry at `index`.
    pub(super) fn set_membership(&self, index: u64, new: StoredMembershipOf<KvTypes>) {
        let state = &mut *self.state();
        for node in new.voter_ids() {
            if let Some(added) = state.learners.remove(&node) {
                state.promotions.push(Promotion { node, added });
            }
        }
        for node in new.membership().non_write_voter_ids() {
            if state.membership.membership().get_node(&node).is_none() {
                state.learners.insert(node, index);
            }
        }
        state.membership = new;
    }

    /// Applies an entry and returns whether it set a register. Returns `None` if the entry has no
    /// command or a stale one.
    pub(super) fn apply(&self, id: EntryId, command: Option<Decoded>) -> Option<bool> {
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
