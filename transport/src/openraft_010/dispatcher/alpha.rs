//! Workarounds for two bugs in openraft 0.10.0-alpha.37 that are fixed in 0.10.2. The workarounds
//! do nothing on 0.10.2.
//!
//! A third bug lets a delayed vote request from an earlier leadership transfer override the current
//! leader's lease. Its workaround is in `wire/vote.rs`, because requests from peers on older
//! protocol versions need it too.

use std::future::pending;

use openraft::async_runtime::{Instant as _, WatchReceiver as _};
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::{InstantOf, LogIdOf, VoteOf};
use openraft::{LogIdOptionExt as _, Raft, RaftTypeConfig};
use tokio::time::sleep;

use crate::openraft_010::compat::is_alpha;
use crate::raft_limits::HEARTBEAT_FLUSH_WAIT;

/// Triggers a new snapshot if the log has been purged beyond the end of the latest snapshot.
///
/// A crash can leave the state machine ahead of the log. On the next start, openraft
/// 0.10.0-alpha.37 purges the log up to the last applied entry but keeps the older snapshot. Some
/// entries are then in neither the log nor the snapshot, so a node that needs them could never
/// catch up.
pub(super) async fn cover_purged_log<C, SM>(raft: &Raft<C, SM>)
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C>,
{
    if !is_alpha::<C>() {
        return;
    }
    // The metrics describe the stored state once the Raft has handled a first request.
    let has_stopped = raft.with_raft_state(|_| ()).await.is_err();
    if has_stopped {
        return;
    }

    let has_gap = {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.snapshot < metrics.purged
    };
    if has_gap {
        // This only fails if the Raft has stopped.
        drop(raft.trigger().snapshot().await);
    }
}

/// Detects that `raft` has accepted a heartbeat, so that the caller can acknowledge the heartbeat
/// even though openraft's own response is delayed.
///
/// The future waits for [`HEARTBEAT_FLUSH_WAIT`], and then completes if the heartbeat from the
/// leader in `vote` was accepted. Otherwise it never completes.
///
/// openraft 0.10.0-alpha.37 delays its response until all earlier entries are flushed, so a stalled
/// disk on a follower would cost the leader its lease. The response only promises that the follower
/// has stored the leader's vote and has renewed the lease. Both facts can be checked without
/// waiting for the log.
pub(super) async fn heartbeat_accepted<C, SM>(
    raft: &Raft<C, SM>,
    vote: VoteOf<C>,
    prev: Option<LogIdOf<C>>,
) where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C>,
{
    if is_alpha::<C>() {
        let received = InstantOf::<C>::now();
        sleep(HEARTBEAT_FLUSH_WAIT).await;
        // Boxed, so that this rare path does not enlarge the future of every heartbeat.
        if Box::pin(has_accepted(raft, vote, prev, received)).await {
            return;
        }
    }
    pending().await
}

async fn has_accepted<C, SM>(
    raft: &Raft<C, SM>,
    vote: VoteOf<C>,
    prev: Option<LogIdOf<C>>,
    received: InstantOf<C>,
) -> bool
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C>,
{
    let lease = raft
        .with_raft_state(|state| (state.vote_ref().clone(), state.vote_last_modified()))
        .await;
    let Ok((followed, renewed)) = lease else {
        return false;
    };

    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let has_renewed_lease = followed == vote && renewed >= Some(received);
    if !has_renewed_lease {
        return false;
    }
    // The metrics contain the vote that has been flushed. A log that ends before `prev` has lost
    // entries, and the leader must learn that from openraft's own response.
    metrics.vote == vote && metrics.last_log_index >= prev.index()
}
