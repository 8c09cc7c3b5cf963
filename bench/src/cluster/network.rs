//! The interface of a network under test, and an in-process cluster that runs on it.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use openraft::{BasicNode, Config, Raft, RaftNetworkFactory};
use quicraft_tests::raft::{Machine, MemLog, RaftNode, TypeConfig};

use crate::{Failure, LIMIT};

/// The snapshot data type. These benchmarks never send a snapshot.
pub(crate) type Data = std::io::Cursor<Vec<u8>>;

/// The Raft instance of one group on one node.
pub(crate) type GroupRaft = Raft<TypeConfig, Machine>;

/// The node IDs of a cluster.
pub(crate) const NODES: [u64; 3] = [1, 2, 3];

/// A network that carries the messages of all groups between the nodes in this process.
pub(crate) trait Network: Sized + Send {
    /// Creates the network clients of one group on one node.
    type Factory: RaftNetworkFactory<
            TypeConfig,
            Network: openraft::network::NetSnapshot<TypeConfig, SnapshotData = Data>,
        >;

    /// Returns the network factory for `group` on `node`.
    fn factory(&mut self, node: u64, group: u64) -> Result<Self::Factory, Failure>;

    /// Makes the Raft of `group` on `node` reachable from the other nodes.
    fn serve(&mut self, node: u64, group: u64, raft: GroupRaft) -> Result<(), Failure>;

    /// Stops the network. All Raft instances have already been shut down.
    fn stop(self) -> impl Future<Output = Result<(), Failure>>;
}

/// Returns a config with a heartbeat interval typical for many groups, and election timeouts long
/// enough for an overloaded machine.
pub(crate) fn raft_config() -> Config {
    Config {
        heartbeat_interval: 500,
        election_timeout_min: 2_500,
        election_timeout_max: 5_000,
        ..quicraft_tests::raft::config()
    }
}

/// A cluster of three-voter groups. The leaders are spread across the nodes.
pub(crate) struct Cluster<N> {
    network: N,
    nodes: Vec<RaftNode>,
    /// The leader of each group.
    pub(crate) leaders: Vec<GroupRaft>,
}

impl<N: Network> Cluster<N> {
    /// Starts the cluster and waits until each group has a leader that accepts writes.
    pub(crate) async fn start(mut network: N, groups: u64) -> Result<Self, Failure> {
        let mut nodes = Vec::new();
        for group in 1..=groups {
            for node in NODES {
                let factory = network.factory(node, group)?;
                let (log, machine) = (MemLog::new(), Machine::new());
                let raft = RaftNode::build(node, raft_config(), factory, log, machine).await?;
                network.serve(node, group, raft.raft.clone())?;
                raft.raft.run();
                nodes.push(raft);
            }
        }
        let leaders = nodes.chunks(NODES.len()).enumerate();
        let leaders = leaders.map(|(group, members)| members[group % members.len()].raft.clone());
        let leaders: Vec<_> = leaders.collect();
        try_join_all(leaders.iter().map(lead)).await?;
        Ok(Self {
            network,
            nodes,
            leaders,
        })
    }

    pub(crate) async fn stop(self) -> Result<(), Failure> {
        let ends = self.nodes.iter().map(|node| node.raft.shutdown());
        tokio::time::timeout(LIMIT, try_join_all(ends)).await??;
        tokio::time::timeout(LIMIT, self.network.stop()).await?
    }
}

/// Bootstraps a group on this node and waits until the node leads it.
pub(crate) async fn lead(raft: &GroupRaft) -> Result<(), Failure> {
    let members: BTreeMap<u64, BasicNode> =
        NODES.iter().map(|&id| (id, BasicNode::default())).collect();
    raft.initialize(members).await?;
    let wait = raft.wait(Some(LIMIT));
    let led = wait.metrics(
        |now| now.current_leader == Some(now.id) && now.last_quorum_acked.is_some(),
        "a lease",
    );
    led.await?;
    Ok(())
}
