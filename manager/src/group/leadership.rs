//! Tells the application whether this node leads a group and can commit.

use std::future::pending;
use std::time::Duration;

use futures_util::future::OptionFuture;
use openraft::async_runtime::WatchReceiver as _;
use openraft::storage::RaftStateMachine;
use openraft::vote::{RaftLeaderId as _, RaftVote as _};
use openraft::{RaftTypeConfig, ServerState};
use tokio::time::sleep;

use super::Group;

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> Group<C, SM> {
    /// Returns the term in which this node leads the group, or `None` if it does not lead, has
    /// lost contact with a majority, or is transferring its leadership.
    ///
    /// Another node may already have been elected, so safety must not depend on this.
    #[doc(hidden)]
    pub fn leading_term(&self) -> Option<C::Term> {
        let raft = &self.inner.raft;
        let server = raft.server_now.borrow_watched();
        let term = server.vote.leader_id().term();
        let is_leader = server.state == ServerState::Leader;
        drop(server);
        if !is_leader || raft.now.borrow_watched().running_state.is_err() {
            return None;
        }

        let can_commit = match raft.timers.adaptive() {
            Some(timers) => !timers.is_resigned(),
            None => {
                let status = raft.status_from(&raft.now.borrow_watched());
                status
                    .since_quorum
                    .is_some_and(|since| since <= raft.silence())
            }
        };
        can_commit.then_some(term)
    }

    /// Waits until [`Group::leading_term`] differs from `seen`, and returns the new value. A group
    /// that has stopped never leads again.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    #[doc(hidden)]
    pub async fn leadership_change(&self, seen: Option<C::Term>) -> Option<C::Term> {
        let raft = &self.inner.raft;
        let mut changes = raft.role_changes.clone();
        loop {
            let resigned = raft
                .timers
                .adaptive()
                .map(|timers| timers.resignation.notified());
            let is_leader = raft.server_now.borrow_watched().state == ServerState::Leader;
            let term = self.leading_term();
            if term != seen {
                return term;
            }

            // With fixed timing, nothing signals that the majority has fallen silent.
            let interval = Duration::from_millis(raft.config().heartbeat_interval);
            let has_fixed_timing = resigned.is_none();
            let poll = if is_leader && has_fixed_timing {
                Some(Box::pin(sleep(interval)))
            } else {
                None
            };
            tokio::select! {
                changed = changes.changed() => match (changed, seen) {
                    (Ok(()), _) => {}
                    (Err(_), Some(_)) => return None,
                    (Err(_), None) => pending().await,
                },
                Some(()) = OptionFuture::from(resigned) => {}
                Some(()) = OptionFuture::from(poll) => {}
            }
        }
    }
}
