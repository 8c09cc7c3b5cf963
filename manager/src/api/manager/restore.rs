//! The method that lets a restored node continue without a majority of the other voters.

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::RaftManager;
use crate::cluster::force_restore;
use crate::data::restore::{FinishRestoreError, RestoreReport};

impl RaftManager {
    /// Lets this node help to elect leaders although it was restored from an older copy of its data,
    /// and has not caught up. Call this only if a group has no majority without the node.
    ///
    /// In each group without a leader, the node supports the most recent log of the connected voters.
    /// **Writes that only the other voters hold are lost**, so start every node that can be started
    /// first. The decision lasts until the node has caught up, even if it restarts.
    ///
    /// Returns once every group has decided how it proceeds, or at `deadline`. The call can be
    /// repeated to see the current outcomes. It also gives up on a node that the previous call has
    /// reported as [unavailable](crate::recovery::RestoreOutcome::AwaitsSource).
    ///
    /// # Errors
    ///
    /// Returns a [`FinishRestoreError`] if the node was not restored, or if a peer still refuses it.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the restore may or may not have been finished.
    pub async fn finish_restore(
        &self,
        deadline: Instant,
    ) -> Result<RestoreReport, FinishRestoreError> {
        self.finish_restore_boxed(deadline).await
    }

    fn finish_restore_boxed(
        &self,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<RestoreReport, FinishRestoreError>> {
        Box::pin(async move { force_restore(&self.runtime()?.cluster, deadline).await })
    }
}
