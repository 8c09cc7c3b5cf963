//! Runs this node's part of the cluster: it bootstraps and forms the cluster, admits peers, and
//! opens the groups assigned to this node.
//!
//! The decisions are made by pure functions in the `identity` and `roster` modules and in the
//! planner for membership steps. The remaining code sends requests, waits and applies the results.

mod bootstrap;
mod change;
mod come_back;
mod ending;
mod enter;
mod error;
mod everywhere;
mod form;
mod identity;
mod membership;
mod meta_group;
mod notes;
mod own_address;
mod place;
mod removal;
mod report;
mod restore;
mod roster;
mod second_cluster;
mod sight;
mod spec;
mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use quicraft_transport::{Registration, TransportHandle, chance};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use change::{
    ChangeObserver, ChangeOptions, ChangePoint, ChangeReport, ChangeStep, GroupChange,
};
pub use error::ClusterError;
pub use everywhere::{GroupActed, NodeActed};
pub use report::{FormationReport, FormationState};
pub use spec::{ClusterSpec, FactoryError, GroupFactory, group_factory};

use crate::control::ControlService;
use crate::control::wire::{CONTROL, Identity, Seated};
use crate::lock::lock;
use crate::meta::{Meta, MetaCommand, MetaReply, MetaState};
use crate::{GroupName, RaftManager, RaftManagerConfig, RequestError, control};
use enter::Entrance;
use meta_group::MetaGroup;
use notes::GroupNotes;
pub(crate) use notes::{needs_cluster, reset_notes, stored_groups};

/// This node's progress in joining the cluster.
#[derive(Clone, Debug)]
pub(crate) enum Phase {
    /// The node is still asking its peers whether a cluster exists and knows this node. The map
    /// gives the reason for waiting on each peer.
    Asking(BTreeMap<u64, String>),
    /// The local meta group is running.
    Running,
    /// The node must not take part in the cluster.
    Failed(ClusterError),
}

/// This node's state as a participant in the cluster.
pub(crate) struct Cluster {
    manager: RaftManager,
    spec: ClusterSpec,
    meta: Meta,
    meta_name: GroupName,
    former: own_address::FormerAddresses,
    factory: Arc<dyn GroupFactory>,
    group: OnceLock<Arc<dyn MetaGroup>>,
    phase: watch::Sender<Phase>,
    /// The groups that the application's factory is currently opening.
    opening: watch::Sender<BTreeSet<GroupName>>,
    /// Limits how many groups the factory opens concurrently.
    opening_turns: Semaphore,
    /// The groups that are being deleted on this node, by ID. A group stays in the map until the
    /// application has deleted its data.
    ending: watch::Sender<BTreeMap<u64, GroupName>>,
    /// The on-disk record of the groups that this node stores and the groups that it has left.
    notes: GroupNotes,
    /// The IDs of the groups in which this node has caught up with the leader since the node was
    /// restored from an older copy of its data.
    repaired: Mutex<BTreeSet<u64>>,
    /// Whether this node has applied the meta group's log at least up to its own admission to the
    /// cluster. Until then, the local meta state may be missing some nodes.
    current: AtomicBool,
    /// The problem that currently blocks each node or group, keyed by the name of that node or
    /// group.
    problems: Mutex<BTreeMap<String, String>>,
    registration: Mutex<Option<Registration>>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster")
            .field("node", &self.spec.me)
            .field("phase", &*self.phase.borrow())
            .finish_non_exhaustive()
    }
}

impl Cluster {
    /// Starts participating in the cluster. Background tasks do the remaining work.
    pub(crate) fn start(
        manager: RaftManager,
        spec: ClusterSpec,
        meta: Meta,
        meta_name: GroupName,
        factory: Arc<dyn GroupFactory>,
        entrance: Entrance,
    ) -> Result<Arc<Self>, ClusterError> {
        // Without a directory, nothing records which logs are incomplete after a restart.
        if !entrance.blank && manager.transport().epoch() == 0 {
            return Err(ClusterError::NotPersisted { node: spec.me });
        }
        let notes = GroupNotes::open(manager.transport(), entrance.blank);
        let notes = notes.map_err(ClusterError::GroupNotes)?;
        manager.follow_meta(&meta);
        let (phase, _) = watch::channel(Phase::Asking(BTreeMap::new()));
        let opening_turns = Semaphore::new(manager.config().parallelism);
        let former = own_address::FormerAddresses::open(manager.transport());
        let cluster = Arc::new(Self {
            manager,
            spec,
            meta,
            meta_name,
            former,
            factory,
            group: OnceLock::new(),
            phase,
            opening: watch::Sender::default(),
            opening_turns,
            ending: watch::Sender::default(),
            notes,
            repaired: Mutex::default(),
            current: AtomicBool::new(false),
            problems: Mutex::default(),
            registration: Mutex::default(),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
        });
        let service = Arc::new(ControlService::new(Arc::downgrade(&cluster)));
        let registration = cluster.handle().register(CONTROL, service)?;
        *lock(&cluster.registration) = Some(registration);
        cluster.seed_roster();
        cluster.spawn(Arc::clone(&cluster).place_groups());
        cluster.spawn(Arc::clone(&cluster).hear_removal());
        cluster.spawn(Arc::clone(&cluster).run(entrance));
        Ok(cluster)
    }

    /// Joins the cluster, then spawns the tasks that need the meta group.
    async fn run(self: Arc<Self>, entrance: Entrance) {
        let (group, floor) = match self.enter(entrance).await {
            Ok(entered) => entered,
            Err(error) => {
                tracing::error!(
                    target: "quicraft::cluster",
                    node = self.me(), %error, "cannot join the cluster"
                );
                self.phase.send_replace(Phase::Failed(error));
                return;
            }
        };
        // A cluster is entered only once, so the cell is still empty.
        let group = self.group.get_or_init(|| group);
        self.phase.send_replace(Phase::Running);
        self.spawn(Arc::clone(&self).follow_roster(Arc::clone(group), floor));
        self.spawn(Arc::clone(&self).tell_address());
        self.spawn(Arc::clone(&self).tell_zone());
        self.spawn(Arc::clone(&self).keep_spread(Arc::clone(group)));
        self.spawn(self.manager.clone().steer_leaders(self.meta.clone()));
        self.spawn(Arc::clone(&self).end_left());
        self.spawn(Arc::clone(&self).watch_for_first_cluster());
        self.spawn(Arc::clone(&self).finish_restore());
        self.spawn(Arc::clone(&self).form(Arc::clone(group)));
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        let until_stopped = async move {
            stop.run_until_cancelled_owned(task).await;
        };
        let runtime = self.handle().runtime();
        drop(self.tasks.spawn_on(until_stopped, runtime));
    }

    /// Stops all tasks and unregisters the control service.
    pub(crate) async fn shutdown(&self) {
        self.stop.cancel();
        drop(lock(&self.registration).take());
        self.tasks.close();
        self.tasks.wait().await;
    }

    pub(crate) fn me(&self) -> u64 {
        self.spec.me
    }

    pub(crate) fn manager(&self) -> &RaftManager {
        &self.manager
    }

    pub(crate) fn meta(&self) -> &Meta {
        &self.meta
    }

    pub(crate) fn handle(&self) -> &TransportHandle {
        self.manager.transport()
    }

    fn config(&self) -> &RaftManagerConfig {
        self.manager.config()
    }

    /// Returns the meta group if it is running locally.
    fn group(&self) -> Option<&Arc<dyn MetaGroup>> {
        self.group.get()
    }

    /// Waits until the meta group is running locally, and returns it.
    async fn running(&self, deadline: Instant) -> Result<&Arc<dyn MetaGroup>, ClusterError> {
        let started = Instant::now();
        let mut phases = self.phase.subscribe();
        let entered = phases.wait_for(|phase| !matches!(phase, Phase::Asking(_)));
        let entered = timeout_at(deadline, entered).await;
        let entered = entered.map_err(|_| self.not_formed(started))?;
        match entered.as_deref() {
            Ok(Phase::Failed(error)) => Err(error.clone()),
            _ => self.group().ok_or(ClusterError::ShuttingDown),
        }
    }

    fn not_formed(&self, started: Instant) -> ClusterError {
        ClusterError::NotFormed {
            waited: started.elapsed(),
            pending: self.report().pending(),
        }
    }

    /// Waits until the locally applied meta state satisfies the predicate `is_so`, and returns that
    /// state. Returns `None` if the deadline passes first.
    async fn once(
        &self,
        deadline: Instant,
        is_so: impl Fn(&MetaState) -> bool,
    ) -> Option<Arc<MetaState>> {
        let mut changes = self.meta.changes();
        let so = changes.wait_for(|state| is_so(state));
        let state = timeout_at(deadline, so).await.ok()?.ok()?;
        Some(Arc::clone(&state))
    }

    /// Sends a control request to another node, and returns its response or an error message.
    async fn ask<A: DeserializeOwned>(
        &self,
        node: u64,
        method: u16,
        question: &(impl Serialize + Sync),
        deadline: Instant,
    ) -> Result<A, String> {
        let answer = control::ask(self.handle(), node, method, question, deadline);
        answer.await.map_err(|error| error.to_string())
    }

    /// Sends a control request concurrently to every node in `nodes` except the local node, and
    /// returns the result from each.
    async fn ask_all<A: DeserializeOwned>(
        &self,
        nodes: impl IntoIterator<Item = u64>,
        method: u16,
        question: &(impl Serialize + Sync),
        deadline: Instant,
    ) -> BTreeMap<u64, Result<A, String>> {
        let others = nodes.into_iter().filter(|&node| node != self.me());
        let asked = others.map(|node| async move {
            let answer = self.ask(node, method, question, deadline);
            (node, answer.await)
        });
        join_all(asked).await.into_iter().collect()
    }

    /// Records a change in the meta group, and returns its log index.
    async fn note(&self, command: MetaCommand, deadline: Instant) -> Result<u64, ClusterError> {
        let group = self.running(deadline).await?;
        let noted = group.note(command, deadline).await;
        match noted.map_err(ClusterError::Meta)? {
            (index, MetaReply::Done) => Ok(index),
            (_, MetaReply::Refused(refusal)) => Err(refusal.into()),
        }
    }

    /// Builds the response to an identity request from the node `from`.
    pub(crate) async fn identify(&self, from: u64, deadline: Instant) -> Identity {
        let uid = self.handle().cluster_uid();
        let Some(group) = self.group() else {
            let configured = self.spec.configured();
            return match uid {
                0 => Identity::Empty {
                    configured,
                    forced: self.spec.force_found,
                },
                uid => Identity::Starting { uid },
            };
        };
        let current = group.read(self.answer_by(deadline)).await.is_ok();
        let state = self.meta.state();
        let entry = state.nodes.get(&from);
        let seated = entry.is_some_and(|entry| entry.seated);
        // A possibly stale state is reliable on one point only: a node that registered stays
        // registered.
        if state.uid == 0 || !(current || seated) {
            return Identity::Starting { uid };
        }
        Identity::Cluster {
            uid: state.uid,
            standing: entry.map(|entry| entry.standing),
            seated,
        }
    }

    /// Records in the meta group that `node` has stored the cluster ID, which registers the node.
    pub(crate) async fn seat(&self, node: u64, deadline: Instant) -> Result<Seated, RequestError> {
        let deadline = self.answer_by(deadline);
        let seat = MetaCommand::Seat { node };
        match self.group() {
            Some(group) => Ok(match group.note(seat, deadline).await? {
                (floor, MetaReply::Done) => Seated::Done { floor },
                (_, MetaReply::Refused(refusal)) => Seated::Refused(refusal),
            }),
            None => Err(RequestError::Stopped {
                group: self.meta_name.clone(),
            }),
        }
    }

    /// Returns an up-to-date meta state, which includes every change recorded before this call.
    pub(crate) async fn current(&self, deadline: Instant) -> Result<Arc<MetaState>, ClusterError> {
        let group = self.running(deadline).await?;
        group.read(deadline).await.map_err(ClusterError::Meta)?;
        Ok(self.meta.state())
    }

    /// Returns the time by which this node should finish serving a peer's request. This leaves time
    /// for the response and a retry before the peer gives up.
    fn answer_by(&self, deadline: Instant) -> Instant {
        at_most(deadline, self.config().ask_timeout / 2)
    }

    /// Returns the deadline for a request to another node or to the meta group.
    fn ask_by(&self) -> Instant {
        Instant::now() + self.config().ask_timeout
    }

    /// Records the problem that blocks a node or a group, or clears the problem if `why` is `None`.
    /// Returns whether a problem was already recorded.
    fn problem(&self, what: impl fmt::Display, why: Option<String>) -> bool {
        let mut problems = lock(&self.problems);
        let before = match why {
            Some(why) => problems.insert(what.to_string(), why),
            None => problems.remove(&what.to_string()),
        };
        before.is_some()
    }

    /// Formats the error message for a failure of the application's group factory.
    fn factory_fails(&self, group: &GroupName, reason: impl ToString) -> String {
        let failed = ClusterError::Factory {
            node: self.me(),
            group: group.clone(),
            reason: reason.to_string(),
        };
        failed.to_string()
    }

    /// Sleeps for a random interval, long enough that a failing group is not retried in a tight
    /// loop.
    async fn pause(&self) {
        let half: Duration = self.config().retry_max / 2;
        tokio::time::sleep(half + half.mul_f64(chance::random())).await;
    }
}

/// Returns `deadline`, shortened if necessary so that it is at most `limit` from now.
pub(crate) fn at_most(deadline: Instant, limit: Duration) -> Instant {
    deadline.min(Instant::now() + limit)
}
