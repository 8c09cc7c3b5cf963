//! Tracks whether anything on a follower waits for commits. If not, the leader may send the commit
//! index with its next entries instead of in a request of its own.

use std::mem;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quicraft_transport::internal::lock;
use quicraft_transport::internal::raft_limits::APPEND_COMMIT_DELAY_MAX;

/// Counts the callers that need a group's commits without delay.
#[derive(Debug)]
pub(super) struct CommitWaiters(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    waiters: usize,
    /// Whether a response has allowed the leader to delay commit updates since the last waiter was
    /// added.
    has_allowed_delay: bool,
}

impl CommitWaiters {
    /// Creates the counter. The manager itself always waits for the commits of the meta group.
    pub(super) fn new(is_meta: bool) -> Self {
        Self(Arc::new(Mutex::new(State {
            waiters: if is_meta { 1 } else { 0 },
            has_allowed_delay: false,
        })))
    }

    /// Returns how long the leader may delay commit updates. The next response tells the leader
    /// this value.
    pub(super) fn allow_delay(&self) -> Duration {
        let mut state = lock(&self.0);
        if state.waiters > 0 {
            return Duration::ZERO;
        }
        state.has_allowed_delay = true;
        APPEND_COMMIT_DELAY_MAX
    }

    /// Adds a waiter. Also returns whether the leader may be holding a commit back already.
    pub(super) fn add(&self) -> (PromptCommits, bool) {
        let mut state = lock(&self.0);
        state.waiters += 1;
        let waiter = PromptCommits(Arc::clone(&self.0));
        (waiter, mem::take(&mut state.has_allowed_delay))
    }
}

/// A guard from [`Group::prompt_commits`](crate::Group::prompt_commits). Until it is dropped, the
/// replica learns of every commit immediately.
#[derive(Debug)]
#[must_use = "commits may be delayed again once the guard is dropped"]
pub struct PromptCommits(Arc<Mutex<State>>);

impl Drop for PromptCommits {
    fn drop(&mut self) {
        lock(&self.0).waiters -= 1;
    }
}
