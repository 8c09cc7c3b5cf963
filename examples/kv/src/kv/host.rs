//! A running key-value node: its store, and the manager that runs its groups over the transport.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures_util::FutureExt as _;
use openraft::SnapshotPolicy;
use quicraft_admin::Admin;
use quicraft_admin::events::Events;
use quicraft_manager::health::LowDiskSpace;
use quicraft_manager::{
    ClusterError, ClusterSpec, GroupName, InvalidConfig, Meta, NewFamilyError, NewGroup,
    NodeStanding, OperationError, RaftManager, RaftManagerConfig, RemoteGroup, ShardFamily,
};
use quicraft_transport::openraft_010::FileSnapshots;
use quicraft_transport::{NodeId, TransportHandle};

use super::config::Config;
use super::groups::{Groups, KvGroup, OpenError, bootstrapped_family, family};
use super::lock::lock;
use super::status::millis;
use super::store::limits::LOG_BYTES;
use super::store::{Store, StoreError};
use super::types::TypeConfig;

/// How long a snapshot transfer may go without progress. openraft's default of 200 ms is shorter
/// than one fsync on a busy disk.
const SNAPSHOT_PROGRESS: Duration = Duration::from_secs(10);

/// How long a group may take to shut down.
///
/// A group that takes longer keeps running until the process exits. No data is lost, because every
/// acknowledged write is already on disk.
const SHUTDOWN: Duration = Duration::from_secs(10);

/// The timeout of one attempt to wait for the cluster to form. After a timeout, the node waits
/// again.
const FORMATION_WAIT: Duration = Duration::from_secs(60);

/// An error from starting or stopping a [`KvHost`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HostError {
    /// openraft rejected the Raft settings.
    #[error("openraft rejected the Raft settings")]
    Config(#[source] Box<openraft::ConfigError>),
    /// The manager rejected its settings.
    #[error("the manager rejected the settings")]
    Manager(#[from] InvalidConfig),
    /// The number of groups is invalid.
    #[error("the number of groups is invalid; correct --groups")]
    Family(#[from] NewFamilyError),
    /// The store failed.
    #[error("the store failed")]
    Store(#[from] StoreError),
    /// A group could not be opened.
    #[error("cannot open a group")]
    Open(#[from] OpenError),
    /// The cluster refused this node, or the cluster specification is invalid.
    #[error("this node cannot join the cluster")]
    Cluster(#[source] Box<ClusterError>),
    /// Some groups failed to shut down.
    #[error("{count} groups failed to shut down; the first error was")]
    Shutdown {
        /// The number of groups that failed.
        count: usize,
        /// The first error.
        #[source]
        first: Box<OperationError>,
    },
}

impl From<ClusterError> for HostError {
    fn from(error: ClusterError) -> Self {
        Self::Cluster(Box::new(error))
    }
}

/// A running node.
///
/// Dropping it leaves the groups running until their last handle is dropped. Call
/// [`KvHost::shutdown`] to stop them.
#[derive(Debug)]
pub struct KvHost {
    config: Config,
    store: Store,
    /// The mapping from keys to shard groups. It is set once this node has received the cluster
    /// state.
    family: OnceLock<ShardFamily>,
    manager: RaftManager,
    groups: Groups,
    cluster: Meta,
    admin: Admin,
    /// Cached handles for forwarding client requests to groups that do not run on this node.
    elsewhere: Mutex<BTreeMap<u64, RemoteGroup<TypeConfig>>>,
    stopping: AtomicBool,
}

impl KvHost {
    /// Starts the node, using `store` for storage and `transport` to reach its peers. Returns once
    /// the node has begun to take part in the cluster. Each group starts later, when the cluster
    /// assigns the group to this node.
    ///
    /// If none of the configured nodes has any data, the nodes bootstrap the cluster together, and
    /// every node becomes a member of every group. The nodes take turns bootstrapping the groups,
    /// in order of node ID, so that leaders are balanced from the start. A node that is not a
    /// member of the cluster waits to be added.
    ///
    /// # Errors
    ///
    /// Returns a [`HostError`] if the node cannot start. Nothing is left running.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, some groups may keep running. Drop the transport and the store as
    /// well.
    pub async fn start(
        config: Config,
        store: Store,
        transport: TransportHandle,
        snapshots: FileSnapshots,
    ) -> Result<Self, HostError> {
        let raft = Arc::new(raft_config(&config)?);
        let groups = Groups::new(store.clone(), raft, config.raft.snapshot_every, snapshots);
        let (meta_group, cluster) = groups.meta().await?;
        let manager = RaftManager::new(transport, manager_config(&config))?;
        manager.watch_disk(store.disk());
        let wanted = family(config.groups)?;
        let host = Self {
            family: OnceLock::new(),
            admin: Admin::new(manager.clone()),
            manager,
            groups,
            cluster: cluster.clone(),
            elsewhere: Mutex::default(),
            stopping: AtomicBool::new(false),
            store,
            config,
        };
        let factory = Arc::new(host.groups.clone());
        let spec = cluster_spec(&host.config, &wanted);
        if let Err(error) = host
            .manager
            .initialize_cluster(spec, cluster, meta_group, factory)
            .await
        {
            if let Err(shutdown_error) = host.shutdown().await {
                tracing::warn!(
                    target: "quicraft::kv", error = %shutdown_error,
                    "cannot shut down cleanly after a failed start"
                );
            }
            return Err(error.into());
        }
        Ok(host)
    }

    /// Returns the node's configuration.
    pub const fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the node's store.
    pub const fn store(&self) -> &Store {
        &self.store
    }

    /// Returns the manager that runs the groups.
    pub const fn manager(&self) -> &RaftManager {
        &self.manager
    }

    /// Returns the locally applied cluster state.
    pub const fn cluster(&self) -> &Meta {
        &self.cluster
    }

    /// Returns the node's recent events.
    pub const fn events(&self) -> &Events {
        self.admin.events()
    }

    pub(super) const fn admin(&self) -> &Admin {
        &self.admin
    }

    /// Returns the set of shard groups that the cluster was bootstrapped with, or `None` until this
    /// node has received the cluster state. The number of groups in this node's own configuration
    /// does not affect the result.
    pub fn family(&self) -> Option<&ShardFamily> {
        if self.family.get().is_none()
            && let Some(family) = bootstrapped_family(&self.cluster.state())
        {
            // If another thread set it first, it set the same value.
            drop(self.family.set(family));
        }
        self.family.get()
    }

    /// Returns the shard groups that run on this node, by group ID.
    pub fn groups(&self) -> BTreeMap<u64, KvGroup> {
        self.groups.all()
    }

    /// Returns the shard group with this ID, if it runs on this node.
    pub fn group(&self, id: u64) -> Option<KvGroup> {
        self.groups.get(id)
    }

    /// Returns a handle that forwards proposals to the shard group with this ID, on whichever nodes
    /// the group runs.
    ///
    /// Returns `None` if there is no such group. Also returns `None` if this node is leaving the
    /// cluster, because its peers would then abort or refuse the forwarded requests. Clients should
    /// try another node immediately.
    pub fn group_elsewhere(&self, id: u64) -> Option<RemoteGroup<TypeConfig>> {
        if self.is_leaving() {
            return None;
        }
        let mut known = lock(&self.elsewhere);
        if let Some(group) = known.get(&id) {
            return Some(group.clone());
        }
        let group = self.manager.placed(&self.name_of(id)?).ok()?;
        known.insert(id, group.clone());
        Some(group)
    }

    /// Returns the HTTP address of another node that is a voter in the group `id`, for redirecting
    /// a client. A node that is currently connected to this node is preferred.
    ///
    /// Returns `None` if the cluster state lists this node itself as a voter in the group.
    pub fn node_with(&self, id: u64) -> Option<String> {
        let name = self.name_of(id)?;
        let state = self.cluster.state();
        let voters = &state.groups.get(&name)?.voters;
        if voters.contains(&self.config.node) {
            return None;
        }
        let is_linked = |node: u64| {
            NodeId::new(node).is_ok_and(|node| self.manager.transport().peer(node).is_linked())
        };
        // Choose the last linked voter, or the last voter if none is linked.
        let mut last_linked = None;
        for node in voters {
            if is_linked(*node) {
                last_linked = Some(node);
            }
        }
        let node = match last_linked {
            Some(node) => node,
            None => voters.last()?,
        };
        Some(state.nodes.get(node)?.record.data.clone())
    }

    /// Returns whether this node is being removed or has been removed from the cluster. This
    /// includes a removal that happened while the node was offline, once a peer has reported it.
    fn is_leaving(&self) -> bool {
        let standing = self.cluster.state().standing(self.config.node);
        if matches!(
            standing,
            Some(NodeStanding::Leaving | NodeStanding::Removed)
        ) {
            return true;
        }

        // This future is ready once the node has been excluded.
        self.manager.excluded().now_or_never().is_some()
    }

    /// Checks that a majority of the group `id` has room for more data.
    ///
    /// # Errors
    ///
    /// Returns [`LowDiskSpace`] if the group cannot form a majority without a node that is low on
    /// disk space.
    pub fn check_space(&self, id: u64) -> Result<(), LowDiskSpace> {
        // Build the group name only if some disk is low, so that nearly all writes avoid the
        // allocation.
        if self.manager.is_any_disk_low()
            && let Some(name) = self.name_of(id)
        {
            return self.manager.check_space(&name);
        }
        Ok(())
    }

    fn name_of(&self, id: u64) -> Option<GroupName> {
        self.family()?.group(u32::try_from(id).ok()?).ok()
    }

    /// Returns the ID of the group that holds `key`, or `None` until this node knows the cluster
    /// state.
    pub fn group_of(&self, key: &[u8]) -> Option<u64> {
        let family = self.family()?;
        Some(u64::from(family.shard_of(key)))
    }

    /// Waits until it is certain that this node cannot join the cluster, and returns the reason. If
    /// the node can join, the future never completes.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn refused(&self) -> ClusterError {
        loop {
            match self
                .manager
                .wait_for_cluster_formation(FORMATION_WAIT)
                .await
            {
                // A node that has joined may be removed later, but that is reported separately.
                Ok(_) | Err(ClusterError::NotStarted | ClusterError::ShuttingDown) => {
                    std::future::pending::<()>().await;
                }
                Err(error) if error.is_retryable() => {}
                Err(error) => return error,
            }
        }
    }

    /// Returns whether the node is shutting down and refuses client requests.
    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// Starts refusing client requests, as the first step of shutdown. Replication continues.
    pub fn refuse_requests(&self) {
        self.stopping.store(true, Ordering::Relaxed);
    }

    /// Stops the node: refuses requests, stops serving the groups to peers, shuts the groups down
    /// and closes the store. Stop the HTTP server before this call, and the transport after it.
    ///
    /// # Errors
    ///
    /// Returns [`HostError::Shutdown`] or [`HostError::Store`]. The store is closed in either case.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the node is partly stopped. Call this method again.
    pub async fn shutdown(&self) -> Result<(), HostError> {
        self.refuse_requests();
        let groups = self.manager.shutdown().await;
        self.store.close().await?;

        let errors: Vec<_> = groups
            .into_iter()
            .filter_map(|group| group.result.err())
            .collect();
        let count = errors.len();
        match errors.into_iter().next() {
            Some(first) => Err(HostError::Shutdown {
                count,
                first: Box::new(first),
            }),
            None => Ok(()),
        }
    }
}

/// Builds the cluster specification from the node's configuration. The specification lists all
/// configured nodes, and one group for each shard in `wanted`.
pub(super) fn cluster_spec(config: &Config, wanted: &ShardFamily) -> ClusterSpec {
    let nodes = &config.nodes;
    let records = nodes.iter().map(|(&id, node)| node.record(id));
    let bootstrap_nodes = nodes.keys().cycle();
    let mut groups = Vec::new();
    let numbered_names = (0..).zip(wanted.groups());
    for ((id, name), &bootstrap_node) in numbered_names.zip(bootstrap_nodes) {
        let group = NewGroup::new(name, nodes.keys().copied())
            .numbered(id)
            .bootstrapped_by(bootstrap_node);
        groups.push(group);
    }
    ClusterSpec::new(config.node, records)
        .with_groups(groups)
        .in_zone(config.zone.clone())
}

/// Builds the configuration of the `RaftManager` from the node's configuration.
fn manager_config(config: &Config) -> RaftManagerConfig {
    let mut manager = RaftManagerConfig::default();
    manager.requests_max = config.max_requests;
    manager.shutdown_timeout = SHUTDOWN;
    if config.raft.adaptive {
        manager.timing = quicraft_manager::Timing::Adaptive;
        manager.failure_timeout_min = config.raft.failure_timeout_min;
    }
    manager.disk_reserve_bytes = config.disk_reserve_bytes;
    manager.disk_deadline = config.disk_deadline;
    manager.log_bytes_max = LOG_BYTES;
    manager
}

/// Builds openraft's configuration. [`Config::new`] has already rejected any duration that would
/// overflow openraft's millisecond fields.
pub(super) fn raft_config(config: &Config) -> Result<openraft::Config, HostError> {
    let raft = &config.raft;
    openraft::Config {
        cluster_name: config.cluster.clone(),
        heartbeat_interval: millis(raft.heartbeat),
        election_timeout_min: millis(raft.election_min),
        election_timeout_max: millis(raft.election_max),
        enable_pre_vote: Some(raft.pre_vote),
        // A leader replicates entries before they are on its own disk, so after a crash it may lack
        // entries that its followers have. If it resumed leading in the same term, it would reuse
        // their log IDs for different entries. Followers compare only log IDs, so they would keep
        // the old entries.
        enable_leader_restore: Some(false),
        install_snapshot_timeout: millis(SNAPSHOT_PROGRESS),
        // openraft's policy counts only entries, not bytes, so `Groups` triggers snapshots instead.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: raft.keep_entries,
        // openraft's latency statistics are not used, and would grow to 144 KiB per group.
        log_stage_capacity: Some(1),
        ..openraft::Config::default()
    }
    .validate()
    .map_err(|error| HostError::Config(Box::new(error)))
}
