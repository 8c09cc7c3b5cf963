//! Sends the append requests of one client, one at a time, over a stream on the Append lane.
//!
//! openraft 0.9 cancels an append that gets no response within a heartbeat interval, and
//! immediately retries it. A large append, or an append over a slow network or disk, takes longer
//! than that. It would never complete if each retry started again. The append in flight therefore
//! survives when its future is dropped, and the retry waits for the same response.
//!
//! There is no background task. The append makes progress whenever openraft calls the client, which
//! openraft does continuously. Dropping the client resets its stream.
//!
//! openraft attributes such a response to the retry rather than to the original request. The time
//! that it records is therefore too late, by as long as the response was delayed. openraft 0.9 uses
//! that time only for a metric, and confirms reads with separate heartbeats.

use std::pin::{Pin, pin};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, MaybeDone, maybe_done};
use openraft09::raft::AppendEntriesRequest;
use openraft09::{NodeId, RaftLogId, RaftTypeConfig};
use tokio::time::Instant;

use super::wire::{AppendFrame, AppendRange, encode_append};
use crate::CallError;
use crate::limits::SESSION_IDLE;
use crate::link::{AppendStreamReceiver, AppendStreamSender};
use crate::raft_common::codec::CodecError;
use crate::raft_common::host_value::{LeaderLog, Verified};
use crate::raft_common::offload::{are_large, offload};
use crate::raft_common::wire::{FrameLimits, UnsendableEntry};

/// The sending half and the receiving half of an append stream.
pub(super) type Session = (AppendStreamSender, AppendStreamReceiver);

/// The response to an append, or the reason why there is none.
pub(super) type Response = Result<Bytes, Unanswered>;

/// The reason why an append has no response.
pub(super) enum Unanswered {
    /// The request does not fit in one frame, but this number of its entries would.
    TooMany(u64),
    Unsendable(UnsendableEntry),
    Unencodable(CodecError),
    Failed(CallError),
    /// The peer has closed the stream.
    Ended,
}

/// The result of one append, and the append stream if it can be reused.
type Outcome = (Response, Option<Session>);

/// The state of a client's append stream. It holds either the request that is in flight, or the
/// idle stream, which the next request can reuse.
#[derive(Default)]
pub(super) struct Appends<I: NodeId> {
    in_flight: Option<InFlight<I>>,
    idle: Option<IdleSession>,
}

/// An append stream on which no request is in flight.
struct IdleSession {
    session: Session,
    since: Instant,
}

struct InFlight<I: NodeId> {
    range: AppendRange<I>,
    exchange: MaybeDone<BoxFuture<'static, Outcome>>,
}

impl<I: NodeId> Appends<I> {
    /// Returns whether the append in flight already carries the entries of `request`, or the first
    /// few of those entries.
    pub(super) fn carries<C: RaftTypeConfig<NodeId = I>>(
        &self,
        request: &AppendEntriesRequest<C>,
    ) -> bool {
        let Some(in_flight) = &self.in_flight else {
            return false;
        };
        let AppendRange { vote, prev, last } = &in_flight.range;
        request.vote == *vote
            && request.prev_log_id == *prev
            && request
                .entries
                .iter()
                .any(|entry| Some(entry.get_log_id()) == last.as_ref())
    }

    /// Starts encoding and sending `request`, abandoning any append that is still in flight.
    pub(super) fn begin<C: RaftTypeConfig<NodeId = I>>(
        &mut self,
        request: AppendEntriesRequest<C>,
        limits: FrameLimits,
        verified: &Arc<Verified>,
        open: impl FnOnce() -> Session,
    ) {
        let range = AppendRange::of(&request);
        let log = LeaderLog::new(verified, &request.vote);

        let session = match self.idle.take() {
            Some(idle) => idle.session,
            None => open(),
        };

        let sending = async move {
            let unsent = match encode(request, limits, log).await {
                Ok(AppendFrame::Whole(frame)) => return exchange(session, frame).await,
                Ok(AppendFrame::TooMany(fits)) => Unanswered::TooMany(fits),
                Ok(AppendFrame::Unsendable(entry)) => Unanswered::Unsendable(entry),
                Err(error) => Unanswered::Unencodable(error),
            };
            (Err(unsent), Some(session))
        };
        self.in_flight = Some(InFlight {
            range,
            exchange: maybe_done(sending.boxed()),
        });
    }

    /// Drives the append in flight until its response arrives. Returns immediately if nothing is in
    /// flight.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. The next call continues the same append.
    pub(super) async fn advance(&mut self) {
        if let Some(in_flight) = &mut self.in_flight {
            (&mut in_flight.exchange).await;
        }
    }

    /// Waits for the response to the append in flight. Returns the log range of that append
    /// together with the response, or `None` if no append is in flight.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. The response remains available to the next call.
    pub(super) async fn response(&mut self) -> Option<(AppendRange<I>, Response)> {
        self.advance().await;
        let mut in_flight = self.in_flight.take()?;
        debug_assert!(
            self.idle.is_none(),
            "the append in flight owns the only stream"
        );
        let (response, session) = Pin::new(&mut in_flight.exchange).take_output()?;
        self.idle = session.map(|session| IdleSession {
            session,
            since: Instant::now(),
        });
        Some((in_flight.range, response))
    }

    /// Closes the append stream if it has been idle for [`SESSION_IDLE`].
    pub(super) fn release_idle(&mut self) {
        if let Some(idle) = &self.idle
            && idle.since.elapsed() >= SESSION_IDLE
        {
            self.idle = None;
        }
    }
}

async fn encode<C: RaftTypeConfig>(
    request: AppendEntriesRequest<C>,
    limits: FrameLimits,
    log: LeaderLog,
) -> Result<AppendFrame, CodecError> {
    if are_large(&request.entries) {
        offload(move || log.exclusively(|| encode_append(&request, limits, &log))).await
    } else {
        encode_append(&request, limits, &log)
    }
}

/// Sends one frame and waits for its response.
async fn exchange((mut sender, mut receiver): Session, frame: Bytes) -> Outcome {
    let response = {
        let mut receiving = pin!(receiver.next());
        tokio::select! {
            biased;
            sent = sender.send(frame) => match sent {
                Ok(()) => into_response(receiving.await),
                Err(error) => Err(Unanswered::Failed(error)),
            },
            // Poll the receiver too, because the peer's progress reports arrive there and stop the
            // send from timing out. A response before the last byte is a refusal, and ends the
            // session.
            early = &mut receiving => return (into_response(early), None),
        }
    };

    let session = (sender, receiver);
    match response {
        Ok(bytes) => (Ok(bytes), Some(session)),
        // A stream that has failed cannot be reused.
        Err(reason) => (Err(reason), None),
    }
}

/// Converts the next item of an append stream into the response to the append in flight.
fn into_response(item: Option<Result<Bytes, CallError>>) -> Response {
    match item {
        Some(Ok(bytes)) => Ok(bytes),
        Some(Err(error)) => Err(Unanswered::Failed(error)),
        None => Err(Unanswered::Ended),
    }
}
