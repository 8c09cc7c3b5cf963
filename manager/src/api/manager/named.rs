//! The methods through which the `quicraft` crate creates and deletes named shards.

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::RaftManager;
use crate::cluster::named::{self, Creation, Seed};
use crate::{ClusterError, GroupName};

/// These methods are for the `quicraft` crate and the operator's tools, and are not a stable API.
#[doc(hidden)]
impl RaftManager {
    /// Creates the shard `name` in `set` unless it exists, and waits until it can commit. With a
    /// `seed`, this node stores the shard's first state, and the other members copy it.
    pub fn create_named<'a>(
        &'a self,
        set: &'a str,
        name: &'a str,
        seed: Option<Seed>,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Creation, ClusterError>> {
        Box::pin(async move {
            let set = GroupName::single(set)?;
            named::create(&self.runtime()?.cluster, set, name, seed, deadline).await
        })
    }

    /// Deletes the named shard `group`, unless the locally applied state lacks it.
    pub fn delete_named<'a>(
        &'a self,
        group: &'a GroupName,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(), ClusterError>> {
        Box::pin(async move {
            let runtime = self.runtime()?;
            named::delete(&runtime.cluster, &runtime.replicas, group, deadline).await
        })
    }
}
