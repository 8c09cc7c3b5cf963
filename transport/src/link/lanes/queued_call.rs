//! The client side of a stream that many calls share, on the Control and Call lanes.

use std::task::Waker;

use bytes::Bytes;
use futures_util::FutureExt as _;
use tokio::time::Instant;

use crate::frame::Frame;
use crate::limits::CALLS_WAITING_MAX;
use crate::link::connection::Connection;
use crate::link::failure::Failure;
use crate::link::io::call_queue::CallQueue;
use crate::link::io::call_slots::CallSlot;
use crate::link::io::pending_calls::{BeginError, Outcome, outcome_of};
use crate::link::io::send_queue::SendQueue;

/// Queues a call for sending, and waits for its response until the deadline. `counted` is set only
/// on the Call lane. It holds the call's slot, and the queue to which a `Cancel` frame is added if
/// the call is dropped.
///
/// This is not an `async fn`, because the future of an `async fn` would reserve space for three
/// copies of the frame.
pub(crate) fn queued_call<'a>(
    link: &'a Connection,
    queue: &'a CallQueue,
    mut frame: Frame,
    deadline: Instant,
    counted: Option<(CallSlot, &'a SendQueue)>,
) -> impl Future<Output = Result<Bytes, Failure>> {
    let lane = frame.header.lane;
    let begin = move |waker: &Waker| {
        let pending_call = queue
            .pending
            .begin(waker, deadline, counted)
            .map_err(|error| match error {
                BeginError::Full => link.lane_full(lane, CALLS_WAITING_MAX, "calls"),
                BeginError::Ended(reason) => link.cut(&reason),
            })?;
        frame.header.id = pending_call.id();
        queue
            .send_queue
            .offer(frame)
            .map_err(|full| link.lane_full(lane, full.limit, full.unit))?;
        Ok(pending_call)
    };

    outcome_of(begin).map(|outcome| match outcome? {
        Outcome::Answered(result) => result.map_err(Failure::Refused),
        Outcome::Late => Err(Failure::Timeout),
        Outcome::Cut(reason) => Err(link.cut(&reason)),
    })
}
