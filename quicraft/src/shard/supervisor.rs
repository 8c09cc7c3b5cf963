//! The task that does a replica's background work, and reports when the replica has failed.

use std::future::pending;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::{join, join5};
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::Fatal;
use quicraft_manager::{FactoryError, Group, MetaState, RaftManager, RequestError};
use quicraft_storage::LogSizes;

use super::application::Kind;
use super::entry::Types;
use super::host::Host;
use super::queries::Subscriptions;
use super::releases::commit_markers;
use super::retention::Retention;
use super::slot::Slot;
use super::snapshots::Schedule;
use super::state::{Published, ShardMachine};
use super::time::ShardClock;
use super::timers::Timers;
use crate::error::Problem;

pub(super) struct Supervisor {
    pub(super) host: Arc<Host>,
    pub(super) slot: Arc<Slot>,
    pub(super) manager: RaftManager,
    pub(super) group: Group<Types, ShardMachine>,
    pub(super) machine: ShardMachine,
    pub(super) log: Arc<dyn LogSizes>,
    pub(super) kind: Kind,
    /// See [`Schedule::has_old_log`].
    pub(super) has_old_log: bool,
    pub(super) published: Arc<Published>,
    pub(super) clock: Arc<ShardClock>,
    pub(super) subscriptions: Arc<Subscriptions>,
}

impl Supervisor {
    /// Works until the replica's Raft stops, and reports the cause if that is a failure.
    pub(super) async fn run(self) {
        let raft = self.group.raft();
        let machine = &self.machine;
        tokio::select! {
            _ = machine.failed() => {}
            () = self.group.stopped() => {}
            // Even if the work ends, only the two branches above end the supervision.
            () = self.work().then(|()| pending()) => {}
        }

        let state = raft.metrics().borrow_watched().running_state.clone();
        let has_log_failed = || self.host.storage.log().failed().now_or_never().is_some();
        let source: FactoryError = match (machine.failure(), state) {
            (Some(error), _) => error.clone().into(),
            (None, Err(Fatal::Stopped)) => match self.group.check_serving() {
                // The manager stops a replica that its leader has contradicted.
                Err(RequestError::Failed { reason, .. }) => reason.into(),
                _ => return,
            },
            // A failure of the log is reported once, for the whole node.
            (None, _) if has_log_failed() => return,
            (None, Err(fatal)) => fatal.into(),
            // A Raft that panics does not record its state.
            (None, Ok(())) => Fatal::<Types>::Panicked.into(),
        };

        let problem = Problem::ShardFailed {
            shard: self.slot.name.clone(),
            source,
        };
        // `fail` aborts the current task, so spawn another task to close the files.
        self.host.fail(&self.slot, problem.into());
        tokio::spawn(async move { self.machine.close().await });
    }

    /// Makes this node propose through its local replica. If the replica is being moved to this
    /// node, first waits until it has caught up.
    async fn adopt_proposals(&self, me: u64) {
        let is_arriving = |cluster: &MetaState| cluster.is_arriving(&self.slot.name, me);
        if is_arriving(&self.host.meta.state()) {
            let mut changes = self.host.meta.changes();
            drop(changes.wait_for(|cluster| !is_arriving(cluster)).await);
        }
        self.slot.discard_remote_session();
    }

    async fn work(&self) {
        let Self {
            group,
            manager,
            published,
            ..
        } = self;
        let snapshots = Schedule {
            id: group.id(),
            raft: group.raft(),
            machine: &self.machine,
            log: &*self.log,
            is_durable: self.kind == Kind::Durable,
            held_bytes_max: manager.config().catch_up_bytes_max,
            has_old_log: self.has_old_log,
            published,
        };
        let timers = Timers {
            group,
            manager,
            clock: &self.clock,
            due: published.due.subscribe(),
        };
        let retention = Retention {
            group,
            manager,
            published,
            clock: &self.clock,
            period: self.host.settings.request_retention,
        };
        let me = manager.transport().node_id().get();
        join5(
            snapshots.run(&self.host),
            commit_markers(group, manager, &published.release),
            join(timers.run(), retention.run()),
            self.adopt_proposals(me),
            join(
                self.subscriptions.waiters.run(group, &self.machine),
                self.subscriptions.expire(group),
            ),
        )
        .await;
    }
}
