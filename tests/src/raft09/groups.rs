//! openraft 0.9 groups that run on every node of a simulated cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use openraft09::{Config, EmptyNode, Raft, SnapshotPolicy};
use quicraft_transport::openraft_09::{MemorySnapshots, NodeIds, RaftFactory, serve_with_ids};
use quicraft_transport::{GroupId, Registration};
use tokio::time::sleep;

use super::{Config09, Log09, Machine09, storage09};
use crate::cluster::{MS, within};
use crate::sim::{SimCluster, SimNode};

/// Returns the example applications' settings: heartbeat 200 ms, election timeout 1,000 to 2,000
/// ms. Snapshots are only built when a test triggers one.
///
/// # Panics
///
/// Never, because the values are valid.
pub fn config09() -> Config {
    let config = Config {
        heartbeat_interval: 200,
        election_timeout_min: 1_000,
        election_timeout_max: 2_000,
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 0,
        ..Config::default()
    };
    match config.validate() {
        Ok(config) => config,
        Err(error) => panic!("{error}"),
    }
}

/// One group on one node. Dropping it makes it unreachable, and [`Node09::stop`] stops its Raft.
pub struct Node09 {
    /// The node ID.
    pub id: u64,
    /// The running Raft.
    pub raft: Raft<Config09>,
    /// The node's log, for delaying flushes and for restarting the node.
    pub log: Log09,
    /// The node's state machine, for inspecting the applied commands.
    pub machine: Machine09,
    /// Keeps the Raft reachable by peers until dropped.
    pub serving: Registration,
    ids: NodeIds<u64>,
}

impl Node09 {
    /// Starts a group on a node, from a new or existing log and state machine.
    ///
    /// # Panics
    ///
    /// If the group fails to start.
    pub async fn start(on: &SimNode, group: u64, config: Config, disk: (Log09, Machine09)) -> Self {
        Self::start_with_ids(on, group, config, disk, NodeIds::same()).await
    }

    async fn start_with_ids(
        on: &SimNode,
        group: u64,
        config: Config,
        (log, machine): (Log09, Machine09),
        ids: NodeIds<u64>,
    ) -> Self {
        let handle = on.transport.handle();
        let group = GroupId::new(group);
        let snapshots = MemorySnapshots::new();
        let network = RaftFactory::<Config09, _>::with_ids(&handle, group, snapshots, ids.clone());
        let config = Arc::new(config);
        let (entries, applying) = storage09(log.clone(), machine.clone());
        let me = ids.raft(handle.node_id());
        let raft = Raft::new(me, config, network, entries, applying)
            .await
            .unwrap_or_else(|error| panic!("node {}: {error}", on.id));

        let snapshots = MemorySnapshots::new();
        let serving = serve_with_ids(&handle, group, raft.clone(), snapshots, ids.clone())
            .unwrap_or_else(|error| panic!("node {}: {error}", on.id));
        Self {
            id: on.id,
            serving,
            raft,
            log,
            machine,
            ids,
        }
    }

    /// Returns the leader as known to this node.
    pub fn leader(&self) -> Option<u64> {
        let leader = self.raft.metrics().borrow().current_leader?;
        Some(self.ids.number(&leader))
    }

    /// Stops the Raft and returns its log and state machine.
    ///
    /// # Panics
    ///
    /// If one of the Raft's tasks panicked.
    pub async fn stop(self) -> (Log09, Machine09) {
        drop(self.serving);
        if let Err(error) = self.raft.shutdown().await {
            panic!("node {} did not shut down cleanly: {error}", self.id);
        }
        (self.log, self.machine)
    }
}

/// One group on all nodes of a cluster.
pub struct Groups09 {
    /// The group on each node, by node ID.
    pub nodes: BTreeMap<u64, Node09>,
}

impl Groups09 {
    /// Starts a group on every node, bootstraps it, and waits until all nodes agree on a leader.
    ///
    /// # Panics
    ///
    /// If that takes longer than [`LIMIT`](crate::cluster::LIMIT). The other methods that wait use the same limit.
    pub async fn start(cluster: &SimCluster, group: u64, config: Config) -> Self {
        Self::start_with_ids(cluster, group, config, NodeIds::same()).await
    }

    /// Starts a group whose openraft node IDs differ from the IDs in the certificates.
    ///
    /// # Panics
    ///
    /// See [`Groups09::start`].
    pub async fn start_with_ids(
        cluster: &SimCluster,
        group: u64,
        config: Config,
        ids: NodeIds<u64>,
    ) -> Self {
        let mut nodes = BTreeMap::new();
        for node in cluster.nodes() {
            let disk = (Log09::default(), Machine09::default());
            let config = config.clone();
            let started = Node09::start_with_ids(node, group, config, disk, ids.clone()).await;
            nodes.insert(node.id, started);
        }

        let members: BTreeMap<u64, EmptyNode> = nodes
            .values()
            .map(|node| (node.raft.metrics().borrow().id, EmptyNode {}))
            .collect();
        let groups = Self { nodes };
        if let Err(error) = groups.node(1).raft.initialize(members).await {
            panic!("cannot bootstrap group {group}: {error}");
        }
        groups.leader().await;
        groups
    }

    /// Returns the group on node `id`.
    ///
    /// # Panics
    ///
    /// If the group is not running on that node.
    pub fn node(&self, id: u64) -> &Node09 {
        match self.nodes.get(&id) {
            Some(node) => node,
            None => panic!("the group is not running on node {id}"),
        }
    }

    /// Waits until all nodes that run the group agree that one of them is the leader, and returns
    /// it.
    pub async fn leader(&self) -> &Node09 {
        let agreed = async {
            loop {
                let mut known = self.nodes.values().map(Node09::leader);
                let first = known.next().flatten();
                if let Some(node) = first.and_then(|id| self.nodes.get(&id))
                    && known.all(|leader| leader == first)
                {
                    return node;
                }
                sleep(10 * MS).await;
            }
        };
        within(agreed).await
    }

    /// Commits a command through the leader.
    pub async fn commit(&self, command: impl Into<Bytes>) {
        let write = self.leader().await.raft.client_write(command.into());
        if let Err(error) = within(write).await {
            panic!("{error}");
        }
    }

    /// Waits until every node has applied `count` commands, checks that they match, and returns
    /// them.
    pub async fn applied(&self, count: usize) -> Vec<Bytes> {
        for node in self.nodes.values() {
            within(node.machine.wait_for(count)).await;
        }
        let mut all = self.nodes.values().map(|node| node.machine.applied());
        let first = all.next().unwrap_or_default();
        for other in all {
            assert_eq!(other, first, "nodes have applied different commands");
        }
        first
    }
}
