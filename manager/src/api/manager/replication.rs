//! The methods that set replication factors and control rebalancing.

use tokio::time::Instant;

use super::RaftManager;
use crate::cluster::settings::factors;
use crate::data::error::ClusterError;
use crate::data::health::CopyProgress;
use crate::data::replication::{Rebalancing, ReplicationCommand};

impl RaftManager {
    /// Returns the progress of the snapshots that this node and its peers have been saving, sending,
    /// receiving or loading for at least a second, each with the ID of its node. The values can be
    /// about two seconds old.
    pub fn copies(&self) -> Vec<(u64, CopyProgress)> {
        self.local().peers.table().copies().collect()
    }

    /// Sets the number of voters in each group of `family`, including groups that are created
    /// later. The manager chooses the voters of these groups from then on, and the setting cannot
    /// be removed. If the cluster has fewer nodes than `replicas`, every node has a replica.
    ///
    /// The call returns once the factor is recorded, and replicas then move in the background. See
    /// the [`replication`](crate::replication) module.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::Refused`] if `replicas` is 0, or if `family` is invalid or names the
    /// `meta` group. Use [`ClusterError::is_retryable`] to decide whether to retry after any other
    /// error.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the factor may or may not be set. It is safe to call again.
    pub async fn set_replication(
        &self,
        family: &str,
        replicas: usize,
        deadline: Instant,
    ) -> Result<(), ClusterError> {
        let command = ReplicationCommand::Factor {
            family: family.to_owned(),
            replicas,
        };
        factors::record(&self.runtime()?.cluster, command, deadline).await
    }

    /// Pauses or resumes rebalancing in the whole cluster. The setting survives restarts.
    ///
    /// During a pause, no replica is moved or rebuilt, and leaders are not evened out. Moves that
    /// have begun still end, and [`remove_node`](Self::remove_node) still moves the node's
    /// replicas.
    ///
    /// # Errors
    ///
    /// See [`RaftManager::set_replication`].
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the setting may or may not change. It is safe to call again.
    pub async fn pause_rebalancing(
        &self,
        is_paused: bool,
        deadline: Instant,
    ) -> Result<(), ClusterError> {
        let command = ReplicationCommand::Pause(is_paused);
        factors::record(&self.runtime()?.cluster, command, deadline).await
    }

    /// Returns the progress of rebalancing, without contacting another node. The call plans all
    /// remaining moves, which takes milliseconds with thousands of groups.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::NotStarted`] if the cluster was not started on this node.
    pub fn rebalancing(&self) -> Result<Rebalancing, ClusterError> {
        Ok(self.runtime()?.planner.progress())
    }
}
