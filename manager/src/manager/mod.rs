//! The manager, which owns a node's groups of any type and runs operations across them.

mod table;

use std::any::Any;
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use futures_util::future::BoxFuture;
use openraft::RaftTypeConfig;
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use quicraft_transport::openraft_010::{NodeIds, SnapshotIo};
use quicraft_transport::{GroupId, Registration, TransportHandle};
use tokio::sync::broadcast;

use crate::cluster::{Cluster, ClusterError, FormationReport, needs_cluster};
use crate::config::{InvalidConfig, RaftManagerConfig};
use crate::forward::{GroupClient, Members, Origin, RemoteGroup};
use crate::group::{Group, GroupOperations, GroupSpec, GroupStatus, InCluster};
use crate::health::{Monitor, monitor_health};
use crate::lock::lock;
use crate::many::each_group;
use crate::timing::{PROBES, Probes, Timing};
use crate::watch::{Event, NodeReport, Watched, Watcher};
use crate::{ClusterNode, GroupName, Meta, OperationError, StartGroupError};

pub(crate) use table::{GroupCounts, GroupTable};

/// Runs any number of Raft groups, with any type configs, on one transport.
///
/// May be cloned to obtain another handle to the same manager. Call [`RaftManager::shutdown`]
/// before shutting down the transport, because dropping the handles is not a graceful shutdown.
/// When the last handle is dropped, groups with no remaining [`Group`] handle stop in an
/// unspecified order. If a cluster was started on the manager, the manager keeps running even after
/// all handles are dropped.
///
/// To collect metrics, install a recorder for the `metrics` facade before creating the manager,
/// because metric handles are created only once.
#[derive(Clone)]
pub struct RaftManager {
    shared: Arc<Shared>,
}

struct Shared {
    transport: TransportHandle,
    config: Arc<RaftManagerConfig>,
    groups: GroupTable,
    cluster: Mutex<Option<Arc<Cluster>>>,
    watcher: Watcher,
    /// The probes of adaptive timing, which peers can reach until the manager shuts down.
    probes: Mutex<Option<(Arc<Probes>, Registration)>>,
    monitor: Monitor,
}

/// A handle to a manager that does not keep the manager alive.
pub(crate) struct WeakManager(Weak<Shared>);

impl WeakManager {
    pub(crate) fn upgrade(&self) -> Option<RaftManager> {
        self.0.upgrade().map(|shared| RaftManager { shared })
    }
}

/// The result of an operation on one group.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct GroupResult<T> {
    /// The group's name.
    pub group: GroupName,
    /// The operation's result for this group.
    pub result: Result<T, OperationError>,
}

impl std::fmt::Debug for RaftManager {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftManager")
            .field("node", &self.shared.transport.node_id())
            .field("groups", &self.group_names())
            .finish_non_exhaustive()
    }
}

impl RaftManager {
    /// Creates a manager with no groups.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidConfig`] if a setting is invalid.
    pub fn new(
        transport: TransportHandle,
        config: RaftManagerConfig,
    ) -> Result<Self, InvalidConfig> {
        config.validate()?;
        let every = config.watch_interval;
        let probes = (config.timing == Timing::Adaptive).then(|| {
            let probes = Arc::new(Probes::new(transport.clone(), config.failure_timeout_min));
            let registration = transport.register(PROBES, Arc::clone(&probes) as _);
            let registration = registration.map_err(|_| InvalidConfig::ProbesTaken)?;
            Ok((probes, registration))
        });
        let shared = Arc::new(Shared {
            probes: Mutex::new(probes.transpose()?),
            watcher: Watcher::new(&transport),
            monitor: Monitor::new(transport.node_id().get(), config.health_grace),
            transport,
            config: Arc::new(config),
            groups: GroupTable::default(),
            cluster: Mutex::default(),
        });
        // Start the watcher last: its task exits if it runs before `shared` exists.
        let watched: Weak<dyn Watched> = Arc::<Shared>::downgrade(&shared);
        shared.watcher.start(every, watched);
        let manager = Self { shared };
        manager.spawn(monitor_health(manager.downgrade()));
        Ok(manager)
    }

    pub(crate) fn downgrade(&self) -> WeakManager {
        WeakManager(Arc::downgrade(&self.shared))
    }

    /// Runs `task` until the manager is shut down or dropped.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.shared.watcher.spawn(task);
    }

    pub(crate) fn monitor(&self) -> &Monitor {
        &self.shared.monitor
    }

    pub(crate) fn table(&self) -> &GroupTable {
        &self.shared.groups
    }

    /// Returns the peers that adaptive timing probes.
    pub(crate) fn probed_peers(&self) -> Vec<u64> {
        let probes = lock(&self.shared.probes);
        probes.as_ref().map_or_else(Vec::new, |it| it.0.peers())
    }

    /// Returns whether the manager has begun to shut down.
    pub(crate) fn is_stopping(&self) -> bool {
        self.shared.groups.is_stopping()
    }

    /// Subscribes to future events about this node's groups and about the cluster as this node sees
    /// it. A receiver that falls more than [`EVENTS_KEPT_MAX`](crate::EVENTS_KEPT_MAX) events
    /// behind misses the oldest events.
    pub fn events(&self) -> broadcast::Receiver<Event> {
        self.shared.watcher.events().subscribe()
    }

    /// Returns a report of this node's machine, groups and links.
    pub fn report(&self) -> NodeReport {
        self.shared.watcher.report(&*self.shared)
    }

    /// Returns the lowest application release in the cluster. Every node ran this release or a
    /// later release when it was last seen.
    ///
    /// A new kind of command is safe to propose once the returned value reaches the first release
    /// that can read the command. [`TransportHandle::lowest_release`] describes the guarantees, and
    /// explains why a downgrade is not possible. Releases are set with
    /// [`TransportBuilder::release`](quicraft_transport::TransportBuilder::release).
    ///
    /// The set of nodes comes from the locally applied state of the `meta` group. The result is
    /// `None` until that state includes this node's admission to the cluster. It is also `None`
    /// until every node has been connected to this process at least once. If no cluster was
    /// started, this returns the transport's value.
    pub fn lowest_release(&self) -> Option<u64> {
        Watched::lowest_release(&*self.shared)
    }

    /// Emits an event on behalf of another part of the manager.
    pub(crate) fn raise(&self, event: Event) {
        self.shared.watcher.events().raise(event);
    }

    /// Starts watching the `meta` group's applied state, for events and reports.
    pub(crate) fn follow_meta(&self, meta: &Meta) {
        self.shared.watcher.follow(meta);
    }

    /// Returns the manager's settings.
    pub fn config(&self) -> &RaftManagerConfig {
        &self.shared.config
    }

    /// Returns the transport that the manager runs on.
    pub fn transport(&self) -> &TransportHandle {
        &self.shared.transport
    }

    /// Returns the cluster, if it has been started.
    pub(crate) fn cluster(&self) -> Result<Arc<Cluster>, ClusterError> {
        let cluster = self.shared.cluster();
        cluster
            .as_ref()
            .map(Arc::clone)
            .ok_or(ClusterError::NotStarted)
    }

    /// Starts the cluster, unless it has already been started.
    pub(crate) fn begin_cluster(
        &self,
        start: impl FnOnce() -> Result<Arc<Cluster>, ClusterError>,
    ) -> Result<(), ClusterError> {
        if self.shared.groups.is_stopping() {
            return Err(ClusterError::ShuttingDown);
        }
        let mut slot = self.shared.cluster();
        if slot.is_none() {
            *slot = Some(start()?);
        }
        Ok(())
    }

    /// Starts a group on this node. Peers can reach the group before it can start an election.
    ///
    /// # Errors
    ///
    /// Returns a [`StartGroupError`], in which case no part of the group is left running.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the group is not added, and its name and ID are released.
    pub async fn start_group<C, L, SM, S>(
        &self,
        spec: GroupSpec<L, SM, S>,
    ) -> Result<Group<C, SM>, StartGroupError>
    where
        C: RaftTypeConfig<NodeId = u64>,
        C::D: Clone,
        C::Node: ClusterNode,
        L: RaftLogStorage<C>,
        SM: RaftStateMachine<C, SnapshotData = S::Data>,
        S: SnapshotIo + Clone,
    {
        self.start_group_with_ids(spec, NodeIds::same()).await
    }

    /// Starts a group like [`RaftManager::start_group`], but with openraft node IDs that differ
    /// from the IDs in the certificates, such as strings or zero-based numbers. Every node of the
    /// group must use the same `ids`.
    ///
    /// The rest of this API, including goals, reports, events and errors, uses the certificate IDs.
    /// Only direct calls to openraft through [`Group::raft`] use the mapped IDs.
    ///
    /// # Errors
    ///
    /// See [`RaftManager::start_group`].
    ///
    /// # Cancel safety
    ///
    /// See [`RaftManager::start_group`].
    pub async fn start_group_with_ids<C, L, SM, S>(
        &self,
        spec: GroupSpec<L, SM, S>,
        ids: NodeIds<C::NodeId>,
    ) -> Result<Group<C, SM>, StartGroupError>
    where
        C: RaftTypeConfig,
        C::D: Clone,
        C::Node: ClusterNode,
        L: RaftLogStorage<C>,
        SM: RaftStateMachine<C, SnapshotData = S::Data>,
        S: SnapshotIo + Clone,
    {
        let reservation = self.shared.groups.reserve(&spec.name, spec.id)?;
        let config = Arc::clone(&self.shared.config);
        let cluster = self.cluster().ok();
        let (transport, id) = (&self.shared.transport, spec.id.get());
        if cluster.is_none() && needs_cluster(transport, id) {
            return Err(StartGroupError::NeedsCluster { group: spec.name });
        }
        let in_cluster = cluster.as_ref().map(|it| it.knows(&spec.name, spec.id));
        let in_cluster = in_cluster.unwrap_or(InCluster::NO);
        let probes = lock(&self.shared.probes)
            .as_ref()
            .map(|it| Arc::clone(&it.0));
        let group = Group::start(transport, config, spec, ids, in_cluster, probes).await?;
        let operations: Arc<dyn GroupOperations> = Arc::new(group.clone());
        let watched = Arc::downgrade(&operations);
        if let Err(stopping) = reservation.fill((operations, group.inner.client.clone())) {
            drop(group.shutdown().await);
            return Err(stopping);
        }
        self.raise(Event::GroupOpened {
            group: group.name().clone(),
            id: group.id(),
        });
        self.shared.watcher.add(watched);
        if let Some(cluster) = cluster {
            cluster.bring_back(group.clone());
        }
        Ok(group)
    }

    /// Returns an untyped handle for administering a group that this node does not host. For a
    /// local group, use [`RaftManager::operations`].
    ///
    /// `members` returns the group's current members whenever the leader has to be found. It is
    /// called often and must not block.
    pub fn group_client(
        &self,
        name: GroupName,
        id: GroupId,
        members: impl Fn() -> Vec<u64> + Send + Sync + 'static,
    ) -> GroupClient {
        let config = Arc::clone(&self.shared.config);
        let handle = self.shared.transport.clone();
        let (shared, named) = (Arc::downgrade(&self.shared), name.clone());
        let hosted = move || {
            let (_, client) = shared.upgrade()?.groups.get(&named)?;
            // Use the other members if the local replica no longer accepts requests.
            let serves = !client.origin.is_closed() && client.origin.accepts().is_ok();
            (client.id() == id && serves).then_some(client)
        };
        let origin = Origin::new(name, id, handle, config);
        let shared = Arc::downgrade(&self.shared);
        let removed = move || {
            let cluster = shared.upgrade().and_then(|shared| shared.cluster().clone());
            cluster.is_some_and(|cluster| cluster.is_removed())
        };
        GroupClient::new(
            origin,
            Arc::new(Members::new(members, hosted, removed)),
            false,
        )
    }

    /// Returns a typed handle for proposing to a group that this node does not host. See
    /// [`RaftManager::group_client`] for `members`.
    pub fn remote_group<C>(
        &self,
        name: GroupName,
        id: GroupId,
        members: impl Fn() -> Vec<u64> + Send + Sync + 'static,
    ) -> RemoteGroup<C> {
        RemoteGroup::new(self.group_client(name, id, members))
    }

    /// Stops a group on this node only: makes it unreachable for peers, then shuts down its Raft.
    /// Its stored data is not deleted.
    ///
    /// If the cluster assigns the group to this node, it is opened again on the next change to the
    /// cluster. Use [`RaftManager::place`] to remove the node from the group.
    ///
    /// # Errors
    ///
    /// Returns [`OperationError::UnknownGroup`] if there is no such group. Any other error means
    /// that the Raft did not shut down gracefully, but the group is still removed from the manager.
    /// After [`OperationError::Timeout`], its state machine may still write to its storage.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the group is closed and its Raft continues to shut down, but its
    /// name and ID stay reserved. Call again to release them.
    pub async fn stop_group(&self, name: &GroupName) -> Result<(), OperationError> {
        let group = self.operations(name)?;
        // The ID stays reserved until the Raft has shut down.
        let result = group.shutdown().await;
        self.shared.groups.remove(name);
        self.raise(Event::GroupClosed {
            group: name.clone(),
        });
        result
    }

    /// Returns the names of all groups on this node, sorted.
    pub fn group_names(&self) -> Vec<GroupName> {
        self.running()
            .iter()
            .map(|group| group.name().clone())
            .collect()
    }

    /// Returns a type-erased handle to a local group.
    ///
    /// # Errors
    ///
    /// Returns [`OperationError::UnknownGroup`] if the group is not running on this node.
    pub fn operations(&self, name: &GroupName) -> Result<Arc<dyn GroupOperations>, OperationError> {
        let hosted = self.hosted(name);
        hosted.map(|(group, _)| group)
    }

    /// Returns a local group and the client that reaches its leader.
    pub(crate) fn hosted(
        &self,
        name: &GroupName,
    ) -> Result<(Arc<dyn GroupOperations>, GroupClient), OperationError> {
        let hosted = self.shared.groups.get(name);
        hosted.ok_or_else(|| OperationError::UnknownGroup {
            group: name.clone(),
        })
    }

    /// Returns the typed handle to a local group, as returned by [`RaftManager::start_group`].
    ///
    /// # Errors
    ///
    /// Returns [`OperationError::UnknownGroup`] if the group is not running on this node, or
    /// [`OperationError::Failed`] if it was started with different types.
    pub fn group<C, SM>(&self, name: &GroupName) -> Result<Group<C, SM>, OperationError>
    where
        C: RaftTypeConfig,
        SM: RaftStateMachine<C>,
    {
        let group = self.operations(name)?;
        let any: &dyn Any = &*group;
        let typed = any.downcast_ref::<Group<C, SM>>();
        typed.cloned().ok_or_else(|| OperationError::Failed {
            group: name.clone(),
            reason: "it was started with other types".to_owned(),
        })
    }

    /// Returns the status of every group on this node, sorted by name.
    pub fn group_status(&self) -> Vec<GroupStatus> {
        self.running().iter().map(|group| group.status()).collect()
    }

    /// Runs `operation` on every group on this node, [`RaftManagerConfig::parallelism`] at a time,
    /// and returns the results sorted by name. A failure in one group does not affect the others.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, operations that have not started are never run.
    pub async fn for_all_groups<T, F>(&self, operation: F) -> Vec<GroupResult<T>>
    where
        T: Send + 'static,
        F: Fn(Arc<dyn GroupOperations>) -> BoxFuture<'static, Result<T, OperationError>>,
    {
        // Create the futures up front, because rustc cannot prove that a stream of closures over
        // `dyn GroupOperations` is `Send`.
        let pending: Vec<_> = self
            .running()
            .into_iter()
            .map(|group| (group.name().clone(), operation(group)))
            .collect();
        each_group(pending, self.shared.config.parallelism, |done| done).await
    }

    /// Prevents new groups from starting, and returns the running ones.
    pub(crate) fn begin_stopping(&self) -> Vec<Arc<dyn GroupOperations>> {
        self.shared.groups.stop();
        self.running()
    }

    /// Stops the cluster's tasks on this node, so that the node no longer sends or serves control
    /// requests.
    pub(crate) async fn end_cluster(&self) {
        let cluster = self.shared.cluster().take();
        if let Some(cluster) = cluster {
            cluster.shutdown().await;
        }
    }

    /// Removes the named groups from the manager, and stops the task that watches groups for events
    /// and metrics.
    pub(crate) fn forget<'a>(&self, names: impl Iterator<Item = &'a GroupName>) {
        for name in names {
            self.shared.groups.remove(name);
            self.raise(Event::GroupClosed {
                group: name.clone(),
            });
        }
        self.shared.watcher.stop();
        drop(lock(&self.shared.probes).take());
        // The gauges keep the values of this last report.
        drop(self.health());
    }

    /// Returns the groups running on this node, sorted by name.
    pub(crate) fn running(&self) -> Vec<Arc<dyn GroupOperations>> {
        self.shared.groups.running()
    }
}

impl Shared {
    fn cluster(&self) -> MutexGuard<'_, Option<Arc<Cluster>>> {
        lock(&self.cluster)
    }
}

impl Watched for Shared {
    fn groups(&self) -> &GroupTable {
        &self.groups
    }

    fn formation(&self) -> Option<FormationReport> {
        let cluster = self.cluster().as_ref().map(Arc::clone);
        cluster.map(|cluster| cluster.report())
    }

    fn lowest_release(&self) -> Option<u64> {
        let cluster = self.cluster().as_ref().map(Arc::clone);
        match cluster {
            Some(cluster) => cluster.lowest_release(),
            None => self.transport.lowest_release(),
        }
    }
}

#[cfg(test)]
mod tests;
