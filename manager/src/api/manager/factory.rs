//! The application's factory, which opens and deletes the groups assigned to this node.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use quicraft_transport::GroupId;

use super::RaftManager;
use crate::cluster::ReplicaFactory;
use crate::node::directory::{Declared, NAMED_COUNT};
use crate::{FactoryError, GroupName, MetaState, ShardFamily};

/// Opens and destroys this node's replicas of groups. Implemented by the application.
///
/// To open a group, call `RaftManager::start_group` with the application's log, state machine and
/// types for it. The factory is called for every group except `meta` that the cluster assigns to
/// this node: at startup, when a group is created, and when this node is added to a group.
/// [`group_factory`] builds a factory from two functions.
///
/// **Do not initialize the Raft.** The cluster picks one node to bootstrap the group. If nodes
/// initialize it independently, their logs conflict.
///
/// **Store data by group ID, not by name.** The name of a deleted group may be reused, but its ID
/// never is. A node that stopped before destroying the old group would otherwise start the new one
/// with the old log and vote, and could overwrite writes that the new group has acknowledged.
pub trait GroupFactory: Send + Sync + 'static {
    /// Starts this node's replica of a group. Opening a group that is already open is allowed.
    ///
    /// There is no timeout. Other groups are opened concurrently, up to
    /// [`RaftManagerConfig::parallelism`](crate::RaftManagerConfig::parallelism) at a time. A
    /// failed call is retried. The future is dropped when the manager shuts down.
    fn open(
        &self,
        manager: RaftManager,
        name: GroupName,
        id: GroupId,
    ) -> BoxFuture<'static, Result<(), FactoryError>>;

    /// Deletes this node's data for a group that it no longer belongs to. The group has already
    /// been shut down, but a read that was confirmed earlier may still reach the data (see
    /// [`Group::check_running`](crate::Group::check_running)). Deleting data that does not exist
    /// must succeed.
    ///
    /// A node without a [persisted incarnation](quicraft_transport::Incarnation::persisted) cannot
    /// record that it has deleted a group's log and vote. Such a node only shuts its replica down
    /// when it leaves a group, and may open the replica again later. It calls this method once the
    /// cluster has deleted the group.
    ///
    /// A node that has lost its incarnation's directory no longer knows which groups it stores. It
    /// calls this method for every group that the cluster has deleted, with the name `deleted`.
    ///
    /// There is no timeout, and the future is dropped only when the manager shuts down. A failed or
    /// dropped call is retried, even after a restart, and no group with the same name is opened on
    /// this node until it succeeds.
    fn destroy(&self, name: GroupName, id: GroupId)
    -> BoxFuture<'static, Result<(), FactoryError>>;

    /// Returns whether this release of the application runs the group `name`. Defaults to `true`.
    ///
    /// A group for which this returns `false` is not opened and does not affect this node's
    /// readiness. Its data is kept until the group is [deleted](crate::RaftManager::delete_group).
    /// Until then, this node counts as down in that group.
    fn runs(&self, name: &GroupName) -> bool {
        let _ = name;
        true
    }

    /// Returns the families that this release of the application declares. Defaults to `None`, for an
    /// application that runs whichever groups the cluster has.
    ///
    /// If the families are declared, [`create_family`](crate::RaftManager::create_family) and
    /// [`delete_family`](crate::RaftManager::delete_family) first ask all nodes for theirs, and
    /// refuse a change that contradicts them. Single groups can be neither created nor deleted.
    fn families(&self) -> Option<Vec<ShardFamily>> {
        None
    }

    /// Returns the sets of named shards that the application declares in addition to its families. This
    /// method is for the `quicraft` crate and is not a stable API.
    #[doc(hidden)]
    fn named_sets(&self) -> Vec<String> {
        Vec::new()
    }

    /// Checks that the application's settings fit the groups in `cluster`. This is called twice per
    /// second, and must not block. Defaults to success.
    ///
    /// # Errors
    ///
    /// Returns the reason why this node cannot serve. The node is then not ready, and is given no
    /// replicas of groups with a replication factor.
    fn check(&self, cluster: &MetaState) -> Result<(), FactoryError> {
        let _ = cluster;
        Ok(())
    }

    /// Returns the number of bytes that this node's replica of a group takes on disk. The manager
    /// asks before it moves replicas, so that no move takes a disk below its reserve. Defaults to
    /// 0, in which case only disks that are already low receive no replicas.
    fn size(&self, name: GroupName, id: GroupId) -> BoxFuture<'static, u64> {
        let _ = (name, id);
        std::future::ready(0).boxed()
    }
}

/// Creates a [`GroupFactory`] from two functions: `open` starts a group, and `destroy` deletes its
/// data.
///
/// ```
/// use quicraft_manager::group_factory;
///
/// let factory = group_factory(
///     |manager, name, id| async move {
///         // Open the log and the state machine that are stored under `id`, and give them to
///         // `manager.start_group`.
///         # let _ = (manager, name, id);
///         Ok(())
///     },
///     |name, id| async move {
///         // Delete them.
///         # let _ = (name, id);
///         Ok(())
///     },
/// );
/// # let _ = factory;
/// ```
pub fn group_factory<O, D, OF, DF>(open: O, destroy: D) -> Arc<dyn GroupFactory>
where
    O: Fn(RaftManager, GroupName, GroupId) -> OF + Send + Sync + 'static,
    OF: Future<Output = Result<(), FactoryError>> + Send + 'static,
    D: Fn(GroupName, GroupId) -> DF + Send + Sync + 'static,
    DF: Future<Output = Result<(), FactoryError>> + Send + 'static,
{
    Arc::new(Functions {
        open: Box::new(move |manager, name, id| open(manager, name, id).boxed()),
        destroy: Box::new(move |name, id| destroy(name, id).boxed()),
    })
}

type Done = BoxFuture<'static, Result<(), FactoryError>>;

struct Functions {
    open: Box<dyn Fn(RaftManager, GroupName, GroupId) -> Done + Send + Sync>,
    destroy: Box<dyn Fn(GroupName, GroupId) -> Done + Send + Sync>,
}

impl GroupFactory for Functions {
    fn open(&self, manager: RaftManager, name: GroupName, id: GroupId) -> Done {
        (self.open)(manager, name, id)
    }

    fn destroy(&self, name: GroupName, id: GroupId) -> Done {
        (self.destroy)(name, id)
    }
}

/// The application's factory, together with the manager in which it opens groups.
pub(super) struct ManagedFactory {
    pub(super) manager: RaftManager,
    pub(super) factory: Arc<dyn GroupFactory>,
}

impl ReplicaFactory for ManagedFactory {
    fn open(&self, name: GroupName, id: GroupId) -> Done {
        self.factory.open(self.manager.clone(), name, id)
    }

    fn destroy(&self, name: GroupName, id: GroupId) -> Done {
        self.factory.destroy(name, id)
    }

    fn size(&self, name: GroupName, id: GroupId) -> BoxFuture<'static, u64> {
        self.factory.size(name, id)
    }
}

impl Declared for ManagedFactory {
    fn runs(&self, name: &GroupName) -> bool {
        self.factory.runs(name)
    }

    fn families(&self) -> Option<BTreeMap<String, u32>> {
        let numbered = self.factory.families()?.into_iter();
        let counts = numbered.map(|family| (family.name().to_owned(), family.shards()));
        let named = self.factory.named_sets().into_iter();
        Some(counts.chain(named.map(|set| (set, NAMED_COUNT))).collect())
    }

    fn check(&self, state: &MetaState) -> Result<(), FactoryError> {
        self.factory.check(state)
    }
}
