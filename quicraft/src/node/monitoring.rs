//! Reports the state of a node and of its cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quicraft_manager::health::Health;
use quicraft_manager::{ClusterStatus, GroupName};
use tokio::time::Instant;

use super::{Node, Topology};
use crate::Error;

/// How long [`Node::status`] waits for the other nodes.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// # Health and status
impl Node {
    /// Returns whether this node can serve requests, and if not, why. Use it for readiness and
    /// liveness probes.
    pub fn health(&self) -> Health {
        self.manager().health()
    }

    /// Waits until this node or one of its shards has stopped, and returns the reason.
    ///
    /// Do not exit the process when this returns, but wait for [`Node::stopped`] instead. A command
    /// that makes a state machine panic stops its shard on every node that applies it, while the
    /// other shards keep running. Once a majority of the shard's replicas has stopped, the others
    /// may never apply the command.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn failed(&self) -> Error {
        self.host().failed().await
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
}
