//! Actions that an operator can run on one member of a group, and their outcomes.

use openraft::async_runtime::WatchReceiver as _;
use openraft::storage::RaftStateMachine;
use openraft::{LogIdOptionExt as _, RaftTypeConfig, ServerState};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

use super::LocalRaft;
use super::transfer::Transfer;
use crate::data::change::GroupRefusal;
use crate::requests::forward::MemberError;

/// An action that runs on the node that receives it, rather than on the group's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum GroupAction {
    /// Builds a snapshot of everything that the node has applied.
    Snapshot,
    /// Purges the log up to `upto`, or up to the latest snapshot if that is older.
    Purge {
        /// The index of the last entry to purge.
        upto: u64,
    },
    /// Starts an election. A pre-vote runs first, so a healthy leader is not displaced. To move
    /// leadership, use a leadership transfer instead.
    Elect,
    /// Transfers this node's leadership to the voter that is best suited to lead. Among equally
    /// suitable voters, the one with the least replication lag is chosen.
    StepDown,
}

/// The result of a [`GroupAction`], reported after the action has finished.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ActionOutcome {
    /// A snapshot is available.
    Snapshot {
        /// The index of the last entry in the snapshot.
        index: u64,
    },
    /// The log was purged.
    Purged {
        /// The index of the last purged entry.
        upto: u64,
    },
    /// This node is the leader.
    Leads {
        /// The term, as formatted by openraft.
        term: String,
    },
    /// This node stepped down, and another node is the leader.
    SteppedDown {
        /// The new leader's node ID.
        leader: u64,
    },
    /// The action had no effect.
    Nothing {
        /// The reason why the action had no effect.
        reason: String,
    },
}

/// Runs `action` on this node and waits for its outcome.
pub(super) async fn run<C: RaftTypeConfig, SM: RaftStateMachine<C>>(
    raft: &LocalRaft<C, SM>,
    action: GroupAction,
    deadline: Instant,
) -> Result<ActionOutcome, MemberError> {
    match action {
        GroupAction::Snapshot => raft.unless_snapshot_fails(build_snapshot(raft)).await,
        GroupAction::Purge { upto } => purge(raft, upto).await,
        GroupAction::Elect => elect(raft).await,
        GroupAction::StepDown => step_down(raft, deadline).await,
    }
}

async fn build_snapshot<C: RaftTypeConfig, SM: RaftStateMachine<C>>(
    raft: &LocalRaft<C, SM>,
) -> Result<ActionOutcome, MemberError> {
    let Some(applied) = raft.metrics().borrow_watched().last_applied.index() else {
        return nothing("nothing was applied yet");
    };
    loop {
        let before = raft.metrics().borrow_watched().snapshot.index();
        if let Some(index) = before
            && index >= applied
        {
            return Ok(ActionOutcome::Snapshot { index });
        }
        raft.trigger().snapshot().await?;
        // Wait for the next snapshot and check again, because a snapshot that was already being
        // built may not include the entry `applied`.
        raft.wait_until(|metrics| metrics.snapshot.index() > before)
            .await?;
    }
}

async fn purge<C: RaftTypeConfig, SM: RaftStateMachine<C>>(
    raft: &LocalRaft<C, SM>,
    upto: u64,
) -> Result<ActionOutcome, MemberError> {
    let Some(snapshot) = raft.metrics().borrow_watched().snapshot.index() else {
        return nothing("there is no snapshot, so no entries can be purged");
    };
    let upto = upto.min(snapshot);
    raft.trigger().purge_log(upto).await?;
    let metrics = raft
        .wait_until(|metrics| metrics.purged.index() >= Some(upto))
        .await?;
    Ok(ActionOutcome::Purged {
        upto: metrics.purged.index().unwrap_or(upto),
    })
}

async fn elect<C: RaftTypeConfig, SM: RaftStateMachine<C>>(
    raft: &LocalRaft<C, SM>,
) -> Result<ActionOutcome, MemberError> {
    if !raft.restrictions.campaigns() {
        return nothing("it has rejoined the group and has not caught up with the log yet");
    }

    // Allow as much time as an election may take.
    let deadline = Instant::now() + raft.silence();
    let pre_vote = true;
    raft.trigger().elect(pre_vote).await?;
    let elected = raft.wait_until(|metrics| metrics.state == ServerState::Leader);
    if let Ok(metrics) = timeout_at(deadline, elected).await {
        let term = metrics?.current_term.to_string();
        return Ok(ActionOutcome::Leads { term });
    }

    match raft.named_leader() {
        None => nothing("it was not elected, and knows no leader"),
        Some(leader) => nothing(format!("it was not elected: node {leader} leads")),
    }
}

async fn step_down<C: RaftTypeConfig, SM: RaftStateMachine<C>>(
    raft: &LocalRaft<C, SM>,
    deadline: Instant,
) -> Result<ActionOutcome, MemberError> {
    let transfer = Transfer::new(raft, deadline);
    let to = match transfer.wait_for_target(|view| view.successor()).await {
        Ok(to) => to,
        Err(MemberError::NotLeader(None)) => return nothing("it does not lead"),
        Err(MemberError::NotLeader(Some(leader))) => {
            return nothing(format!("it does not lead: node {leader} does"));
        }
        Err(refusal) => return nothing(format!("no other voter can become leader: {refusal}")),
    };

    match transfer.execute(to).await {
        Ok(_) => Ok(ActionOutcome::SteppedDown { leader: to }),
        // A different node than the intended one won, but this node has still stepped down.
        Err(GroupRefusal::NotTransferred {
            leader: Some(leader),
            ..
        }) if leader != raft.origin.me() => Ok(ActionOutcome::SteppedDown { leader }),
        Err(refusal) => Err(refusal.into()),
    }
}

fn nothing(reason: impl Into<String>) -> Result<ActionOutcome, MemberError> {
    Ok(ActionOutcome::Nothing {
        reason: reason.into(),
    })
}
