//! Runs an operator's action on this node's member of a group and waits for the outcome.

use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::Fatal;
use openraft::metrics::RaftMetrics;
use openraft::storage::RaftStateMachine;
use openraft::{LogIdOptionExt as _, RaftTypeConfig, ServerState};
use tokio::time::{Instant, timeout_at};

use super::LocalRaft;
use super::action::{ActionOutcome, GroupAction};
use crate::forward::{GroupRefusal, MemberError};

/// Converts every fatal Raft error to a failure, including a graceful shutdown, because an
/// operator's action is never retried on another node.
impl<C: RaftTypeConfig> From<Fatal<C>> for MemberError {
    fn from(error: Fatal<C>) -> Self {
        Self::Failed(error.to_string())
    }
}

fn nothing(reason: impl Into<String>) -> Result<ActionOutcome, MemberError> {
    let reason = reason.into();
    Ok(ActionOutcome::Nothing { reason })
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> LocalRaft<C, SM> {
    pub(super) async fn act(
        &self,
        action: GroupAction,
        deadline: Instant,
    ) -> Result<ActionOutcome, MemberError> {
        match action {
            GroupAction::Snapshot => self.build_snapshot().await,
            GroupAction::Purge { upto } => self.purge(upto).await,
            GroupAction::Elect => self.elect().await,
            GroupAction::StepDown => self.step_down(deadline).await,
        }
    }

    /// Waits until the Raft metrics satisfy the predicate `seen`, and returns those metrics.
    /// Returns an error if the Raft stops first.
    pub(super) async fn until(
        &self,
        seen: impl Fn(&RaftMetrics<C>) -> bool + Send + Sync,
    ) -> Result<RaftMetrics<C>, MemberError> {
        let mut metrics = self.metrics();
        let now = metrics.wait_until(|now| seen(now) || now.running_state.is_err());
        let now = now.await;
        let now = now.map_err(|_| MemberError::Failed("the Raft has stopped".to_owned()))?;
        match &now.running_state {
            Err(error) if !seen(&now) => Err(error.clone().into()),
            _ => Ok(now),
        }
    }

    async fn build_snapshot(&self) -> Result<ActionOutcome, MemberError> {
        let Some(applied) = self.metrics().borrow_watched().last_applied.index() else {
            return nothing("nothing was applied yet");
        };
        loop {
            let before = self.metrics().borrow_watched().snapshot.index();
            if let Some(index) = before.filter(|&index| index >= applied) {
                return Ok(ActionOutcome::Snapshot { index });
            }
            self.trigger().snapshot().await?;
            // A snapshot that was already being built may end before the requested entry.
            self.until(|now| now.snapshot.index() > before).await?;
        }
    }

    async fn purge(&self, upto: u64) -> Result<ActionOutcome, MemberError> {
        let Some(snapshot) = self.metrics().borrow_watched().snapshot.index() else {
            return nothing("there is no snapshot, so no entries can be purged");
        };
        let upto = upto.min(snapshot);
        self.trigger().purge_log(upto).await?;
        let now = self.until(|now| now.purged.index() >= Some(upto)).await?;
        let upto = now.purged.index().unwrap_or(upto);
        Ok(ActionOutcome::Purged { upto })
    }

    async fn elect(&self) -> Result<ActionOutcome, MemberError> {
        if !self.restrictions.campaigns() {
            return nothing("it has rejoined the group and has not caught up with the log yet");
        }
        // Allow as much time as an election may take.
        let limit = Instant::now() + self.silence();
        self.trigger().elect(true).await?;
        let leads = self.until(|now| now.state == ServerState::Leader);
        if let Ok(leads) = timeout_at(limit, leads).await {
            let term = leads?.current_term.to_string();
            return Ok(ActionOutcome::Leads { term });
        }
        match self.named_leader() {
            None => nothing("it was not elected, and knows no leader"),
            Some(leader) => nothing(format!("it was not elected: node {leader} leads")),
        }
    }

    async fn step_down(&self, deadline: Instant) -> Result<ActionOutcome, MemberError> {
        let to = match self.once_fit(deadline, |view| view.successor()).await {
            Ok(to) => to,
            Err(MemberError::NotLeader(None)) => return nothing("it does not lead"),
            Err(MemberError::NotLeader(Some(leader))) => {
                return nothing(format!("it does not lead: node {leader} does"));
            }
            Err(refusal) => return nothing(format!("no other voter can become leader: {refusal}")),
        };
        match self.hand_over(to, deadline).await {
            Ok(_) => Ok(ActionOutcome::SteppedDown { leader: to }),
            // A different node than the intended one won, but this node has still stepped down.
            Err(GroupRefusal::NotTransferred {
                leader: Some(leader),
                ..
            }) if leader != self.origin.me() => Ok(ActionOutcome::SteppedDown { leader }),
            Err(refusal) => Err(refusal.into()),
        }
    }
}
