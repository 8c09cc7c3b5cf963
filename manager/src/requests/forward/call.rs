//! Sends a batch of requests to one node, which may be this one, and interprets that node's reply.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::ready;
use quicraft_transport::limits::CALL_SHARED_BYTES_MAX;
use quicraft_transport::link::{CallLane, Peer, Request};
use quicraft_transport::openraft_010::{ValueEncoder, ValueForm};
use quicraft_transport::{CallError, NodeId, Refusal, RefusalCode, UnreachableReason};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::batch::{self, BATCHES_SINCE, Commands, HEAD_BYTES};
use super::pending::{Body, Pending, Reply, Replying, Response};
use super::wire::parked_ticket;
use super::{Answer, GroupClient, MemberError, Outcome, method};

impl GroupClient {
    /// Returns the total size in bytes up to which requests for `node` may share a call. A larger call
    /// would need a stream of its own.
    pub(super) fn batch_bytes_max(&self, node: u64) -> usize {
        let handle = &self.origin.handle;
        let call_bytes = match NodeId::new(node) {
            Ok(id) if id == handle.node_id() => CALL_SHARED_BYTES_MAX,
            // A request that waits for a link is sent alone, so that its caller can still cancel it.
            Ok(id) => match handle.peer(id) {
                peer if !peer.is_linked() || peer.version() < Some(BATCHES_SINCE) => 0,
                peer => CALL_SHARED_BYTES_MAX.min(peer.frame_bytes_max()),
            },
            Err(_) => 0,
        };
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
        if let (Body::Command(command, _), None) = (&first.question.body, peer)
            && let Some(reply) = command.propose_here(requests)
        {
            return reply;
        }
        let encoder = peer.map_or(const { ValueForm::Named.encoder() }, ValueEncoder::for_peer);
        let call = Call {
            client: self.clone(),
            peer: peer.cloned(),
            method: method::in_form(first.question.method, encoder.form()),
            repeatable: first.question.repeatable,
            deadline,
        };
        let (config, count) = (self.origin.handle.config(), requests.len());
        let encode = |request: &Pending| match &request.question.body {
            Body::Encoded(body) => Ok(body.clone()),
            Body::Command(command, _) => command.encode(config, encoder),
        };
        let reply = if call.method == method::PROPOSE_NAMED && count > 1 {
            let now = Instant::now();
            let command = |it: &Pending| Ok((it.question.deadline - now, encode(it)?));
            let commands: Result<_, _> = requests.iter().map(command).collect();
            // The error may concern only one command, which gets it once it is retried alone.
            let commands = commands.map_err(|it: MemberError| MemberError::NotNow(it.to_string()));
            commands.map(|commands| call.propose_many(commands).boxed())
        } else if first.bytes().is_some() && count > 1 {
            let text = "it has just restarted with an older protocol version";
            Err(MemberError::NotNow(text.to_owned()))
        } else {
            encode(first).map(|body| call.ask(body, count).boxed())
        };
        reply.unwrap_or_else(|error| ready(Err(error)).boxed())
    }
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
        let own_limit = || self.client.origin.handle.config().frame_bytes_max;
        let reply_bytes_max = self
            .peer
            .as_ref()
            .map_or_else(own_limit, Peer::frame_bytes_max);
        let count = commands.len();
        let body = Commands {
            reply_bytes_max,
            commands,
        }
        .encode();
        let reply = self.call(method::PROPOSE_MANY, body).await?;
        let responses = batch::responses(reply).map_err(|it| it.to_string());
        let responses = responses.map_err(MemberError::Unanswerable)?;
        if responses.len() != count {
            let text = format!("it sent {} responses to {count} commands", responses.len());
            return Err(MemberError::Unanswerable(text));
        }
        let outcome = |response: Result<Bytes, Refusal>| match response {
            Ok(response) => self.outcome(&response),
            Err(refusal) => Outcome::Ready(Err(refused(refusal.code, refusal.to_string()))),
        };
        Ok(responses.into_iter().map(outcome).collect())
    }

    fn outcome(&self, response: &Bytes) -> Outcome<Response> {
        match parked_ticket(response).filter(|_| self.method == method::PROPOSE_NAMED) {
            Some((awaited, ticket)) => {
                Outcome::Parked(awaited, self.clone().collect(ticket).boxed())
            }
            None => Outcome::Ready(self.result(response)),
        }
    }

    /// Waits for the result of the proposal that is parked with `ticket`.
    async fn collect(self, ticket: Bytes) -> Result<Response, MemberError> {
        // The proposal is in the log, so no error may claim that it had no effect.
        match self.call(method::OUTCOME, ticket).await {
            Ok(response) => self.result(&response),
            Err(error @ MemberError::Unanswerable(_)) => Err(error),
            Err(error) => Err(MemberError::Unknown(error.to_string())),
        }
    }

    fn result(&self, response: &Bytes) -> Result<Response, MemberError> {
        let answer = Answer::split(response).map_err(|error| match self.method {
            // A retry would apply the command again, only to get the same response.
            method::PROPOSE | method::PROPOSE_NAMED => MemberError::Unanswerable(error.in_full()),
            _ => MemberError::Unknown(error.in_full()),
        });
        let is_own = self.peer.is_none() && self.client.is_hosted;
        match answer? {
            // The group continues without the failed member, so another member may serve the
            // request.
            Answer::Failed(why) if self.repeatable && !is_own => Err(MemberError::Unknown(why)),
            answer => {
                Result::from(answer).map(|it| Response::Encoded(it, method::form(self.method)))
            }
        }
    }

    async fn call(&self, method: u16, body: Bytes) -> Result<Bytes, MemberError> {
        let GroupClient { origin, guide, .. } = &self.client;
        if let Some(peer) = &self.peer {
            let request = Request::new(origin.id, method, body);
            let reply = peer.call(CallLane::Call, request, self.deadline).await;
            // Only a local replica is stopped with its node. Other requests would retry until their deadlines.
            if !self.client.is_hosted && reply.as_ref().is_err_and(is_shut_down) {
                origin.close();
            }
            return reply.map_err(not_answered);
        }
        let reply = Arc::clone(guide).serve(method, body, self.deadline);
        // A query may be slow, so it gets a task of its own, as it does when a peer sends it.
        let reply = if method == method::QUERY {
            let reply = AbortOnDropHandle::new(origin.handle.runtime().spawn(reply)).await;
            reply.unwrap_or_else(|it| Err(Refusal::new(RefusalCode::Internal, it.to_string())))
        } else {
            reply.await
        };
        reply.map_err(|refusal| refused(refusal.code, refusal.text))
    }
}

/// Returns whether a call has failed because this node's transport has been shut down.
fn is_shut_down(error: &CallError) -> bool {
    matches!(error, CallError::Unreachable { reason, .. } if *reason == UnreachableReason::ShuttingDown)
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
