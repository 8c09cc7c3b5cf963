//! Keeps the replicas of the shards equal: release switches, comparisons and rebuilds.

use futures_util::future::BoxFuture;
use quicraft_manager::{Comparison, GroupName, GroupResult, GroupSelection};
use tokio::time::Instant;

use super::{Node, change_options};
use crate::Error;
use crate::shard::TIMEOUT;

/// # Switching releases
impl Node {
    /// Returns the [release](crate::NodeBuilder::release) that the cluster has switched to. Every
    /// member runs this release or a later one. The value is stored and never falls.
    ///
    /// A node that cannot decode a command stops the shard, so propose a new kind of command only
    /// once this value has reached the release that introduced it. Later proposals and reads on
    /// this node find the state [upgraded](crate::StateMachine::upgrade) to that release.
    pub fn active_release(&self) -> u64 {
        self.manager().active_release()
    }

    /// Returns the lowest [release](crate::NodeBuilder::release) that any member runs, or `None` until this
    /// node has heard from all members. This shows the progress of an upgrade. To decide whether a
    /// new command may be proposed, use [`Node::active_release`].
    pub fn lowest_release(&self) -> Option<u64> {
        self.manager().lowest_release()
    }

    /// Stops the cluster from switching to a new release, or to the formats of a new Quicraft
    /// version, until [`Node::activate_release`] is called. Call this on any node before an upgrade,
    /// to keep a rollback possible. Returns the release that stays active.
    ///
    /// # Errors
    ///
    /// Returns an error if the cluster has no majority for 10 s.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the hold may or may not be recorded. It is safe to call again.
    pub fn hold_release(&self) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(async move {
            let deadline = Instant::now() + TIMEOUT;
            Ok(self.manager().hold_release(deadline).await?)
        })
    }

    /// Switches the cluster to this node's release, and ends any [hold](Node::hold_release).
    /// If all nodes are up, also switches to the formats of the newest Quicraft version that they all
    /// run. Returns the active release. **The switch cannot be undone.**
    ///
    /// # Errors
    ///
    /// Returns an error that names the node if one is down, runs an older release, or has a shard that
    /// is still loading or that the new release cannot run. Also returns an error if the cluster has
    /// no majority for 10 s.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the cluster may or may not switch. It is safe to call again.
    pub fn activate_release(&self) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(async move {
            let deadline = Instant::now() + TIMEOUT;
            Ok(self.manager().activate_release(deadline).await?)
        })
    }
}

/// # Comparing and rebuilding replicas
impl Node {
    /// Compares the replicas of every shard now, and returns the results sorted by name. Nodes also
    /// compare shards in the background. A mismatch appears in [`Node::health`], the metrics and
    /// the log, and a replica that differs from the majority refuses requests until it is
    /// [rebuilt](Node::rebuild_replica). Without a majority, only the replicas that equal the leader's
    /// keep serving. The `meta` group is compared too, but has a result only if its replicas differ.
    ///
    /// A shard's commands wait while the digest of a state in memory is computed, which is faster
    /// than a snapshot.
    ///
    /// # Errors
    ///
    /// Each shard has its own result. The result is an error if the shard has no leader for 10 s,
    /// or if its comparison has not begun after ten minutes.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, comparisons that have begun may still take effect.
    pub fn compare_replicas(&self) -> BoxFuture<'_, Vec<GroupResult<Comparison>>> {
        Box::pin(async move {
            let deadline = change_options().deadline;
            self.manager()
                .compare_replicas(GroupSelection::All, deadline)
                .await
        })
    }

    /// Deletes the replica of `shard` on the node `id`, and copies the leader's state to that node.
    /// The replica may have [stopped](Node::failed_shards). The other replicas keep serving.
    ///
    /// # Errors
    ///
    /// Returns an error if that node is down, if the shard would have no majority without it, if
    /// the new replica fails, differs again or cannot be compared with its source, or if the change
    /// does not finish. See [changing the cluster](Node#changing-the-cluster).
    pub fn rebuild_replica<'a>(
        &'a self,
        shard: &'a GroupName,
        id: u64,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let options = change_options();
            Ok(self.manager().rebuild_replica(shard, id, &options).await?)
        })
    }

    /// Works like [`Node::rebuild_replica`], but copies the replica on the node `source`, even if
    /// that replica differs from the majority. If `id` is the shard's only voter, it may be its own
    /// source. Its outvoted replica is then accepted as it is, and serves again.
    ///
    /// # Errors
    ///
    /// See [`Node::rebuild_replica`]. `source` must be a working voter whose digest does not fail.
    pub fn rebuild_replica_from<'a>(
        &'a self,
        shard: &'a GroupName,
        id: u64,
        source: u64,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let options = change_options();
            Ok(self
                .manager()
                .rebuild_replica_from(shard, id, source, &options)
                .await?)
        })
    }
}
