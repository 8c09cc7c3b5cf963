//! A running node: its transport, its manager and its open groups.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use openraft::Config;
use quicraft_manager::{
    ClusterSpec, FactoryError, GroupFactory, GroupName, GroupSpec, MetaState, RaftManager,
};
use quicraft_tests::managed::{MetaTypes, meta_name};
use quicraft_transport::openraft_010::MemorySnapshots;
use quicraft_transport::{GroupId, Transport};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::api;
use super::hosted::{Hosted, HostedIn};
use crate::disk::{GroupDisk, ObservedLog, Storage};
use crate::kv::{Version, hashed};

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
            None => self.groups().get(group).cloned(),
        }
    }

    /// Returns all open groups.
    pub fn all(&self) -> Vec<(GroupName, Hosted)> {
        let names = match self.api.get() {
            Some(node) => node.manager().group_names(),
            None => self.groups().keys().cloned().collect(),
        };
        let hosted = |name| self.get(&name).map(|hosted| (name, hosted));
        names.into_iter().filter_map(hosted).collect()
    }

    fn groups(&self) -> MutexGuard<'_, BTreeMap<GroupName, Hosted>> {
        self.groups.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A running node.
#[derive(Debug)]
pub struct Node {
    /// The node ID.
    pub id: u64,
    /// The number of this incarnation.
    pub run: u64,
    /// When this incarnation started.
    pub begun: Instant,
    /// The node's transport.
    pub transport: Transport,
    /// The node's manager.
    pub manager: RaftManager,
    /// How often the node's data has been wiped or replaced.
    pub disk: u64,
    /// Whether the node has bootstrapped a cluster of its own after losing its disk.
    pub is_alone: bool,
    /// The node's register groups.
    pub opened: Opened,
    /// The node's storage and its power supply.
    pub storage: Storage,
    /// The meta group's disk.
    pub meta_disk: GroupDisk,
    pub(super) down: watch::Sender<bool>,
    pub(super) tasks: JoinSet<()>,
}

impl Node {
    /// Returns the node if it has started through the `quicraft` crate.
    pub fn api(&self) -> Option<&quicraft::Node> {
        self.opened.api.get()
    }

    /// Returns the cluster state that the node has applied.
    pub fn cluster_state(&self) -> Arc<MetaState> {
        let own = || self.storage.meta.meta().state();
        self.api().map_or_else(own, quicraft::Node::cluster)
    }

    /// Runs `work` as part of this node's application, so that a crash of the node aborts it.
    pub fn run<F>(&mut self, work: impl FnOnce(RaftManager) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let working = work(self.manager.clone());
        self.tasks.spawn(working);
    }

    /// Returns whether any of the application's tasks is still running.
    pub fn is_busy(&mut self) -> bool {
        while self.tasks.try_join_next().is_some() {}
        !self.tasks.is_empty()
    }
}

/// Opens register groups on a node. Clones share the same disks and groups.
#[derive(Debug, Clone)]
pub(super) struct Opener {
    pub(super) raft: Arc<Config>,
    pub(super) storage: Storage,
    pub(super) version: Version,
    /// Whether the meta group's log hides its committed log ID.
    pub(super) hides_committed: bool,
    pub(super) opened: Opened,
}

impl Opener {
    /// Initializes this node's cluster membership from the data on its disk.
    pub(super) async fn begin(
        &self,
        manager: &RaftManager,
        cluster: ClusterSpec,
        disk: GroupDisk,
    ) -> Result<(), FactoryError> {
        let log = self.storage.log::<MetaTypes>(META)?;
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
        self.opened.groups().insert(name, hosted);
        Ok(())
    }
}

impl GroupFactory for Opener {
    fn open(
        &self,
        manager: RaftManager,
        name: GroupName,
        id: GroupId,
    ) -> BoxFuture<'static, Result<(), FactoryError>> {
        let opener = self.clone();
        async move { Self::open(&opener, &manager, name, id).await }.boxed()
    }

    fn destroy(
        &self,
        name: GroupName,
        id: GroupId,
    ) -> BoxFuture<'static, Result<(), FactoryError>> {
        // The name may already belong to a later group.
        let is_other = |it: &GroupName, hosted: &mut Hosted| *it != name || hosted.id() != id.get();
        self.opened.groups().retain(is_other);
        let storage = self.storage.clone();
        async move { Ok(storage.delete(id).await?) }.boxed()
    }
}
