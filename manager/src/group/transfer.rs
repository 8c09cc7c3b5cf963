//! Transfers leadership and waits for the outcome.

use std::time::Duration;

use openraft::RaftTypeConfig;
use openraft::async_runtime::WatchReceiver as _;
use openraft::storage::RaftStateMachine;
use tokio::time::{Instant, timeout_at};

use super::LocalRaft;
use super::leader::LeaderState;
use super::plan::View;
use crate::data::change::{GroupRefusal, Transferred};
use crate::requests::forward::{MemberError, reaches};

/// One attempt to transfer this node's leadership before a deadline.
pub(super) struct Transfer<'a, C: RaftTypeConfig, SM: RaftStateMachine<C>> {
    raft: &'a LocalRaft<C, SM>,
    deadline: Instant,
}

impl<'a, C: RaftTypeConfig, SM: RaftStateMachine<C>> Transfer<'a, C, SM> {
    pub(super) const fn new(raft: &'a LocalRaft<C, SM>, deadline: Instant) -> Self {
        Self { raft, deadline }
    }

    /// Transfers leadership from this node to the voter `to`, once that voter has caught up.
    pub(super) async fn run(self, to: u64) -> Result<Transferred, MemberError> {
        let from = self.raft.origin.me();
        if from == to {
            LeaderState::of(self.raft)?;
            return Ok(Transferred {
                from,
                to,
                took: Duration::ZERO,
            });
        }
        self.wait_for_target(|view| view.may_lead(to)).await?;
        Ok(self.execute(to).await?)
    }

    /// Calls `choose` repeatedly until it accepts a voter as the new leader, and returns its
    /// result.
    ///
    /// A newly elected leader has not heard from any follower yet. A voter that appears to lag is
    /// therefore given up to the maximum election timeout to catch up.
    pub(super) async fn wait_for_target<T>(
        &self,
        choose: impl Fn(&View) -> Result<T, GroupRefusal>,
    ) -> Result<T, MemberError> {
        let until = respond_by(self.deadline).min(Instant::now() + self.raft.silence());
        let mut changes = self.raft.metrics();
        loop {
            let mut view = LeaderState::of(self.raft)?.view();
            let outvoted = self
                .raft
                .participant
                .findings
                .outvoted_in(self.raft.origin.id);
            view.lag.retain(|node, _| !outvoted.contains(node));
            let refusal = match choose(&view) {
                Ok(chosen) => return Ok(chosen),
                Err(refusal) => refusal,
            };

            let may_catch_up = match refusal {
                GroupRefusal::Lagging { node, .. } => reaches(&self.raft.origin.handle, node),
                _ => false,
            };
            if !may_catch_up {
                return Err(refusal.into());
            }
            let Ok(Ok(())) = timeout_at(until, changes.changed()).await else {
                return Err(refusal.into());
            };
        }
    }

    /// Starts a leadership transfer and waits until this node learns of another leader.
    pub(super) async fn execute(&self, to: u64) -> Result<Transferred, GroupRefusal> {
        let from = self.raft.origin.me();
        let started = Instant::now();
        let until = respond_by(self.deadline);
        let not_transferred = |leader| GroupRefusal::NotTransferred {
            to,
            leader,
            waited: started.elapsed(),
        };
        let Ok(target) = self.raft.id_of(to) else {
            return Err(GroupRefusal::NotVoter { node: to });
        };

        let vote = self.raft.server_now.borrow_watched().vote.clone();
        if self.raft.trigger().transfer_leader(target).await.is_err() {
            return Err(not_transferred(None));
        }
        self.raft.timers.record_transfer();

        let mut changes = self.raft.server_metrics();
        let new_leader = async {
            loop {
                // If the target does not take over, this node may be elected again.
                let has_new_vote = self.raft.server_now.borrow_watched().vote != vote;
                if let Some(leader) = self.raft.named_leader()
                    && (leader != from || has_new_vote)
                {
                    return Some(leader);
                }
                if changes.changed().await.is_err() {
                    return None;
                }
            }
        };
        match timeout_at(until, new_leader).await {
            Ok(Some(leader)) if leader == to => Ok(Transferred {
                from,
                to,
                took: started.elapsed(),
            }),
            Ok(leader) => Err(not_transferred(leader)),
            Err(_) => Err(not_transferred(self.raft.named_leader())),
        }
    }
}

/// Returns the time by which a leader must respond, which is seven eighths of the way from now to
/// `deadline`.
///
/// The margin lets the response reach the caller in time. Learning the reason for a failure helps
/// the caller more than a slightly longer wait would.
fn respond_by(deadline: Instant) -> Instant {
    let now = Instant::now();
    now + deadline.saturating_duration_since(now) / 8 * 7
}
