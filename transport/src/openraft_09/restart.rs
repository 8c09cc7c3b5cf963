//! Keeps a restarted `Raft` from continuing where its stored state makes that unsafe.
//!
//! A `Raft` that has lost its log is shut down. A former leader has to step down: openraft 0.9 lets it
//! resume its term with an outdated commit index, so its reads could miss acknowledged writes. Its
//! appends are withheld, which keeps it from confirming a read, until it has stepped down.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use openraft09::raft::VoteRequest;
use openraft09::{CommittedLeaderId, LogId, NodeId, Raft, RaftTypeConfig, Vote};
use tokio::time::sleep;

use crate::lock::lock;
use crate::raft_common::lost_log::{self, is_blank};
use crate::{GroupId, TransportHandle};

/// Begins to check the state with which `raft` has started. The future completes once `raft` may vote,
/// or has been shut down.
pub(super) fn check<C: RaftTypeConfig>(
    handle: &TransportHandle,
    group: GroupId,
    raft: &Raft<C>,
) -> Shared<BoxFuture<'static, ()>> {
    let check = check_stored_state(handle.clone(), group, raft.clone());
    let checked = lost_log::begin_now(check.boxed()).shared();
    handle.spawn(checked.clone().boxed());

    // openraft 0.9 flushes entries before it applies them.
    let mut metrics = raft.data_metrics();
    let has_entries = async move {
        let applied = metrics.wait_for(|metrics| {
            !is_blank(metrics.last_applied.as_ref().map(|log_id| log_id.index))
        });
        applied.await.is_ok()
    };
    lost_log::record_when(handle, group, has_entries.boxed());
    checked
}

/// Returns whether `vote` is that of a leader of `group` that has resumed its term after a restart.
pub(super) fn is_resumed<I: NodeId>(
    handle: &TransportHandle,
    group: GroupId,
    vote: &Vote<I>,
) -> bool {
    lock(&handle.local.resumed_terms).get(&group) == Some(&vote.leader_id.term)
}

async fn check_stored_state<C: RaftTypeConfig>(
    handle: TransportHandle,
    group: GroupId,
    raft: Raft<C>,
) {
    let had_log = handle.had_log(group);
    let me = raft.metrics().borrow().id.clone();
    let local = Arc::clone(&handle.local);
    // This runs on openraft's task, so the term is withheld before the first read begins.
    let stored = raft.with_raft_state(move |state| {
        let vote = state.vote_ref().clone();
        let is_leader = vote.committed && vote.leader_id.voted_for().as_ref() == Some(&me);
        // A leader without other voters commits its whole log when it starts.
        let mut voters = state.membership_state.effective().voter_ids();
        let successor = voters.find(|voter| is_leader && *voter != me);
        let mut resumed = lock(&local.resumed_terms);
        if successor.is_some() {
            resumed.insert(group, vote.leader_id.term);
        } else {
            resumed.remove(&group);
        }
        (vote, successor)
    });
    let Ok((vote, successor)) = stored.await else {
        return;
    };

    let last_index = raft.metrics().borrow().last_log_index;
    // A durable state machine hides the loss of the entries, but not that of the vote.
    if had_log && (vote.leader_id.term == 0 || is_blank(last_index)) {
        lost_log::report(&handle, group);
        // A failure means that the Raft has already stopped.
        drop(raft.shutdown().await);
    } else if let Some(successor) = successor {
        handle.spawn(step_down(raft, vote, successor).boxed());
    }
}

/// Makes the leader with the vote `resumed` a follower, unless another node is elected first.
///
/// openraft 0.9 has no call for that, so the leader promises the next term to another `voter`. It does
/// so once its lease has expired. Nobody counts that vote, and a promise never harms safety.
async fn step_down<C: RaftTypeConfig>(raft: Raft<C>, resumed: Vote<C::NodeId>, voter: C::NodeId) {
    let term = resumed.leader_id.term.saturating_add(1);
    let later_log = LogId::new(CommittedLeaderId::new(term, voter.clone()), 0);
    let request = VoteRequest::new(Vote::new(term, voter), Some(later_log));
    let pause = Duration::from_millis(raft.config().heartbeat_interval);
    let is_leading = || raft.metrics().borrow().vote == resumed;
    while is_leading() && raft.vote(request.clone()).await.is_ok() {
        sleep(pause).await;
    }
}
