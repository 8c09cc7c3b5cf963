//! Converts the errors that the local Raft returns from openraft's types to this crate's types.

use std::time::Duration;

use openraft::errors::{
    ChangeMembershipError, ClientWriteError, Fatal, ForwardReason, ForwardToLeader,
    LinearizableReadError, RaftError,
};
use openraft::raft::linearizable_read::{LinearizerOption, ReadLogId};
use openraft::storage::RaftStateMachine;
use openraft::{Config, RaftTypeConfig, ReadPolicy};

use super::LocalRaft;
use crate::forward::MemberError;

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> LocalRaft<C, SM> {
    /// Converts an openraft write error to a `MemberError`, which distinguishes a rejected write
    /// from a write whose outcome is unknown.
    pub(super) fn not_written(&self, error: RaftError<C, ClientWriteError<C>>) -> MemberError {
        let error = match error {
            RaftError::APIError(error) => error,
            RaftError::Fatal(error) => return ended(&error, MemberError::Unknown),
        };
        match error {
            ClientWriteError::ForwardToLeader(to) => self.elsewhere(&to),
            ClientWriteError::LogEntryDiscarded(to) => MemberError::Unknown(format!(
                "the entry was discarded when the node lost leadership; {to}"
            )),
            // A concurrent change won the race. The next attempt plans the remaining steps again.
            ClientWriteError::PreconditionFailed(error) => MemberError::NotNow(error.to_string()),
            ClientWriteError::ChangeMembershipError(
                error @ (ChangeMembershipError::InProgress(_)
                | ChangeMembershipError::UncommittedLeaderLog(_)),
            ) => MemberError::NotNow(error.to_string()),
            ClientWriteError::ChangeMembershipError(error) => {
                MemberError::Failed(error.to_string())
            }
        }
    }

    /// Returns the log entry that a state machine must have applied before it serves a linearizable
    /// read. Fails unless the local Raft is the leader.
    pub(super) async fn read_point(&self, policy: ReadPolicy) -> Result<ReadLogId<C>, MemberError> {
        let policy = match policy {
            ReadPolicy::LeaseRead if !self.is_lease_granted() => ReadPolicy::ReadIndex,
            policy => policy,
        };
        let option = linearizer_option(self.config(), policy, self.silence());
        match self.get_read_linearizer(option).await {
            Ok(linearizer) => Ok(linearizer.read_log_id().clone()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to))) => {
                Err(self.elsewhere(&to))
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(error))) => {
                Err(MemberError::NotNow(error.to_string()))
            }
            Err(RaftError::Fatal(error)) => Err(ended(&error, MemberError::NotNow)),
        }
    }

    /// Converts openraft's `ForwardToLeader` rejection, after which the request has had no effect.
    /// The result says whether to try another node or to retry on this node later.
    fn elsewhere(&self, to: &ForwardToLeader<C>) -> MemberError {
        if to.reason == ForwardReason::LeadershipTransfer {
            self.record_transfer();
        }
        match to.reason {
            ForwardReason::NotLeader | ForwardReason::LeadershipTransfer => {
                MemberError::NotLeader(to.leader_id.as_ref().map(|node| self.ids.number(node)))
            }
            // This node is still the leader, so looking for another one would only waste time.
            ForwardReason::LeaseExpired => MemberError::NotNow("its lease has run out".to_owned()),
        }
    }
}

/// Returns the openraft options for a linearizable read with the given `policy`. A read-index read
/// waits up to `wait` for a quorum.
///
/// openraft may timestamp the latest quorum acknowledgement up to one heartbeat interval too late
/// (see [`quicraft_transport::openraft_010`]), so the leader lease is shortened by that interval.
fn linearizer_option(config: &Config, policy: ReadPolicy, wait: Duration) -> LinearizerOption {
    match policy {
        ReadPolicy::ReadIndex => LinearizerOption::from(policy).with_wait_timeout(wait),
        ReadPolicy::LeaseRead => {
            let lease = config.election_timeout_max;
            let age_max = lease.saturating_sub(config.heartbeat_interval);
            LinearizerOption::new(Some(Duration::from_millis(age_max)), false)
                .with_wait_timeout(Duration::ZERO)
        }
    }
}

/// Converts the error of a local Raft that stopped before it responded.
///
/// A graceful stop is not a failure of the group, because the other members keep running. In that
/// case, the result is built by calling the `graceful` function with the error message.
pub(super) fn ended<C: RaftTypeConfig>(
    error: &Fatal<C>,
    graceful: fn(String) -> MemberError,
) -> MemberError {
    match error {
        Fatal::Stopped => graceful(error.to_string()),
        Fatal::StorageError(_) | Fatal::Panicked => MemberError::Failed(error.to_string()),
    }
}
