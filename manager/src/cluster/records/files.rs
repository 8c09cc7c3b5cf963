//! The files that the cluster keeps in the transport's incarnation directory.

use quicraft_transport::internal::task::spawn_blocking_on;
use quicraft_transport::{IncarnationError, TransportHandle};
use tokio::task::JoinError;

/// The groups that this node stores, and the groups that it has left.
pub(super) const GROUPS: &str = "groups";

/// The groups in which this node has caught up after a restore. The list is cleared once the node
/// has caught up in all its groups.
pub(super) const RESTORE: &str = "restore";

/// The addresses that this node last reported to the cluster, one per line.
pub(in crate::cluster) const ADDRESSES: &str = "addresses";

/// The stored addresses that this node must not dial. Each line has a node ID and an address.
pub(in crate::cluster) const FORMER_ADDRESSES: &str = "former-addresses";

/// The zone that this node last reported to the cluster.
pub(in crate::cluster) const ZONE: &str = "zone";

/// The application release that the cluster has switched to.
pub(in crate::cluster) const RELEASE: &str = "release";

/// The families that this node has declared and the replicas that have failed, each with its release.
pub(in crate::cluster) const RELEASE_HISTORY: &str = "release-history";

/// The protocol version that the cluster has switched to.
pub(in crate::cluster) const PROTOCOL: &str = "protocol";

/// The cluster's ID, followed by the IDs of the nodes that it has removed, one per line.
pub(in crate::cluster) const REMOVED: &str = "removed";

/// A failure to read or write one of these files on a stopped node.
#[derive(Debug)]
pub(crate) enum FileError {
    Incarnation(IncarnationError),
    Damaged { file: &'static str },
}

impl From<IncarnationError> for FileError {
    fn from(error: IncarnationError) -> Self {
        Self::Incarnation(error)
    }
}

/// A failure to write one of these files on a running node.
#[derive(Debug, thiserror::Error)]
pub(in crate::cluster) enum KeepError {
    #[error(transparent)]
    Write(#[from] IncarnationError),
    /// The blocking task has panicked, or the runtime is shutting down.
    #[error(transparent)]
    Task(#[from] JoinError),
}

/// Stores `text` in the incarnation directory without blocking the runtime.
pub(in crate::cluster) async fn keep(
    handle: &TransportHandle,
    file: &'static str,
    text: String,
) -> Result<(), KeepError> {
    let transport = handle.clone();
    let written = spawn_blocking_on(handle.runtime(), move || transport.keep(file, &text)).await?;
    Ok(written?)
}
