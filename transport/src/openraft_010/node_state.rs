//! The state that the Raft networks of all groups on a node share.

use std::sync::Arc;

use super::append::OwnLogs;
use super::dispatcher::AppendLoad;
use super::heartbeat::Heartbeats;
use crate::link::LocalNode;
use crate::{GroupId, TransportHandle};

/// The shared state. Every [`TransportHandle`] holds it.
pub(crate) struct NodeState {
    /// Batches the heartbeats of all groups.
    pub(super) heartbeats: Arc<Heartbeats>,
    /// The logs of the groups that this transport serves.
    pub(super) own_logs: Arc<OwnLogs>,
    /// The rate at which all groups receive appends.
    pub(super) load: Arc<AppendLoad>,
}

impl NodeState {
    /// Creates the state of a new transport, and registers the service that receives heartbeats.
    pub(crate) fn start(local: &Arc<LocalNode>) -> Self {
        Self {
            heartbeats: Heartbeats::start(local),
            own_logs: Arc::default(),
            load: Arc::default(),
        }
    }

    /// Returns the state of a transport.
    #[expect(clippy::expect_used, reason = "every transport starts with this type")]
    pub(super) fn of(handle: &TransportHandle) -> &Self {
        handle
            .network
            .downcast_ref()
            .expect("the handle holds the network's state")
    }
}

/// Returns the index of the last entry that the leader of `group` has sent to `follower`, if it is
/// holding the later entries back because the majority does not need that follower.
pub fn held_back_after(handle: &TransportHandle, group: GroupId, follower: u64) -> Option<u64> {
    let logs = &NodeState::of(handle).own_logs;
    logs.held_back_after(group, follower)
}

/// Makes a node behave as if it led many busy groups whose followers rarely read. Simulations cannot
/// afford such a load, and read all the time.
pub fn assume_busy(handle: &TransportHandle) {
    NodeState::of(handle).own_logs.assume_busy();
}
