//! Shuts a restarted `Raft` down if it has lost its log.

use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver as _;
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::TermOf;
use openraft::vote::{RaftLeaderId as _, RaftVote as _};
use openraft::{LogIdOptionExt as _, Raft, RaftTypeConfig};
use tokio::sync::watch;

use crate::raft_common::lost_log::{self, is_blank};
use crate::raft_common::snapshot::Spawn;
use crate::{GroupId, TransportHandle};

/// A handle for waiting until a [`check`] has finished. The check is cancelled when the last clone of the
/// handle is dropped.
#[derive(Clone, Debug)]
pub(super) struct LogCheck(watch::Receiver<()>);

impl LogCheck {
    pub(super) fn spawn(check: Option<BoxFuture<'static, ()>>, spawn: &Spawn) -> Self {
        let (sender, receiver) = watch::channel(());
        if let Some(check) = check {
            spawn(Box::pin(async move {
                tokio::select! {
                    () = check => {}
                    () = sender.closed() => {}
                }
            }));
        }
        Self(receiver)
    }

    /// Waits until the check has finished. This node must not grant any vote before then.
    pub(super) async fn finished(&self) {
        // Nothing is ever sent on the channel. It closes when the task ends.
        drop(self.0.clone().changed().await);
    }
}

/// Begins to check the state with which `raft` has started, if it has had a log. The future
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
    if !handle.had_log(group) {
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
        if has_never_voted || is_blank(last_index) {
            lost_log::report(&handle, group);
            // A failure means that the Raft has already stopped.
            drop(raft.shutdown().await);
        }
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use openraft::raft::VoteRequest;
    use openraft::storage::RaftLogStorage as _;
    use openraft::type_config::alias::VoteOf;
    use tokio::time::sleep;

    use crate::openraft_010::testing::{
        Log, TestConfig, WiredFactory, context, leader_vote, raft_on, service,
    };
    use crate::openraft_010::wire::{VoteReply, VoteRequestBody, method};
    use crate::raft_common::snapshot::MemorySnapshots;
    use crate::raft_common::wire::encode;
    use crate::service::Service;

    const MS: Duration = Duration::from_millis(1);
    /// The `election_timeout_max` used in these tests.
    const LEASE: Duration = Duration::from_secs(1);

    type Vote = VoteOf<TestConfig>;

    /// Starts a voter as if after a restart. `stored` is the vote that the voter finds in its log
    /// store.
    async fn restarted(stored: Option<Vote>) -> impl Service {
        let mut log = Log::default();
        if let Some(vote) = stored {
            log.save_vote(&vote).await.unwrap();
        }
        let (raft, _) = raft_on(2, WiredFactory::alone(2), log).await;
        service(raft, MemorySnapshots::new(), Arc::new(|_| {}))
    }

    /// Returns whether `voter` grants a vote or pre-vote to node 3.
    async fn votes(voter: &impl Service, method: u16) -> bool {
        let request = VoteRequest::<TestConfig>::new(Vote::new(9, 3), None);
        let body = encode(&VoteRequestBody::from(request)).unwrap();
        let reply = voter.call(context(3, method), body).await.unwrap();
        VoteReply::<TestConfig>::decode(&reply)
            .unwrap()
            .vote_granted
    }

    /// Lease reads rely on openraft to renew the lease of a stored vote when it starts.
    #[tokio::test(start_paused = true)]
    async fn restarted_voter_honours_the_lease_it_granted() {
        for method in [method::PRE_VOTE, method::VOTE] {
            let voter = restarted(Some(leader_vote(3, 1))).await;
            assert!(!votes(&voter, method).await);
            sleep(LEASE - MS).await;
            assert!(!votes(&voter, method).await);
            sleep(2 * MS).await;
            assert!(votes(&voter, method).await);
        }
    }

    /// A node that has not granted a lease can vote immediately after it starts. The cases are a
    /// new node, and a node that only voted for a candidate.
    #[tokio::test(start_paused = true)]
    async fn voter_that_granted_no_lease_votes_immediately() {
        for stored in [None, Some(Vote::new(3, 1))] {
            let voter = restarted(stored).await;
            sleep(MS).await;
            assert!(votes(&voter, method::VOTE).await, "{stored:?}");
        }
    }
}
