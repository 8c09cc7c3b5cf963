//! A running node: its transport, its manager and its open groups.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use openraft::Config;
use quicraft_manager::{
    ClusterError, ClusterSpec, FactoryError, GroupFactory, GroupName, GroupSpec, RaftManager,
    StartGroupError,
};
use quicraft_tests::managed::{MetaMachine, MetaTypes, meta_name};
use quicraft_transport::openraft_010::MemorySnapshots;
use quicraft_transport::{GroupId, Transport};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::disks::{DataDisk, Disks};
use super::hosted::{Hosted, HostedIn};
use crate::disk::{Disk, Power};

/// The ID of the meta group.
const META: GroupId = GroupId::new(1);

/// The groups that are open on a node. Clones share the same set.
#[derive(Debug, Clone, Default)]
pub struct Opened {
    groups: Arc<Mutex<BTreeMap<GroupName, Hosted>>>,
}

impl Opened {
    /// Returns `group` if it is open.
    pub fn get(&self, group: &GroupName) -> Option<Hosted> {
        self.groups().get(group).cloned()
    }

    /// Returns all open groups.
    pub fn all(&self) -> Vec<(GroupName, Hosted)> {
        let groups = self.groups();
        let all = groups.iter();
        all.map(|(name, hosted)| (name.clone(), hosted.clone()))
            .collect()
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
    /// The meta group's state machine.
    pub meta: MetaMachine,
    /// The node's register groups.
    pub opened: Opened,
    /// The node's power supply.
    pub power: Power,
    /// The meta group's disk.
    pub meta_disk: Disk<MetaTypes>,
    pub(super) down: watch::Sender<bool>,
    pub(super) tasks: JoinSet<()>,
}

impl Node {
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
    pub(super) disks: Disks,
    pub(super) opened: Opened,
}

impl Opener {
    /// Initializes this node's cluster membership from the data on its disks.
    ///
    /// # Errors
    ///
    /// See [`RaftManager::initialize_cluster`].
    pub(super) async fn begin(
        &self,
        manager: &RaftManager,
        cluster: ClusterSpec,
    ) -> Result<(), ClusterError> {
        let meta = self.disks.meta_machine.meta().clone();
        let group = GroupSpec::new(
            meta_name(),
            META,
            Arc::clone(&self.raft),
            self.disks.meta.clone(),
            self.disks.meta_machine.clone(),
            MemorySnapshots::new(),
        );
        let factory = Arc::new(self.clone());
        manager
            .initialize_cluster(cluster, meta, group, factory)
            .await
    }

    /// Runs the groups without a managed cluster. Each group is bootstrapped by its first voter.
    pub(super) async fn begin_alone(
        &self,
        manager: &RaftManager,
        spec: ClusterSpec,
    ) -> Result<(), String> {
        for group in spec.groups {
            let id = GroupId::new(group.id.unwrap_or_default());
            let opened = self.open(manager, group.name.clone(), id).await;
            opened.map_err(|error| error.to_string())?;
            if group.founder == spec.me {
                let voters = spec.members.iter();
                let voters = voters.filter(|member| group.voters.contains(&member.node));
                let opened = manager.operations(&group.name);
                let opened = opened.map_err(|error| error.to_string())?;
                let bootstrapped = opened.bootstrap(voters.cloned().collect()).await;
                bootstrapped.map_err(|error| error.to_string())?;
            }
        }
        Ok(())
    }

    async fn open(
        &self,
        manager: &RaftManager,
        name: GroupName,
        id: GroupId,
    ) -> Result<(), StartGroupError> {
        let (raft, of) = (&self.raft, name.clone());
        let hosted = match self.disks.of(id) {
            DataDisk::One(disk) => {
                let started = HostedIn::start(manager, of, id, raft, disk);
                Hosted::One(started.await?)
            }
            DataDisk::Two(disk) => {
                let started = HostedIn::start(manager, of, id, raft, disk);
                Hosted::Two(started.await?)
            }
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
        async move {
            match Self::open(&opener, &manager, name, id).await {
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
        self.opened.groups().remove(&name);
        self.disks.delete(id);
        async { Ok(()) }.boxed()
    }
}
