//! The application on a running node, which opens the register groups.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use openraft::Config;
use quicraft_manager::{
    ClusterSpec, FactoryError, GroupFactory, GroupName, GroupSpec, MetaState, RaftManager,
};
use quicraft_tests::cluster::{self, Application};
use quicraft_tests::lock;
use quicraft_tests::managed::{MetaTypes, meta_name};
use quicraft_transport::GroupId;
use quicraft_transport::openraft_010::MemorySnapshots;

use super::api;
use super::hosted::{Hosted, HostedIn};
use crate::disk::{GroupDisk, Image, ObservedLog, Storage};
use crate::kv::{Version, hashed};
use crate::ledger::AnyShard;

/// The ID of the meta group.
pub(super) const META: GroupId = GroupId::new(1);

/// The groups that are open on a node. Clones share the same set.
#[derive(Debug, Clone, Default)]
pub struct Opened {
    groups: Arc<Mutex<BTreeMap<GroupName, Hosted>>>,
    /// The node, once it has started through the `quicraft` crate. It then owns all groups.
    pub(super) api: Arc<OnceLock<quicraft::Node>>,
}

impl Opened {
    /// Returns `group` if it is open.
    pub fn get(&self, group: &GroupName) -> Option<Hosted> {
        match self.api.get() {
            Some(node) => api::hosted(node, group).map(Hosted::Api),
            None => lock(&self.groups).get(group).cloned(),
        }
    }

    /// Returns all open groups, other than named shards.
    pub fn all(&self) -> Vec<(GroupName, Hosted)> {
        let names = match self.api.get() {
            Some(node) => node.manager().group_names(),
            None => lock(&self.groups).keys().cloned().collect(),
        };
        let hosted = |name| self.get(&name).map(|hosted| (name, hosted));
        names.into_iter().filter_map(hosted).collect()
    }
}

/// A running node.
pub type Node = cluster::Node<App>;
/// A client's access to a node.
pub type ClientAccess = cluster::ClientAccess<App>;

/// The application on one incarnation of a node. Clones share the same disks and groups.
#[derive(Debug, Clone)]
pub struct App {
    /// How often the node's data has been wiped or replaced.
    pub disk: u64,
    /// The node's register groups.
    pub opened: Opened,
    /// The node's storage and its power supply.
    pub storage: Storage,
    /// The meta group's disk.
    pub meta_disk: GroupDisk,
    pub(super) raft: Arc<Config>,
    /// The release of the application.
    pub version: Version,
    /// Whether that release is a faulty build, which cannot load the shards.
    pub cannot_load: bool,
    /// Whether the meta group's log hides its committed log ID.
    pub(super) hides_committed: bool,
}

impl Application for App {
    type Disk = Image;
    type Replica = Hosted;
    type Manager = RaftManager;

    fn copy(image: &Image) -> Image {
        image.copy()
    }

    fn replica(&self, group: &GroupName) -> Option<Hosted> {
        self.opened.get(group)
    }

    async fn shut_down(&self, manager: &RaftManager) {
        match self.api() {
            Some(node) => drop(node.shutdown().await),
            None => drop(manager.shutdown().await),
        }
    }
}

impl App {
    /// Returns the node if it has started through the `quicraft` crate.
    pub fn api(&self) -> Option<&quicraft::Node> {
        self.opened.api.get()
    }

    /// Returns the node's handle to a shard, whether or not the node has a replica of it.
    pub fn shard(&self, name: &GroupName) -> Option<AnyShard> {
        AnyShard::of(self.api()?, name)
    }

    /// Returns the cluster state that the node has applied.
    pub fn cluster_state(&self) -> Arc<MetaState> {
        let own = || self.storage.meta.meta().state();
        let state = self.api().and_then(|it| it.manager().cluster_state().ok());
        state.unwrap_or_else(own)
    }

    /// Initializes this node's cluster membership from the data on its disk.
    pub(super) async fn begin(
        &self,
        manager: &RaftManager,
        cluster: ClusterSpec,
    ) -> Result<(), FactoryError> {
        let (log, disk) = (self.storage.log::<MetaTypes>(META)?, self.meta_disk.clone());
        let mut log = ObservedLog::open(log, disk, |entry| hashed(&format!("{entry:?}"))).await?;
        log.hides_committed = self.hides_committed;
        let (raft, machine) = (Arc::clone(&self.raft), self.storage.meta.clone());
        let meta = machine.meta();
        let group = GroupSpec::new(
            meta_name(),
            META,
            raft,
            log,
            machine,
            MemorySnapshots::new(),
        );
        let factory = Arc::new(self.clone());
        Ok(manager
            .initialize_cluster(cluster, meta, group, factory)
            .await?)
    }

    /// Runs the groups without a managed cluster. Each group is bootstrapped by its first voter.
    pub(super) async fn begin_alone(
        &self,
        manager: &RaftManager,
        spec: ClusterSpec,
    ) -> Result<(), FactoryError> {
        for group in spec.groups {
            let id = GroupId::new(group.id.unwrap_or_default());
            self.open(manager, group.name.clone(), id).await?;
            if group.founder == spec.me {
                let voters = spec.members.iter();
                let voters = voters.filter(|member| group.voters.contains(&member.node));
                let opened = manager.operations(&group.name)?;
                opened.bootstrap(voters.cloned().collect()).await?;
            }
        }
        Ok(())
    }

    async fn open(
        &self,
        manager: &RaftManager,
        name: GroupName,
        id: GroupId,
    ) -> Result<(), FactoryError> {
        let (raft, of, storage) = (&self.raft, name.clone(), &self.storage);
        let hosted = match self.version {
            Version::One => Hosted::One(HostedIn::start(manager, of, id, raft, storage).await?),
            Version::Two => Hosted::Two(HostedIn::start(manager, of, id, raft, storage).await?),
        };
        lock(&self.opened.groups).insert(name, hosted);
        Ok(())
    }
}

impl GroupFactory for App {
    fn open(
        &self,
        manager: RaftManager,
        name: GroupName,
        id: GroupId,
    ) -> BoxFuture<'static, Result<(), FactoryError>> {
        let app = self.clone();
        async move { Self::open(&app, &manager, name, id).await }.boxed()
    }

    fn destroy(
        &self,
        name: GroupName,
        id: GroupId,
    ) -> BoxFuture<'static, Result<(), FactoryError>> {
        // The name may already belong to a later group.
        let is_other = |it: &GroupName, hosted: &mut Hosted| *it != name || hosted.id() != id.get();
        lock(&self.opened.groups).retain(is_other);
        let storage = self.storage.clone();
        async move { Ok(storage.delete(id).await?) }.boxed()
    }
}
