//! Native pipelining of `stream_append`: requests leave while earlier ones are still unanswered.
//!
//! Writer and reader are polled in place, inside the stream that openraft polls. There is no task:
//! when openraft drops the stream, its requests, the session and everything in between are gone at
//! once, which openraft relies on (its request stream holds a lock while it waits for new entries).
//! How much may be in flight is the session's business; it stops taking frames, so we stop taking
//! requests. This room must not know lanes, calls or heartbeats.
//!
//! An error is reported to openraft only after a request was taken. openraft waits out its backoff inside the
//! stream of requests, so a `stream_append` that fails before would be called again at once, at the speed of the
//! processor.

mod gathering;
mod in_flight;
mod outage;

use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, OptionFuture};
use futures_util::{FutureExt as _, Stream};
use openraft::RaftTypeConfig;
use openraft::base::BoxStream;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, StreamAppendResult};
use openraft::type_config::alias::LogIdOf;

use self::gathering::{Gathering, Next};
use self::in_flight::InFlight;
pub(crate) use self::outage::Outage;
use super::errors::{is_outage, rpc_error};
use super::limits::APPEND_HOLD_LIMIT;
use super::wire::{AppendReply, AppendSplitter};
use crate::CallError;
use crate::link::{AppendStreamReceiver, AppendStreamSender};
use crate::raft_common::client::{Ends, refused_entry};
use crate::raft_common::errors::{CallFailure, Purpose, RaftCallError};
use crate::raft_common::host_value::ValueForm;
use crate::raft_common::wire::{FrameLimits, UnsendableEntry, WireError};

/// The sending half of a session.
pub(crate) trait FrameSender: Send + 'static {
    /// Waits for a slot of the window and sends. Dropping the sender ends the requests.
    fn send(&mut self, body: Bytes) -> impl Future<Output = Result<(), CallError>> + Send;

    /// There was nothing to send for a while: gives back what an idle session need not hold.
    fn release_idle(&mut self);
}

/// The receiving half of a session.
pub(crate) trait ReplyReceiver: Send + 'static {
    /// The next reply, in the order of the requests; cancel safe. `None` when the sender is gone and
    /// all replies have come.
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

/// One item of the stream that openraft reads.
pub(crate) type AppendResult<C> = Result<StreamAppendResult<C>, RPCError<C>>;

/// What an append session needs besides its two halves.
pub(crate) struct AppendContext<I> {
    /// Who sends to whom.
    pub(crate) ends: Ends<I>,
    /// The limits of the peer. Asked for each request: they are known once there is a link.
    pub(crate) limits: Box<dyn Fn() -> FrameLimits + Send + Sync>,
    /// The form of the entries; the session's method says it.
    pub(crate) form: ValueForm,
    /// Told of an entry that the peer cannot take.
    pub(crate) on_unsendable: Arc<dyn Fn(&UnsendableEntry) + Send + Sync>,
    /// What is known of the peer being away; it outlives the session.
    pub(crate) outage: Outage,
    /// How much later than a frame was sent openraft may date its reply, if a commit waits for it.
    ///
    /// The heartbeat interval: the follower elects nobody else for a lease, which is longer, so a read that
    /// the reply confirms is right. With 0 a commit would take up to two round trips whenever an earlier
    /// one is announced meanwhile.
    pub(crate) postdated_max: Duration,
}

/// Sends `input` over a session and yields the acknowledgements in their order. Of those that have
/// arrived together the last stands for all, and a commit that waited for entries (see [`Gathering`]) is
/// acknowledged with them. Ends after the first one that is not a success, or an error.
///
/// Whatever is wrong with the session, a request is taken before it is reported: openraft waits out
/// its backoff inside `input`, so an error without taking a request would come back at once, for
/// ever, at the speed of the processor. After a peer was reported as away, the next request is held
/// for it (see [`Outage`]), and no other is taken meanwhile.
///
/// # Cancel safety
///
/// Dropping the stream drops `input` and both halves of the session.
pub(crate) fn pipeline<C, In, Tx, Rx>(
    input: In,
    sender: Tx,
    receiver: Rx,
    context: AppendContext<C::NodeId>,
) -> BoxStream<'static, AppendResult<C>>
where
    C: RaftTypeConfig,
    In: Stream<Item = AppendEntriesRequest<C>> + Send + Unpin + 'static,
    Tx: FrameSender,
    Rx: ReplyReceiver,
{
    let (context, in_flight) = (Arc::new(context), Arc::new(InFlight::new()));
    let writer = write(input, sender, Arc::clone(&in_flight), Arc::clone(&context));
    let pipeline = Pipeline::<C, Rx> {
        context,
        receiver: Some(receiver),
        writer: Some(Box::pin(writer)),
        in_flight,
        unreported: None,
        refusal: None,
        failure: None,
    };
    Box::pin(futures_util::stream::unfold(
        pipeline,
        |mut pipeline| async move { pipeline.next().await.map(|item| (item, pipeline)) },
    ))
}

/// Sends every request, frame by frame. Ends when the input does; drops the sender then.
async fn write<C, In, Tx>(
    input: In,
    mut sender: Tx,
    in_flight: Arc<InFlight<C>>,
    context: Arc<AppendContext<C::NodeId>>,
) -> Result<(), CallFailure>
where
    C: RaftTypeConfig,
    In: Stream<Item = AppendEntriesRequest<C>> + Send + Unpin + 'static,
    Tx: FrameSender,
{
    let (route, outage) = (context.ends.route, &context.outage);
    let mut requests = Gathering::new(input, Arc::clone(&in_flight));
    loop {
        let request = match requests.next().await {
            Next::Request(request) => request,
            Next::Idle => {
                sender.release_idle();
                continue;
            }
            Next::End => return Ok(()),
        };
        if !outage.hold().await {
            return Err(RaftCallError::StillAway(route, APPEND_HOLD_LIMIT).into());
        }
        let limits = (context.limits)();
        if limits.form != context.form {
            // The peer is back as another release, which wants a session of another method.
            return Err(RaftCallError::SessionEnded(route).into());
        }
        let mut frames = AppendSplitter::new(request, limits);
        while let Some(frame) = frames
            .at_most(outage.entries_max())
            .next_frame()
            .map_err(|error| route.wire(error))?
        {
            in_flight.push(&frame);
            if let Err(error) = sender.send(frame.body).await {
                in_flight.forget_last();
                return Err(error.into());
            }
            // A peer that is stalled gets nothing more before all that is in flight is answered.
            until(|| !outage.is_stalled() || in_flight.is_empty()).await;
        }
        if let Some(entry) = frames.unsendable() {
            (context.on_unsendable)(entry);
            return Err(route.unsendable(entry.clone()).into());
        }
    }
}

/// Waits for what the other half of the pipeline brings about. Both are polled in one task, so nobody is woken for it.
async fn until(holds: impl Fn() -> bool) {
    poll_fn(|_| {
        if holds() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
}

/// Writer and reader, merged.
struct Pipeline<C: RaftTypeConfig, Rx> {
    context: Arc<AppendContext<C::NodeId>>,
    /// Gone once no reply will be read any more. It goes before the sender, which resets its stream then:
    /// what the stream still holds is of no use to the peer, and has no share of the lane any more.
    receiver: Option<Rx>,
    /// Gone once it has ended; with it, the sender.
    writer: Option<BoxFuture<'static, Result<(), CallFailure>>>,
    in_flight: Arc<InFlight<C>>,
    /// Frames of an unfinished request that the peer has acknowledged, as one log id. openraft is
    /// told of it only if the request does not come to its end.
    unreported: Option<Option<LogIdOf<C>>>,
    /// A conflict or a higher vote that came together with acknowledgements, and is told behind them.
    refusal: Option<AppendResult<C>>,
    /// What the session ends with.
    failure: Option<CallFailure>,
}

impl<C: RaftTypeConfig, Rx: ReplyReceiver> Pipeline<C, Rx> {
    async fn next(&mut self) -> Option<AppendResult<C>> {
        while let Some(receiver) = &mut self.receiver {
            if self.writer.is_none() && self.in_flight.is_empty() {
                // Every request is answered; there is no need to wait for the peer to say so.
                self.receiver = None;
                break;
            }
            let reply = async {
                // Before that the session is not even asked: a peer that is down would be an error that comes
                // before a request was taken.
                until(|| !self.in_flight.is_empty()).await;
                receiver.next().await
            };
            let reply = tokio::select! {
                // The writer first: it keeps the window full, and stops at the window.
                biased;
                Some(end) = OptionFuture::from(self.writer.as_mut()) => {
                    self.writer = None;
                    self.failure = end.err();
                    continue;
                }
                reply = reply => reply,
            };
            if let Some(item) = self.judge(reply) {
                return Some(self.latest(item));
            }
        }
        if let Some(refusal) = self.refusal.take() {
            return Some(refusal);
        }
        // What the peer took of a request that was not finished must not be sent again.
        if let Some(matched) = self.unreported.take() {
            return Some(Ok(Ok(matched)));
        }
        let (failure, outage) = (self.failure.take()?, &self.context.outage);
        let error = rpc_error(&self.context.ends, Purpose::Append, &failure);
        if matches!(error, RPCError::Timeout(_)) {
            outage.set_stalled(true);
        }
        // Whatever else it is, it came from a peer that is there.
        outage.set_reported(is_outage(&failure));
        Some(Err(error))
    }

    /// The last acknowledgement that has arrived behind `item`, or that one. Each that openraft is given costs its
    /// core two notifications and a report of its metrics.
    fn latest(&mut self, mut item: AppendResult<C>) -> AppendResult<C> {
        while !self.in_flight.is_empty()
            && let Some(receiver) = &mut self.receiver
            && let Some(reply) = receiver.next().now_or_never()
        {
            match self.judge(reply) {
                Some(later @ Ok(Ok(_))) => item = later,
                refusal => self.refusal = refusal,
            }
        }
        item
    }

    /// No more requests, no more replies.
    fn close(&mut self) {
        self.receiver = None;
        self.writer = None;
    }

    /// Ends the session with one item for openraft.
    fn last(&mut self, item: StreamAppendResult<C>) -> Option<AppendResult<C>> {
        self.close();
        self.unreported = None;
        self.failure = None;
        Some(Ok(item))
    }

    /// Ends the session with an error, after what is unreported.
    fn fail(&mut self, failure: impl Into<CallFailure>) -> Option<AppendResult<C>> {
        self.close();
        self.failure = Some(failure.into());
        None
    }

    /// What a reply means for openraft. Nothing in the middle of a request.
    fn judge(&mut self, reply: Option<Result<Bytes, CallError>>) -> Option<AppendResult<C>> {
        let route = self.context.ends.route;
        let bytes = match reply {
            Some(Ok(bytes)) => {
                self.context.outage.set_reported(false);
                bytes
            }
            Some(Err(error)) => {
                let entry = self.in_flight.next_entry();
                if let Some(entry) = entry.and_then(|index| refused_entry(&error, index)) {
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
            return self.fail(route.wire(WireError::Implausible("a reply to no request")));
        };
        if frame.has_entries() {
            self.context.outage.set_stalled(false);
        }
        let judged = AppendReply::<C>::decode(&bytes)
            .and_then(|reply| reply.judge(frame.prev.as_ref(), frame.last.as_ref()));
        match judged {
            Ok(Ok(log_id)) if log_id != frame.last => self.last(Ok(log_id)),
            Ok(Ok(_)) if frame.closes && frame.is_superseded(self.context.postdated_max) => None,
            Ok(Ok(log_id)) if frame.closes => {
                self.unreported = None;
                Some(Ok(Ok(log_id)))
            }
            Ok(Ok(log_id)) => {
                self.unreported = Some(log_id);
                None
            }
            Ok(Err(refused)) => self.last(Err(refused)),
            Err(error) => self.fail(route.wire(error)),
        }
    }
}

#[cfg(test)]
mod cluster_tests;
#[cfg(test)]
mod tests;
