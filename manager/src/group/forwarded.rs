//! Serves the encoded proposals that peers forward to a group's leader.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};
use openraft::RaftTypeConfig;
use openraft::storage::RaftStateMachine;
use quicraft_transport::internal::limits::WAIT_MAX;
use quicraft_transport::internal::{ValueForm, check_decoded, decode_value, sharing};
use quicraft_transport::openraft_010::CodecError;
use quicraft_transport::{NodeId, Refusal, RefusalCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::task::TaskTracker;

use super::LocalRaft;
use super::handler::undecodable;
use super::parked::Parked;
use super::writes::Writer;
use crate::requests::forward::batch::{Commands, ITEM_BYTES, put_response};
use crate::requests::forward::{
    Answer, Awaited, LAST_WORD, MemberError, Outcome, Submission, Written, answer_bytes_max,
    fits_log, parked,
};

/// The size in bytes of a typical response.
const RESPONSE_BYTES: usize = 64;

/// The number of bytes reserved in a batch's reply for each response that is still to be written.
/// This is enough for a ticket or a short error.
const RESERVED_BYTES: usize = ITEM_BYTES + 56;

/// Returns the encoded response to a proposal.
type Responding = BoxFuture<'static, Result<Bytes, Refusal>>;

/// The forwarded proposals of one group.
pub(super) struct Forwarded<C: RaftTypeConfig, SM: RaftStateMachine<C>> {
    raft: Arc<LocalRaft<C, SM>>,
    writer: Arc<Writer<C, SM>>,
    /// Tracks the proposals that have not received a response yet.
    unanswered: TaskTracker,
    parked: Parked<Responding>,
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> Forwarded<C, SM> {
    pub(super) fn new(raft: &Arc<LocalRaft<C, SM>>, writer: &Arc<Writer<C, SM>>) -> Self {
        Self {
            raft: Arc::clone(raft),
            writer: Arc::clone(writer),
            unanswered: TaskTracker::new(),
            parked: Parked::new(raft.origin.config.requests_max),
        }
    }

    /// Waits until every proposal that a peer forwarded to this node has a response, because no
    /// other node can report the outcome of those proposals.
    ///
    /// Returns immediately unless another node is the leader. While this node leads, new proposals
    /// would keep arriving.
    pub(super) async fn settle(&self, deadline: Instant) {
        let leader = self.raft.named_leader();
        if leader.is_some_and(|leader| leader != self.raft.origin.me()) {
            self.unanswered.close();
            drop(timeout_at(deadline, self.unanswered.wait()).await);
        }
    }

    /// Proposes an encoded command, and returns its outcome or the ticket with which it is parked.
    pub(super) async fn propose(
        &self,
        from: u64,
        body: Bytes,
        deadline: Instant,
    ) -> Result<Bytes, Refusal> {
        let _token = self.unanswered.token();
        let batch = vec![self.decode(&body, self.runs_earlier_release(from), deadline)?];
        drop(body);

        let encoder = self.encoder();
        let outcome = self.write(batch).await.next();
        match outcome.unwrap_or_else(|| Outcome::Ready(Err(MemberError::late()))) {
            Outcome::Ready(written) => encoder.encode(written),
            Outcome::Parked(awaited, written) => {
                let later = self.respond_later(written, encoder);
                self.park(later, awaited, deadline).await
            }
        }
    }

    /// Proposes a batch of commands, and returns what [`Self::propose`] would return for each of them.
    pub(super) async fn propose_many(
        &self,
        from: u64,
        batch: Commands,
        deadline: Instant,
    ) -> Result<Bytes, Refusal> {
        let _token = self.unanswered.token();
        let now = Instant::now();
        let is_from_earlier_release = self.runs_earlier_release(from);
        let count = batch.commands.len();
        let mut deadlines = Vec::with_capacity(count);
        let mut valid = Vec::with_capacity(count);
        let mut refusals = Vec::new();
        for (position, (time_left, body)) in batch.commands.into_iter().enumerate() {
            let deadline = deadline.min(now + time_left.min(WAIT_MAX));
            deadlines.push(deadline);
            match self.decode(&body, is_from_earlier_release, deadline) {
                Ok(submission) => valid.push(submission),
                Err(refusal) => refusals.push((position, refusal)),
            }
        }

        let mut outcomes = self.write(valid).await;

        let mut refusals = refusals.iter().peekable();
        let encoder = self.encoder();
        let bytes_max = encoder.bytes_max.min(batch.reply_bytes_max);
        let mut reply = BytesMut::with_capacity(count * (ITEM_BYTES + RESPONSE_BYTES));
        let mut response = BytesMut::with_capacity(2 * RESPONSE_BYTES);
        for (position, deadline) in deadlines.into_iter().enumerate() {
            response.clear();
            let encoded = match refusals.next_if(|(refused, _)| *refused == position) {
                Some((_, refusal)) => Err(refusal.clone()),
                None => match outcomes.next() {
                    Some(Outcome::Ready(written)) => encoder.write(written, &mut response),
                    Some(Outcome::Parked(awaited, written)) => {
                        let later = self.respond_later(written, encoder);
                        match self.park(later, awaited, deadline).await {
                            Ok(bytes) => {
                                response.extend_from_slice(&bytes);
                                Ok(())
                            }
                            Err(refusal) => Err(refusal),
                        }
                    }
                    None => break,
                },
            };

            let start = reply.len();
            let reserved = (count - position - 1) * RESERVED_BYTES;
            put_response(&mut reply, encoded.as_ref().map(|()| &response[..]));
            if reply.len() + reserved > bytes_max {
                reply.truncate(start);
                let encoded = encoded.map(|()| response.split().freeze());
                let deferred = self.defer(encoded, deadline);
                put_response(&mut reply, deferred.as_deref());
            }
        }
        Ok(reply.freeze())
    }

    /// Waits for the outcome of the proposal that is parked with `ticket`.
    pub(super) async fn outcome(&self, ticket: &[u8]) -> Result<Bytes, Refusal> {
        let ticket = ticket.try_into().ok().map(u64::from_le_bytes);
        // Stop waiting soon after another node becomes the leader, because the state machine may be
        // stuck, and a caller without a replica does not notice the election. A caller with a
        // replica notices it and gives up sooner.
        let replaced = self.raft.until_replaced().then(|_| sleep(2 * LAST_WORD));
        let reason = match ticket.and_then(|ticket| self.parked.take(ticket)) {
            Some(response) => tokio::select! {
                biased;
                response = response => return response,
                () = replaced => "it has lost its leadership, and has not applied the command yet",
            },
            None => "it has forgotten the proposal",
        };
        Answer::<()>::Unknown(reason.to_owned())
            .encode()
            .map_err(unsendable_response)
    }

    fn runs_earlier_release(&self, node: u64) -> bool {
        let handle = &self.raft.origin.handle;
        NodeId::new(node).is_ok_and(|node| handle.peer(node).runs_earlier_release())
    }

    fn decode(
        &self,
        body: &Bytes,
        is_from_earlier_release: bool,
        deadline: Instant,
    ) -> Result<Submission<C::D>, Refusal> {
        // The sender checked the size too, but against its own limits.
        fits_log(self.raft.origin.handle.config(), body)
            .map_err(|error| Refusal::new(RefusalCode::TooLarge, error.to_string()))?;
        let bytes = body.len();
        let command: C::D =
            sharing(body, |body| decode_value(ValueForm::Named, body)).map_err(undecodable)?;
        // This node would propose the command without the fields that its release lacks. Only a higher
        // release number shows that they were removed on purpose.
        if !is_from_earlier_release {
            let may_ignore = |_field: &str| false;
            check_decoded(body, &command, may_ignore, &mut BytesMut::new()).map_err(undecodable)?;
        }
        Ok(Submission {
            command,
            bytes,
            deadline,
        })
    }

    /// Returns the outcome of each command of `batch`.
    async fn write(
        &self,
        batch: Vec<Submission<C::D>>,
    ) -> impl Iterator<Item = Outcome<Written<C>>> {
        let count = batch.len();
        let outcomes = match self.writer.write(batch).await {
            Ok(outcomes) => outcomes,
            Err(error) => (0..count)
                .map(|_| Outcome::Ready(Err(error.clone())))
                .collect(),
        };
        outcomes.into_iter()
    }

    fn encoder(&self) -> ResponseEncoder {
        ResponseEncoder {
            bytes_max: answer_bytes_max(self.raft.origin.handle.config()),
        }
    }

    fn respond_later(
        &self,
        written: BoxFuture<'static, Result<Written<C>, MemberError>>,
        encoder: ResponseEncoder,
    ) -> Responding {
        let response = written.map(move |written| encoder.encode(written));
        self.unanswered.track_future(response).boxed()
    }

    /// Returns a ticket for `response`, or waits for it if too many proposals are parked.
    async fn park(
        &self,
        response: Responding,
        awaited: Awaited,
        deadline: Instant,
    ) -> Result<Bytes, Refusal> {
        match self.parked.insert(response, deadline) {
            Ok(ticket) => Ok(parked(ticket, awaited)),
            Err(response) => response.await,
        }
    }

    /// Returns a ticket for a `response` that does not fit into the reply to its batch.
    fn defer(&self, response: Result<Bytes, Refusal>, deadline: Instant) -> Result<Bytes, Refusal> {
        let response = self.unanswered.track_future(ready(response));
        match self.parked.insert(response.boxed(), deadline) {
            Ok(ticket) => Ok(parked(ticket, Awaited::StateMachine)),
            Err(_) => {
                let text = "too many responses are waiting to be collected";
                Err(Refusal::new(RefusalCode::Internal, text))
            }
        }
    }
}

/// Encodes the outcomes of proposals for one caller.
#[derive(Clone, Copy, Debug)]
struct ResponseEncoder {
    bytes_max: usize,
}

impl ResponseEncoder {
    fn write<T: Serialize + DeserializeOwned>(
        self,
        written: Result<T, MemberError>,
        into: &mut BytesMut,
    ) -> Result<(), Refusal> {
        Answer::from(written)
            .write(self.bytes_max, into)
            .map_err(unsendable_response)
    }

    fn encode<T: Serialize + DeserializeOwned>(
        self,
        written: Result<T, MemberError>,
    ) -> Result<Bytes, Refusal> {
        let mut response = BytesMut::with_capacity(RESPONSE_BYTES);
        self.write(written, &mut response)?;
        Ok(response.freeze())
    }
}

/// Returns the refusal to send when a command was applied but its response cannot be encoded.
///
/// The caller must not retry, because a retry would apply the command again and fail in the same
/// way. The refusal uses the code `TooLarge`, the only code for which callers of every release
/// report an unknown outcome and do not retry.
fn unsendable_response(error: CodecError) -> Refusal {
    let cause = error.in_full();
    let text = format!("the command was applied, but its response cannot be sent: {cause}");
    Refusal::new(RefusalCode::TooLarge, text)
}
