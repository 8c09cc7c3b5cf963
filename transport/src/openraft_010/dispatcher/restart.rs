//! Shuts a restarted `Raft` down if it cannot safely continue from its stored state.

use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver as _;
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::TermOf;
use openraft::vote::{RaftLeaderId as _, RaftVote as _};
use openraft::{LogIdOptionExt as _, Raft, RaftTypeConfig};

use crate::openraft_010::compat::is_alpha;
use crate::raft_common::lost_log::{self, is_blank};
use crate::{GroupId, TransportHandle};

/// Begins to check the state with which `raft` has started, unless every state is safe. The future
/// completes once `raft` may vote, or has been shut down.
pub(super) fn check<C, SM>(
    handle: &TransportHandle,
    group: GroupId,
    raft: &Raft<C, SM>,
) -> Option<BoxFuture<'static, ()>>
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C>,
{
    let had_log = handle.had_log(group);
    // The alpha then lets a leader continue in its term, and reuse the log IDs of entries that it had
    // replicated but not flushed.
    let resumes_term = is_alpha::<C>() && raft.config().enable_leader_restore != Some(false);
    if !had_log && !resumes_term {
        return None;
    }

    let handle = handle.clone();
    let raft = raft.clone();
    Some(lost_log::begin_now(Box::pin(async move {
        let Ok(vote) = raft.with_raft_state(|state| state.vote_ref().clone()).await else {
            return;
        };
        let last_index = raft.metrics().borrow_watched().last_log_index;
        // A durable state machine hides the loss of the entries, but not that of the vote.
        let has_never_voted = vote.leader_id().term() == TermOf::<C>::default();
        if had_log && (has_never_voted || is_blank(last_index)) {
            lost_log::report(&handle, group);
        } else if resumes_term
            && vote.is_committed()
            && vote.leader_id().node_id() == raft.node_id()
        {
            tracing::error!(
                target: "quicraft::link",
                node = handle.node_id().get(), %group,
                "stopping the group, because it leads without an election; set \
                 `enable_leader_restore: Some(false)` in openraft's Config, or use openraft 0.10.2"
            );
        } else {
            return;
        }
        // A failure means that the Raft has already stopped.
        drop(raft.shutdown().await);
    })))
}

/// Records that this node has a log of `group`, once `raft` has flushed an entry of a leader.
pub(super) fn record_log<C, SM>(handle: &TransportHandle, group: GroupId, raft: &Raft<C, SM>)
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C>,
{
    let mut log = raft.watch_log_progress();
    let has_entries = async move {
        let flushed = log.wait_until(|flushed| {
            let last_index = flushed.as_ref().and_then(|point| point.last_log_id.index());
            !is_blank(last_index)
        });
        flushed.await.is_ok()
    };
    lost_log::record_when(handle, group, Box::pin(has_entries));
}
