//! The client side of the Call lane, which picks a stream for each call and limits the calls in
//! flight.
//!
//! Small calls share one stream (see the `shared_stream` module). A large call borrows a dedicated
//! stream from a pool, so that it does not delay other calls. Large calls always leave part of the
//! lane's byte budget for small calls. The same server code handles both kinds of stream.
//!
//! A caller that stops polling must not keep its call's slot and byte budget. The slot of a small
//! call therefore belongs to the table of pending calls, and any other call runs on a task of its
//! own.

use std::sync::Arc;

use bytes::Bytes;
use quinn::WriteError;
use tokio::time::{Instant, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use crate::frame::{Frame, FrameKind, Lane};
use crate::limits::{CALL_SHARED_BYTES_MAX, LARGE_CALLS_BYTES_MAX, REPLY_FREE_BYTES_MAX};
use crate::link::connection::Connection;
use crate::link::failure::Failure;
use crate::link::io::budget::{Budget, BudgetShare};
use crate::link::io::call_queue::LINK_ENDED;
use crate::link::io::call_slots::CallSlot;
use crate::link::io::deadline::remaining_ms;
use crate::link::io::stream::write_frames;
use crate::link::lanes::call::state::CallStream;
use crate::link::lanes::queued_call::queued_call;
use crate::link::lanes::response::{is_call_response, parse_response};
use crate::link::request::{Request, UNASSIGNED_ID};
use crate::lock::lock;

/// Makes one call on the Call lane.
pub(crate) async fn call(
    link: &Arc<Connection>,
    request: Request,
    deadline: Instant,
) -> Result<Bytes, Failure> {
    link.counters().called(Lane::Call);
    let size = request.body.len();
    let limit = link.handshake.frame_bytes_max;
    if size > limit {
        return Err(Failure::TooLarge { size, limit });
    }

    let mut slot = link
        .calls
        .slots
        .acquire(request.group)
        .map_err(|full| link.lane_full(Lane::Call, full.limit, full.unit))?;
    if size <= CALL_SHARED_BYTES_MAX {
        slot.share = link.call_budget.try_take(size);
    }
    if slot.share.is_some() {
        return small_call(link, request, deadline, slot).await;
    }

    let call = queue_for_budget(Arc::clone(link), request, deadline, slot);
    let task = AbortOnDropHandle::new(link.peer.local.runtime.spawn(call));
    task.await.unwrap_or_else(|_| Err(link.cut(&LINK_ENDED)))
}

/// Makes a call that is large, or has to wait for the byte budget.
async fn queue_for_budget(
    link: Arc<Connection>,
    request: Request,
    deadline: Instant,
    mut slot: CallSlot,
) -> Result<Bytes, Failure> {
    let size = request.body.len();
    if size > CALL_SHARED_BYTES_MAX {
        return large_call(&link, request, deadline).await;
    }
    slot.share = Some(wait_for(&link, &link.call_budget, size, deadline).await?);
    small_call(&link, request, deadline, slot).await
}

/// Makes a call on the shared stream.
fn small_call(
    link: &Connection,
    request: Request,
    deadline: Instant,
    slot: CallSlot,
) -> impl Future<Output = Result<Bytes, Failure>> {
    let frame = request.into_frame(Lane::Call, UNASSIGNED_ID);
    let shared = &link.calls.shared;
    queued_call(
        link,
        shared,
        frame,
        deadline,
        Some((slot, &shared.send_queue)),
    )
}

/// Makes a call that is too large for the shared stream.
async fn large_call(
    link: &Connection,
    request: Request,
    deadline: Instant,
) -> Result<Bytes, Failure> {
    let bytes = request.body.len().min(LARGE_CALLS_BYTES_MAX);
    // Large calls queue on their own budget first. If they queued on the lane's budget, an
    // unresponsive group would also block the small calls behind them.
    let _large = wait_for(link, &link.calls.large_budget, bytes, deadline).await?;
    let _share = wait_for(link, &link.call_budget, bytes, deadline).await?;
    let frame = request.into_frame(Lane::Call, UNASSIGNED_ID);
    timeout_at(deadline, exchange(link, frame, deadline))
        .await
        .unwrap_or(Err(Failure::Timeout))
}

/// Acquires the given number of bytes from a budget. Fails with `LaneFull` if the bytes do not
/// become available before the deadline.
async fn wait_for(
    link: &Connection,
    budget: &Budget,
    bytes: usize,
    deadline: Instant,
) -> Result<BudgetShare, Failure> {
    // Report `LaneFull` rather than a timeout, so that the caller knows that nothing was sent.
    timeout_at(deadline, budget.take(bytes))
        .await
        .map_err(|_| link.lane_full(Lane::Call, budget.total(), "bytes"))
}

/// Makes one call on a dedicated stream, taken from the pool or newly opened.
async fn exchange(
    link: &Connection,
    mut frame: Frame,
    deadline: Instant,
) -> Result<Bytes, Failure> {
    let pooled = lock(&link.calls.idle).pop();
    let mut stream = match pooled {
        Some(stream) => stream,
        None => {
            let (send, recv) = link
                .quic
                .open_bi()
                .await
                .map_err(|error| link.cut(&error))?;
            CallStream::new(send, link.reader(recv))
        }
    };

    stream.send.finish_on_drop = false;
    let id = stream.next_id;
    frame.header.id = id;
    frame.header.deadline_ms = remaining_ms(deadline, Instant::now());
    let frames = [frame];
    match link
        .write(&mut stream.send.stream, Lane::Call, &frames)
        .await
    {
        // The peer may have stopped the stream to refuse the call. Its response gives the reason.
        Ok(()) | Err(WriteError::Stopped(_)) => {}
        Err(error) => return Err(link.cut(&error)),
    }

    let reply = match stream.reader.next().await {
        Ok(Some(reply)) => reply,
        Ok(None) => return Err(link.cut(&"the peer ended the stream without an answer")),
        Err(error) => return Err(link.cut(&error)),
    };
    link.counters().received_frame(&reply);
    if !is_call_response(&reply) || reply.header.id != id {
        return Err(link.cut(&"the peer answered another call on this stream"));
    }

    let is_large = reply.body.len() > REPLY_FREE_BYTES_MAX;
    // Do not reuse the stream after a refusal, because the peer may have stopped it mid-body.
    let body = parse_response(reply).map_err(Failure::Refused)?;

    let taken = [Frame::bare(FrameKind::Taken, Lane::Call, id)];
    let send = &mut stream.send.stream;
    if is_large {
        let is_confirmed = write_frames(send, taken.iter()).await.is_ok();
        if !is_confirmed {
            // The peer has already ended the stream, but the reply is still valid.
            return Ok(body);
        }
    }

    stream.send.finish_on_drop = true;
    stream.next_id += 1;
    link.calls.give_back(stream);
    Ok(body)
}
