//! Keeps a node that lists only itself from having other nodes in its cluster.
//!
//! Such a node has no peer to ask whether a cluster exists, so it bootstraps one whenever it starts
//! without data, for example because its volume is not mounted. That is right only as long as it really
//! is the whole cluster. Only its configuration survives the loss of its disk, so that has to name
//! another member before the cluster grows.

use crate::cluster::{Cluster, MetaGroup};
use crate::data::error::ClusterError;

/// Checks that this node's configuration allows `node` to be in its cluster. Every other member has
/// passed [`check_members`], so only the node that accepts an addition has to check.
pub(in crate::cluster) fn check_member(cluster: &Cluster, node: u64) -> Result<(), ClusterError> {
    if cluster.spec.is_alone() && node != cluster.me() {
        return Err(ClusterError::ListsOnlyItself {
            node: cluster.me(),
            other: node,
        });
    }
    Ok(())
}

/// Checks the members of the meta group, which has just started. Its log is more recent than the
/// applied state, which may still list a node that was removed long ago.
pub(super) async fn check_members(
    cluster: &Cluster,
    group: &dyn MetaGroup,
) -> Result<(), ClusterError> {
    if !cluster.spec.is_alone() {
        return Ok(());
    }
    for node in group.logged_members().await {
        check_member(cluster, node)?;
    }
    Ok(())
}
