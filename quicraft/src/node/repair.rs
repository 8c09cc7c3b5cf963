//! Repairs the shards that have lost their majority.

use std::path::Path;

use futures_util::future::BoxFuture;
use quicraft_manager::recovery::RepairReport;

use super::{Node, change_options};
use crate::Error;

/// # Repairing shards that have lost their majority
impl Node {
    /// Reports which shards a [repair](Node::repair) would continue without their majority, and which
    /// writes they may lose. This changes nothing.
    ///
    /// # Errors
    ///
    /// Returns an error if one of the `lost` nodes still responds, if a shard may depend on another
    /// node that is down, or if `backup` is not an intact backup of this cluster. Also returns an
    /// error if the cluster itself has no majority, which needs a
    /// [recovery](crate::NodeBuilder::recover).
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub fn plan_repair<'a>(
        &'a self,
        lost: &'a [u64],
        backup: Option<&'a Path>,
    ) -> BoxFuture<'a, Result<RepairReport, Error>> {
        Box::pin(async move {
            let lost = lost.iter().copied().collect();
            let deadline = change_options().deadline;
            Ok(self.manager().plan_repair(&lost, backup, deadline).await?)
        })
    }

    /// Permanently removes the `lost` nodes, and continues every shard that has no majority without
    /// them. All other shards keep serving. **This can lose acknowledged writes**, so show
    /// [`Node::plan_repair`] to an operator first.
    ///
    /// A shard continues from its most recent surviving replica, or from the file `backup` if that is
    /// more recent. An outvoted replica is used only if there is no other copy, and a shard without
    /// any copy starts empty. Its fencing tokens keep rising, and
    /// [`Context::restored_at`](crate::Context::restored_at) changes.
    ///
    /// A repair cannot be cancelled. While it is in progress, another call on any node joins it, and
    /// the first call's backup stays in use.
    ///
    /// # Errors
    ///
    /// See [`Node::plan_repair`], and [changing the cluster](Node#changing-the-cluster).
    pub fn repair<'a>(
        &'a self,
        lost: &'a [u64],
        backup: Option<&'a Path>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let lost = lost.iter().copied().collect();
            let options = change_options();
            Ok(self.manager().repair(lost, backup, &options).await?)
        })
    }
}
