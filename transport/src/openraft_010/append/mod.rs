//! Implements `stream_append` with pipelining, which sends new requests without waiting for the
//! responses to earlier requests.
//!
//! There is no separate task. The code that sends requests and the code that reads responses both
//! run when openraft polls the response stream. Dropping that stream therefore immediately drops
//! the request stream and closes the append stream to the peer. A leader that steps down ends only the
//! request stream, and keeps reading the responses until they end too.
//!
//! The append stream limits the data in flight. While it accepts no more frames, this module reads
//! no more requests from openraft.
//!
//! An error is reported only after a request has been read from openraft. The reason is that
//! openraft's backoff delay happens inside the request stream. If `stream_append` failed before
//! reading a request, openraft would retry it in a busy loop.

mod deferral;
mod gathering;
mod in_flight;
mod outage;
mod own_log;
mod pacing;
mod traffic;

use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use futures_util::future::{BoxFuture, OptionFuture};
use futures_util::{FutureExt as _, Stream, StreamExt as _, stream};
use openraft::base::BoxStream;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendResult};
use openraft::type_config::alias::LogIdOf;
use openraft::{LogIdOptionExt as _, RaftTypeConfig};
use tokio::time::timeout;

use self::gathering::let_writers_run;
use self::in_flight::InFlight;
use self::pacing::Pacing;
use super::errors::{is_outage, rpc_error};
use super::wire::{AppendReply, AppendSplitter};
use crate::CallError;
use crate::limits::SESSION_IDLE;
use crate::link::{AppendStreamReceiver, AppendStreamSender};
use crate::raft_common::client::{Ends, refused_entry};
use crate::raft_common::errors::{CallFailure, Purpose, RaftCallError};
use crate::raft_common::host_value::Verified;
use crate::raft_common::wire::{FrameLimits, UnsendableEntry, WireError};
use crate::raft_limits::APPEND_HOLD_LIMIT;

pub(crate) use self::outage::Outage;
pub(crate) use self::own_log::{Listing, OwnLog, OwnLogs, Stopped};

/// The sending half of an append session.
pub(crate) trait FrameSender: Send + 'static {
    /// Sends a frame, after waiting until the limit on frames in flight allows it. Dropping the
    /// sender ends the request stream.
    fn send(&mut self, body: Bytes) -> impl Future<Output = Result<(), CallError>> + Send;

    /// Releases resources that an idle session does not need. Called after a period with nothing to
    /// send.
    fn release_idle(&mut self);
}

/// The receiving half of an append session.
pub(crate) trait ReplyReceiver: Send + 'static {
    /// Returns the next response. Responses arrive in the order of their requests. Returns `None`
    /// once the sender has been dropped and all responses have arrived. This method is cancel safe.
    fn next(&mut self) -> impl Future<Output = Option<Result<Bytes, CallError>>> + Send;
}

impl FrameSender for AppendStreamSender {
    fn send(&mut self, body: Bytes) -> impl Future<Output = Result<(), CallError>> + Send {
        Self::send(self, body)
    }

    fn release_idle(&mut self) {
        Self::release_idle(self);
    }
}

impl ReplyReceiver for AppendStreamReceiver {
    fn next(&mut self) -> impl Future<Output = Option<Result<Bytes, CallError>>> + Send {
        Self::next(self)
    }
}

/// The result of an append request, as yielded by the response stream that openraft reads.
pub(crate) type StreamItem<C> = Result<AppendResult<C>, RPCError<C>>;

/// The settings and shared state of an append session.
pub(crate) struct AppendContext<I> {
    /// The sending and receiving nodes.
    pub(crate) ends: Ends<I>,
    /// Returns the peer's frame limits. Called for each request, because the limits are known only
    /// once there is a link.
    pub(crate) limits: Box<dyn Fn() -> FrameLimits + Send + Sync>,
    /// The entries whose encoding has been verified. The streams to all followers share this.
    pub(crate) verified: Arc<Verified>,
    /// Called with any entry that the peer cannot accept.
    pub(crate) on_unsendable: Arc<dyn Fn(&UnsendableEntry) + Send + Sync>,
    /// Records whether the peer is unreachable or has stalled. This state persists from one append
    /// stream to the next.
    pub(crate) outage: Outage,
}

/// Sends the requests from `input` over an append stream, and returns a stream of the
/// acknowledgements in request order.
///
/// If several acknowledgements arrive together, only the last is yielded. The returned stream ends
/// after the first rejection or error.
///
/// An error is reported only after a request has been read from `input`. openraft implements its
/// backoff by delaying the next item of `input`, so failing any earlier would skip the backoff and
/// cause a busy loop.
///
/// After the peer has been reported as unreachable, the next request waits until the peer is
/// reachable again (see [`Outage`]). No further requests are read during that wait.
///
/// `log` is the leader's log. Without it, there are more commit updates (see [`pacing`]).
///
/// # Cancel safety
///
/// Dropping the returned stream drops `input`, `sender` and `receiver`.
pub(crate) fn pipeline<C, In, Tx, Rx>(
    input: In,
    sender: Tx,
    receiver: Rx,
    log: Option<OwnLog<C>>,
    context: AppendContext<C::NodeId>,
) -> BoxStream<'static, StreamItem<C>>
where
    C: RaftTypeConfig,
    In: Stream<Item = AppendEntriesRequest<C>> + Send + Unpin + 'static,
    Tx: FrameSender,
    Rx: ReplyReceiver,
{
    let context = Arc::new(context);
    let in_flight = Arc::new(InFlight::new());
    let writer = write(
        input,
        sender,
        log.clone(),
        Arc::clone(&in_flight),
        Arc::clone(&context),
    );
    let pipeline = Pipeline::<C, Rx> {
        context,
        log,
        receiver: Some(receiver),
        writer: Some(Box::pin(writer)),
        in_flight,
        unreported: None,
        rejection: None,
        failure: None,
    };

    Box::pin(stream::unfold(pipeline, |mut pipeline| async move {
        let item = pipeline.next().await?;
        Some((item, pipeline))
    }))
}

/// Splits each request into frames and sends them. Drops the sender when `input` ends.
async fn write<C, In, Tx>(
    mut input: In,
    mut sender: Tx,
    log: Option<OwnLog<C>>,
    in_flight: Arc<InFlight<C>>,
    context: Arc<AppendContext<C::NodeId>>,
) -> Result<(), CallFailure>
where
    C: RaftTypeConfig,
    In: Stream<Item = AppendEntriesRequest<C>> + Send + Unpin + 'static,
    Tx: FrameSender,
{
    let route = context.ends.route;
    let outage = &context.outage;
    let are_writes_batched = log.as_ref().is_some_and(OwnLog::are_writes_batched);
    let mut pacing = log.map(|log| Pacing::new(log, route.target));

    loop {
        let mut request = match timeout(SESSION_IDLE, input.next()).await {
            Ok(Some(request)) => request,
            Ok(None) => return Ok(()),
            Err(_) => {
                sender.release_idle();
                continue;
            }
        };

        if let Some(pacing) = &mut pacing {
            let is_needless = in_flight.is_empty() && pacing.is_needless(&request, route.target);
            pacing.prepare(&mut request, &in_flight);
            if is_needless {
                continue;
            }
        }

        if outage.is_reported() {
            let is_reachable = outage.hold().await;
            if !is_reachable {
                let error = RaftCallError::StillUnreachable {
                    route,
                    waited: APPEND_HOLD_LIMIT,
                };
                return Err(error.into());
            }
            if let Some(pacing) = &pacing
                && !pacing.log.is_leading()
            {
                return Err(RaftCallError::SessionEnded(route).into());
            }
        }

        let limits = (context.limits)();

        let first_index = request.prev_log_id.next_index();
        let entry_count = request.entries.len();
        let mut splitter = AppendSplitter::new(request, limits).sharing(&context.verified);
        loop {
            splitter.set_entries_max(outage.entries_max());
            let frame = if splitter.is_large() {
                // The splitter moves to the blocking pool and back.
                let (returned, frame) = Box::pin(splitter.next_large_frame()).await;
                splitter = returned;
                frame
            } else {
                splitter.next_frame()
            };
            let Some(frame) = frame.map_err(|error| route.wire(error))? else {
                break;
            };

            in_flight.push(&frame);
            if let Err(error) = sender.send(frame.body).await {
                in_flight.forget_last();
                return Err(error.into());
            }
            // Send nothing more to a stalled peer until it has answered every frame in flight.
            until(|| !outage.is_stalled() || in_flight.is_empty()).await;
        }
        if let Some(entry) = splitter.unsendable() {
            (context.on_unsendable)(entry);
            return Err(route.unsendable(entry.clone()).into());
        }

        if let Some(pacing) = &mut pacing {
            if pacing.log.has_purged(first_index) {
                return Ok(());
            }
            pacing.wait(&in_flight).await;
        }
        if !are_writes_batched {
            let_writers_run(entry_count, !in_flight.is_empty()).await;
        }
    }
}

/// Waits until `condition` returns `true`. No waker is registered, because the condition is changed
/// only by the other half of the pipeline, which runs in the same task.
async fn until(condition: impl Fn() -> bool) {
    poll_fn(|_| {
        if condition() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
}

/// The state of a pipelined append stream. It polls the future that sends the requests, and reads
/// the responses.
struct Pipeline<C: RaftTypeConfig, Rx> {
    context: Arc<AppendContext<C::NodeId>>,
    log: Option<OwnLog<C>>,
    /// The receiving half of the append stream, or `None` once no more responses will be read.
    ///
    /// This field must be dropped before the sending half, which `writer` owns. In that order, the
    /// sending half resets the stream and discards any buffered data. The data must not stay
    /// buffered, because the peer has no use for it and it no longer counts against the lane's
    /// budget.
    receiver: Option<Rx>,
    /// The future that sends the requests and owns the sending half of the stream. This is `None`
    /// once the future has finished.
    writer: Option<BoxFuture<'static, Result<(), CallFailure>>>,
    in_flight: Arc<InFlight<C>>,
    /// The last log ID that the peer has acknowledged so far, while a request that was split into
    /// several frames is only partly acknowledged. If the remaining frames are never acknowledged,
    /// this log ID is reported to openraft as partial progress.
    unreported: Option<Option<LogIdOf<C>>>,
    /// A rejection (a conflict or a higher vote) that arrived together with acknowledgements. It is
    /// kept here until those acknowledgements have been reported to openraft.
    rejection: Option<StreamItem<C>>,
    /// The error with which the session ends.
    failure: Option<CallFailure>,
}

impl<C: RaftTypeConfig, Rx: ReplyReceiver> Pipeline<C, Rx> {
    async fn next(&mut self) -> Option<StreamItem<C>> {
        while let Some(receiver) = &mut self.receiver {
            if self.writer.is_none() && self.in_flight.is_empty() {
                // Every request has been answered, so there is no need to wait for the peer to end
                // the stream.
                self.receiver = None;
                break;
            }

            let next_reply = async {
                // Do not poll the session until a frame is in flight. Otherwise a peer that is down
                // would cause an error before a request was read from openraft, which would skip
                // its backoff.
                until(|| !self.in_flight.is_empty()).await;
                receiver.next().await
            };
            let reply = tokio::select! {
                // Poll the writer first, so that it keeps the window full. It stops when the window
                // is full.
                biased;
                Some(result) = OptionFuture::from(self.writer.as_mut()) => {
                    self.writer = None;
                    self.failure = result.err();
                    continue;
                }
                reply = next_reply => reply,
            };
            if let Some(item) = self.handle_reply(reply) {
                return Some(self.skip_to_latest(item));
            }
        }

        debug_assert!(
            self.writer.is_none(),
            "requests are still being sent after the last response"
        );
        if let Some(rejection) = self.rejection.take() {
            return Some(rejection);
        }
        // Report the accepted part of an unfinished request, so that it is not sent again.
        if let Some(matched) = self.unreported.take() {
            return Some(Ok(Ok(matched)));
        }

        let failure = self.failure.take()?;
        let outage = &self.context.outage;
        let error = rpc_error(&self.context.ends, Purpose::Append, &failure);
        let is_refused = matches!(error, RPCError::Unreachable(_)) && !is_outage(&failure);
        if is_refused || matches!(error, RPCError::Timeout(_)) {
            outage.set_stalled(true);
        }
        // Any failure other than an outage shows that the peer is reachable.
        outage.set_reported(is_outage(&failure));
        Some(Err(error))
    }

    /// Reads all responses that have already arrived, and returns the latest acknowledgement among
    /// them, or `item` if there is none.
    ///
    /// Skipping the earlier acknowledgements saves work, because each acknowledgement causes two
    /// notifications and a metrics update in openraft's core.
    fn skip_to_latest(&mut self, mut item: StreamItem<C>) -> StreamItem<C> {
        while !self.in_flight.is_empty()
            && let Some(receiver) = &mut self.receiver
            && let Some(reply) = receiver.next().now_or_never()
        {
            debug_assert!(self.rejection.is_none(), "a rejection must end the session");
            match self.handle_reply(reply) {
                Some(acknowledgement @ Ok(Ok(_))) => item = acknowledgement,
                rejection => self.rejection = rejection,
            }
        }
        item
    }

    /// Stops sending requests and reading responses.
    fn close(&mut self) {
        self.receiver = None;
        self.writer = None;
    }

    /// Ends the session with `item` as the final result.
    fn finish(&mut self, item: AppendResult<C>) -> Option<StreamItem<C>> {
        self.close();
        self.unreported = None;
        self.failure = None;
        Some(Ok(item))
    }

    /// Ends the append stream and stores `failure`. openraft receives the error later, after any
    /// pending acknowledgement. Always returns `None`.
    fn fail(&mut self, failure: impl Into<CallFailure>) -> Option<StreamItem<C>> {
        self.close();
        self.failure = Some(failure.into());
        None
    }

    /// Validates a response and converts it to an item for openraft. Returns `None` if there is
    /// nothing to report yet, for example in the middle of a split request.
    fn handle_reply(&mut self, reply: Option<Result<Bytes, CallError>>) -> Option<StreamItem<C>> {
        let route = self.context.ends.route;
        let bytes = match reply {
            Some(Ok(bytes)) => {
                self.context.outage.set_reported(false);
                bytes
            }
            Some(Err(error)) => {
                if let Some(index) = self.in_flight.next_entry()
                    && let Some(entry) = refused_entry(&error, index)
                {
                    (self.context.on_unsendable)(&entry);
                }
                return self.fail(error);
            }
            None if self.failure.is_some() => {
                self.receiver = None;
                return None;
            }
            None => return self.fail(RaftCallError::SessionEnded(route)),
        };

        let Some(frame) = self.in_flight.pop() else {
            return self.fail(route.wire(WireError::Implausible("a response without a request")));
        };
        if frame.has_entries() {
            self.context.outage.set_stalled(false);
            if let Some(log) = &self.log {
                let is_spare = log.record_acknowledged(route.target, frame.last.index());
                self.in_flight.set_spare(is_spare);
            }
        }

        let outcome = AppendReply::<C>::decode(&bytes).and_then(|reply| {
            self.in_flight.set_commit_delay(reply.commit_delay());
            reply.judge(frame.prev.as_ref(), frame.last.as_ref())
        });
        let matched = match outcome {
            Ok(Ok(matched)) => matched,
            Ok(Err(rejection)) => return self.finish(Err(rejection)),
            Err(error) => return self.fail(route.wire(error)),
        };

        if matched != frame.last {
            // The follower accepted only part of the frame, so the later frames cannot match.
            return self.finish(Ok(matched));
        }
        if !frame.closes {
            self.unreported = Some(matched);
            return None;
        }
        self.unreported = None;
        Some(Ok(Ok(matched)))
    }
}

#[cfg(test)]
mod cluster_tests;
#[cfg(test)]
mod tests;
