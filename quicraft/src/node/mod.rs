//! A running node, and the operations on its cluster.
//!
//! The operations return boxed futures. The body of an `async fn` is compiled by the crate that awaits
//! it, so an application would otherwise compile much of the manager again after every edit.

mod backup;
mod builder;
mod credentials;
mod directory;
mod lifecycle;
mod operations;
mod repair;
mod replicas;
mod scaling;
#[cfg(feature = "admin")]
mod serve;
#[cfg(all(unix, feature = "admin"))]
mod service_manager;
mod shard_sets;
#[cfg(feature = "admin")]
mod signals;
mod socket;
mod start;
mod state_size;
#[cfg(feature = "admin")]
mod tools;
mod topology;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quicraft_manager::health::Health;
use quicraft_manager::zones::{Zone, ZonePolicy};
use quicraft_manager::{
    ChangeOptions, ClusterStatus, GroupName, GroupSelection, MetaState, NodeRecord, RaftManager,
};
use quicraft_storage::StorageError;
use quicraft_transport::TransportHandle;
use tokio::time::Instant;

pub use self::builder::NodeBuilder;
use self::lifecycle::{Lifecycle, Parts, fatal_error};
pub use self::start::Simulation;
pub use self::topology::{Member, Topology};
use crate::shard::{Host, Managed, Owner};
use crate::{Error, Shards, StreamingStateMachine};

/// The timeout of a change to the cluster. Adding a node copies all data to it.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// How long [`Node::status`] waits for the other nodes.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// A running member of a cluster. May be cloned to obtain another handle to the same node.
///
/// Call [`Node::shutdown`] before the process exits, so that other nodes take over without an
/// election. Nothing is lost if you do not. When the last handle to the node or to one of its
/// shards is dropped, the node shuts down in the background.
///
/// # Changing the cluster
///
/// The methods that change the cluster work on any member, and wait for up to ten minutes. The
/// cluster records a change before it begins, and finishes it even if the call times out, is dropped
/// or is interrupted by a crash. Repeat the call to wait again, or use [`Node::operations`] and
/// [`Node::cancel_operation`]. The [manager](Node::manager) offers other timeouts, and learners.
///
/// A cluster that was upgraded from an earlier Quicraft version records changes once it has
/// [switched](Node::activate_release). Until then, an interrupted call must be repeated.
#[derive(Clone)]
pub struct Node(Arc<Shared>);

struct Shared {
    manager: RaftManager,
    host: Arc<Host>,
    lifecycle: Lifecycle,
    #[cfg(feature = "admin")]
    admin: Option<quicraft_admin::Admin>,
    #[cfg(feature = "admin")]
    credential_files: Option<quicraft_identity::CredentialFiles>,
    /// The listener for the signals that have arrived since the start, until [`Node::serve`] takes it.
    #[cfg(feature = "admin")]
    stop_signals: tokio::sync::Mutex<Option<signals::StopSignals>>,
}

impl Managed for Shared {
    fn manager(&self) -> &RaftManager {
        &self.manager
    }
}

impl Owner for Shared {
    fn host(&self) -> &Host {
        &self.host
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Node").field(&self.id()).finish()
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Node {
    /// Returns a builder for a node that stores its data in `directory`, which is created if
    /// necessary.
    pub fn builder(directory: impl Into<PathBuf>) -> NodeBuilder {
        NodeBuilder::new(directory.into())
    }

    fn new(parts: Parts) -> Self {
        Self(Arc::new(Shared {
            manager: parts.manager.clone(),
            host: Arc::clone(&parts.host),
            #[cfg(feature = "admin")]
            admin: parts.tools.admin.clone(),
            #[cfg(feature = "admin")]
            credential_files: parts.credential_files.clone(),
            #[cfg(feature = "admin")]
            stop_signals: tokio::sync::Mutex::default(),
            lifecycle: Lifecycle::start(parts),
        }))
    }

    /// Starts the node's background tasks. One of them shuts the node down once it can no longer
    /// serve any shard, so that its peers take over.
    fn supervise(&self, meta_failure: impl Future<Output = StorageError> + Send + 'static) {
        let host = self.host();
        let lifecycle = &self.0.lifecycle;
        let fatal = fatal_error(self.manager().clone(), Arc::clone(host), meta_failure);
        lifecycle.stop_on(Arc::clone(host), fatal);
        lifecycle.spawn(shard_sets::warn_of_undeclared(Arc::clone(host)));
    }

    pub(crate) fn host(&self) -> &Arc<Host> {
        &self.0.host
    }

    /// Returns the node's ID, which comes from its certificate.
    pub fn id(&self) -> u64 {
        self.transport().node_id().get()
    }

    /// Returns the shards that were [declared](NodeBuilder::shards) under `name`.
    ///
    /// # Errors
    ///
    /// Returns an error if there are no such shards, or if they hold another type.
    pub fn shards<S: StreamingStateMachine>(&self, name: &str) -> Result<Shards<S>, Error> {
        let family = self.host().families.get(name)?;
        family.check_type::<S>()?;
        let node: Arc<Shared> = Arc::clone(&self.0);
        Ok(Shards::new(node, Arc::clone(family)))
    }

    /// Waits until this node is a member of its cluster and every shard has a leader.
    ///
    /// # Errors
    ///
    /// Returns an error that lists what is missing if `timeout` expires, and the error of
    /// [`Node::failed`] if the node or one of its shards fails first. The other shards can still
    /// be used after a shard has failed.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub fn wait_until_ready(&self, timeout: Duration) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            tokio::select! {
                biased;
                error = self.failed() => Err(error),
                formed = self.manager().wait_for_cluster_formation(timeout) => {
                    formed?;
                    Ok(())
                }
            }
        })
    }

    /// Returns whether this node can serve requests, and if not, why. Use it for readiness and
    /// liveness probes.
    pub fn health(&self) -> Health {
        self.manager().health()
    }

    /// Waits until this node or one of its shards has stopped, and returns the reason.
    ///
    /// Do not exit the process when this returns, but wait for [`Node::stopped`] instead. A command
    /// that makes a state machine panic stops its shard on every node that applies it, while the other
    /// shards keep running. Once a majority has stopped, the other replicas may never apply it.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn failed(&self) -> Error {
        self.host().failed().await
    }

    /// Waits until the whole node has begun to shut down, and returns the reason. A node shuts down
    /// by itself if its disk fails or if it is removed from its cluster, but not if a shard fails.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn stopped(&self) -> Error {
        self.host().stopped.wait().await.clone()
    }

    /// Returns the shards that have stopped on this node, each with the reason. They stay stopped
    /// until the node restarts or the replica is [rebuilt](Node::rebuild_replica). Once the whole node has stopped, this includes all shards.
    pub fn failed_shards(&self) -> BTreeMap<GroupName, Error> {
        self.host()
            .families
            .slots()
            .filter_map(|slot| {
                let error = slot.error()?;
                Some((slot.name.clone(), error))
            })
            .collect()
    }

    /// Returns an error for each shard whose latest attempt to take a snapshot has failed. Such a
    /// shard keeps working, but its log grows until a snapshot succeeds. The errors are also logged.
    pub fn snapshot_errors(&self) -> Vec<Error> {
        self.host()
            .families
            .slots()
            .filter_map(|slot| slot.running())
            .filter_map(|replica| replica.machine.snapshot_error())
            .map(Error::from)
            .collect()
    }

    /// Returns the cluster's members and shards, as this node last heard of them.
    pub fn topology(&self) -> Topology {
        Topology::of(&self.host().meta.state())
    }

    /// Returns the stored state of the `meta` group.
    #[deprecated(
        since = "0.1.4",
        note = "use `topology`, or `manager().cluster_state()`"
    )]
    #[doc(hidden)]
    pub fn cluster(&self) -> Arc<MetaState> {
        self.host().meta.state()
    }

    /// Asks every node for its state, and returns the leaders, the replication lag and any
    /// problems. A node that does not respond within 5 s is listed as unreachable.
    ///
    /// # Errors
    ///
    /// Returns an error if this node has been shut down.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub fn status(&self) -> BoxFuture<'_, Result<ClusterStatus, Error>> {
        Box::pin(async move {
            let deadline = Instant::now() + STATUS_TIMEOUT;
            Ok(self.manager().status(deadline).await?)
        })
    }

    /// Returns the lowest [release](NodeBuilder::release) that any member runs, or `None` until this
    /// node has heard from all members. This shows the progress of an upgrade. To decide whether a
    /// new command may be proposed, use [`Node::active_release`].
    pub fn lowest_release(&self) -> Option<u64> {
        self.manager().lowest_release()
    }

    /// Adds a node to the cluster, and waits until it votes in every shard. The new node must be
    /// started with an empty data directory, either before or after this call begins.
    ///
    /// Shards with a [replication factor](NodeBuilder::replicas) are copied during the call only if
    /// they lack a replica. The node gets its share of the others [in the
    /// background](Node::rebalancing).
    ///
    /// # Errors
    ///
    /// Returns an error if the ID or the address is in use, or if the change does not finish. See
    /// [changing the cluster](Node#changing-the-cluster).
    pub async fn add_node(&self, id: u64, address: impl ToString) -> Result<(), Error> {
        self.add(NodeRecord::new(id, [address.to_string()])).await
    }

    fn add(&self, record: NodeRecord) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.check_all_declared()?;
            let options = change_options();
            self.manager()
                .add_node(record, GroupSelection::All, &options)
                .await?;
            Ok(())
        })
    }

    /// Permanently removes a node, which does not have to be running. Its ID can never be used
    /// again. A node that is running, including this one, shuts itself down.
    ///
    /// The node's replicas of shards with a [replication factor](NodeBuilder::replicas) first move
    /// to other nodes. Remove several nodes concurrently, so that no replica moves twice.
    ///
    /// # Errors
    ///
    /// Returns an error if the cluster would lose its majority, or if the change does not finish.
    /// See [changing the cluster](Node#changing-the-cluster).
    pub fn remove_node(&self, id: u64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.check_all_declared()?;
            self.manager().remove_node(id, &change_options()).await?;
            Ok(())
        })
    }

    /// Adds the node `new` and then removes the node `old`. Use this when a node has lost its disk.
    /// The new node needs its own ID and address.
    ///
    /// # Errors
    ///
    /// Returns an error if `old` has already been removed. Otherwise see [`Node::add_node`] and
    /// [`Node::remove_node`].
    pub async fn replace_node(
        &self,
        old: u64,
        new: u64,
        address: impl ToString,
    ) -> Result<(), Error> {
        let record = NodeRecord::new(new, [address.to_string()]);
        self.replace(old, record).await
    }

    fn replace(&self, old: u64, new: NodeRecord) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.check_all_declared()?;
            self.manager()
                .replace_node(old, new, &change_options())
                .await?;
            Ok(())
        })
    }

    /// Changes the [zone](NodeBuilder::zone) of a node.
    ///
    /// # Errors
    ///
    /// Returns an error if there is no such node, or if the change does not finish. See
    /// [changing the cluster](Node#changing-the-cluster).
    pub fn set_zone(&self, id: u64, zone: Zone) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let deadline = change_options().deadline;
            Ok(self.manager().set_zone(id, Some(zone), deadline).await?)
        })
    }

    /// Keeps the leaders of all shards in the first of `zones` that is available. An empty list
    /// removes the preference.
    ///
    /// # Errors
    ///
    /// Returns an error if there are more than eight zones, or if the change does not finish. See
    /// [changing the cluster](Node#changing-the-cluster).
    pub async fn prefer_leaders_in(
        &self,
        zones: impl IntoIterator<Item = Zone>,
    ) -> Result<(), Error> {
        let policy = ZonePolicy::leaders_in(zones);
        let deadline = change_options().deadline;
        self.manager()
            .set_zone_policy(GroupSelection::All, policy, deadline)
            .await?;
        Ok(())
    }

    /// Returns the watch of this node's disk. This method is for Quicraft's own tests and is not a stable API.
    #[doc(hidden)]
    pub fn disk(&self) -> &quicraft_storage::DiskWatch {
        self.host().storage.log().disk()
    }

    /// Returns the manager that runs this node's Raft groups.
    pub fn manager(&self) -> &RaftManager {
        &self.0.manager
    }

    /// Returns the transport that connects this node to its peers.
    pub fn transport(&self) -> &TransportHandle {
        self.manager().transport()
    }

    /// Shuts the node down gracefully. It refuses new requests, transfers its leaderships to other
    /// nodes, spends up to 10 s on snapshots of the states in memory that have changed and on
    /// syncing the durable states, and then releases its data directory and its port.
    ///
    /// The state machines are not interrupted, so the shutdown waits for a command or a query that is
    /// running. Proposals that are in flight end with it.
    ///
    /// # Errors
    ///
    /// Returns an error if the disk has failed.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the shutdown continues in the background.
    pub async fn shutdown(&self) -> Result<(), Error> {
        self.0.lifecycle.stop().await
    }
}

/// Returns the options of a change to the cluster that begins now.
fn change_options() -> ChangeOptions {
    ChangeOptions::until(Instant::now() + CHANGE_TIMEOUT)
}
