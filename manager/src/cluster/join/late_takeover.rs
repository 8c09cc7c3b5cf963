//! Refuses a takeover that was configured only after the cluster had formed.
//!
//! Only the bootstrap command takes a group over. A later setting would be ignored, and the
//! application might then use an empty group of the same name in place of its data.

use crate::cluster::Cluster;
use crate::data::error::ClusterError;

/// Waits until the cluster is bootstrapped, and checks that it has taken over the configured groups.
pub(in crate::cluster) async fn check(cluster: &Cluster) -> Result<(), ClusterError> {
    let mut changes = cluster.meta.changes();
    if let Ok(state) = changes.wait_for(|state| state.uid != 0).await {
        cluster.spec.validate_taken_over(&state)?;
    }
    Ok(())
}
