//! Answers a call: finds its service, runs it within its deadline, catches its panics, and tells a peer what
//! cannot be read.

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

/// An answer, now or later.
pub(crate) enum Answer<Later> {
    Ready(Frame),
    Later(Later),
}

/// What a service is told about the call behind `header`.
pub(crate) fn context(link: &Connection, header: &FrameHeader, deadline: Instant) -> CallContext {
    CallContext {
        from: link.handshake.proven,
        group: header.group,
        method: header.method,
        deadline,
        trace: header.trace,
        version: link.handshake.version,
    }
}

/// A deadline that has passed here.
pub(crate) fn deadline_passed() -> Refusal {
    Refusal::new(RefusalCode::DeadlinePassed, "the deadline has passed")
}

/// An answer to the call behind `header`, as a frame.
#[inline]
pub(crate) fn answer_frame(header: &FrameHeader, answer: Result<Bytes, Refusal>) -> Frame {
    let (kind, method, body) = match answer {
        Ok(body) => (FrameKind::Reply, header.method, body),
        Err(Refusal { code, text }) => (FrameKind::Refusal, code.to_wire(), text.into()),
    };
    Frame::new(kind, header.lane, method, header.id, body).for_group(header.group)
}

/// Whether a frame answers a call of the Call lane.
pub(crate) fn answers_call(frame: &Frame) -> bool {
    let answers = matches!(frame.header.kind, FrameKind::Reply | FrameKind::Refusal);
    answers && frame.header.lane == Lane::Call
}

/// What a frame answers.
#[inline]
pub(crate) fn answer_in(frame: Frame) -> Result<Bytes, Refusal> {
    match frame.header.kind {
        FrameKind::Refusal => Err(Refusal::from_wire(frame.header.method, &frame.body)),
        _ => Ok(frame.body),
    }
}

/// A frame with an answer, if its body is at most `limit` bytes; else one with a refusal, because the answer
/// would end its stream. `words` say what is wrong with an answer of so many bytes.
pub(crate) fn fitting(frame: Frame, limit: usize, words: impl FnOnce(usize) -> String) -> Frame {
    let size = frame.body.len();
    if size <= limit {
        return frame;
    }
    let refusal = Refusal::new(RefusalCode::TooLarge, words(size));
    answer_frame(&frame.header, Err(refusal))
}

/// What the caller is told whose frame is over the limit.
pub(crate) fn too_large(error: &FrameError) -> Option<Frame> {
    // L11: the call is refused, the stream ends, the link lives on.
    let FrameError::TooLarge { header, .. } = error else {
        return None;
    };
    let refusal = Refusal::new(RefusalCode::TooLarge, error.to_string());
    Some(answer_frame(header, Err(refusal)))
}

/// What the caller is told while so many calls of it run here.
pub(crate) fn busy(header: &FrameHeader, running: usize) -> Frame {
    let text = format!("{running} calls of this peer are running");
    answer_frame(header, Err(Refusal::new(RefusalCode::Busy, text)))
}

pub(crate) fn unknown_group(group: GroupId) -> Refusal {
    let text = format!("no service is registered for group {group}");
    Refusal::new(RefusalCode::UnknownGroup, text)
}

pub(crate) fn panicked(link: &Connection, header: &FrameHeader) -> Refusal {
    let (peer, group) = (link.peer.id(), header.group);
    let events = &link.peer.local.events;
    events.raise(Event::HandlerPanicked { peer, group });
    Refusal::new(
        // R3: the call may have been run.
        RefusalCode::HandlerPanicked,
        "the handler of the call panicked",
    )
}

/// Asks the service of a call. Its future is polled once, here; one that is ready then costs neither
/// a task nor a timer. What comes later runs to its end, at most to the deadline, or until it is dropped.
pub(crate) fn answer(
    link: &Arc<Connection>,
    frame: Frame,
    deadline: Instant,
) -> Answer<impl Future<Output = Frame> + Send + use<>> {
    let header = frame.header;
    let Some(service) = link.peer.local.service(header.group) else {
        return Answer::Ready(answer_frame(&header, Err(unknown_group(header.group))));
    };
    let context = context(link, &header, deadline);
    link.counters().served(header.lane);
    // The call of the service too, so that a panic before its first await is caught.
    let first = catch_unwind(AssertUnwindSafe(|| {
        let mut handler = service.call(context, frame.body);
        (&mut handler).now_or_never().ok_or(handler)
    }));
    let handler = match first {
        Ok(Ok(answer)) => return Answer::Ready(answer_frame(&header, answer)),
        Ok(Err(handler)) => AssertUnwindSafe(handler).catch_unwind(),
        Err(_) => return Answer::Ready(answer_frame(&header, Err(panicked(link, &header)))),
    };
    let (link, serving) = (Arc::clone(link), link.serving.token());
    Answer::Later(async move {
        let _serving = serving;
        let answer = match timeout_at(deadline, handler).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) => Err(panicked(&link, &header)),
            Err(_) => Err(deadline_passed()),
        };
        answer_frame(&header, answer)
    })
}

/// Writes the last frame of a stream.
async fn end_with(link: &Connection, send: &mut SendStream, frame: Frame) {
    let (lane, frames) = (frame.header.lane, [frame]);
    let written = link.write(send, lane, &frames);
    if let Ok(Ok(())) = timeout(HELLO_LIMIT, written).await {
        drop(send.finish());
    }
}

/// Tells a peer why its stream ends here, where it can be told; the link lives on.
pub(crate) async fn refuse_unreadable(
    link: &Connection,
    send: &mut SendStream,
    reader: &mut FrameReader,
    error: FrameReadError,
) {
    if let FrameReadError::Frame(error) = error {
        tell_unreadable(link, send, &error).await;
        reader.stop(stop_code(&error));
    }
}

/// The answering half of [`refuse_unreadable`]: a refusal where the header could be read, else a
/// reset.
pub(crate) async fn tell_unreadable(link: &Connection, send: &mut SendStream, error: &FrameError) {
    if let Some(refusal) = too_large(error) {
        return end_with(link, send, refusal).await;
    }
    let peer = link.peer.id().get();
    tracing::debug!(target: "quicraft::link", peer, %error, "a stream is no frame");
    drop(send.reset(StreamCode::Malformed.varint()));
}

/// With which code the reading half of a stream is stopped for what it brought.
pub(crate) const fn stop_code(error: &FrameError) -> StreamCode {
    match error {
        FrameError::TooLarge { .. } => StreamCode::TooLarge,
        _ => StreamCode::Malformed,
    }
}
