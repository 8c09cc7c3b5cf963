//! [`RaftManager`], the public facade. Its methods hold the documentation, and leave the work to
//! other modules.
//!
//! This file covers the manager's lifetime and its local groups, `cluster` covers formation and
//! membership, `administration` covers leadership, health, status and backups, and `replicas`
//! covers the releases and comparisons that keep replicas equal. `replication` covers rebalancing,
//! `repair` and `restore` the loss of a majority, and `operations` the list of operations.
//! `diagnostics` carries the files of a bug report. `factory` and `service` connect the cluster to the
//! application and to requests from other nodes.

mod administration;
mod cluster;
pub(crate) mod diagnostics;
mod factory;
pub(crate) mod inspector;
mod named;
mod operations;
mod repair;
mod replicas;
mod replication;
mod restore;
mod service;

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use futures_util::future::BoxFuture;
use openraft::RaftTypeConfig;
use openraft::storage::{RaftLogReader as _, RaftLogStorage, RaftStateMachine};
use quicraft_transport::internal::lock;
use quicraft_transport::openraft_010::{NodeIds, SnapshotIo};
use quicraft_transport::{GroupId, TransportHandle};
use tokio::sync::broadcast;
use tokio::time::Instant;

use self::diagnostics::Diagnostics;
pub use self::factory::{GroupFactory, group_factory};
use crate::cluster::settings::releases::Switches;
use crate::cluster::{ClusterRuntime, needs_cluster};
use crate::data::config::{InvalidConfig, RaftManagerConfig};
use crate::data::error::ClusterError;
use crate::group::{Group, GroupOperations, GroupSpec, GroupStatus, InCluster};
use crate::node::comparisons::compare_periodically;
use crate::node::directory::{ClusterSlot, Directory, Progress};
use crate::node::group_table::{GroupTable, Hosted};
use crate::node::leaders::{self, resign_while_unfit};
use crate::node::local_groups::LocalGroups;
use crate::node::many::{GroupResult, each_group};
use crate::node::monitor::{Monitor, measure_process, monitor_health};
use crate::node::watch::{Event, FormationReport, NodeReport, Watched};
use crate::observation::clock::{ClusterClock, Stamper, Stamping};
use crate::requests::forward::{GroupClient, RemoteGroup};
use crate::{ClusterNode, GroupName, LeaderMove, OperationError, StartGroupError};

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
    directory: Directory,
    cluster: Mutex<Option<Arc<ClusterRuntime>>>,
    monitor: Arc<Monitor>,
    clock: Arc<ClusterClock>,
    /// The latest release and protocol version that this node has known to be active.
    switches: Switches,
    diagnostics: Mutex<Option<Weak<dyn Diagnostics>>>,
}

/// The result of shutting down one group.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct GroupStopped {
    /// The result of the leadership transfer. An error means that this node stayed the leader until
    /// it stopped, so the other nodes have to hold an election.
    pub leadership: Result<LeaderMove, OperationError>,
    /// The number of the application's proposals and reads that were still in flight when the group
    /// stopped. Those requests fail with an error.
    pub requests_cut: usize,
}

impl std::fmt::Debug for RaftManager {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftManager")
            .field("node", &self.transport().node_id())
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
        if transport.config().admit_lost_disks {
            return Err(InvalidConfig::AdmitsLostDisks);
        }

        crate::node::watch::reserve_descriptors();
        crate::node::watch::describe_metrics();
        let local = Arc::new(LocalGroups::new(transport, config)?);
        let shared = Arc::new_cyclic(|shared: &Weak<Shared>| {
            let directory = Directory::new(Arc::clone(&local), Weak::<Shared>::clone(shared));
            let nodes = {
                let directory = directory.clone();
                move || directory.timekeepers()
            };
            let clock = Arc::new(ClusterClock::new(local.transport.clone(), nodes));
            Shared {
                monitor: Arc::new(Monitor::new(directory.clone(), Arc::clone(&clock))),
                clock,
                directory,
                cluster: Mutex::default(),
                switches: Switches::default(),
                diagnostics: Mutex::default(),
            }
        });

        // Start the watcher last: its task exits if it runs before `shared` exists.
        let watched: Weak<dyn Watched> = Arc::<Shared>::downgrade(&shared);
        let monitor = Arc::downgrade(&shared.monitor);
        local.watcher.start(local.config.watch_interval, watched);
        local.watcher.spawn(measure_process(Weak::clone(&monitor)));
        local.watcher.spawn(monitor_health(monitor));
        local
            .watcher
            .spawn(resign_while_unfit(Arc::downgrade(&local)));
        if let Some(interval) = local.config.compare_interval {
            let comparisons = compare_periodically(Arc::downgrade(&local), interval);
            local.watcher.spawn(comparisons);
        }
        Ok(Self { shared })
    }

    pub(crate) fn monitor(&self) -> &Arc<Monitor> {
        &self.shared.monitor
    }

    pub(crate) fn switches(&self) -> &Switches {
        &self.shared.switches
    }

    pub(crate) fn directory(&self) -> &Directory {
        &self.shared.directory
    }

    pub(crate) fn local(&self) -> &LocalGroups {
        &self.shared.directory.local
    }

    /// Subscribes to future events about this node's groups and about the cluster as this node sees
    /// it. A receiver that falls more than 4,096 events behind misses the oldest events.
    pub fn events(&self) -> broadcast::Receiver<Event> {
        self.local().watcher.events().subscribe()
    }

    /// Returns a report of this node's machine, groups and links.
    pub fn report(&self) -> NodeReport {
        self.local().watcher.report(&*self.shared)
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
    /// started, this returns the transport's value. [`RaftManager::active_release`] is always
    /// known.
    pub fn lowest_release(&self) -> Option<u64> {
        Watched::lowest_release(&*self.shared)
    }

    /// Returns the manager's settings.
    pub fn config(&self) -> &RaftManagerConfig {
        &self.local().config
    }

    /// Returns the transport that the manager runs on.
    pub fn transport(&self) -> &TransportHandle {
        &self.local().transport
    }

    /// Returns the clock that follows the majority of the cluster's nodes.
    pub fn clock(&self) -> &ClusterClock {
        &self.shared.clock
    }

    /// Returns the cluster, if it has been started.
    fn runtime(&self) -> Result<Arc<ClusterRuntime>, ClusterError> {
        self.shared.runtime().ok_or(ClusterError::NotStarted)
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
        self.start(spec, ids, None).await
    }

    /// Starts a group like [`RaftManager::start_group`]. Whenever this node leads the group,
    /// `stamper` writes the [cluster's time](RaftManager::clock) into the proposed commands.
    ///
    /// The node must be part of a cluster. The first such command of each term waits for one round
    /// trip, or until 5 s after the node started if most nodes of the cluster are down.
    ///
    /// # Errors
    ///
    /// See [`RaftManager::start_group`].
    ///
    /// # Cancel safety
    ///
    /// See [`RaftManager::start_group`].
    #[doc(hidden)]
    pub async fn start_stamped_group<C, L, SM, S>(
        &self,
        spec: GroupSpec<L, SM, S>,
        stamper: impl Stamper<C::D>,
    ) -> Result<Group<C, SM>, StartGroupError>
    where
        C: RaftTypeConfig<NodeId = u64>,
        C::D: Clone,
        C::Node: ClusterNode,
        L: RaftLogStorage<C>,
        SM: RaftStateMachine<C, SnapshotData = S::Data>,
        S: SnapshotIo + Clone,
    {
        let clock = Arc::clone(&self.shared.clock);
        clock.follow(|task| self.local().watcher.spawn_owned(task));
        let stamping = Stamping {
            stamper: Box::new(stamper),
            clock,
        };
        self.start(spec, NodeIds::same(), Some(stamping)).await
    }

    async fn start<C, L, SM, S>(
        &self,
        mut spec: GroupSpec<L, SM, S>,
        ids: NodeIds<C::NodeId>,
        stamping: Option<Stamping<C::D>>,
    ) -> Result<Group<C, SM>, StartGroupError>
    where
        C: RaftTypeConfig,
        C::D: Clone,
        C::Node: ClusterNode,
        L: RaftLogStorage<C>,
        SM: RaftStateMachine<C, SnapshotData = S::Data>,
        S: SnapshotIo + Clone,
    {
        let local = self.local();
        let reservation = local.table.reserve(&spec.name, spec.id)?;
        let cluster = self.shared.runtime();
        if cluster.is_none() && needs_cluster(&local.transport, spec.id.get()) {
            return Err(StartGroupError::NeedsCluster { group: spec.name });
        }
        let in_cluster = match &cluster {
            Some(cluster) => cluster.in_cluster(&spec.name, spec.id),
            None => InCluster::NO,
        };
        // Only the cluster can restrict a replica that has lost its log until it has caught up.
        let is_managed = in_cluster.restore.is_some();
        if !is_managed && local.transport.had_log(spec.id) {
            let mut reader = spec.log.get_log_reader().await;
            if matches!(reader.read_vote().await, Ok(None)) {
                return Err(StartGroupError::LostLog { group: spec.name });
            }
        }

        let origin = local.origin(spec.name.clone(), spec.id);
        let group = Group::start(origin, local.services(), spec, ids, in_cluster, stamping).await?;
        let operations: Arc<dyn GroupOperations> = Arc::new(group.clone());
        let watched = Arc::downgrade(&operations);
        let hosted = Hosted {
            group: operations,
            client: group.inner.client.clone(),
        };
        let repairable = Arc::clone(&group.inner.repairable);
        if let Err(stopping) = local.add(reservation, hosted, repairable) {
            drop(group.shutdown().await);
            return Err(stopping);
        }

        local.raise(Event::GroupOpened {
            group: group.name().clone(),
            id: group.id(),
        });
        local.watcher.add(watched);
        if let Some(cluster) = cluster {
            cluster.catch_up(group.clone());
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
        self.directory().client(name, id, members)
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

    /// Returns a handle for proposing to any group of the cluster, whether or not this node hosts
    /// it. The group's ID and members come from the `meta` group.
    ///
    /// If this node hosts the group, [`RaftManager::group`] is more direct and also supports reads.
    ///
    /// # Errors
    ///
    /// Returns [`OperationError::UnknownGroup`] if the cluster has no such group, or was not
    /// started on this node.
    pub fn placed<C>(&self, name: &GroupName) -> Result<RemoteGroup<C>, OperationError> {
        self.directory().placed(name).map(RemoteGroup::new)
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
        self.local().stop_group(name).await
    }

    /// Returns the names of all groups on this node, sorted.
    pub fn group_names(&self) -> Vec<GroupName> {
        self.local().group_names()
    }

    /// Returns a type-erased handle to a local group.
    ///
    /// # Errors
    ///
    /// Returns [`OperationError::UnknownGroup`] if the group is not running on this node.
    pub fn operations(&self, name: &GroupName) -> Result<Arc<dyn GroupOperations>, OperationError> {
        self.local().operations(name)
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
        let groups = self.local().running();
        groups.iter().map(|group| group.status()).collect()
    }

    /// Runs `operation` on every group on this node, [`RaftManagerConfig::parallelism`] at a time,
    /// and returns the results sorted by name. A failure in one group does not affect the others.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, operations that have not started are never run.
    #[doc(hidden)]
    pub async fn for_all_groups<T, F>(&self, operation: F) -> Vec<GroupResult<T>>
    where
        T: Send + 'static,
        F: Fn(Arc<dyn GroupOperations>) -> BoxFuture<'static, Result<T, OperationError>>,
    {
        // Create the futures up front, because rustc cannot prove that a stream of closures over
        // `dyn GroupOperations` is `Send`.
        let pending: Vec<_> = self
            .local()
            .running()
            .into_iter()
            .map(|group| (group.name().clone(), operation(group)))
            .collect();
        each_group(pending, self.config().parallelism, |done| done).await
    }

    /// Shuts down all groups gracefully, and returns their results sorted by name. Call this before
    /// shutting down the transport, which notifies the peers and closes the links.
    ///
    /// The shutdown has three stages:
    ///
    /// 1. No new group can start, and existing groups refuse the application's proposals and reads.
    ///    Requests from peers are still served.
    /// 2. Leadership is transferred to other nodes, and in-flight requests may finish.
    ///    This stage takes at most [`RaftManagerConfig::drain_timeout`].
    /// 3. Each group is made unreachable for peers and its Raft is shut down. Each group may take
    ///    up to [`RaftManagerConfig::shutdown_timeout`], and up to
    ///    [`RaftManagerConfig::parallelism`] groups stop concurrently.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, call again to continue the shutdown.
    pub async fn shutdown(&self) -> Vec<GroupResult<GroupStopped>> {
        self.shutdown_boxed().await
    }

    fn shutdown_boxed(&self) -> BoxFuture<'_, Vec<GroupResult<GroupStopped>>> {
        Box::pin(async move {
            let local = self.local();
            local.table.stop();
            let groups = local.running();
            for group in &groups {
                group.refuse_requests();
            }

            let deadline = Instant::now() + self.config().drain_timeout;
            let drained = leaders::drain(self.leaders(), local.me(), deadline).await;
            let drained: BTreeMap<_, _> = drained
                .into_iter()
                .map(|drained| (drained.group, drained.result))
                .collect();

            let runtime = lock(&self.shared.cluster).take();
            if let Some(runtime) = runtime {
                runtime.shutdown().await;
            }

            let named = groups
                .iter()
                .map(|group| (group.name().clone(), Arc::clone(group)))
                .collect();
            let results = each_group(named, self.config().parallelism, |group| {
                let leadership = drained.get(group.name()).cloned();
                async move {
                    let requests_cut = group.settle(deadline).await;
                    group.shutdown().await?;
                    Ok(GroupStopped {
                        leadership: leadership.unwrap_or(Ok(LeaderMove::Kept { leader: None })),
                        requests_cut,
                    })
                }
            })
            .await;
            for group in &groups {
                local.remove(group);
            }
            local.stop_services();
            // Build one last health report, so that the gauges are left with their final values.
            drop(self.health());
            results
        })
    }
}

impl Shared {
    fn runtime(&self) -> Option<Arc<ClusterRuntime>> {
        lock(&self.cluster).clone()
    }
}

impl ClusterSlot for Shared {
    fn progress(&self) -> Option<Arc<Progress>> {
        Some(Arc::clone(&self.runtime()?.cluster.progress))
    }
}

impl Watched for Shared {
    fn groups(&self) -> &GroupTable {
        &self.directory.local.table
    }

    fn formation(&self) -> Option<FormationReport> {
        Some(self.progress()?.report())
    }

    fn lowest_release(&self) -> Option<u64> {
        match self.runtime() {
            Some(runtime) => runtime.roster.lowest_release(),
            None => self.directory.local.transport.lowest_release(),
        }
    }
}
