//! This node's view of one shard: the local replica if there is one, and the client session.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, PoisonError};

use quicraft_manager::{Group, GroupName, RaftManager};
use quicraft_storage::LogSizes;
use quicraft_storage::internal::restart::RestartCheck;
use tokio::sync::{Semaphore, watch};
use tokio_util::task::AbortOnDropHandle;

use super::entry::Types;
use super::queries::Subscriber;
use super::read_marker::ReadMarker;
use super::session::Session;
use super::state::{Published, ShardMachine};
use super::waiters::Waiters;
use crate::{Error, ErrorKind};

/// The number of waiters that make their first read concurrently. It is a quarter of the default
/// limit on requests in flight, so that a crowd of new waiters leaves room for other requests.
const FIRST_CHECKS_MAX: usize = 1_024;

/// A replica that runs on this node.
#[derive(Debug)]
pub(crate) struct Replica {
    pub(crate) group: Group<Types, ShardMachine>,
    pub(crate) machine: ShardMachine,
    pub(super) manager: RaftManager,
    pub(super) log: Arc<dyn LogSizes>,
    pub(crate) published: Arc<Published>,
    pub(crate) waiters: Arc<Waiters>,
    pub(super) read_marker: ReadMarker,
    /// The task that does the replica's background work, and reports a failure.
    pub(crate) _task: AbortOnDropHandle<()>,
    /// The periodic check of the files of a durable state.
    pub(super) _file_check: Option<RestartCheck>,
}

impl Replica {
    /// Waits until the replica has switched to `release`, and has tried to take a snapshot since.
    #[cfg(feature = "testing")]
    pub(crate) async fn stored(&self, release: u64) {
        let is_stored = |metrics: &openraft::RaftMetrics<Types>| {
            let has_switched = self.published.latest().header.release >= release;
            let covered = metrics.snapshot.as_ref().map_or(0, |log_id| log_id.index);
            let has_snapshot = has_switched && covered >= *self.published.upgraded_at.borrow();
            has_snapshot || self.machine.snapshot_error().is_some()
        };
        // Ignore the error, because a replica that has stopped reports its own failure.
        drop(self.group.raft().wait(None).metrics(is_stored, "").await);
    }
}

/// The state of a shard on this node.
#[derive(Clone, Debug)]
pub(crate) enum Local {
    /// The shard has not been opened yet, or runs only on other nodes.
    Absent,
    Running(Arc<Replica>),
    /// The shard has failed or has been deleted, or the node has stopped. Only [`Slot::revive`] ends this
    /// state.
    Ended(Error),
}

/// A shard that the application has declared. It outlives the replicas that come and go.
#[derive(Debug)]
pub(crate) struct Slot {
    pub(crate) name: GroupName,
    /// The highest log index of a command that this node has acknowledged.
    pub(crate) acknowledged: AtomicU64,
    /// Whether this node has begun to open a replica, and has not deleted its data since.
    pub(super) is_stored: AtomicBool,
    pub(super) first_checks: Semaphore,
    pub(super) subscriber: Arc<Subscriber>,
    local: watch::Sender<Local>,
    session: Mutex<Arc<Session>>,
}

impl Slot {
    pub(crate) fn new(name: GroupName) -> Self {
        Self {
            name,
            acknowledged: AtomicU64::new(0),
            is_stored: AtomicBool::new(false),
            first_checks: Semaphore::new(FIRST_CHECKS_MAX),
            subscriber: Arc::default(),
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

    /// Returns the local replica if it is running.
    pub(crate) fn running(&self) -> Option<Arc<Replica>> {
        match self.local() {
            Local::Running(replica) => Some(replica),
            Local::Absent | Local::Ended(_) => None,
        }
    }

    /// Returns the reason why the shard has stopped, if it has.
    pub(crate) fn error(&self) -> Option<Error> {
        match self.local() {
            Local::Ended(error) => Some(error),
            Local::Absent | Local::Running(_) => None,
        }
    }

    /// Changes the state of a shard that has failed to `Absent` if `is_allowed` returns `true`.
    /// Returns whether the state has changed.
    pub(super) fn revive(&self, is_allowed: impl FnOnce() -> bool) -> bool {
        self.local.send_if_modified(|current| {
            let has_failed =
                matches!(current, Local::Ended(error) if error.kind() != ErrorKind::ShardDeleted);
            let is_revived = has_failed && is_allowed();
            if is_revived {
                *current = Local::Absent;
            }
            is_revived
        })
    }

    /// Waits until `replica` is no longer the running one.
    pub(crate) async fn replaced(&self, replica: &Arc<Replica>) {
        let is_replaced = |local: &Local| match local {
            Local::Running(current) => !Arc::ptr_eq(current, replica),
            Local::Absent | Local::Ended(_) => true,
        };
        // The sender belongs to `self`, so the channel cannot close.
        drop(self.changes().wait_for(is_replaced).await);
    }

    /// Removes the replica, whose Raft must have stopped, and closes its files.
    pub(super) async fn close(&self) {
        let replica = self.running();
        self.set(Local::Absent);
        if let Some(replica) = replica {
            replica.machine.close().await;
        }
    }

    /// Changes the state, unless the shard has stopped.
    pub(crate) fn set(&self, mut local: Local) {
        self.local.send_if_modified(|current| {
            if matches!(current, Local::Ended(_)) {
                return false;
            }
            // The old replica is dropped after the lock has been released.
            std::mem::swap(current, &mut local);
            true
        });

        // Discard the session, because it was opened for the previous replica, or for having no
        // local replica.
        self.discard_session(&self.session());
        self.subscriber.reset();
    }

    pub(crate) fn session(&self) -> Arc<Session> {
        Arc::clone(&self.session.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Makes the next proposal open a new session, if the current one bypasses the local replica.
    pub(super) fn discard_remote_session(&self) {
        let session = self.session();
        if session.remote.get().is_some() {
            self.discard_session(&session);
        }
    }

    /// Makes the next proposal open a new session, unless `session` has already been replaced.
    pub(crate) fn discard_session(&self, session: &Arc<Session>) {
        let mut current = self.session.lock().unwrap_or_else(PoisonError::into_inner);
        if Arc::ptr_eq(&current, session) {
            *current = Arc::default();
        }
    }
}
