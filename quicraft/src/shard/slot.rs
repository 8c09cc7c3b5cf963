//! This node's view of one shard: the local replica if there is one, and the client session.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, PoisonError};

use quicraft_manager::{Group, GroupName};
use quicraft_storage::Machine;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::entry::Types;
use super::session::Session;
use super::state::ShardState;
use crate::Error;

pub(crate) type ShardMachine = Machine<Types, ShardState>;

/// A replica that runs on this node.
#[derive(Debug)]
pub(crate) struct Replica {
    pub(crate) group: Group<Types, ShardMachine>,
    pub(crate) machine: ShardMachine,
    /// The release that the replica's state has switched to.
    pub(crate) release: Arc<AtomicU64>,
    /// The task that triggers snapshots, commits release markers and reports a failure.
    pub(crate) _task: AbortOnDropHandle<()>,
}

/// The state of a shard on this node.
#[derive(Clone, Debug)]
pub(crate) enum Local {
    /// The shard has not been opened yet, or runs only on other nodes.
    Absent,
    Running(Arc<Replica>),
    /// The shard has failed or the node has stopped. This state is final.
    Ended(Error),
}

/// A shard that the application has declared. It outlives the replicas that come and go.
#[derive(Debug)]
pub(crate) struct Slot {
    pub(crate) name: GroupName,
    local: watch::Sender<Local>,
    session: Mutex<Arc<Session>>,
}

impl Slot {
    pub(crate) fn new(name: GroupName) -> Self {
        Self {
            name,
            local: watch::Sender::new(Local::Absent),
            session: Mutex::default(),
        }
    }

    pub(crate) fn local(&self) -> Local {
        self.local.borrow().clone()
    }

    pub(crate) fn changes(&self) -> watch::Receiver<Local> {
        self.local.subscribe()
    }

    /// Changes the state, unless it is final.
    pub(crate) fn set(&self, mut local: Local) {
        self.local.send_if_modified(|current| {
            let is_changed = !matches!(current, Local::Ended(_));
            if is_changed {
                // The old replica is dropped after the lock has been released.
                std::mem::swap(current, &mut local);
            }
            is_changed
        });
        // A session is tied to the replica, or to the absence of one.
        self.discard_session(&self.session());
    }

    pub(crate) fn session(&self) -> Arc<Session> {
        Arc::clone(&self.session.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Makes the next proposal open a new session, unless `session` has already been replaced.
    pub(crate) fn discard_session(&self, session: &Arc<Session>) {
        let mut current = self.session.lock().unwrap_or_else(PoisonError::into_inner);
        if Arc::ptr_eq(&current, session) {
            *current = Arc::default();
        }
    }
}
