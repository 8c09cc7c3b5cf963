//! The application of a managed node, which opens groups at the request of the manager or a test.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use openraft::Config;
use openraft::async_runtime::WatchReceiver as _;
use quicraft_manager::{
    ClusterError, ClusterSpec, FactoryError, Group, GroupFactory, GroupName, GroupSpec, MetaState,
    RaftManager, RequestOptions, StartGroupError,
};
use quicraft_transport::GroupId;
use quicraft_transport::openraft_010::{MemorySnapshots, NodeIds};
use tokio::time::sleep;

use super::disks::Disks;
use super::groups::Written;
use super::meta::{MetaMachine, MetaTypes};
use super::spec::meta_name;
use crate::cluster::{self, Application, Node};
use crate::lock;
use crate::raft::{Command, Machine, MemLog, TypeConfig};

/// The ID of the meta group.
const META: GroupId = GroupId::new(1);

/// A running node.
pub type ManagedNode = Node<TestApp>;
/// A copy of a node's directory and disks.
pub type Backup = cluster::Backup<TestApp>;
/// An application group.
pub type TestGroup = Group<TypeConfig, Machine>;

/// An application group on one node, together with its storage. It dereferences to the group.
#[derive(Debug, Clone)]
pub struct Hosted {
    /// The group.
    pub group: TestGroup,
    /// The group's state machine on this node.
    pub machine: Machine,
    /// The group's log on this node.
    pub log: MemLog,
}

impl Deref for Hosted {
    type Target = TestGroup;

    fn deref(&self) -> &TestGroup {
        &self.group
    }
}

impl Hosted {
    /// Proposes a command with this body.
    pub async fn submit(&self, body: impl Into<Bytes>, options: RequestOptions) -> Written {
        self.group.propose(Command::new(body), options).await
    }

    /// Returns the bodies of all commands applied on this node, in order.
    pub fn bodies(&self) -> Vec<String> {
        self.machine
            .applied()
            .iter()
            .map(|entry| String::from_utf8_lossy(&entry.command).into_owned())
            .collect()
    }
}

/// The application groups that are open on a node. Clones share the same set.
#[derive(Debug, Clone, Default)]
pub struct Opened {
    pub(super) groups: Arc<Mutex<BTreeMap<GroupName, Hosted>>>,
    refused: Arc<Mutex<BTreeSet<GroupName>>>,
    delays: Arc<Mutex<BTreeMap<GroupName, Duration>>>,
    deletion_delay: Arc<Mutex<Option<Duration>>>,
}

impl Opened {
    /// Returns `group` if it is open.
    pub fn get(&self, group: &GroupName) -> Option<Hosted> {
        lock(&self.groups).get(group).cloned()
    }

    /// Returns the names of all open groups.
    pub fn names(&self) -> Vec<GroupName> {
        lock(&self.groups).keys().cloned().collect()
    }

    /// Makes every later attempt to open or destroy `group` on this node fail.
    pub fn refuse(&self, group: &GroupName) {
        lock(&self.refused).insert(group.clone());
    }

    /// Lets this node open and destroy `group` again.
    pub fn allow(&self, group: &GroupName) {
        lock(&self.refused).remove(group);
    }

    /// Makes opening `group` on this node take `delay`.
    pub fn delay(&self, group: &GroupName, delay: Duration) {
        lock(&self.delays).insert(group.clone(), delay);
    }

    /// Makes the next deletion on this node take `delay`. Like blocking work, it continues if the
    /// manager stops waiting for it.
    pub fn delay_next_deletion(&self, delay: Duration) {
        *lock(&self.deletion_delay) = Some(delay);
    }
}

/// The application on one incarnation of a node. Clones share the same disks and groups.
#[derive(Debug, Clone)]
pub struct TestApp {
    /// The meta group's state machine.
    pub meta: MetaMachine,
    /// The application groups that are open on this node.
    pub opened: Opened,
    pub(super) raft: Arc<Config>,
    pub(super) disks: Disks,
    pub(super) ids: NodeIds<u64>,
}

impl Application for TestApp {
    type Disk = Disks;
    type Replica = Hosted;
    type Manager = RaftManager;

    fn copy(disk: &Disks) -> Disks {
        disk.copy()
    }

    fn replica(&self, group: &GroupName) -> Option<Hosted> {
        self.opened.get(group)
    }

    async fn shut_down(&self, manager: &RaftManager) {
        manager.shutdown().await;
    }
}

impl TestApp {
    /// Returns the cluster state as applied on this node.
    pub fn state(&self) -> Arc<MetaState> {
        self.meta.meta().state()
    }

    /// Returns the leader of an application group, as known to this node.
    pub fn leader(&self, group: &GroupName) -> Option<u64> {
        let metrics = self.opened.get(group)?.group.raft().metrics();
        let leader = metrics.borrow_watched().current_leader?;
        Some(self.ids.number(&leader))
    }

    /// Starts an application group from the data on its disk.
    ///
    /// # Errors
    ///
    /// See [`RaftManager::start_group`].
    pub async fn open(
        &self,
        manager: &RaftManager,
        group: GroupName,
        id: GroupId,
    ) -> Result<(), StartGroupError> {
        let disk = self.disks.of(id);
        let machine = disk.machine.clone();
        let log = disk.log.clone();
        let spec = GroupSpec::new(
            group,
            id,
            Arc::clone(&self.raft),
            disk.log,
            disk.machine,
            MemorySnapshots::new(),
        );
        let ids = self.ids.clone();
        let group = manager.start_group_with_ids(spec, ids).await?;
        lock(&self.opened.groups).insert(
            group.name().clone(),
            Hosted {
                group,
                machine,
                log,
            },
        );
        Ok(())
    }

    /// Returns the number of application groups that have data on disk.
    pub fn stored(&self) -> usize {
        self.disks.len()
    }

    /// Returns the log of an application group, which is empty if the node never hosted the group.
    pub fn log(&self, group: GroupId) -> MemLog {
        self.disks.of(group).log
    }

    /// Initializes this node's cluster membership from the data on its disks.
    ///
    /// The future is boxed so that the meta group is compiled in this crate, where the scenarios
    /// and the nemesis share it.
    ///
    /// # Errors
    ///
    /// See [`RaftManager::initialize_cluster`].
    pub fn begin<'a>(
        &self,
        manager: &'a RaftManager,
        cluster: ClusterSpec,
    ) -> BoxFuture<'a, Result<(), ClusterError>> {
        let meta = self.meta.meta();
        let factory = Arc::new(self.clone());
        let group = self.meta_group();
        manager
            .initialize_cluster(cluster, meta, group, factory)
            .boxed()
    }

    fn meta_group(&self) -> GroupSpec<MemLog<MetaTypes>, MetaMachine, MemorySnapshots> {
        let disk = self.disks.meta.clone();
        GroupSpec::new(
            meta_name(),
            META,
            Arc::clone(&self.raft),
            disk.log,
            disk.machine,
            MemorySnapshots::new(),
        )
    }
}

impl GroupFactory for TestApp {
    fn open(
        &self,
        manager: RaftManager,
        name: GroupName,
        id: GroupId,
    ) -> BoxFuture<'static, Result<(), FactoryError>> {
        let app = self.clone();
        async move {
            if lock(&app.opened.refused).contains(&name) {
                return Err(format!("{name} fails on purpose").into());
            }
            let delay = lock(&app.opened.delays).get(&name).copied();
            if let Some(delay) = delay {
                sleep(delay).await;
            }
            match Self::open(&app, &manager, name, id).await {
                Ok(()) | Err(StartGroupError::NameTaken { .. }) => Ok(()),
                Err(error) => Err(error.into()),
            }
        }
        .boxed()
    }

    fn destroy(
        &self,
        name: GroupName,
        id: GroupId,
    ) -> BoxFuture<'static, Result<(), FactoryError>> {
        lock(&self.opened.groups).remove(&name);
        if lock(&self.opened.refused).contains(&name) {
            return async move { Err(format!("{name} fails on purpose").into()) }.boxed();
        }
        if let Some(delay) = lock(&self.opened.deletion_delay).take() {
            let disks = self.disks.clone();
            let deleting = tokio::spawn(async move {
                sleep(delay).await;
                disks.delete(id);
            });
            return async { Ok(deleting.await?) }.boxed();
        }
        self.disks.delete(id);
        async { Ok(()) }.boxed()
    }
}
