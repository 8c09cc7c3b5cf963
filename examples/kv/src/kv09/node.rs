//! Starts and stops a key-value node whose Raft groups run on openraft 0.9 and use the Quicraft
//! transport.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft09::storage::Adaptor;
use openraft09::{EmptyNode, Raft, SnapshotPolicy};
use quicraft_transport::openraft_09::{MemorySnapshots, RaftFactory, serve};
use quicraft_transport::{GroupId, Incarnation, Registration, Transport, TransportHandle};
use tokio::net::TcpListener;

use super::TypeConfig;
use super::http::router;
use super::log::GroupLog;
use super::machine::GroupMachine;
use super::storage::GroupStorage;
use super::store::Store;
use crate::kv::links::Links;
use crate::kv::node::{Entrance, GOODBYE, RUNS};
use crate::kv::process::Runs;
use crate::kv::{Config, DataFolder, Layout, NodeError, http};

/// The name of the database file in the data directory.
const DATABASE: &str = "kv09.redb";

/// The Raft instance and the state machine of one group on this node.
pub(super) struct Group {
    pub(super) raft: Raft<TypeConfig>,
    pub(super) machine: GroupMachine,
}

/// The node state that the HTTP API uses.
pub(super) struct Host {
    pub(super) config: Config,
    pub(super) store: Store,
    /// The groups, indexed by their number.
    pub(super) groups: Vec<Group>,
    stopping: AtomicBool,
}

impl Host {
    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }
}

/// A started node. Dropping it stops the transport and closes the sockets.
pub struct Node {
    host: Arc<Host>,
    transport: Transport,
    http: TcpListener,
    /// The groups' registrations with the transport. Peers can reach a group until its registration
    /// is dropped.
    serving: Vec<Registration>,
    /// Keeps the data directory locked while the node runs.
    _folder: DataFolder,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node")
            .field("node", &self.host.config.node)
            .finish_non_exhaustive()
    }
}

impl Runs for Node {
    async fn start(config: Config) -> Result<Self, NodeError> {
        let entrance = Entrance::prepare(&config).await?;
        let disk = config.clone();
        let (folder, store, incarnation) =
            tokio::task::spawn_blocking(move || open_disk(&disk)).await??;
        let (transport, http) = entrance.open(incarnation)?;
        let mut groups = Vec::new();
        let mut serving = Vec::new();
        for number in 0..config.groups {
            let (group, registration) = start(&transport, &store, &config, number).await?;
            groups.push(group);
            serving.push(registration);
        }
        let node = config.node;
        tracing::info!(target: "quicraft::kv", node, openraft = "0.9", "the node has started");
        let host = Host {
            config,
            store,
            groups,
            stopping: AtomicBool::new(false),
        };
        Ok(Self {
            host: Arc::new(host),
            transport,
            http,
            serving,
            _folder: folder,
        })
    }

    async fn run(self, stop: impl Future<Output = ()> + Send + 'static) -> Result<(), NodeError> {
        let links = Links::new(self.transport.handle(), None);
        let router = router(Arc::clone(&self.host), Box::new(links));
        let host = Arc::clone(&self.host);
        let refuse = async move {
            stop.await;
            host.stopping.store(true, Ordering::Release);
        };
        let served = http::serve(self.http, router, refuse).await;
        // Unregister the groups first, so that no peer gets a response from a Raft instance that is
        // shutting down.
        drop(self.serving);
        for group in &self.host.groups {
            group.raft.shutdown().await?;
        }
        self.transport.shutdown(GOODBYE).await;
        served.map_err(NodeError::Http)
    }
}

/// Opens the data directory and the store, and loads the node's incarnation. This function blocks
/// on disk I/O.
fn open_disk(config: &Config) -> Result<(DataFolder, Store, Incarnation), NodeError> {
    let folder = DataFolder::open_up_to(
        &config.data,
        &config.cluster,
        config.node,
        Layout::LogsInDatabase,
    )?;
    let path = folder.path().join(DATABASE);
    let store = Store::open(&path, config.cache_bytes).map_err(failed("open the database"))?;
    let incarnation = Incarnation::persisted(&folder.path().join(RUNS))?;
    Ok((folder, store, incarnation))
}

/// Starts the group with the given number. If this node is responsible for bootstrapping the group,
/// also initializes the group's membership.
async fn start(
    transport: &TransportHandle,
    store: &Store,
    config: &Config,
    number: u64,
) -> Result<(Group, Registration), NodeError> {
    let group = GroupId::new(number + 1);
    let machine = GroupMachine::open(store.clone(), number).map_err(failed("read a group"))?;
    let log = GroupLog::new(store.clone(), number, config.node);
    let network = RaftFactory::<TypeConfig, _>::new(transport, group, MemorySnapshots::new());
    let settings = Arc::new(raft_config(config)?);
    let storage = GroupStorage {
        log,
        machine: machine.clone(),
    };
    let (log, applying) = Adaptor::new(storage);
    let raft = Raft::new(config.node, settings, network, log, applying)
        .await
        .map_err(failed("start a group"))?;
    let serving = serve(transport, group, raft.clone(), MemorySnapshots::new())?;
    // Each node bootstraps its share of the groups and initially leads them. A group whose log has
    // entries is already bootstrapped. Unlike the manager, this does not detect a lost disk.
    let position = usize::try_from(number).unwrap_or(0) % config.nodes.len();
    let is_bootstrap_node = config.nodes.keys().nth(position) == Some(&config.node);
    if is_bootstrap_node {
        let is_initialized = raft
            .is_initialized()
            .await
            .map_err(failed("read a group's state"))?;
        if !is_initialized {
            let members: BTreeMap<u64, EmptyNode> =
                config.nodes.keys().map(|&id| (id, EmptyNode {})).collect();
            raft.initialize(members)
                .await
                .map_err(failed("bootstrap a group"))?;
        }
    }
    Ok((Group { raft, machine }, serving))
}

fn raft_config(config: &Config) -> Result<openraft09::Config, NodeError> {
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let raft = &config.raft;
    openraft09::Config {
        cluster_name: config.cluster.clone(),
        heartbeat_interval: millis(raft.heartbeat),
        election_timeout_min: millis(raft.election_min),
        election_timeout_max: millis(raft.election_max),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(raft.snapshot_every),
        max_in_snapshot_log_to_keep: raft.keep_entries,
        ..openraft09::Config::default()
    }
    .validate()
    .map_err(failed("use these Raft settings"))
}

fn failed<E: std::error::Error + Send + Sync + 'static>(
    what: &'static str,
) -> impl FnOnce(E) -> NodeError {
    move |source| NodeError::OpenRaft09 {
        what,
        source: Box::new(source),
    }
}
