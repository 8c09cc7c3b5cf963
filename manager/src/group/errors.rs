//! Converts the errors that the local Raft returns from openraft's types to this crate's types.
//!
//! The fields of openraft's storage error are private, so this module parses that error's text.

use openraft::RaftTypeConfig;
use openraft::errors::{
    ChangeMembershipError, ClientWriteError, Fatal, ForwardReason, ForwardToLeader, RaftError,
};
use openraft::storage::RaftStateMachine;
use quicraft_transport::NodeId;

use super::LocalRaft;
use crate::RequestError;
use crate::raft_config::TimingWarning;
use crate::requests::forward::MemberError;

/// Converts an openraft write error to a `MemberError`, which distinguishes a rejected write
/// from a write whose outcome is unknown.
pub(super) fn of_write<C: RaftTypeConfig, SM: RaftStateMachine<C>>(
    raft: &LocalRaft<C, SM>,
    error: RaftError<C, ClientWriteError<C>>,
) -> MemberError {
    let error = match error {
        RaftError::APIError(error) => error,
        RaftError::Fatal(error) => return of_fatal(&error, MemberError::Unknown),
    };
    match error {
        ClientWriteError::ForwardToLeader(to) => of_redirect(raft, &to),
        ClientWriteError::LogEntryDiscarded(to) => MemberError::Unknown(format!(
            "the entry was discarded when the node lost leadership; {to}"
        )),
        // A concurrent change won the race. The next attempt plans the remaining steps again.
        ClientWriteError::PreconditionFailed(error) => MemberError::NotNow(error.to_string()),
        ClientWriteError::ChangeMembershipError(
            error @ (ChangeMembershipError::InProgress(_)
            | ChangeMembershipError::UncommittedLeaderLog(_)),
        ) => MemberError::NotNow(error.to_string()),
        ClientWriteError::ChangeMembershipError(error) => MemberError::Failed(error.to_string()),
    }
}

/// Converts openraft's `ForwardToLeader` rejection, after which the request has had no effect.
/// The result says whether to try another node or to retry on this node later.
pub(super) fn of_redirect<C: RaftTypeConfig, SM: RaftStateMachine<C>>(
    raft: &LocalRaft<C, SM>,
    to: &ForwardToLeader<C>,
) -> MemberError {
    if to.reason == ForwardReason::LeadershipTransfer {
        raft.timers.record_transfer();
    }
    match to.reason {
        ForwardReason::NotLeader | ForwardReason::LeadershipTransfer => {
            MemberError::NotLeader(to.leader_id.as_ref().map(|node| raft.ids.number(node)))
        }
        // This node is still the leader, so looking for another one would only waste time.
        ForwardReason::LeaseExpired => MemberError::NotNow("its lease has run out".to_owned()),
    }
}

/// Adds the likely cause to a timeout, if the group's fixed timeouts are too short for the path
/// to one of its voters.
pub(super) fn with_timing_hint<C: RaftTypeConfig, SM: RaftStateMachine<C>>(
    raft: &LocalRaft<C, SM>,
    mut error: RequestError,
) -> RequestError {
    let (RequestError::NoLeader { last: text, .. } | RequestError::Unknown { reason: text, .. }) =
        &mut error
    else {
        return error;
    };

    let warning = raft.other_voters().find_map(|voter| {
        let peer = raft.origin.handle.peer(NodeId::new(voter).ok()?);
        TimingWarning::of(voter, raft.config(), peer.rtt()?)
    });
    if let Some(warning) = warning {
        *text = format!("{text}; {warning}, or use adaptive timing");
    }
    error
}

/// Converts the error of a local Raft that stopped before it responded.
///
/// A graceful stop is not a failure of the group, because the other members keep running. In that
/// case, the result is built by calling the `graceful` function with the error message.
pub(super) fn of_fatal<C: RaftTypeConfig>(
    error: &Fatal<C>,
    graceful: fn(String) -> MemberError,
) -> MemberError {
    match error {
        Fatal::Stopped => graceful(error.to_string()),
        Fatal::StorageError(_) | Fatal::Panicked => MemberError::Failed(describe(error)),
    }
}

/// Describes a fatal error. For a storage error, this returns only the cause, which is the part
/// that the application recognizes.
pub(super) fn describe<C: RaftTypeConfig>(error: &Fatal<C>) -> String {
    let text = error.to_string();
    let cause = without_subject(&text);
    cause
        .trim_start_matches("std::io::error::Error: ")
        .to_owned()
}

/// Removes the prefix `when VERB SUBJECT: ` of a storage error, whose fields are private. The
/// subject may contain colons of its own, but only inside parentheses.
fn without_subject(text: &str) -> &str {
    if !text.starts_with("when ") {
        return text;
    }
    for (position, _) in text.match_indices(": ") {
        let (prefix, cause) = text.split_at(position);
        let is_outside_parentheses = prefix.matches('(').count() == prefix.matches(')').count();
        if is_outside_parentheses {
            return cause.trim_start_matches(": ");
        }
    }
    text
}

/// Converts every fatal Raft error to a failure, including a graceful shutdown, because an
/// operator's action is never retried on another node.
impl<C: RaftTypeConfig> From<Fatal<C>> for MemberError {
    fn from(error: Fatal<C>) -> Self {
        Self::Failed(describe(&error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn storage_error_is_reduced_to_its_cause() {
        let text = "when Write Apply(LogId { leader_id: LeaderId { term: 5 }, index: 4 }): a: (b";
        assert_eq!(without_subject(text), "a: (b");
        assert_eq!(without_subject("panicked: a"), "panicked: a");
    }
}
