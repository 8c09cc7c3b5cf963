//! Sends proposals and read-index requests to a group's leader, for clients that know the group's
//! types.

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;
use openraft::raft::linearizable_read::ReadLogId;
use openraft::type_config::alias::LogIdOf;
use openraft::{RaftTypeConfig, ReadPolicy};
use quicraft_transport::internal::raft_limits::APPEND_COMMIT_DELAY_MAX;
use quicraft_transport::internal::task::detach;
use quicraft_transport::internal::{ValueForm, decode_value};
use quicraft_transport::link::{CallLane, Request};
use quicraft_transport::{NodeId, TransportConfig};
use tokio::time::Instant;

use super::client::ALWAYS_MEASURED;
use super::command::Checked;
use super::pending::{Body, Command, Pending, Question, Replying, Response};
use super::{GroupClient, MemberError, Number, method, policy_body};
use crate::RequestError;

/// Options for a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct RequestOptions {
    /// The time at which the caller stops waiting.
    pub deadline: Instant,
    /// Whether the command is safe to apply twice, for example because the state machine detects
    /// duplicates. Defaults to `false`.
    ///
    /// If set, a proposal with an unknown outcome is retried. The outcome is then reported as
    /// unknown only if no attempt gets a response before the deadline, or if the response is too
    /// large or cannot be encoded or decoded.
    pub idempotent: bool,
}

impl RequestOptions {
    /// Creates options for a non-idempotent proposal that waits until `deadline`.
    pub const fn until(deadline: Instant) -> Self {
        Self {
            deadline,
            idempotent: false,
        }
    }

    /// Marks the command as safe to apply twice, so that it is retried if its outcome is unknown.
    pub const fn idempotent(mut self) -> Self {
        self.idempotent = true;
        self
    }
}

/// The result of a command that was applied.
#[derive(Debug)]
#[non_exhaustive]
pub struct Proposed<C: RaftTypeConfig> {
    /// The ID of the command's log entry.
    pub log_id: LogIdOf<C>,
    /// The state machine's response to the command.
    pub response: C::R,
    /// The node ID of the leader that applied the command.
    pub leader: u64,
    /// Whether an earlier attempt had an unknown outcome, so that the log may contain the command
    /// more than once. Only an [idempotent](RequestOptions::idempotent) proposal is repeated.
    pub was_repeated: bool,
}

/// A command's log ID and the state machine's response.
pub(crate) type Written<C> = (LogIdOf<C>, <C as RaftTypeConfig>::R);

/// A sequence number that a proposal holds. The number is released when the proposal succeeds, and
/// the handle is dropped when the proposal ends in any way. Neither step depends on the caller's
/// future being polled.
pub(crate) type Held = Option<Number>;

/// Passes proposals directly to the local Raft, without using the network.
pub(crate) trait ProposeHere<C: RaftTypeConfig>: Send + Sync {
    /// Returns whether this node appears to be the leader, so that a command need not stay encoded.
    fn seems_to_lead(&self) -> bool;

    /// Proposes a batch of commands. If the future is dropped, they may have been applied already, or
    /// may be applied later.
    fn propose(self: Arc<Self>, batch: &mut dyn Iterator<Item = Submission<&C::D>>) -> Replying;
}

/// A command for the local Raft.
pub(crate) struct Submission<D> {
    pub(crate) command: D,
    /// The size of the encoded command.
    pub(crate) bytes: usize,
    pub(crate) deadline: Instant,
}

/// A command of a known type.
struct Proposal<C: RaftTypeConfig> {
    checked: Checked<C::D>,
    here: Option<Arc<dyn ProposeHere<C>>>,
    held: Held,
}

impl<C: RaftTypeConfig> Command for Proposal<C> {
    fn encode(&self, config: &TransportConfig) -> Result<Bytes, MemberError> {
        self.checked.body(config)
    }

    fn propose_here(&self, requests: &[Pending]) -> Option<Replying> {
        let here = self.here.clone()?;
        let mut batch = requests.iter().filter_map(Self::submission);
        if batch.clone().count() != requests.len() {
            return None;
        }
        Some(here.propose(&mut batch))
    }

    fn record_applied(&self) {
        if let Some(number) = &self.held {
            number.release();
        }
    }
}

impl<C: RaftTypeConfig> Proposal<C> {
    fn submission(request: &Pending) -> Option<Submission<&C::D>> {
        let Body::Command(command, bytes) = &request.question.body else {
            return None;
        };
        let command: &dyn Any = &**command;
        Some(Submission {
            command: &command.downcast_ref::<Self>()?.checked.command,
            bytes: *bytes,
            deadline: request.question.deadline,
        })
    }
}

impl GroupClient {
    /// Proposes a command to the current leader.
    pub(crate) async fn propose<C: RaftTypeConfig>(
        &self,
        command: C::D,
        options: RequestOptions,
        here: Option<Arc<dyn ProposeHere<C>>>,
        held: Held,
    ) -> Result<Proposed<C>, RequestError> {
        let origin = &*self.origin;
        // Keep the encoded bytes only if the command will be forwarded. The local Raft does not
        // need them, and they would waste memory while it holds many proposals.
        let will_be_sent = !here.as_ref().is_some_and(|writer| writer.seems_to_lead());
        let checked = Checked::new(&origin.handle, command, will_be_sent)
            .map_err(|error| origin.error(origin.me(), error))
            .inspect_err(|error| origin.meter.record(method::PROPOSE, Err(error)))?;

        let size = checked.size;
        let proposal = Box::new(Proposal {
            checked,
            here,
            held,
        });
        let question = Question {
            method: method::PROPOSE,
            body: Body::Command(proposal, size),
            repeatable: options.idempotent,
            deadline: options.deadline,
            is_measured: ALWAYS_MEASURED,
        };

        let served = self.ask(&origin.proposals, question).await?;
        let (log_id, response): Written<C> = match served.response {
            Response::Encoded(bytes) => {
                decode_value(ValueForm::Named, &bytes).map_err(|error| {
                    origin.error(served.node, MemberError::Unknown(error.in_full()))
                })?
            }
            #[expect(clippy::expect_used, reason = "`here` has the same type config")]
            Response::Written(written) => *written.downcast().expect("the result has its type"),
        };
        Ok(Proposed {
            log_id,
            response,
            leader: served.node,
            was_repeated: served.was_repeated,
        })
    }

    /// Asks the leader for a read point, and returns the leader's ID together with the read point.
    ///
    /// A read point is a log ID at or after every entry committed so far, from a leader that a
    /// majority has confirmed.
    pub(crate) async fn read_point<C: RaftTypeConfig>(
        &self,
        policy: &ReadPolicy,
        deadline: Instant,
    ) -> Result<(u64, ReadLogId<C>), RequestError> {
        let body = policy_body(policy);
        let question = Question::encoded(method::READ_POINT, body, deadline, ALWAYS_MEASURED);
        let served = self.ask(&self.origin.reads, question).await?;
        self.decode(served)
    }

    /// Waits until a majority has confirmed the group's leader, like a read of any type of group.
    pub(crate) async fn confirm(&self, deadline: Instant) -> Result<(), RequestError> {
        let body = policy_body(&ReadPolicy::ReadIndex);
        let question = Question::encoded(method::READ_POINT, body, deadline, ALWAYS_MEASURED);
        self.ask(&self.origin.reads, question).await.map(drop)
    }

    /// Makes `leader` send the commits that it is holding back, as it does for a lease read. If the
    /// request is lost, the commits still arrive after their usual delay.
    pub(crate) fn expedite_commits(&self, leader: u64) {
        let handle = &self.origin.handle;
        let leader = match NodeId::new(leader) {
            Ok(leader) if leader != handle.node_id() => leader,
            _ => return,
        };
        let body = policy_body(&ReadPolicy::LeaseRead);
        let request = Request::new(self.origin.id, method::READ_POINT, body);
        let peer = handle.peer(leader);
        let deadline = Instant::now() + APPEND_COMMIT_DELAY_MAX;
        let call = async move { drop(peer.call(CallLane::Call, request, deadline).await) };
        detach(handle.runtime(), call);
    }
}
