//! Opens application groups on a node at the request of the manager or a test.

use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use openraft::Config;
use quicraft_manager::{
    ClusterError, ClusterSpec, FactoryError, GroupFactory, GroupName, GroupSpec, RaftManager,
    StartGroupError,
};
use quicraft_transport::GroupId;
use quicraft_transport::openraft_010::{MemorySnapshots, NodeIds};
use tokio::time::sleep;

use super::home::Disks;
use super::meta::{MetaMachine, MetaTypes};
use super::node::{Hosted, MetaGroup, Opened};
use super::spec::meta_name;
use crate::raft::MemLog;

/// The ID of the meta group.
const META: GroupId = GroupId::new(1);

/// A node's group factory. Clones share the same disks and groups.
#[derive(Debug, Clone)]
pub struct Opener {
    pub(super) raft: Arc<Config>,
    pub(super) disks: Disks,
    pub(super) opened: Opened,
    pub(super) ids: NodeIds<u64>,
}

impl Opener {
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
        self.opened.put(Hosted { group, machine });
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

    /// Starts the meta group from the data on its disk, without initializing a cluster.
    ///
    /// # Errors
    ///
    /// See [`RaftManager::start_group`].
    pub async fn open_meta(&self, manager: &RaftManager) -> Result<MetaGroup, StartGroupError> {
        manager.start_group(self.meta_group()).await
    }

    /// Initializes this node's cluster membership from the data on its disks.
    ///
    /// # Errors
    ///
    /// See [`RaftManager::initialize_cluster`].
    pub async fn begin(
        &self,
        manager: &RaftManager,
        cluster: ClusterSpec,
    ) -> Result<(), ClusterError> {
        let meta = self.disks.meta.machine.meta();
        let factory = Arc::new(self.clone());
        let group = self.meta_group();
        manager
            .initialize_cluster(cluster, meta, group, factory)
            .await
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

impl GroupFactory for Opener {
    fn open(
        &self,
        manager: RaftManager,
        name: GroupName,
        id: GroupId,
    ) -> BoxFuture<'static, Result<(), FactoryError>> {
        let opener = self.clone();
        async move {
            if opener.opened.refuses(&name) {
                return Err(format!("{name} fails on purpose").into());
            }
            if let Some(delay) = opener.opened.delay_of(&name) {
                sleep(delay).await;
            }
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
        self.opened.remove(&name);
        if self.opened.refuses(&name) {
            return async move { Err(format!("{name} fails on purpose").into()) }.boxed();
        }
        self.disks.delete(id);
        async { Ok(()) }.boxed()
    }
}
