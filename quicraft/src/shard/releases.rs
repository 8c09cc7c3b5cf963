//! Carries the cluster's release switch into the log of each shard.
//!
//! The leader of a shard commits a marker soon after the switch. A proposal or a read does not wait
//! for that: a command names the active release itself, and a read commits the marker first.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use quicraft_manager::{
    Group, GroupOperations as _, Proposed, RaftManager, RequestError, RequestOptions,
};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::TIMEOUT;
use super::entry::{Command, Types};
use super::slot::ShardMachine;

/// How often a replica that lacks the marker checks whether it has become the leader.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// A cache of the cluster's active release, which every request needs.
#[derive(Debug, Default)]
pub(super) struct ActiveRelease {
    /// Whether this node's own release is active. It then stays active for as long as the node
    /// runs.
    is_own: AtomicBool,
}

impl ActiveRelease {
    pub(super) fn get(&self, manager: &RaftManager) -> u64 {
        let own = manager.transport().release();
        if self.is_own.load(Ordering::Relaxed) {
            return own;
        }
        let active = manager.active_release().min(own);
        if active == own {
            self.is_own.store(true, Ordering::Relaxed);
        }
        active
    }
}

/// Commits an entry without a command. It makes the shard switch to `release` unless it has already
/// done so, fires the timers that are due, and responds with a fencing token.
pub(super) async fn commit_marker(
    group: &Group<Types, ShardMachine>,
    release: u64,
    deadline: Instant,
) -> Result<Proposed<Types>, RequestError> {
    let options = RequestOptions::until(deadline).idempotent();
    group.propose(Command::marker(release), options).await
}

/// Commits a marker for each release in `active` that is newer than the `applied` one, if the node
/// `me` leads the shard. Returns when the manager has been dropped.
pub(super) async fn commit_markers(
    group: &Group<Types, ShardMachine>,
    me: u64,
    applied: &AtomicU64,
    mut active: watch::Receiver<u64>,
) {
    let is_newer = |&release: &u64| release > applied.load(Ordering::Acquire);
    while let Ok(release) = active.wait_for(is_newer).await.map(|it| *it) {
        if group.status().leader == Some(me) {
            // Boxed, because an idle shard would otherwise hold this large future.
            drop(Box::pin(commit_marker(group, release, Instant::now() + TIMEOUT)).await);
        }
        sleep(RETRY_PAUSE).await;
    }
}
