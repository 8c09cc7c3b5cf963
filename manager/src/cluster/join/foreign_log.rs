//! Refuses a meta group whose ID belongs to one of the application's groups, before the manager has
//! proposed anything to it.
//!
//! Only the application's state machine can tell a meta command from any other command. The group
//! therefore has to apply its log first. That is needed only if neither the transport nor the state
//! machine knows of a cluster.

use std::io;

use openraft::RaftTypeConfig;
use openraft::entry::RaftEntry as _;
use openraft::storage::{LogState, RaftLogReader};

use crate::cluster::{Cluster, MetaGroup};
use crate::data::error::ClusterError;
use crate::data::meta::MetaState;

/// The number of log entries that are read together. The first few nearly always include a command.
const ENTRIES_PER_READ: u64 = 16;

/// Returns whether a log has held a command, and not only memberships and the blank entry with which
/// each leader begins. An interrupted bootstrap leaves only those.
pub(crate) async fn has_commands<C: RaftTypeConfig>(
    log: &LogState<C>,
    reader: &mut impl RaftLogReader<C>,
) -> io::Result<bool> {
    if log.last_purged_log_id.is_some() {
        return Ok(true);
    }
    let end = log.last_log_id.as_ref().map_or(0, |id| id.index() + 1);
    let mut previous_leader = None;
    let mut from = 0;
    while from < end {
        let to = end.min(from + ENTRIES_PER_READ);
        for entry in reader.try_get_log_entries(from..to).await? {
            let (leader, _) = entry.log_id_parts();
            if previous_leader.as_ref() == Some(leader) && entry.get_membership().is_none() {
                return Ok(true);
            }
            previous_leader = Some(leader.clone());
        }
        from = to;
    }
    Ok(false)
}

/// Waits until the meta group has applied a meta command. Fails if it reaches `last_index`, the end of a
/// log that has commands, without one.
pub(in crate::cluster) async fn check(
    cluster: &Cluster,
    group: &dyn MetaGroup,
    last_index: u64,
) -> Result<(), ClusterError> {
    let is_empty = |state: &MetaState| *state == MetaState::default();
    let mut changes = cluster.meta.changes();
    tokio::select! {
        biased;
        _ = changes.wait_for(|state| !is_empty(state)) => {}
        () = group.applied(last_index) => {}
    }
    if is_empty(&cluster.meta.state()) {
        return Err(refusal(group.id().get(), "holds an application's commands"));
    }
    Ok(())
}

/// Returns the error for a meta group with the ID `id`, whose log is described by `finding`.
pub(crate) fn refusal(id: u64, finding: &str) -> ClusterError {
    ClusterError::MetaGroup(format!(
        "the log of group ID {id} {finding}, and no cluster state; give the meta group an unused ID or \
         storage of its own, and pass the existing group to ClusterSpec::taking_over"
    ))
}
