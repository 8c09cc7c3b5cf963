//! The asking side of the Call lane: which stream a call takes, and how many there are at once.
//!
//! Small calls share one stream (`shared_stream`). A large one takes a stream of its own while it
//! lasts, from a pool of idle ones, because those behind it would wait for its bytes. All large ones of a
//! link together leave some of the lane's budget to small ones. To the other end both are the same
//! (`server`).

use bytes::Bytes;
use quinn::WriteError;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, timeout_at};

use crate::frame::{Frame, FrameKind, Lane};
use crate::limits::{
    CALL_SHARED_BYTES_MAX, CALLS_IN_FLIGHT_MAX, GROUP_CALLS_MAX, LARGE_CALLS_BYTES_MAX,
    REPLY_FREE_BYTES_MAX,
};
use crate::link::connection::Connection;
use crate::link::failure::Failure;
use crate::link::io::budget::Budget;
use crate::link::io::deadline::remaining_ms;
use crate::link::io::stream::write_frames;
use crate::link::lanes::answer::{answer_in, answers_call};
use crate::link::lanes::call::state::{CallStream, Counted};
use crate::link::lanes::queued_call::queued_call;
use crate::link::lock::lock;
use crate::link::request::Request;

/// One call on the Call lane.
pub(crate) async fn call(
    link: &Connection,
    request: Request,
    deadline: Instant,
) -> Result<Bytes, Failure> {
    link.counters().called(Lane::Call);
    let (size, limit) = (request.body.len(), link.handshake.frame_bytes_max);
    if size > limit {
        return Err(Failure::TooLarge { size, limit });
    }
    let Some(_counted) = Counted::new(&link.calls.in_flight, CALLS_IN_FLIGHT_MAX) else {
        return Err(link.lane_full(Lane::Call, CALLS_IN_FLIGHT_MAX, "calls"));
    };
    let of_group = link.calls.of_group(request.group);
    let Some(_of_group) = Counted::new(of_group, GROUP_CALLS_MAX) else {
        let unit = "calls of one group";
        return Err(link.lane_full(Lane::Call, GROUP_CALLS_MAX, unit));
    };
    // What few calls wait for is boxed, or every small one would have its size.
    if size > CALL_SHARED_BYTES_MAX {
        return Box::pin(large_call(link, request, deadline)).await;
    }
    let _share = match link.call_budget.try_borrow(size) {
        Some(share) => share,
        None => Box::pin(wait_for(link, &link.call_budget, size, deadline)).await?,
    };
    let (frame, shared) = (request.into_frame(Lane::Call, 0), &link.calls.shared);
    queued_call(link, shared, frame, deadline, Some(&shared.send_queue)).await
}

/// A call that is too large for the shared stream.
async fn large_call(
    link: &Connection,
    request: Request,
    deadline: Instant,
) -> Result<Bytes, Failure> {
    let bytes = request.body.len().min(LARGE_CALLS_BYTES_MAX);
    // Large ones wait for each other here, and not in the lane's queue: there small ones would wait behind
    // them for a group that does not answer.
    let _large = wait_for(link, &link.calls.large_budget, bytes, deadline).await?;
    let _share = wait_for(link, &link.call_budget, bytes, deadline).await?;
    let frame = request.into_frame(Lane::Call, 0);
    let exchange = timeout_at(deadline, exchange(link, frame, deadline));
    exchange.await.unwrap_or(Err(Failure::Timeout))
}

/// Bytes of a budget, waited for until the deadline.
async fn wait_for<'a>(
    link: &Connection,
    budget: &'a Budget,
    bytes: usize,
    deadline: Instant,
) -> Result<SemaphorePermit<'a>, Failure> {
    let share = timeout_at(deadline, budget.borrow(bytes)).await;
    // Nothing was sent, and whoever asks elsewhere must know it.
    share.map_err(|_| link.lane_full(Lane::Call, budget.total(), "bytes"))
}

/// One call on a stream of its own: an idle one of the pool, or a new one.
async fn exchange(
    link: &Connection,
    mut frame: Frame,
    deadline: Instant,
) -> Result<Bytes, Failure> {
    let pooled = lock(&link.calls.idle).pop();
    let mut stream = match pooled {
        Some(stream) => stream,
        None => {
            let opened = link.quic.open_bi().await;
            let (send, recv) = opened.map_err(|error| link.cut(&error))?;
            CallStream::new(send, link.reader(recv))
        }
    };
    stream.send.whole = false;
    let id = stream.next_id;
    frame.header.id = id;
    frame.header.deadline_ms = remaining_ms(deadline, Instant::now());
    let frame = [frame];
    let written = link.write(&mut stream.send.stream, Lane::Call, &frame);
    match written.await {
        // The peer may have stopped the stream because it refuses the call; its answer says so.
        Ok(()) | Err(WriteError::Stopped(_)) => {}
        Err(error) => return Err(link.cut(&error)),
    }
    let reply = match stream.reader.next().await {
        Ok(Some(reply)) => reply,
        Ok(None) => return Err(link.cut(&"the peer ended the stream without an answer")),
        Err(error) => return Err(link.cut(&error)),
    };
    link.counters().received_frame(&reply);
    if !answers_call(&reply) || reply.header.id != id {
        return Err(link.cut(&"the peer answered another call on this stream"));
    }
    let large = reply.body.len() > REPLY_FREE_BYTES_MAX;
    // A refusal may have come in the middle of the body, and then the peer has done with the stream.
    let body = answer_in(reply).map_err(Failure::Refused)?;
    let taken = [Frame::bare(FrameKind::Taken, Lane::Call, id)];
    let send = &mut stream.send.stream;
    // A peer that did not wait for this has ended the stream. Its answer is here all the same.
    if !large || write_frames(send, taken.iter()).await.is_ok() {
        stream.send.whole = true;
        stream.next_id += 1;
        link.calls.give_back(stream);
    }
    Ok(body)
}
