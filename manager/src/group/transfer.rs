//! Transfers leadership and waits for the outcome.

use std::time::Duration;

use openraft::RaftTypeConfig;
use openraft::async_runtime::WatchReceiver as _;
use openraft::storage::RaftStateMachine;
use tokio::time::{Instant, timeout_at};

use super::LocalRaft;
use super::plan::View;
use crate::forward::{GroupRefusal, MemberError, Transferred, reaches};

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> LocalRaft<C, SM> {
    /// Transfers leadership from this node to the voter `to`.
    pub(super) async fn transfer(
        &self,
        to: u64,
        deadline: Instant,
    ) -> Result<Transferred, MemberError> {
        let from = self.origin.me();
        if from == to {
            self.leading()?;
            let took = Duration::ZERO;
            return Ok(Transferred { from, to, took });
        }
        self.once_fit(deadline, |view| view.may_lead(to)).await?;
        Ok(self.hand_over(to, deadline).await?)
    }

    /// Calls `choose` repeatedly until it accepts a voter as the new leader, and returns its
    /// result.
    ///
    /// A newly elected leader has not heard from any follower yet. A voter that appears to lag is
    /// therefore given up to the maximum election timeout to catch up.
    pub(super) async fn once_fit<T>(
        &self,
        deadline: Instant,
        choose: impl Fn(&View) -> Result<T, GroupRefusal>,
    ) -> Result<T, MemberError> {
        let until = answer_by(deadline).min(Instant::now() + self.silence());
        let mut changes = self.metrics();
        loop {
            let refusal = match choose(&self.view(&self.leading()?)) {
                Ok(chosen) => return Ok(chosen),
                Err(refusal) => refusal,
            };
            let may_catch_up = match refusal {
                GroupRefusal::Lagging { node, .. } => reaches(&self.origin.handle, node),
                _ => false,
            };
            if !may_catch_up || !matches!(timeout_at(until, changes.changed()).await, Ok(Ok(()))) {
                return Err(refusal.into());
            }
        }
    }

    /// Starts a leadership transfer and waits until this node learns of another leader.
    pub(super) async fn hand_over(
        &self,
        to: u64,
        deadline: Instant,
    ) -> Result<Transferred, GroupRefusal> {
        let (from, started) = (self.origin.me(), Instant::now());
        let until = answer_by(deadline);
        let not = |leader| GroupRefusal::NotTransferred {
            to,
            leader,
            waited: started.elapsed(),
        };
        let Some(target) = self.id_of(to) else {
            return Err(GroupRefusal::NotVoter { node: to });
        };
        let vote = self.server_now.borrow_watched().vote.clone();
        if self.trigger().transfer_leader(target).await.is_err() {
            return Err(not(None));
        }
        self.record_transfer();
        let mut metrics = self.server_metrics();
        let outcome = async {
            loop {
                // If the target does not take over, this node may be elected again.
                let has_new_vote = self.server_now.borrow_watched().vote != vote;
                let leader = self.named_leader();
                let leader = leader.filter(|&leader| leader != from || has_new_vote);
                if leader.is_some() || metrics.changed().await.is_err() {
                    return leader;
                }
            }
        };
        match timeout_at(until, outcome).await {
            Ok(Some(leader)) if leader == to => Ok(Transferred {
                from,
                to,
                took: started.elapsed(),
            }),
            Ok(leader) => Err(not(leader)),
            Err(_) => Err(not(self.named_leader())),
        }
    }
}

/// Returns the time by which a leader must respond, which is seven eighths of the way from now to
/// `deadline`.
///
/// The margin lets the response reach the caller in time. Learning the reason for a failure helps
/// the caller more than a slightly longer wait would.
fn answer_by(deadline: Instant) -> Instant {
    let now = Instant::now();
    now + deadline.saturating_duration_since(now) / 8 * 7
}
