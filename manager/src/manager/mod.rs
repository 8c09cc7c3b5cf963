//! The groups of a node, of whatever types, and what is done to all of them.

mod place;

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use futures_util::future::BoxFuture;
use openraft::RaftTypeConfig;
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use quicraft_transport::openraft_010::{NodeIds, SnapshotIo};
use quicraft_transport::{GroupId, TransportHandle};
use tokio::sync::broadcast;

use crate::cluster::{Cluster, ClusterError, FormationReport};
use crate::config::{InvalidConfig, RaftManagerConfig};
use crate::forward::{GroupClient, Members, Origin, RemoteGroup};
use crate::group::{Group, GroupOperations, GroupSpec, GroupStatus, Left};
use crate::lock::lock;
use crate::many::each_group;
use crate::watch::{Event, NodeReport, Watched, Watcher};
use crate::{ClusterNode, GroupName, Meta, OperationError, StartGroupError};
use place::Place;

/// Any number of Raft groups of any type configs on one transport.
///
/// Cloning gives another handle on the same manager. Call [`RaftManager::shut_down`] before the
/// transport's own shutdown: dropping handles does not do it. When the last one is dropped, the groups of
/// which nobody holds a [`Group`] end in no order; a manager with a cluster runs on without handles.
///
/// A host that wants metrics installs its recorder of the `metrics` facade before it makes a manager:
/// handles are made once.
#[derive(Clone)]
pub struct RaftManager {
    shared: Arc<Shared>,
}

struct Shared {
    transport: TransportHandle,
    config: Arc<RaftManagerConfig>,
    groups: Mutex<Groups>,
    cluster: Mutex<Option<Arc<Cluster>>>,
    watcher: Watcher,
}

#[derive(Default)]
struct Groups {
    by_name: BTreeMap<GroupName, Slot>,
    stopping: bool,
}

/// What a name stands for. A group that is being started holds its name and its number already.
enum Slot {
    Starting(GroupId),
    /// The group, and the way to its leader.
    Running(Arc<dyn GroupOperations>, GroupClient),
}

impl Slot {
    fn id(&self) -> GroupId {
        match self {
            Self::Starting(id) => *id,
            Self::Running(group, _) => group.id(),
        }
    }
}

/// What came of an operation on one group.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct GroupResult<T> {
    /// The group.
    pub group: GroupName,
    /// What came of it.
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
    /// A manager without groups.
    ///
    /// # Errors
    ///
    /// [`InvalidConfig`] names a setting that cannot be.
    pub fn new(
        transport: TransportHandle,
        config: RaftManagerConfig,
    ) -> Result<Self, InvalidConfig> {
        config.validate()?;
        let every = config.watch_interval;
        let shared = Arc::new(Shared {
            watcher: Watcher::new(&transport),
            transport,
            config: Arc::new(config),
            groups: Mutex::default(),
            cluster: Mutex::default(),
        });
        // Not before the manager is whole: a task that is faster would find none and end.
        let watched: Weak<dyn Watched> = Arc::<Shared>::downgrade(&shared);
        shared.watcher.start(every, watched);
        Ok(Self { shared })
    }

    /// Everything that happens from now on in the groups of this node, and in the cluster as this
    /// node knows it, up to [`EVENTS_KEPT_MAX`](crate::EVENTS_KEPT_MAX) events behind.
    pub fn events(&self) -> broadcast::Receiver<Event> {
        self.shared.watcher.events().subscribe()
    }

    /// What this node says of itself now: its machine, its groups, its links.
    pub fn report(&self) -> NodeReport {
        self.shared.watcher.report(&*self.shared)
    }

    /// The lowest release of the host in the cluster: every node that the cluster has ran this release or a later
    /// one when it was last heard of. A new kind of command may be written once this is at least the first
    /// release that can read it. [`TransportHandle::lowest_release`] says what else that promises, and why
    /// there is no way back; the releases come from
    /// [`TransportBuilder::release`](quicraft_transport::TransportBuilder::release).
    ///
    /// Which nodes there are, the `meta` group says, as this node has applied it. `None` until that is as new as
    /// this node's entry into the cluster, and while one of the nodes has had no link with this process yet.
    /// Without a cluster it is that of the transport.
    pub fn lowest_release(&self) -> Option<u64> {
        Watched::lowest_release(&*self.shared)
    }

    /// Raises an event of another part of the manager.
    pub(crate) fn raise(&self, event: Event) {
        self.shared.watcher.events().raise(event);
    }

    /// Follows the cluster as the `meta` group applies it, for events and for the report.
    pub(crate) fn follow_meta(&self, meta: &Meta) {
        self.shared.watcher.follow(meta);
    }

    /// Its settings.
    pub fn config(&self) -> &RaftManagerConfig {
        &self.shared.config
    }

    /// The transport that it runs on.
    pub fn transport(&self) -> &TransportHandle {
        &self.shared.transport
    }

    /// The cluster, if it was begun.
    pub(crate) fn cluster(&self) -> Result<Arc<Cluster>, ClusterError> {
        let cluster = self.shared.cluster();
        cluster
            .as_ref()
            .map(Arc::clone)
            .ok_or(ClusterError::NotStarted)
    }

    /// Begins the cluster, once.
    pub(crate) fn begin_cluster(
        &self,
        start: impl FnOnce() -> Result<Arc<Cluster>, ClusterError>,
    ) -> Result<(), ClusterError> {
        if self.shared.groups().stopping {
            return Err(ClusterError::ShuttingDown);
        }
        let mut slot = self.shared.cluster();
        if slot.is_none() {
            *slot = Some(start()?);
        }
        Ok(())
    }

    /// Starts a group on this node: peers reach it before it may campaign.
    ///
    /// # Errors
    ///
    /// [`StartGroupError`]; nothing of the group runs then.
    ///
    /// # Cancel safety
    ///
    /// When it is dropped, the group is not here, and its name and number are free again.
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

    /// [`RaftManager::start_group`] for a group in whose openraft the nodes have other ids than in their
    /// certificates, such as names or numbers from 0 on. Every node of the group needs the same `ids`.
    ///
    /// Everything else here has the ids of the certificates: goals, reports, events, errors. Only what openraft
    /// itself is asked for, by way of [`Group::raft`], has its own.
    ///
    /// # Errors
    ///
    /// As [`RaftManager::start_group`].
    ///
    /// # Cancel safety
    ///
    /// As [`RaftManager::start_group`].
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
        let place = self.reserve(&spec.name, spec.id)?;
        let config = Arc::clone(&self.shared.config);
        let cluster = self.cluster().ok();
        let left = cluster.as_ref().map(|it| it.earlier(&spec.name, spec.id));
        let left = left.unwrap_or(Left::Never);
        let keep_nodes = cluster.as_ref().is_some_and(|it| it.takes_over(&spec.name));
        let transport = &self.shared.transport;
        let group = Group::start(transport, config, spec, ids, left, keep_nodes).await?;
        let client = group.inner.client.clone();
        if let Err(stopping) = place.fill(Arc::new(group.clone()), client) {
            drop(group.shut_down().await);
            return Err(stopping);
        }
        self.raise(Event::GroupOpened {
            group: group.name().clone(),
            id: group.id(),
        });
        self.shared.watcher.wake();
        if let Some(cluster) = cluster {
            cluster.bring_back(group.clone());
        }
        Ok(group)
    }

    /// A group that this node does not host, whatever its types: an operator's way to it. `members`
    /// names its present members whenever one has to be found that leads; it is called often and
    /// must not block. A group that this node hosts has [`RaftManager::operations`].
    pub fn far_group(
        &self,
        name: GroupName,
        id: GroupId,
        members: impl Fn() -> Vec<u64> + Send + Sync + 'static,
    ) -> GroupClient {
        let config = Arc::clone(&self.shared.config);
        let handle = self.shared.transport.clone();
        let (shared, named) = (Arc::downgrade(&self.shared), name.clone());
        let hosted = move || {
            let (_, client) = shared.upgrade()?.hosted(&named)?;
            // One that takes nothing of this node's host any more is left to the other members.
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

    /// A group that this node does not host, with its types: a client's way to it. `members` as for
    /// [`RaftManager::far_group`].
    pub fn remote_group<C>(
        &self,
        name: GroupName,
        id: GroupId,
        members: impl Fn() -> Vec<u64> + Send + Sync + 'static,
    ) -> RemoteGroup<C> {
        RemoteGroup::new(self.far_group(name, id, members))
    }

    fn reserve(&self, name: &GroupName, id: GroupId) -> Result<Place<'_>, StartGroupError> {
        let mut groups = self.shared.groups();
        let group = name.clone();
        if groups.stopping {
            return Err(StartGroupError::ShuttingDown { group });
        }
        if groups.by_name.contains_key(name) {
            return Err(StartGroupError::NameTaken { group });
        }
        let holder = groups.by_name.iter().find(|(_, slot)| slot.id() == id);
        if let Some((holder, _)) = holder {
            let holder = holder.clone();
            return Err(StartGroupError::IdTaken { group, id, holder });
        }
        groups.by_name.insert(group.clone(), Slot::Starting(id));
        Ok(Place {
            manager: self,
            name: Some(group),
        })
    }

    /// Takes a group from this node: from the reach of peers first, then its Raft is shut down. What
    /// it has stored stays with the host.
    ///
    /// A group that the cluster gives this node is opened again at the next change of the cluster:
    /// [`RaftManager::place`] takes the node out of it.
    ///
    /// # Errors
    ///
    /// [`OperationError::UnknownGroup`], or that the Raft did not end in order; the group is gone
    /// from the manager all the same. After [`OperationError::Timeout`] its state machine may still write
    /// to what it has stored.
    ///
    /// # Cancel safety
    ///
    /// When it is dropped, the group is closed and its Raft goes on ending by itself, but its name and
    /// its number stay taken: call it again.
    pub async fn remove_group(&self, name: &GroupName) -> Result<(), OperationError> {
        let group = self.operations(name)?;
        // Its number stays taken until its Raft is down.
        let result = group.shut_down().await;
        self.shared.groups().by_name.remove(name);
        self.raise(Event::GroupClosed {
            group: name.clone(),
        });
        result
    }

    /// The names of all groups of this node, in order.
    pub fn group_names(&self) -> Vec<GroupName> {
        self.running()
            .iter()
            .map(|group| group.name().clone())
            .collect()
    }

    /// A group of any type.
    ///
    /// # Errors
    ///
    /// [`OperationError::UnknownGroup`].
    pub fn operations(&self, name: &GroupName) -> Result<Arc<dyn GroupOperations>, OperationError> {
        let hosted = self.hosted(name);
        hosted.map(|(group, _)| group)
    }

    /// A group of this node, and the way to its leader.
    pub(crate) fn hosted(
        &self,
        name: &GroupName,
    ) -> Result<(Arc<dyn GroupOperations>, GroupClient), OperationError> {
        let hosted = self.shared.hosted(name);
        hosted.ok_or_else(|| OperationError::UnknownGroup {
            group: name.clone(),
        })
    }

    /// A group of these types, as [`RaftManager::start_group`] returned it.
    ///
    /// # Errors
    ///
    /// [`OperationError::UnknownGroup`], and [`OperationError::Failed`] if it was started with other
    /// types.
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

    /// How all groups stand on this node, in the order of their names.
    pub fn group_status(&self) -> Vec<GroupStatus> {
        self.running().iter().map(|group| group.status()).collect()
    }

    /// Does something to every group of this node, [`RaftManagerConfig::parallelism`] at a time, and
    /// returns what came of each, in the order of the names. One failure stops no other.
    ///
    /// # Cancel safety
    ///
    /// When it is dropped, groups whose turn has not come are left alone.
    pub async fn for_all_groups<T, F>(&self, operation: F) -> Vec<GroupResult<T>>
    where
        T: Send + 'static,
        F: Fn(Arc<dyn GroupOperations>) -> BoxFuture<'static, Result<T, OperationError>>,
    {
        // The futures are made one by one before the loop, because rustc cannot prove that a stream of
        // closures over `dyn GroupOperations` is `Send`.
        let pending: Vec<_> = self
            .running()
            .into_iter()
            .map(|group| (group.name().clone(), operation(group)))
            .collect();
        each_group(pending, self.shared.config.parallelism, |done| done).await
    }

    /// Starts no group any more, and returns those that run.
    pub(crate) fn begin_stopping(&self) -> Vec<Arc<dyn GroupOperations>> {
        self.shared.groups().stopping = true;
        self.running()
    }

    /// Ends what the cluster has under way here: nobody is asked and nobody answered any more.
    pub(crate) async fn end_cluster(&self) {
        let cluster = self.shared.cluster().take();
        if let Some(cluster) = cluster {
            cluster.shut_down().await;
        }
    }

    /// Knows these groups no more, and looks at none of the others.
    pub(crate) fn forget<'a>(&self, names: impl Iterator<Item = &'a GroupName>) {
        for name in names {
            self.shared.groups().by_name.remove(name);
            self.raise(Event::GroupClosed {
                group: name.clone(),
            });
        }
        self.shared.watcher.stop();
    }

    /// The groups that run here, in the order of their names.
    pub(crate) fn running(&self) -> Vec<Arc<dyn GroupOperations>> {
        self.shared.running()
    }
}

impl Shared {
    fn groups(&self) -> MutexGuard<'_, Groups> {
        lock(&self.groups)
    }

    fn cluster(&self) -> MutexGuard<'_, Option<Arc<Cluster>>> {
        lock(&self.cluster)
    }

    fn hosted(&self, name: &GroupName) -> Option<(Arc<dyn GroupOperations>, GroupClient)> {
        match self.groups().by_name.get(name)? {
            Slot::Running(group, client) => Some((Arc::clone(group), client.clone())),
            Slot::Starting(_) => None,
        }
    }
}

impl Watched for Shared {
    fn running(&self) -> Vec<Arc<dyn GroupOperations>> {
        let groups = self.groups();
        let running = groups.by_name.values().filter_map(|slot| match slot {
            Slot::Running(group, _) => Some(Arc::clone(group)),
            Slot::Starting(_) => None,
        });
        running.collect()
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
