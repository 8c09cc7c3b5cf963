//! Dispatches an incoming call: finds its service, enforces its deadline, catches panics, and
//! reports unreadable frames to the peer.

use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use quinn::SendStream;
use tokio::time::{Instant, timeout, timeout_at};

use crate::close::StreamCode;
use crate::event::Event;
use crate::frame::{Frame, FrameError, FrameHeader, FrameKind, Lane};
use crate::limits::HELLO_LIMIT;
use crate::link::connection::Connection;
use crate::link::io::stream::{FrameReadError, FrameReader};
use crate::service::CallContext;
use crate::{GroupId, Refusal, RefusalCode};

/// A response that is either ready or still being computed.
pub(crate) enum Response<Later> {
    Ready(Frame),
    Later(Later),
}

/// Builds the context that a service receives for the call with this header.
pub(crate) fn context(link: &Connection, header: &FrameHeader, deadline: Instant) -> CallContext {
    CallContext {
        from: link.handshake.node,
        group: header.group,
        method: header.method,
        deadline,
        trace: header.trace,
        version: link.handshake.version,
    }
}

/// Returns the refusal for a call whose deadline has passed.
pub(crate) fn deadline_passed() -> Refusal {
    Refusal::new(RefusalCode::DeadlinePassed, "the deadline has passed")
}

/// Builds the response frame for the call with this header.
#[inline]
pub(crate) fn response_frame(header: &FrameHeader, result: Result<Bytes, Refusal>) -> Frame {
    let (kind, method, body) = match result {
        Ok(body) => (FrameKind::Reply, header.method, body),
        Err(Refusal { code, text }) => (FrameKind::Refusal, code.to_wire(), text.into()),
    };
    Frame::new(kind, header.lane, method, header.id, body).for_group(header.group)
}

/// Returns whether a frame is a response on the Call lane.
pub(crate) fn is_call_response(frame: &Frame) -> bool {
    let is_response = matches!(frame.header.kind, FrameKind::Reply | FrameKind::Refusal);
    is_response && frame.header.lane == Lane::Call
}

/// Extracts the reply or refusal from a response frame.
#[inline]
pub(crate) fn parse_response(frame: Frame) -> Result<Bytes, Refusal> {
    match frame.header.kind {
        FrameKind::Refusal => Err(Refusal::from_wire(frame.header.method, &frame.body)),
        _ => Ok(frame.body),
    }
}

/// Returns a response frame unchanged if its body is at most `limit` bytes. Otherwise returns a
/// `TooLarge` refusal in its place, because the peer would end the stream on receiving an oversized
/// response. The `message` closure builds the refusal text from the body size.
pub(crate) fn limit_response(
    frame: Frame,
    limit: usize,
    message: impl FnOnce(usize) -> String,
) -> Frame {
    let size = frame.body.len();
    if size <= limit {
        return frame;
    }
    let refusal = Refusal::new(RefusalCode::TooLarge, message(size));
    response_frame(&frame.header, Err(refusal))
}

/// Returns the refusal for an oversized frame, or `None` for any other error.
pub(crate) fn too_large(error: &FrameError) -> Option<Frame> {
    // Protocol rule L11: the call is refused and its stream ends, but the link stays up.
    let FrameError::TooLarge { header, .. } = error else {
        return None;
    };
    let refusal = Refusal::new(RefusalCode::TooLarge, error.to_string());
    Some(response_frame(header, Err(refusal)))
}

/// Builds the `Busy` refusal for a call from a peer that has too many calls in progress. `running`
/// is the number of those calls.
pub(crate) fn busy(header: &FrameHeader, running: usize) -> Frame {
    let text = format!("{running} calls from this peer are already running");
    response_frame(header, Err(Refusal::new(RefusalCode::Busy, text)))
}

pub(crate) fn unknown_group(group: GroupId) -> Refusal {
    let text = format!(
        "no service is registered{}",
        crate::error::for_group(&group)
    );
    Refusal::new(RefusalCode::UnknownGroup, text)
}

/// Returns the refusal for a stream whose service has been unregistered. It is not `UnknownGroup`,
/// which would promise that the unanswered requests had no effect.
pub(crate) fn unregistered_during(group: GroupId) -> Refusal {
    let text = format!(
        "the service{} is no longer registered",
        crate::error::for_group(&group)
    );
    Refusal::new(RefusalCode::Stopped, text)
}

pub(crate) fn panicked(link: &Connection, header: &FrameHeader) -> Refusal {
    link.peer.local.events.raise(Event::HandlerPanicked {
        peer: link.peer.id(),
        group: header.group,
    });
    Refusal::new(
        // Protocol rule R3: the call may have run.
        RefusalCode::HandlerPanicked,
        "the handler of the call panicked",
    )
}

/// Passes an incoming call to its service and polls the handler once. If the handler is already
/// done, this returns the response directly, which avoids a task and a timer. Otherwise, this
/// returns a future that runs the handler until it completes or the deadline passes.
pub(crate) fn dispatch(
    link: &Arc<Connection>,
    frame: Frame,
    deadline: Instant,
) -> Response<impl Future<Output = Frame> + Send + use<>> {
    let header = frame.header;
    let Some(service) = link.peer.local.service(header.group) else {
        return Response::Ready(response_frame(&header, Err(unknown_group(header.group))));
    };

    let context = context(link, &header, deadline);
    link.counters().served(header.lane);
    // Include `service.call` itself, so that a panic before the first await is also caught.
    let first_poll = catch_unwind(AssertUnwindSafe(|| {
        let mut handler = service.call(context, frame.body);
        match (&mut handler).now_or_never() {
            Some(result) => ControlFlow::Break(result),
            None => ControlFlow::Continue(handler),
        }
    }));
    let handler = match first_poll {
        Ok(ControlFlow::Break(result)) => return Response::Ready(response_frame(&header, result)),
        Ok(ControlFlow::Continue(handler)) => AssertUnwindSafe(handler).catch_unwind(),
        Err(_panic) => {
            return Response::Ready(response_frame(&header, Err(panicked(link, &header))));
        }
    };

    let link = Arc::clone(link);
    let serving = link.serving.token();
    Response::Later(async move {
        let _serving = serving;
        let result = match timeout_at(deadline, handler).await {
            Ok(Ok(result)) => result,
            Ok(Err(_panic)) => Err(panicked(&link, &header)),
            Err(_elapsed) => Err(deadline_passed()),
        };
        response_frame(&header, result)
    })
}

/// Writes a final frame and finishes the stream.
async fn end_with(link: &Connection, send: &mut SendStream, frame: Frame) {
    let lane = frame.header.lane;
    if let Ok(Ok(())) = timeout(HELLO_LIMIT, link.write(send, lane, &[frame])).await {
        drop(send.finish());
    }
}

/// Ends a stream that cannot be read, telling the peer why if possible. The link stays up.
pub(crate) async fn refuse_unreadable(
    link: &Connection,
    send: &mut SendStream,
    reader: &mut FrameReader,
    error: FrameReadError,
) {
    if let FrameReadError::Frame(error) = error {
        report_unreadable(link, send, &error).await;
        reader.stop(stop_code(&error));
    }
}

/// Tells the peer that it sent an invalid frame. If the frame was too large, its call gets a
/// refusal. Otherwise the send stream is reset. Unlike [`refuse_unreadable`], this does not stop
/// the receive stream.
pub(crate) async fn report_unreadable(
    link: &Connection,
    send: &mut SendStream,
    error: &FrameError,
) {
    if let Some(refusal) = too_large(error) {
        return end_with(link, send, refusal).await;
    }
    let peer = link.peer.id().get();
    tracing::debug!(target: "quicraft::link", peer, %error, "received an invalid frame");
    drop(send.reset(StreamCode::Malformed.varint()));
}

/// Returns the code with which to stop a receive stream after `error`.
pub(crate) const fn stop_code(error: &FrameError) -> StreamCode {
    match error {
        FrameError::TooLarge { .. } => StreamCode::TooLarge,
        _ => StreamCode::Malformed,
    }
}
