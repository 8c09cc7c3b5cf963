//! Sends a request to one node, which may be this one, and interprets that node's response.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use quicraft_transport::link::{CallLane, Peer, Request};
use quicraft_transport::openraft_010::{ValueEncoder, ValueForm};
use quicraft_transport::{CallError, NodeId, Refusal, RefusalCode};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use super::pending::{Body, OnParked, Pending, Proposing, Question, Response};
use super::wire::parked_ticket;
use super::{Answer, GroupClient, MemberError, method};

/// How long to wait for a former leader to respond to a liveness probe. Three round-trip times are
/// added to this value.
const SIGN_OF_LIFE: Duration = Duration::from_millis(50);

/// The extra time that a former leader gets to report a command's outcome, provided that it is
/// still responsive. The former leader learns the outcome from the new leader's first commit, which
/// has to wait for disk writes.
pub(crate) const LAST_WORD: Duration = Duration::from_secs(1);

impl Pending {
    /// Sends the request to `node` once. `leader` is the node that was believed to be the leader when
    /// `node` was chosen.
    ///
    /// The attempt is abandoned if another node becomes the leader. The old leader may be dead, and
    /// the transport declares the link lost only about a second after the election. If the request
    /// is safe to send twice, the attempt is abandoned without any further wait.
    pub(super) async fn attempt(
        &mut self,
        node: u64,
        leader: Option<u64>,
        on_parked: OnParked<'_>,
    ) -> Result<Response, MemberError> {
        let (client, question) = (&self.client, &self.question);
        let (handle, is_proposal) = (&client.origin.handle, question.method == method::PROPOSE);
        let id = NodeId::new(node);
        let id = id.map_err(|_| MemberError::Unreachable("0 is not a valid node ID".to_owned()))?;
        let peer = (id != handle.node_id()).then(|| handle.peer(id));
        let peer = peer.as_ref();
        // A request that may itself change the leader keeps waiting for the node that it was sent
        // to. The local Raft responds anyway as soon as it learns of a new leader.
        let may_leave = matches!(
            question.method,
            method::PROPOSE | method::READ_POINT | method::QUERY
        ) && (peer.is_some() || question.repeatable);
        let before = peer.and_then(links_without_one);
        // If there has been no link since the attempt began, the request cannot have been sent.
        let is_unsent = || before.is_some() && before == peer.and_then(links_without_one);
        // The application's code must not end the task that sends the requests of all groups.
        let answered = async { client.ask_node(question, peer, on_parked).await };
        let answered = AssertUnwindSafe(answered).catch_unwind();
        let replaced = async {
            let now = client.another_leads(node, leader).await;
            if let Some(peer) = peer.filter(|_| !question.repeatable) {
                Box::pin(client.last_word(peer)).await;
            }
            now
        };
        // A proposal that was sent stays in the window, because it still loads the network.
        let cancelled = self.caller.closed().map(|()| !is_proposal || is_unsent());
        tokio::select! {
            biased;
            true = cancelled, if !is_proposal || before.is_some() => Err(MemberError::late()),
            answer = answered => {
                answer.unwrap_or_else(|_| Err(MemberError::Unanswerable("it panicked".to_owned())))
            }
            // A call to a peer and a local proposal enforce the deadline themselves.
            () = sleep_until(question.deadline), if peer.is_none() && !is_proposal => {
                Err(MemberError::late())
            }
            now = replaced, if may_leave => {
                let text = format!("no answer before node {now} led");
                match is_unsent() {
                    true => Err(MemberError::Unreachable(text)),
                    false => Err(MemberError::Unknown(text)),
                }
            }
        }
    }
}

impl GroupClient {
    /// Starts to send the request to `peer`, or to this node if `peer` is `None`. The future is boxed,
    /// so that a local proposal does not pay for the size of a call.
    fn ask_node<'a>(
        &'a self,
        question: &'a Question,
        peer: Option<&'a Peer>,
        on_parked: OnParked<'a>,
    ) -> Proposing<'a> {
        let here = match (&question.body, peer) {
            (Body::Command(command, _), None) => command.propose_here(question.deadline, on_parked),
            _ => None,
        };
        here.unwrap_or_else(|| Box::pin(self.ask_encoded(question, peer, on_parked)))
    }

    async fn ask_encoded(
        &self,
        question: &Question,
        peer: Option<&Peer>,
        on_parked: OnParked<'_>,
    ) -> Result<Response, MemberError> {
        let deadline = question.deadline;
        let encoder = peer.map_or(const { ValueForm::Named.encoder() }, ValueEncoder::for_peer);
        let body = match &question.body {
            Body::Encoded(body) => body.clone(),
            Body::Command(command, _) => command.encode(self.origin.handle.config(), encoder)?,
        };
        let method = method::in_form(question.method, encoder.form());
        let mut reply = self.call(peer, method, body, deadline).await?;
        if let Some(ticket) = parked_ticket(&reply).filter(|_| method == method::PROPOSE_NAMED) {
            on_parked();
            let outcome = self.call(peer, method::OUTCOME, ticket, deadline).await;
            // The proposal is in the log, so no error may claim that it had no effect.
            reply = outcome.map_err(|error| match error {
                MemberError::Unanswerable(_) => error,
                error => MemberError::Unknown(error.to_string()),
            })?;
        }
        let answer = Answer::split(&reply).map_err(|error| match question.method {
            // A retry would apply the command again, only to get the same response.
            method::PROPOSE => MemberError::Unanswerable(error.in_full()),
            _ => MemberError::Unknown(error.in_full()),
        });
        match answer? {
            // The group continues without the failed member, so another member may serve the
            // request.
            Answer::Failed(why) if question.repeatable && !(peer.is_none() && self.is_hosted) => {
                Err(MemberError::Unknown(why))
            }
            answer => Result::from(answer).map(|it| Response::Encoded(it, method::form(method))),
        }
    }

    async fn call(
        &self,
        peer: Option<&Peer>,
        method: u16,
        body: Bytes,
        deadline: Instant,
    ) -> Result<Bytes, MemberError> {
        if let Some(peer) = peer {
            let request = Request::new(self.origin.id, method, body);
            let reply = peer.call(CallLane::Call, request, deadline);
            return reply.await.map_err(not_answered);
        }
        let reply = Arc::clone(&self.guide).serve(method, body, deadline);
        // A query may be slow, so it gets a task of its own, as it does when a peer sends it.
        let reply = if method == method::QUERY {
            let reply = AbortOnDropHandle::new(self.origin.handle.runtime().spawn(reply)).await;
            reply.unwrap_or_else(|it| Err(Refusal::new(RefusalCode::Internal, it.to_string())))
        } else {
            reply.await
        };
        reply.map_err(|refusal| refused(refusal.code, refusal.text))
    }

    /// Waits so that a former leader has time to respond to a pending request. The wait is short,
    /// unless `peer` responds to a liveness probe or is otherwise known to be alive.
    async fn last_word(&self, peer: &Peer) {
        let until = Instant::now() + SIGN_OF_LIFE + 3 * peer.rtt().unwrap_or_default();
        // Every version responds to this request or refuses it immediately.
        let probe = Request::new(self.origin.id, method::PROGRESS, Bytes::new());
        let probed = peer.call(CallLane::Call, probe, until).await;
        if matches!(probed, Ok(_) | Err(CallError::Refused { .. })) {
            return sleep_until(until + LAST_WORD).await;
        }
        sleep_until(until).await;
        // A busy node may be alive and still miss the probe's short deadline.
        while self.guide.is_alive(peer.id().get()) && Instant::now() < until + LAST_WORD {
            sleep(SIGN_OF_LIFE).await;
        }
    }

    /// Waits until the known leader changes from `leader` to a node other than `asked`, and returns
    /// that node.
    async fn another_leads(&self, asked: u64, mut leader: Option<u64>) -> u64 {
        loop {
            self.guide.another_than(leader).await;
            leader = self.guide.leader();
            if let Some(now) = leader.filter(|&now| now != asked) {
                return now;
            }
        }
    }
}

/// Returns `None` if this node has a link to `peer` now. Otherwise returns the number of links to
/// `peer` that were ever established.
fn links_without_one(peer: &Peer) -> Option<u64> {
    let status = (!peer.is_linked()).then(|| peer.status())?;
    (status.links == 0).then_some(status.links_total)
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
