//! Confirms this node's leadership for linearizable reads.

use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::linearizable_read::{LinearizerOption, ReadLogId};
use openraft::storage::RaftStateMachine;
use openraft::{Config, RaftTypeConfig, ReadPolicy};

use super::leases::Leases;
use super::{LocalRaft, errors};
use crate::requests::forward::MemberError;

/// Serves the leader's part of a linearizable read.
pub(super) struct Reader<C: RaftTypeConfig, SM: RaftStateMachine<C>> {
    raft: Arc<LocalRaft<C, SM>>,
    leases: Leases,
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> Reader<C, SM> {
    pub(super) fn new(raft: Arc<LocalRaft<C, SM>>) -> Self {
        Self {
            raft,
            leases: Leases::default(),
        }
    }

    /// Returns the log entry that a state machine must have applied before it serves a linearizable
    /// read. Fails unless the local Raft is the leader.
    pub(super) async fn read_point(&self, policy: ReadPolicy) -> Result<ReadLogId<C>, MemberError> {
        self.raft.origin.check_read_as_leader()?;
        if policy == ReadPolicy::LeaseRead && self.leases.is_granted(&self.raft) {
            let point = self.ask_raft(ReadPolicy::LeaseRead).await?;
            // Check again, because the lease may rest on an acknowledgement that arrived after the
            // first check, from a voter whose lease duration is unknown.
            if self.leases.is_granted(&self.raft) {
                return Ok(point);
            }
        }
        self.ask_raft(ReadPolicy::ReadIndex).await
    }

    /// Returns a read point for a membership change, which must work while requests are refused.
    pub(super) async fn confirm_leadership(&self) -> Result<ReadLogId<C>, MemberError> {
        self.ask_raft(ReadPolicy::ReadIndex).await
    }

    async fn ask_raft(&self, policy: ReadPolicy) -> Result<ReadLogId<C>, MemberError> {
        let option = linearizer_option(self.raft.config(), policy, self.raft.silence());
        match self.raft.get_read_linearizer(option).await {
            Ok(linearizer) => Ok(linearizer.read_log_id()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to))) => {
                Err(errors::of_redirect(&self.raft, &to))
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(error))) => {
                Err(MemberError::NotNow(error.to_string()))
            }
            Err(RaftError::Fatal(error)) => Err(errors::of_fatal(&error, MemberError::NotNow)),
        }
    }
}

/// Returns the openraft options for a linearizable read with the given `policy`. A read-index read
/// waits up to `wait` for a quorum.
///
/// The leader lease is shortened by one heartbeat interval, as a margin for clocks that run at
/// slightly different rates.
fn linearizer_option(config: &Config, policy: ReadPolicy, wait: Duration) -> LinearizerOption {
    match policy {
        ReadPolicy::ReadIndex => LinearizerOption::from(policy).with_wait_timeout(wait),
        ReadPolicy::LeaseRead => {
            let lease = config.election_timeout_max;
            let age_max = lease.saturating_sub(config.heartbeat_interval);
            let heartbeat_if_stale = false;
            LinearizerOption::new(Some(Duration::from_millis(age_max)), heartbeat_if_stale)
                .with_wait_timeout(Duration::ZERO)
        }
    }
}
