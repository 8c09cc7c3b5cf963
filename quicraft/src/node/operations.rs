//! Drains nodes, and lists and cancels the cluster's operations.

use std::time::Duration;

use futures_util::future::BoxFuture;
use quicraft_manager::operations::OperationStatus;
use tokio::time::Instant;

use super::Node;
use crate::shard::TIMEOUT;
use crate::{Error, ErrorKind};

/// The longest time for which a drain keeps trying to move leaders.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// # Maintenance and changes in progress
impl Node {
    /// Moves all leaders off the node `id`, and keeps them off until that node has restarted or the
    /// drain is [cancelled](Node::cancel_operation). Call this before maintenance, to learn whether
    /// the node can be stopped. [`RaftManager::drain_node`](crate::manager::RaftManager::drain_node)
    /// can force a drain.
    ///
    /// # Errors
    ///
    /// Returns an error, and changes nothing, if there is no such node or if stopping it would cost
    /// a shard its majority. Also returns an error if a leader has not moved after 30 s.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the node may or may not be drained. It is safe to call again.
    pub fn drain(&self, id: u64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let deadline = Instant::now() + DRAIN_TIMEOUT;
            let is_forced = false;
            let transfers = self.manager().drain_node(id, is_forced, deadline).await?;
            for transfer in transfers {
                if let Err(error) = transfer.result {
                    return Err(Error::new(ErrorKind::Unavailable, error));
                }
            }
            Ok(())
        })
    }

    /// Returns the [changes to the cluster](Node#changing-the-cluster) that are in progress or have
    /// ended recently, oldest first.
    ///
    /// # Errors
    ///
    /// Returns an error if this node has been shut down.
    pub fn operations(&self) -> Result<Vec<OperationStatus>, Error> {
        Ok(self.manager().list_operations()?)
    }

    /// Cancels one of the [operations](Node::operations), which the cluster then undoes. See
    /// [`RaftManager::cancel_operation`](crate::manager::RaftManager::cancel_operation) for the
    /// effect on each kind of operation.
    ///
    /// # Errors
    ///
    /// Returns an error if the operation is not in progress, if it is too far along to be undone,
    /// or if the cluster has no majority for 10 s.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the operation may or may not be cancelled. It is safe to call again.
    pub fn cancel_operation(&self, id: u64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let deadline = Instant::now() + TIMEOUT;
            Ok(self.manager().cancel_operation(id, deadline).await?)
        })
    }
}
