//! Shuts down all of a node's groups in the order that disrupts other nodes least.
//!
//! The node refuses requests from the application first, and requests from peers last. Peers are
//! therefore still served while leadership is being transferred.

use std::collections::BTreeMap;

use tokio::time::Instant;

use crate::many::each_group;
use crate::{GroupResult, LeaderMove, OperationError, RaftManager};

/// The result of shutting down one group.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct GroupStopped {
    /// The result of the leadership transfer. An error means that this node stayed the leader until
    /// it stopped, so the other nodes have to hold an election.
    pub leadership: Result<LeaderMove, OperationError>,
    /// The number of the application's proposals and reads that were still in flight when the group
    /// stopped. Those requests fail with an error.
    pub requests_cut: usize,
}

impl RaftManager {
    /// Shuts down all groups gracefully, and returns their results sorted by name. Call this before
    /// shutting down the transport, which notifies the peers and closes the links.
    ///
    /// The shutdown has three stages:
    ///
    /// 1. No new group can start, and existing groups refuse the application's proposals and reads.
    ///    Requests from peers are still served.
    /// 2. Leadership is transferred to other nodes ([`RaftManager::drain`]), and in-flight requests
    ///    may finish. This stage takes at most
    ///    [`RaftManagerConfig::drain_timeout`](crate::RaftManagerConfig::drain_timeout).
    /// 3. Each group is made unreachable for peers and its Raft is shut down. Each group may take
    ///    up to
    ///    [`RaftManagerConfig::shutdown_timeout`](crate::RaftManagerConfig::shutdown_timeout), and
    ///    up to [`RaftManagerConfig::parallelism`](crate::RaftManagerConfig::parallelism) groups
    ///    stop concurrently.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, call again to continue the shutdown.
    pub async fn shutdown(&self) -> Vec<GroupResult<GroupStopped>> {
        let groups = self.begin_stopping();
        for group in &groups {
            group.refuse_requests();
        }
        let me = self.transport().node_id().get();
        let deadline = Instant::now() + self.config().drain_timeout;
        let drained = self.drain(me, deadline).await.into_iter();
        let drained = drained.map(|drained| (drained.group, drained.result));
        let drained: BTreeMap<_, _> = drained.collect();
        self.end_cluster().await;
        let named = groups
            .into_iter()
            .map(|group| (group.name().clone(), group));
        let results = each_group(named.collect(), self.config().parallelism, |group| {
            let leadership = drained.get(group.name()).cloned();
            async move {
                let requests_cut = group.settle(deadline).await;
                group.shutdown().await?;
                Ok(GroupStopped {
                    leadership: leadership.unwrap_or(Ok(LeaderMove::Kept { leader: None })),
                    requests_cut,
                })
            }
        })
        .await;
        self.forget(results.iter().map(|result| &result.group));
        results
    }
}
