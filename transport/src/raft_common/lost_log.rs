//! Keeps a `Raft` that has lost its log from voting. Both openraft versions share these parts.
//!
//! The node has forgotten its votes and the entries that it acknowledged, so it could help to elect a
//! leader that lacks an acknowledged write. Its `Raft` is therefore shut down when it is served.

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};
use tokio::task::unconstrained;

use crate::lock::lock;
use crate::{GroupId, IncarnationError, TransportHandle};

/// Methods for the record of the groups whose logs this node stores.
impl TransportHandle {
    /// Declares that this node's log of `group` was deleted on purpose, so that the group may start
    /// with an empty log again. It is otherwise stopped, because the log seems to be lost.
    ///
    /// Call this only once the node has been removed from the group's membership, or the whole group
    /// has been deleted. The manager does not need this call for the groups of its cluster.
    ///
    /// # Errors
    ///
    /// Returns [`IncarnationError::Io`] if the record cannot be written, or `ShutDown` if the transport
    /// has been shut down.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the change may or may not be stored. It is safe to call again.
    pub async fn forget_log(&self, group: GroupId) -> Result<(), IncarnationError> {
        #[cfg(feature = "openraft-09-network")]
        lock(&self.local.resumed_terms).remove(&group);
        let has_log = false;
        self.record_log(group, has_log).await
    }

    /// Returns whether an empty log of `group` must have been lost, because this node has stored
    /// entries of that group. This method is for Quicraft's other crates.
    #[doc(hidden)]
    pub fn had_log(&self, group: GroupId) -> bool {
        !self.config().admit_lost_disks && self.local.known_logs.contains(group)
    }

    async fn record_log(&self, group: GroupId, has_log: bool) -> Result<(), IncarnationError> {
        let local = &self.local;
        let files = lock(&local.incarnation).files()?;
        match files {
            Some(files) => {
                local
                    .known_logs
                    .set(group, has_log, files, &local.runtime)
                    .await
            }
            None => Ok(()),
        }
    }
}

/// Records that this node has a log of `group`, once `has_entries` returns `true`.
pub(crate) fn record_when(
    handle: &TransportHandle,
    group: GroupId,
    has_entries: BoxFuture<'static, bool>,
) {
    let is_persisted = handle.epoch() != 0;
    if !is_persisted || handle.local.known_logs.contains(group) {
        return;
    }
    let owned = handle.clone();
    handle.spawn(Box::pin(async move {
        let has_log = has_entries.await;
        // A failed write is repeated with the next group's, or at the next start.
        if has_log && let Err(error) = owned.record_log(group, has_log).await {
            tracing::warn!(
                target: "quicraft::link",
                node = owned.node_id().get(), %group, %error, "cannot record the group's log"
            );
        }
    }));
}

/// Returns whether a log that ends at `last_index` has no entry of a leader. The first entry does not
/// count, because `Raft::initialize` appends it to an empty log.
pub(crate) fn is_blank(last_index: Option<u64>) -> bool {
    last_index.is_none_or(|index| index == 0)
}

/// Logs that `group` is shut down because its log is lost.
pub(crate) fn report(handle: &TransportHandle, group: GroupId) {
    tracing::error!(
        target: "quicraft::link",
        node = handle.node_id().get(), %group,
        "stopping the group, because this node has lost its log; mount the log's disk, or remove \
         this node from the group and call TransportHandle::forget_log"
    );
}

/// Polls `check` once, so that its request to a `Raft` is queued before those that the application
/// makes next.
pub(crate) fn begin_now(check: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
    let mut check = unconstrained(check).boxed();
    match check.as_mut().now_or_never() {
        Some(()) => ready(()).boxed(),
        None => check,
    }
}
