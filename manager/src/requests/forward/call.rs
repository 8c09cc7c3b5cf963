//! Sends a batch of requests to one node, which may be this one, and interprets that node's reply.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::ready;
use quicraft_transport::internal::limits::CALL_SHARED_BYTES_MAX;
use quicraft_transport::link::{CallLane, Peer, Request};
use quicraft_transport::{
    CallError, NodeId, Refusal, RefusalCode, TransportConfig, UnreachableReason,
};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::batch::{self, Commands, HEAD_BYTES};
use super::pending::{Body, Pending, Reply, Replying, Response};
use super::wire::parked_ticket;
use super::{Answer, GroupClient, MemberError, Outcome, method};

impl GroupClient {
    /// Returns the total size in bytes up to which requests for `node` may share a call. A larger call
    /// would need a stream of its own.
    pub(super) fn batch_bytes_max(&self, node: u64) -> usize {
        let handle = &self.origin.handle;
        let Ok(id) = NodeId::new(node) else {
            return 0;
        };
        if id == handle.node_id() {
            return CALL_SHARED_BYTES_MAX - HEAD_BYTES;
        }

        let peer = handle.peer(id);
        // A request that waits for a link is sent alone, so that its caller can still cancel it.
        if !peer.is_linked() {
            return 0;
        }
        let call_bytes = CALL_SHARED_BYTES_MAX.min(peer.frame_bytes_max());
        call_bytes.saturating_sub(HEAD_BYTES)
    }

    /// Starts to send `requests` to `peer`, or to this node if `peer` is `None`. `deadline` is the
    /// latest of their deadlines.
    pub(super) fn send(
        &self,
        peer: Option<&Peer>,
        requests: &[Pending],
        deadline: Instant,
    ) -> Replying {
        let [first, ..] = requests else {
            return ready(Ok(Vec::new())).boxed();
        };
        if peer.is_none()
            && let Body::Command(command, _) = &first.question.body
            && let Some(reply) = command.propose_here(requests)
        {
            return reply;
        }

        let call = Call {
            client: self.clone(),
            peer: peer.cloned(),
            method: first.question.method,
            repeatable: first.question.repeatable,
            deadline,
        };

        let config = self.origin.handle.config();
        let count = requests.len();
        let reply = if call.method == method::PROPOSE && count > 1 {
            encode_commands(requests, config).map(|commands| call.propose_many(commands).boxed())
        } else {
            encode_body(first, config).map(|body| call.ask(body, count).boxed())
        };
        reply.unwrap_or_else(|error| ready(Err(error)).boxed())
    }
}

fn encode_body(request: &Pending, config: &TransportConfig) -> Result<Bytes, MemberError> {
    match &request.question.body {
        Body::Encoded(body) => Ok(body.clone()),
        Body::Command(command, _) => command.encode(config),
    }
}

/// Encodes the command of each request, and pairs it with the time that the request has left.
fn encode_commands(
    requests: &[Pending],
    config: &TransportConfig,
) -> Result<Vec<(Duration, Bytes)>, MemberError> {
    let now = Instant::now();
    let mut commands = Vec::with_capacity(requests.len());
    for request in requests {
        // Report a temporary error, because the failure may concern only this command. The command
        // gets the real error when it is retried alone.
        let command =
            encode_body(request, config).map_err(|error| MemberError::NotNow(error.to_string()))?;
        commands.push((request.question.deadline - now, command));
    }
    Ok(commands)
}

/// The destination and the kind of a batch.
#[derive(Clone)]
struct Call {
    client: GroupClient,
    peer: Option<Peer>,
    /// The method with which each request would be sent alone.
    method: u16,
    repeatable: bool,
    deadline: Instant,
}

impl Call {
    /// Sends one request, whose response serves `count` callers.
    async fn ask(self, body: Bytes, count: usize) -> Reply {
        let reply = self.call(self.method, body).await?;
        Ok((0..count).map(|_| self.outcome(&reply)).collect())
    }

    async fn propose_many(self, commands: Vec<(Duration, Bytes)>) -> Reply {
        let reply_bytes_max = match &self.peer {
            Some(peer) => peer.frame_bytes_max(),
            None => self.client.origin.handle.config().frame_bytes_max,
        };
        let count = commands.len();
        let body = Commands {
            reply_bytes_max,
            commands,
        }
        .encode();

        let reply = self.call(method::PROPOSE_MANY, body).await?;
        let responses = batch::responses(reply)
            .map_err(|malformed| MemberError::Unanswerable(malformed.to_string()))?;
        if responses.len() != count {
            let text = format!("it sent {} responses to {count} commands", responses.len());
            return Err(MemberError::Unanswerable(text));
        }

        let outcomes = responses.into_iter().map(|response| match response {
            Ok(response) => self.outcome(&response),
            Err(refusal) => Outcome::Ready(Err(refused(refusal.code, refusal.to_string()))),
        });
        Ok(outcomes.collect())
    }

    /// Interprets the `response` to one request, which may be the ticket of a parked proposal.
    fn outcome(&self, response: &Bytes) -> Outcome<Response> {
        if self.method == method::PROPOSE
            && let Some((awaited, ticket)) = parked_ticket(response)
        {
            return Outcome::Parked(awaited, self.clone().collect_parked(ticket).boxed());
        }
        Outcome::Ready(self.result(response))
    }

    /// Waits for the result of the proposal that is parked with `ticket`.
    async fn collect_parked(self, ticket: Bytes) -> Result<Response, MemberError> {
        // The proposal is in the log, so no error may claim that it had no effect.
        match self.call(method::OUTCOME, ticket).await {
            Ok(response) => self.result(&response),
            Err(error @ MemberError::Unanswerable(_)) => Err(error),
            Err(error) => Err(MemberError::Unknown(error.to_string())),
        }
    }

    fn result(&self, response: &Bytes) -> Result<Response, MemberError> {
        let answer = Answer::split(response).map_err(|error| match self.method {
            // Do not retry, because that would apply the command again and produce the same
            // undecodable response.
            method::PROPOSE => MemberError::Unanswerable(error.in_full()),
            _ => MemberError::Unknown(error.in_full()),
        })?;

        let is_own_replica = self.peer.is_none() && self.client.is_hosted;
        match answer {
            // The group continues without the failed member, so another member may serve the
            // request.
            Answer::Failed(why) if self.repeatable && !is_own_replica => {
                Err(MemberError::Unknown(why))
            }
            answer => {
                let result: Bytes = Result::from(answer)?;
                Ok(Response::Encoded(result))
            }
        }
    }

    async fn call(&self, method: u16, body: Bytes) -> Result<Bytes, MemberError> {
        let GroupClient { origin, guide, .. } = &self.client;
        if let Some(peer) = &self.peer {
            let request = Request::new(origin.id, method, body);
            let reply = peer.call(CallLane::Call, request, self.deadline).await;
            // Close the client if the transport has shut down. Node shutdown closes only the
            // clients of local replicas, so other requests would retry until their deadlines.
            if !self.client.is_hosted && reply.as_ref().is_err_and(is_shut_down) {
                origin.close();
            }
            return reply.map_err(not_answered);
        }

        let reply = Arc::clone(guide).serve(method, body, self.deadline);
        // A query may be slow, so it gets a task of its own, as it does when a peer sends it.
        let reply = if method == method::QUERY {
            match AbortOnDropHandle::new(origin.handle.runtime().spawn(reply)).await {
                Ok(reply) => reply,
                Err(error) => Err(Refusal::new(RefusalCode::Internal, error.to_string())),
            }
        } else {
            reply.await
        };
        reply.map_err(|refusal| refused(refusal.code, refusal.text))
    }
}

/// Returns whether a call has failed because this node's transport has been shut down.
fn is_shut_down(error: &CallError) -> bool {
    matches!(
        error,
        CallError::Unreachable {
            reason: UnreachableReason::ShuttingDown,
            ..
        }
    )
}

/// Converts a transport error to a `MemberError` that says whether the request may have been
/// executed.
fn not_answered(error: CallError) -> MemberError {
    let text = error.to_string();
    match error {
        CallError::Unreachable { .. } => MemberError::Unreachable(text),
        CallError::TooLarge { size, limit, .. } => MemberError::TooLarge { size, limit },
        CallError::Refused { refusal, .. } => refused(refusal.code, text),
        // The request was sent, or this is a newer error variant that does not reveal the outcome.
        _ => MemberError::Unknown(text),
    }
}

/// Converts a peer's refusal to a `MemberError` that says whether the request may have been
/// executed.
const fn refused(code: RefusalCode, text: String) -> MemberError {
    match code {
        RefusalCode::UnknownGroup => MemberError::NotHosted(text),
        // The request was refused before it reached the group.
        RefusalCode::Busy
        | RefusalCode::UnknownMethod
        | RefusalCode::Undecodable
        | RefusalCode::ShuttingDown
        | RefusalCode::Corrupt
        | RefusalCode::OriginMismatch
        | RefusalCode::NotResumable
        | RefusalCode::OtherOpenraft => MemberError::NotNow(text),
        // A request over this node's limits is never sent, so either the response could not be sent
        // or the peer has lower limits. A retry would fail too, so even a repeatable request ends
        // here.
        RefusalCode::TooLarge => MemberError::Unanswerable(text),
        // The group may have seen the request. An unknown code from a later version does not reveal
        // the outcome either.
        _ => MemberError::Unknown(text),
    }
}
