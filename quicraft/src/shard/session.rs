//! This node's client session with one shard, and the release of the responses that the shard
//! [retains](super::retained) for it.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use quicraft_manager::{
    ClientSession, Group, RaftManager, RemoteGroup, RequestError, RequestOptions, Reservation,
};
use quicraft_transport::internal::task::detach;
use tokio::runtime::Handle;
use tokio::time::Instant;

use super::entry::{Command, Format, Origin, Parts, Request, Stamp, Types};
use super::limits::TIMEOUT;
use super::payload::INLINE_BYTES;
use super::retained::{Retained, Step};
use super::state::ShardMachine;

/// The part of a node that its sessions use.
pub(crate) trait Managed: fmt::Debug + Send + Sync {
    fn manager(&self) -> &RaftManager;
}

/// A session that the first proposal opens. The shard's slot holds it until it is replaced, and each of
/// its commands holds it until the outcome is known.
#[derive(Debug, Default)]
pub(crate) struct Session {
    pub(super) opened: OnceLock<Opened>,
    /// The route to the replicas on other nodes, which remembers the leader.
    pub(super) remote: OnceLock<RemoteGroup<Types>>,
    retained: Mutex<Retained>,
    /// Whether `retained` has any response. Most sessions have only small responses, which are not
    /// tracked, so they never lock `retained`.
    has_retained: AtomicBool,
    /// Whether the shard keeps as many responses as a session may have.
    is_full: AtomicBool,
}

#[derive(Debug)]
pub(super) struct Opened {
    pub(super) client: ClientSession<Types>,
    /// The local replica through which `client` proposes, if any.
    pub(super) local: Option<Group<Types, ShardMachine>>,
    pub(super) node: Weak<dyn Managed>,
}

impl Session {
    fn retained(&self) -> MutexGuard<'_, Retained> {
        self.retained.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reserves the ID of a new command. Returns `None` if the session is full, and must be replaced.
    pub(super) fn reserve(&self) -> Option<Reservation> {
        let reservation = self.opened.get()?.client.reserve().ok();
        if reservation.is_none() {
            self.is_full.store(true, Ordering::Relaxed);
        }
        reservation
    }

    /// Records that the command from `origin` had a response of `bytes` bytes, and releases the responses
    /// if that is due. Returns whether later commands may still use this session.
    pub(super) fn received(
        self: &Arc<Self>,
        runtime: &Handle,
        origin: Origin,
        bytes: usize,
    ) -> bool {
        let is_large = bytes > INLINE_BYTES;
        if !is_large && !self.has_retained.load(Ordering::Relaxed) {
            return true;
        }
        let Some(Opened { client, .. }) = self.opened.get() else {
            return true;
        };

        let now = Instant::now();
        let mut retained = self.retained();
        retained.acknowledge(origin.oldest);
        if is_large {
            retained.insert(origin.id, bytes, now);
        }

        let step = retained.step(client.oldest_in_flight(), now);
        if step == Step::Release
            && let Some(origin) = self.releasing_origin()
        {
            retained.acknowledge(origin.oldest);
            detach(runtime, Arc::clone(self).send_release(origin));
        }
        self.has_retained
            .store(!retained.is_empty(), Ordering::Relaxed);
        step != Step::Replace
    }

    /// Returns the origin of a command that acknowledges the retained responses, and that the shard never
    /// applies.
    fn releasing_origin(&self) -> Option<Origin> {
        let reservation = self.opened.get()?.client.reserve().ok()?;
        Some(Origin {
            id: reservation.id(),
            oldest: reservation.oldest(),
            request: Some(Request::ALWAYS_REFUSED),
        })
    }

    async fn send_release(self: Arc<Self>, origin: Origin) {
        if let Some(Opened { client, .. }) = self.opened.get() {
            let deadline = Instant::now() + TIMEOUT;
            // After a failure, the responses are released by the next command or with the session.
            drop(client.send(deadline, empty_command(origin)).await);
        }
    }
}

impl Drop for Session {
    /// Releases the responses of a session that has been replaced, once its last command has ended.
    fn drop(&mut self) {
        if !self.is_full.load(Ordering::Relaxed) && !self.retained().is_worth_releasing() {
            return;
        }
        let Some(Opened { client, node, .. }) = self.opened.get() else {
            return;
        };
        let Some(node) = node.upgrade() else {
            return;
        };
        // Look the group up again, because the replica through which the session has proposed may
        // be gone.
        let Ok(group) = node.manager().placed::<Types>(client.group()) else {
            return;
        };
        let Some(origin) = self.releasing_origin() else {
            return;
        };

        let command = empty_command(origin);
        detach(node.manager().transport().runtime(), async move {
            let options = RequestOptions::until(Instant::now() + TIMEOUT).idempotent();
            drop(group.propose(command, options).await);
        });
    }
}

fn empty_command(origin: Origin) -> Command {
    Command::new(Parts {
        origin,
        release: 0,
        format: Format::Paced,
        author: None,
        stamp: Stamp::default(),
        value: &[],
    })
}

/// Returns whether a local replica has stopped or is outvoted, so that requests must go elsewhere.
pub(super) fn is_out_of_service(group: &Group<Types, ShardMachine>) -> bool {
    let is_outvoted = matches!(group.check_serving(), Err(RequestError::Outvoted { .. }));
    is_outvoted || group.check_running().is_err()
}
