//! Runs a cluster inside a test.
//!
//! The nodes use real loopback sockets and a temporary directory. Their certificates exist only in
//! memory. They take a snapshot after every few commands, so that tests exercise snapshots too.
//! They take none when a shard becomes idle, so that a node that is killed has commands to replay.
//! [`TestCluster::shutdown`] compares the replicas, which reveals a non-deterministic `apply`.
//!
//! ```
//! use quicraft::StateMachine;
//! use quicraft::testing::TestCluster;
//!
//! #[derive(Default, serde::Serialize, serde::Deserialize)]
//! struct Sum(u64);
//!
//! impl StateMachine for Sum {
//!     type Command = u64;
//!     type Response = ();
//!
//!     fn apply(&mut self, amount: u64) {
//!         self.0 += amount;
//!     }
//! }
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), quicraft::Error> {
//! let mut cluster = TestCluster::start(3, |node| node.shards::<Sum>("sum", 1)).await?;
//! cluster.node(1).shards::<Sum>("sum")?.for_key("").propose(5).await?;
//!
//! cluster.kill(1).await?;
//! let shard = cluster.node(2).shards::<Sum>("sum")?.for_key("");
//! assert_eq!(shard.read(|sum| sum.0).await?, 5);
//! cluster.shutdown().await
//! # }
//! ```

mod clock;
mod network;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use quicraft_certs::{Authority, ClusterName, CredentialStore, NodeId};
use quicraft_manager::health::Health;
use quicraft_manager::replication::Rebalancing;
use quicraft_manager::{Comparison, GroupSelection, MetaState, NodeStanding};
use quicraft_transport::quinn::{Runtime as _, TokioRuntime};
use tempfile::TempDir;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{Instant, timeout, timeout_at};

use self::clock::Clock;
use self::network::{Blocked, Socket};
use crate::error::Problem;
use crate::{Error, ErrorKind, Node, NodeBuilder};

/// How long a new cluster may take to form. It allows for a busy CI machine.
const FORMATION_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to wait for the running members to connect to each other, or to finish a switch.
const LINK_TIMEOUT: Duration = Duration::from_secs(10);

/// How often to read the health report of a starting node. The end of a start raises no event.
const HEALTH_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug, thiserror::Error)]
#[error("node {0} is {1}")]
struct NotReady(u64, Health);

#[derive(Debug, thiserror::Error)]
#[error(
    "{0}; check that `apply` is deterministic, depends only on serialized fields, and applies \
     commands as the active release did"
)]
struct Mismatch(Comparison);

#[derive(Debug, thiserror::Error)]
#[error("replicas are still moving: {0:?}")]
struct Unbalanced(Rebalancing);

type Configure = Box<dyn Fn(NodeBuilder) -> NodeBuilder + Send + Sync>;

/// A cluster whose nodes all run in this process. Their IDs start at 1.
///
/// Methods that take a node's ID panic if the cluster has no such node.
pub struct TestCluster {
    members: BTreeMap<u64, Member>,
    configure: Configure,
    authority: Authority,
    /// The nodes on one side of the partition. Empty if there is no partition.
    isolated: BTreeSet<u64>,
    blocked: Blocked,
    clock: Clock,
    directory: TempDir,
}

struct Member {
    /// A handle to the node's socket, which keeps the port reserved while the node is down.
    socket: UdpSocket,
    address: SocketAddr,
    credentials: Arc<CredentialStore>,
    node: Option<Node>,
}

impl fmt::Debug for TestCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.nodes()).finish()
    }
}

impl TestCluster {
    /// Starts `nodes` nodes, and waits until they are ready. `configure` must declare the shards.
    /// It is called whenever a node starts, and may change any setting except the members, the
    /// credentials and the address.
    ///
    /// # Errors
    ///
    /// Returns an error if a node cannot start, if a shard fails meanwhile, or if the cluster is not
    /// ready within a minute.
    pub async fn start(
        nodes: u64,
        configure: impl Fn(NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
    ) -> Result<Self, Error> {
        let name = ClusterName::new("cluster.test").map_err(invalid)?;
        let mut cluster = Self {
            members: BTreeMap::new(),
            configure: Box::new(configure),
            authority: Authority::new(name).map_err(invalid)?,
            isolated: BTreeSet::new(),
            blocked: Blocked::default(),
            clock: Clock::default(),
            directory: TempDir::new().map_err(Error::io("create", std::env::temp_dir()))?,
        };
        for _ in 0..nodes {
            cluster.create_member()?;
        }
        for id in 1..=nodes {
            cluster.restart(id).await?;
        }
        for node in cluster.nodes() {
            node.wait_until_ready(FORMATION_TIMEOUT).await?;
        }
        cluster.finish_switch().await;
        for node in cluster.nodes() {
            reports_ready(node).await?;
        }
        Ok(cluster)
    }

    /// Returns a running node.
    ///
    /// # Panics
    ///
    /// Panics if the node is not running.
    #[track_caller]
    pub fn node(&self, id: u64) -> &Node {
        let Some(node) = &self.member(id).node else {
            panic!("node {id} is not running");
        };
        node
    }

    /// Returns the running nodes, in the order of their IDs.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.members
            .values()
            .filter_map(|member| member.node.as_ref())
    }

    /// Returns the data directory of a node.
    pub fn directory(&self, id: u64) -> PathBuf {
        self.directory.path().join(id.to_string())
    }

    /// Returns the settings of a node, for example to restore a backup while the node is stopped.
    pub fn builder(&self, id: u64) -> NodeBuilder {
        let builder = Node::builder(self.directory(id))
            .snapshot_after_bytes(256)
            .configure_manager(|config| {
                config.disk_reserve_bytes = Some(0);
                // A node that is killed would otherwise wait for transfers that cannot succeed.
                config.drain_timeout = Duration::from_millis(500);
            });
        (self.configure)(builder)
            .members(
                self.members
                    .iter()
                    .map(|(&id, member)| (id, member.address)),
            )
            .credential_store(Arc::clone(&self.member(id).credentials))
    }

    /// Replaces the function that configures the nodes. It takes effect for each node when that
    /// node restarts, as in a rolling upgrade.
    pub fn reconfigure(
        &mut self,
        configure: impl Fn(NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
    ) {
        self.configure = Box::new(configure);
    }

    /// Upgrades or rolls back the running nodes one at a time, to the settings that `configure`
    /// makes. Then switches to the new [release](NodeBuilder::release) unless that is [held
    /// back](Node::hold_release), and [compares the replicas](Self::compare_replicas).
    ///
    /// The first node is killed instead of stopped. Its new release therefore replays the latest
    /// commands, and must arrive at the same state as the old release did on the other nodes.
    ///
    /// # Errors
    ///
    /// Returns an error if a node cannot start or is not ready within a minute, if the switch is
    /// refused because a node is down, or if replicas differ.
    pub async fn upgrade(
        &mut self,
        configure: impl Fn(NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
    ) -> Result<(), Error> {
        self.reconfigure(configure);
        let ids: Vec<_> = self.live_nodes().map(Node::id).collect();
        for (position, id) in ids.into_iter().enumerate() {
            if position == 0 {
                self.kill(id).await?;
            }
            self.restart(id).await?;
            self.node(id).wait_until_ready(FORMATION_TIMEOUT).await?;
        }

        for node in self.live_nodes() {
            let release = node.host().meta.state().release;
            let is_held = release.is_some_and(|release| release.is_held);
            let is_automatic = node.manager().config().activates_releases && !is_held;
            if is_automatic && node.active_release() < node.transport().release() {
                node.activate_release().await?;
            }
        }
        self.finish_switch().await;
        self.compare_replicas().await
    }

    /// Waits for the snapshots that follow a release marker. The next upgrade then loads no earlier
    /// snapshot, and replays the commands that the test has proposed since. The wait may time out
    /// without harm, because a replica that the test has cut off never receives the marker.
    fn finish_switch(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut stored = Vec::new();
            for node in self.live_nodes() {
                for slot in node.host().families.slots() {
                    if let Some(replica) = slot.running() {
                        stored.push(async move { replica.stored(node.active_release()).await });
                    }
                }
            }
            drop(timeout(LINK_TIMEOUT, join_all(stored)).await);
        })
    }

    /// Compares the replicas of every shard that has a majority outside of a partition.
    ///
    /// # Errors
    ///
    /// Returns an error of the kind [`ErrorKind::ShardFailed`] if any replicas differ.
    pub fn compare_replicas(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let nodes: Vec<_> = self
                .live_nodes()
                .filter(|node| !self.isolated.contains(&node.id()))
                .collect();
            let Some(first) = nodes.first() else {
                return Ok(());
            };
            let failed_shards: Vec<_> = nodes
                .iter()
                .map(|node| (node.id(), node.failed_shards()))
                .collect();
            let cluster = first.host().meta.state();
            // A node that has just started may be ready before all its links are up.
            drop(timeout(LINK_TIMEOUT, linked(&nodes, &cluster)).await);

            let mut comparable = BTreeSet::new();
            for (name, group) in &cluster.groups {
                let serving_voters = failed_shards
                    .iter()
                    .filter(|(id, failed)| group.voters.contains(id) && !failed.contains_key(name))
                    .count();
                if serving_voters >= 2 && serving_voters > group.voters.len() / 2 {
                    comparable.insert(name.clone());
                }
            }
            let names = GroupSelection::Some(comparable);

            let deadline = Instant::now() + FORMATION_TIMEOUT;
            for group in first.manager().compare_replicas(names, deadline).await {
                if let Ok(comparison) = group.result
                    && !comparison.is_match()
                {
                    return Err(Error::new(ErrorKind::ShardFailed, Mismatch(comparison)));
                }
            }
            Ok(())
        })
    }

    /// Returns the running nodes that have not shut themselves down.
    fn live_nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes()
            .filter(|node| !node.host().stopped.initialized())
    }

    /// Shuts a node down gracefully, if it is running.
    ///
    /// # Errors
    ///
    /// See [`Node::shutdown`].
    pub async fn stop(&mut self, id: u64) -> Result<(), Error> {
        match self.member_mut(id).node.take() {
            Some(node) => node.shutdown().await,
            None => Ok(()),
        }
    }

    /// Stops a node as a crash would: it goes silent, and its peers have to detect that. Writes
    /// that it had already queued still reach its disk, but it takes no final snapshots.
    ///
    /// # Errors
    ///
    /// See [`Node::shutdown`].
    pub async fn kill(&mut self, id: u64) -> Result<(), Error> {
        let Some(node) = self.member_mut(id).node.take() else {
            return Ok(());
        };
        self.block(Some(id));
        // Set a stop reason first, so that `shutdown` is not graceful and takes no final snapshots.
        let reason = Error::from(Problem::Stopped { node: id });
        drop(node.host().stopped.set(reason));
        let stopped = node.shutdown().await;
        self.apply_partition();
        stopped
    }

    /// Starts a node from its data directory, after stopping it if it is running. Does not wait
    /// until the node is ready.
    ///
    /// # Errors
    ///
    /// See [`NodeBuilder::start`].
    pub fn restart(&mut self, id: u64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.stop(id).await?;

            let member = self.member(id);
            let udp_socket = member.socket.try_clone().map_err(invalid)?;
            let socket = Arc::new(Socket {
                inner: TokioRuntime.wrap_udp_socket(udp_socket).map_err(invalid)?,
                address: member.address,
                blocked: self.blocked.clone(),
            });

            let clock = self.clock.clone();
            let node = self
                .builder(id)
                .start_on(
                    |transport| transport.abstract_socket(socket, Arc::new(TokioRuntime)),
                    |manager| manager.clock().set_source(move || clock.now()),
                )
                .await?;
            // What a killed node replays must not depend on how fast the test runs.
            node.host().idle_snapshots.disable();
            self.member_mut(id).node = Some(node);
            Ok(())
        })
    }

    /// Starts a new node, adds it to the cluster, and returns its ID.
    ///
    /// # Errors
    ///
    /// See [`Node::add_node`].
    ///
    /// # Panics
    ///
    /// Panics if no other node is running.
    pub async fn add_node(&mut self) -> Result<u64, Error> {
        let (member, id) = self.start_new_node().await?;
        member.add_node(id, self.member(id).address).await?;
        Ok(id)
    }

    /// Starts a new node, adds it to the cluster as a read replica, and returns its ID.
    ///
    /// # Errors
    ///
    /// See [`Node::add_read_replica`].
    ///
    /// # Panics
    ///
    /// Panics if no other node is running.
    pub async fn add_read_replica(&mut self) -> Result<u64, Error> {
        let (member, id) = self.start_new_node().await?;
        member.add_read_replica(id, self.member(id).address).await?;
        Ok(id)
    }

    /// Starts a new node. Returns a node that can add it, and its ID.
    async fn start_new_node(&mut self) -> Result<(Node, u64), Error> {
        let Some(member) = self.nodes().next().cloned() else {
            panic!("no node is running");
        };
        let id = self.create_member()?;
        self.restart(id).await?;
        Ok((member, id))
    }

    /// Waits until the cluster has no [replicas left to move](Node::rebalancing).
    ///
    /// # Errors
    ///
    /// Returns an error if moves remain after a minute, for example because rebalancing is paused.
    pub async fn wait_until_balanced(&self) -> Result<(), Error> {
        let deadline = Instant::now() + FORMATION_TIMEOUT;
        for node in self.live_nodes() {
            let mut changes = node.host().meta.changes();
            while !node.rebalancing()?.is_done() {
                if timeout_at(deadline, changes.changed()).await.is_err() {
                    let progress = node.rebalancing()?;
                    return Err(Error::new(ErrorKind::Unavailable, Unbalanced(progress)));
                }
            }
        }
        Ok(())
    }

    /// Drops all packets between `nodes` and the other nodes. This replaces any earlier partition.
    pub fn partition(&mut self, nodes: impl IntoIterator<Item = u64>) {
        self.isolated = nodes.into_iter().collect();
        self.apply_partition();
    }

    /// Ends the partition.
    pub fn heal(&mut self) {
        self.partition([]);
    }

    /// [Compares the replicas](Self::compare_replicas), stops all nodes, and deletes their data.
    ///
    /// # Errors
    ///
    /// Returns the first [snapshot error](Node::snapshot_errors), which usually means that the state
    /// cannot be serialized, the first mismatch between replicas, or the error of
    /// [`Node::shutdown`].
    pub async fn shutdown(self) -> Result<(), Error> {
        let snapshot_error = self.nodes().flat_map(Node::snapshot_errors).next();
        let compared = self.compare_replicas().await;
        let stopped = join_all(self.nodes().map(Node::shutdown)).await;

        if let Some(error) = snapshot_error {
            return Err(error);
        }
        compared?;
        stopped.into_iter().collect()
    }

    fn create_member(&mut self) -> Result<u64, Error> {
        let id = self.members.len() as u64 + 1;
        let node_id = NodeId::new(id).map_err(invalid)?;
        let issued = self.authority.issue(node_id).map_err(invalid)?;
        let credentials = issued.credentials(&self.authority)?;
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).map_err(invalid)?;
        let member = Member {
            address: socket.local_addr().map_err(invalid)?,
            socket,
            credentials: CredentialStore::new(credentials),
            node: None,
        };
        self.members.insert(id, member);
        self.apply_partition();
        Ok(id)
    }

    /// Returns whether two nodes are on different sides of the partition.
    fn are_partitioned(&self, one: u64, other: u64) -> bool {
        if self.isolated.contains(&one) {
            !self.isolated.contains(&other)
        } else {
            self.isolated.contains(&other)
        }
    }

    /// Blocks only the paths that cross the partition.
    fn apply_partition(&self) {
        let silent = None;
        self.block(silent);
    }

    /// Blocks the paths that cross the partition, and all paths from the node `silent`.
    fn block(&self, silent: Option<u64>) {
        let mut paths = BTreeSet::new();
        for (from, source) in &self.members {
            for (to, destination) in &self.members {
                if self.are_partitioned(*from, *to) || silent == Some(*from) {
                    paths.insert((source.address, destination.address));
                }
            }
        }
        self.blocked.replace(paths);
    }

    #[track_caller]
    fn member(&self, id: u64) -> &Member {
        self.members
            .get(&id)
            .unwrap_or_else(|| panic!("the cluster has no node {id}"))
    }

    fn member_mut(&mut self, id: u64) -> &mut Member {
        self.members
            .get_mut(&id)
            .unwrap_or_else(|| panic!("the cluster has no node {id}"))
    }
}

/// Waits until each of `nodes` that is a member of `cluster` has a link to all the others.
async fn linked(nodes: &[&Node], cluster: &MetaState) {
    let members: Vec<_> = nodes
        .iter()
        .filter(|node| cluster.standing(node.id()) == Some(NodeStanding::Member))
        .collect();
    for node in &members {
        let mut events = node.transport().events();
        for other in &members {
            if other.id() == node.id() {
                continue;
            }
            let peer = node.transport().peer(other.transport().node_id());
            while !peer.is_linked() {
                if matches!(events.recv().await, Err(RecvError::Closed)) {
                    break;
                }
            }
        }
    }
}

/// Waits until the health report of `node` is ready. That can be later than the formation of the
/// cluster, because a follower first has to probe its leaders.
async fn reports_ready(node: &Node) -> Result<(), Error> {
    let deadline = Instant::now() + FORMATION_TIMEOUT;
    loop {
        let health = node.health();
        if health.is_ready() {
            return Ok(());
        }
        if Instant::now() >= deadline {
            let error = NotReady(node.id(), health);
            return Err(Error::new(ErrorKind::Unavailable, error));
        }
        if let Ok(error) = timeout(HEALTH_INTERVAL, node.failed()).await {
            return Err(error);
        }
    }
}

fn invalid(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::new(ErrorKind::Config, error)
}
