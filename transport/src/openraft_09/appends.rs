//! Sends one client's appends, one at a time, over a session on the Append lane.
//!
//! openraft 0.9 cancels an append that gets no response within a heartbeat interval, and
//! immediately retries it. A large append, or a slow network or disk, needs longer than that and
//! would never complete if it restarted each time. The append in flight therefore survives when its
//! future is dropped, and the retry waits for the same response. There is no background task. The
//! append makes progress whenever the client is called, which happens continuously, and dropping
//! the client resets its stream.
//!
//! openraft timestamps such a response using the retry rather than the original request, which is
//! too late by less than the one-way delay. openraft 0.9 uses that timestamp only for a metric.

use std::pin::pin;

use bytes::Bytes;
use futures_util::future::{BoxFuture, MaybeDone, maybe_done};
use openraft09::raft::AppendEntriesRequest;
use openraft09::{NodeId, RaftLogId, RaftTypeConfig};
use tokio::time::Instant;

use super::wire::AppendRange;
use crate::CallError;
use crate::limits::SESSION_IDLE;
use crate::link::{AppendStreamReceiver, AppendStreamSender};
use crate::raft_common::host_value::ValueForm;

/// The two halves of an append session.
pub(super) type Session = (AppendStreamSender, AppendStreamReceiver);

/// The response to one append, and the session if it can be reused.
type Outcome = (Option<Result<Bytes, CallError>>, Option<Session>);

/// The append state of one client.
#[derive(Default)]
pub(super) struct Appends<I: NodeId> {
    in_flight: Option<InFlight<I>>,
    /// An idle session and the time at which it became idle.
    resting: Option<(Session, Instant)>,
    /// The encoding of entries on the session, which is fixed by the session's method.
    form: Option<ValueForm>,
}

struct InFlight<I: NodeId> {
    range: AppendRange<I>,
    exchange: MaybeDone<BoxFuture<'static, Outcome>>,
}

impl<I: NodeId> Appends<I> {
    /// Returns whether `request`, or a prefix of it, is already in flight.
    pub(super) fn brings<C: RaftTypeConfig<NodeId = I>>(
        &self,
        request: &AppendEntriesRequest<C>,
    ) -> bool {
        self.in_flight.as_ref().is_some_and(|in_flight| {
            let AppendRange { vote, prev, last } = &in_flight.range;
            let mut entries = request.entries.iter();
            request.vote == *vote
                && request.prev_log_id == *prev
                && entries.any(|entry| Some(entry.get_log_id()) == last.as_ref())
        })
    }

    /// Starts sending a frame, abandoning any append that is still in flight.
    pub(super) fn begin(
        &mut self,
        range: AppendRange<I>,
        frame: Bytes,
        form: ValueForm,
        open: impl FnOnce() -> Session,
    ) {
        let same = self.form.replace(form) == Some(form);
        let session = self
            .resting
            .take()
            .filter(|_| same)
            .map_or_else(open, |(session, _)| session);
        let exchange = maybe_done(Box::pin(exchange(session, frame)) as BoxFuture<'static, _>);
        self.in_flight = Some(InFlight { range, exchange });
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

    /// Waits for the append in flight and returns its range and response, or `None` if nothing is
    /// in flight. The response is `None` if the peer ended the session instead.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. The response remains available to the next call.
    pub(super) async fn answer(
        &mut self,
    ) -> Option<(AppendRange<I>, Option<Result<Bytes, CallError>>)> {
        self.advance().await;
        let mut in_flight = self.in_flight.take()?;
        let (answer, session) = std::pin::Pin::new(&mut in_flight.exchange).take_output()?;
        self.resting = session.map(|session| (session, Instant::now()));
        Some((in_flight.range, answer))
    }

    /// Releases the stream if the session has been idle for [`SESSION_IDLE`].
    pub(super) fn release_idle(&mut self) {
        let since = self.resting.as_ref().map(|(_, since)| since.elapsed());
        if since.is_some_and(|idle| idle >= SESSION_IDLE) {
            self.resting = None;
        }
    }
}

/// Sends one frame and waits for its response.
async fn exchange((mut sender, mut receiver): Session, frame: Bytes) -> Outcome {
    let answer = {
        let mut answer = pin!(receiver.next());
        tokio::select! {
            biased;
            sent = sender.send(frame) => match sent {
                Ok(()) => answer.await,
                Err(error) => return (Some(Err(error)), None),
            },
            // Poll the receiver too, because the peer's progress reports arrive there and stop the
            // send from timing out. A response before the last byte is a refusal, and ends the
            // session.
            early = &mut answer => return (early, None),
        }
    };
    match answer {
        Some(Ok(bytes)) => (Some(Ok(bytes)), Some((sender, receiver))),
        failed => (failed, None),
    }
}
