//! Restores the leader lease that a voter granted before it restarted.
//!
//! After a follower hears from its leader, it votes for no other node for `election_timeout_max`.
//! The leader relies on this promise to serve `LeaseRead`, but openraft keeps the lease only in
//! memory.
//!
//! On startup, a node therefore passes an empty heartbeat to its own `Raft`, as if it came from the
//! leader in the stored vote. openraft then neither votes for other nodes nor campaigns for one
//! lease period. Leadership transfers still succeed, and the node still follows a newer leader.

use futures_util::future::BoxFuture;
use openraft::raft::AppendEntriesRequest;
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::VoteOf;
use openraft::vote::{RaftLeaderId as _, RaftVote as _};
use openraft::{Raft, RaftTypeConfig};
use tokio::sync::watch;

use crate::raft_common::snapshot::Spawn;

/// A handle for waiting until this node has restored its leader's lease after a restart. Clones
/// share the same state.
///
/// The lease is a follower's promise not to vote for another node for some time after it has heard
/// from its leader. openraft keeps the lease only in memory, so a restart loses it.
#[derive(Clone, Debug)]
pub(super) struct GrantedLease(watch::Receiver<()>);

impl GrantedLease {
    /// Spawns a task that restores the lease that this node granted to its leader before a restart.
    /// The task does so as soon as `raft` is running, and `check` has finished. No vote is granted
    /// before then.
    ///
    /// Returns a handle for waiting on the task. The task is cancelled when the last clone of the
    /// handle is dropped.
    pub(super) fn renew<C, SM>(
        raft: &Raft<C, SM>,
        check: Option<BoxFuture<'static, ()>>,
        spawn: &Spawn,
    ) -> Self
    where
        C: RaftTypeConfig,
        SM: RaftStateMachine<C>,
    {
        let (sender, receiver) = watch::channel(());
        let raft = raft.clone();
        spawn(Box::pin(async move {
            // The snapshot check shares this task because it also has to wait until `raft` runs.
            let startup = async {
                if let Some(check) = check {
                    check.await;
                }
                renew(&raft).await;
                super::alpha::cover_purged_log(&raft).await;
            };
            tokio::select! {
                () = startup => {}
                () = sender.closed() => {}
            }
        }));
        Self(receiver)
    }

    /// Waits until the leader lease from before the restart has been restored. This node must not
    /// grant any vote before then.
    pub(super) async fn renewed(&self) {
        // Nothing is ever sent on the channel. It closes when the task ends.
        drop(self.0.clone().changed().await);
    }
}

async fn renew<C, SM>(raft: &Raft<C, SM>)
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C>,
{
    // A stopped Raft grants no votes, so there is nothing to renew.
    let Ok(vote) = raft.with_raft_state(|state| state.vote_ref().clone()).await else {
        return;
    };
    // Only an elected leader has a lease. This node's own lease ended with its previous process.
    if !vote.is_committed() || vote.leader_id().node_id() == raft.node_id() {
        return;
    }
    // This is rejected if a newer leader has appeared meanwhile, but that leader has its own lease.
    drop(raft.append_entries(empty_heartbeat(vote)).await);
}

/// Returns a heartbeat that renews the lease of the leader in `vote`, and has no other effect.
pub(super) const fn empty_heartbeat<C: RaftTypeConfig>(vote: VoteOf<C>) -> AppendEntriesRequest<C> {
    AppendEntriesRequest {
        vote,
        prev_log_id: None,
        leader_commit: None,
        entries: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use openraft::raft::VoteRequest;
    use openraft::storage::RaftLogStorage as _;
    use openraft::type_config::alias::VoteOf;
    use tokio::time::sleep;

    use crate::openraft_010::compat::is_alpha;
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
    /// new node, a node that only voted for a candidate, and a former leader.
    #[tokio::test(start_paused = true)]
    async fn voter_that_granted_no_lease_votes_immediately() {
        // openraft 0.10.2 renews the lease of every committed vote itself, even of the node's own.
        let former_leader = is_alpha::<TestConfig>().then(|| Some(leader_vote(3, 2)));
        for stored in [None, Some(Vote::new(3, 1))]
            .into_iter()
            .chain(former_leader)
        {
            let voter = restarted(stored).await;
            sleep(MS).await;
            assert!(votes(&voter, method::VOTE).await, "{stored:?}");
        }
    }
}
