//! The methods that list and cancel [operations](crate::operations).

use tokio::time::Instant;

use super::RaftManager;
use crate::cluster::operations;
use crate::data::error::ClusterError;
use crate::data::operations::OperationStatus;

impl RaftManager {
    /// Returns the [operations](crate::operations) that are in progress or have ended recently,
    /// ordered by ID. This does not contact another node.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::NotStarted`] if the cluster was not started on this node.
    pub fn list_operations(&self) -> Result<Vec<OperationStatus>, ClusterError> {
        Ok(operations::list(&self.runtime()?.cluster))
    }

    /// Cancels an [operation](crate::operations). The call returns once that is recorded, and the
    /// cluster then undoes the operation in the background. A call that waits for the operation
    /// fails with [`ClusterError::Aborted`].
    ///
    /// | Operation | Can be cancelled | Effect |
    /// | --- | --- | --- |
    /// | Add | Until the node has joined | The node is removed, so its ID cannot be used again. |
    /// | Remove | Until the node has lost all of its votes | The node keeps its roles. |
    /// | Replace | Until the old node has lost all of its votes, or until the new node has joined, if that is later | The old node keeps its roles. The new node is removed, unless it has joined. |
    /// | Rebuild | Always | The node gets its role back. A replica that is already deleted is copied from whichever node leads. |
    /// | Drain | Always | The node may lead again. |
    /// | Repair | Never | The call is refused. |
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::UnknownOperation`] if the operation is not in progress and was not
    /// cancelled, and [`ClusterError::Refused`] if it has gone too far.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the operation may or may not be cancelled. It is safe to call again.
    pub async fn cancel_operation(&self, id: u64, deadline: Instant) -> Result<(), ClusterError> {
        operations::cancel(&self.runtime()?.cluster, id, deadline).await
    }
}
