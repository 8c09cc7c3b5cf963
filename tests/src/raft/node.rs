//! One node of one Raft group, on a network that the test provides.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{ClientWriteError, RaftError};
use openraft::network::NetSnapshot;
use openraft::raft::ClientWriteResponse;
use openraft::storage::RaftStateMachine;
use openraft::{Config, Raft, RaftNetworkFactory};

use super::log::MemLog;
use super::machine::Machine;
use super::types::{Command, TypeConfig};

/// Returns the example applications' settings: heartbeat 200 ms, election timeout 1,000 to 2,000
/// ms, pre-vote enabled. Snapshots are only built when a test triggers one.
///
/// # Panics
///
/// Never, because the values are valid.
pub fn config() -> Config {
    Config {
        cluster_name: "quicraft-tests".to_owned(),
        heartbeat_interval: 200,
        election_timeout_min: 1_000,
        election_timeout_max: 2_000,
        enable_pre_vote: Some(true),
        install_snapshot_timeout: 5_000,
        snapshot_policy: openraft::SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 0,
        ..Config::default()
    }
    .validate()
    .expect("the values are valid together")
}

/// The state of one group on one node that survives a crash. Clones share the same disk.
#[derive(Debug, Clone, Default)]
pub struct Disk {
    /// The log and the vote.
    pub log: MemLog,
    /// The state machine.
    pub machine: Machine,
}

impl Disk {
    /// Returns an independent copy, which later writes to the original do not affect.
    pub fn copy(&self) -> Self {
        Self {
            log: self.log.copy(),
            machine: self.machine.copy(),
        }
    }
}

/// One node of one group: the Raft, its log and its state machine. Clones share the same node.
///
/// Dropping it does not stop the Raft. Call [`RaftNode::stop`] for that.
#[derive(Clone)]
pub struct RaftNode {
    /// The node ID.
    pub id: u64,
    /// The running Raft.
    pub raft: Raft<TypeConfig, Machine>,
    /// The node's log, for injecting faults and for restarting the node.
    pub log: MemLog,
    /// The node's state machine, for inspecting the applied commands.
    pub machine: Machine,
}

impl std::fmt::Debug for RaftNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftNode")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

impl RaftNode {
    /// Builds a node from a new or existing log and state machine. The node does not campaign until
    /// [`Raft::run`] is called, so the network can make it reachable first.
    ///
    /// # Errors
    ///
    /// If openraft cannot start from this log and state machine.
    pub async fn build<N>(
        id: u64,
        config: Config,
        network: N,
        log: MemLog,
        machine: Machine,
    ) -> Result<Self, Box<dyn Error + Send + Sync>>
    where
        N: RaftNetworkFactory<TypeConfig>,
        N::Network: NetSnapshot<
                TypeConfig,
                SnapshotData = <Machine as RaftStateMachine<TypeConfig>>::SnapshotData,
            >,
    {
        let raft = Raft::build(id, Arc::new(config), network, log.clone(), machine.clone()).await?;
        Ok(Self {
            id,
            raft,
            log,
            machine,
        })
    }

    /// Proposes a command on this node, which must be the leader, and waits until it is applied.
    ///
    /// # Errors
    ///
    /// If the node is not the leader or the Raft has stopped. See [`Raft::client_write`].
    pub async fn write(
        &self,
        bytes: impl Into<bytes::Bytes>,
    ) -> Result<ClientWriteResponse<TypeConfig>, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>
    {
        self.raft.client_write(Command::new(bytes)).await
    }

    /// Waits until this node knows a leader, and returns the leader's ID.
    ///
    /// # Panics
    ///
    /// If no leader is known within `limit`.
    pub async fn leader(&self, limit: Duration) -> u64 {
        let metrics = self
            .raft
            .wait(Some(limit))
            .metrics(|metrics| metrics.current_leader.is_some(), "a leader")
            .await;
        match metrics.map(|metrics| metrics.current_leader) {
            Ok(Some(leader)) => leader,
            other => panic!(
                "node {} knows no leader within {limit:?}: {other:?}",
                self.id
            ),
        }
    }

    /// Waits until this node is the leader and can accept writes. Until a majority has acknowledged
    /// a leader, openraft rejects writes with `LeaseExpired`.
    ///
    /// # Panics
    ///
    /// If that takes longer than `limit`.
    pub async fn lease(&self, limit: Duration) {
        let leads = self
            .raft
            .wait(Some(limit))
            .metrics(
                |metrics| {
                    metrics.current_leader == Some(self.id) && metrics.last_quorum_acked.is_some()
                },
                "the lease of the leader",
            )
            .await;
        if let Err(error) = leads {
            panic!("node {} does not lead within {limit:?}: {error}", self.id);
        }
    }

    /// Waits until this node has applied the group's initial membership and the first leader's
    /// entry. On openraft 0.10.2, a follower can know its leader before it has either.
    ///
    /// # Panics
    ///
    /// If that takes longer than `limit`.
    pub async fn bootstrapped(&self, limit: Duration) {
        let wait = self.raft.wait(Some(limit));
        if let Err(error) = wait.applied_index_at_least(Some(1), "the bootstrap").await {
            panic!("node {} has not been bootstrapped: {error}", self.id);
        }
    }

    /// Stops the Raft and waits for its tasks.
    ///
    /// # Panics
    ///
    /// If one of the Raft's tasks panicked, so that the test fails.
    pub async fn stop(&self) {
        if let Err(error) = self.raft.shutdown().await {
            panic!("node {} did not shut down cleanly: {error}", self.id);
        }
    }
}
