//! Changes the number of replicas, and controls rebalancing.

use futures_util::future::BoxFuture;
use quicraft_manager::replication::Rebalancing;
use tokio::time::Instant;

use super::Node;
use crate::Error;
use crate::shard::TIMEOUT;

/// # Replication factors and rebalancing
impl Node {
    /// Sets the [replication factor](crate::NodeBuilder::replicas) of the shards named `name`. The
    /// call returns once the factor is recorded, and replicas then move in the background.
    ///
    /// Before you first set a factor, make sure that every node reads these shards with
    /// [queries](crate::Shard::query). `Shard::read` fails on a node that has no replica.
    ///
    /// # Errors
    ///
    /// Returns an error if `replicas` is 0, if this node does not declare the shards, or if the
    /// cluster has no majority for 10 s.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the factor may or may not be set. It is safe to call again.
    pub fn set_replicas<'a>(
        &'a self,
        name: &'a str,
        replicas: usize,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            // This fails unless the node declares the shards.
            self.host().families.get(name)?;
            let deadline = Instant::now() + TIMEOUT;
            Ok(self
                .manager()
                .set_replication(name, replicas, deadline)
                .await?)
        })
    }

    /// Pauses or resumes the automatic moves of replicas and leaders in the whole cluster. Moves
    /// that have begun still finish, and [`Node::remove_node`] still moves the node's replicas.
    ///
    /// # Errors
    ///
    /// Returns an error if the cluster has no majority for 10 s.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the setting may or may not change. It is safe to call again.
    pub fn pause_rebalancing(&self, is_paused: bool) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let deadline = Instant::now() + TIMEOUT;
            Ok(self
                .manager()
                .pause_rebalancing(is_paused, deadline)
                .await?)
        })
    }

    /// Returns the replica moves that are in progress or planned, as this node sees them.
    ///
    /// # Errors
    ///
    /// Returns an error if this node has been shut down.
    pub fn rebalancing(&self) -> Result<Rebalancing, Error> {
        Ok(self.manager().rebalancing()?)
    }
}
