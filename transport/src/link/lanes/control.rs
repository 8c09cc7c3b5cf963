//! The Control lane: one bidirectional stream for the frames of all groups.
//!
//! Frames that are ready together are sent in one write. Calls carry IDs, so responses may arrive
//! in any order. One handler never blocks another, and a full queue rejects new calls immediately.
//!
//! If a peer sends requests without reading the responses, the link is closed. The alternatives are
//! worse: buffering responses would be unbounded, dropping them would break a caller that is merely
//! slow, and pausing reads could deadlock two such peers.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use quinn::SendStream;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::close::CloseCode;
use crate::connection_state::ConnectionEvent;
use crate::frame::{Frame, FrameError, FrameKind, Lane, has_ages};
use crate::limits::{
    CONTROL_ANSWER_BYTES_MAX, CONTROL_ANSWERS_MAX, CONTROL_BODY_BYTES_MAX, CONTROL_HANDLERS_MAX,
    CONTROL_QUEUE_FRAMES_MAX, CONTROL_WRITE_FRAMES_MAX,
};
use crate::link::ages::receive_age;
use crate::link::connection::Connection;
use crate::link::failure::Failure;
use crate::link::io::call_queue::{CallQueue, LINK_ENDED};
use crate::link::io::deadline::deadline;
use crate::link::io::send_queue::Join;
use crate::link::io::stream::{FrameReadError, FrameReader};
use crate::link::lanes::queued_call::queued_call;
use crate::link::lanes::response::{Response, busy, dispatch, limit_response, parse_response};
use crate::link::request::{Request, UNASSIGNED_ID};

/// Makes one call on the Control lane.
pub(crate) async fn call(
    link: &Connection,
    request: Request,
    deadline: Instant,
) -> Result<Bytes, Failure> {
    link.counters().called(Lane::Control);
    let size = request.body.len();
    if size > CONTROL_BODY_BYTES_MAX {
        return Err(Failure::TooLarge {
            size,
            limit: CONTROL_BODY_BYTES_MAX,
        });
    }

    let frame = request.into_frame(Lane::Control, UNASSIGNED_ID);
    queued_call(link, &link.control, frame, deadline, None).await
}

/// Pings the peer. Returns whether it responded before the deadline.
pub(crate) async fn ping(link: &Connection, deadline: Instant) -> bool {
    let frame = Frame::bare(FrameKind::Ping, Lane::Control, UNASSIGNED_ID);
    let result = queued_call(link, &link.control, frame, deadline, None).await;
    matches!(result, Ok(_) | Err(Failure::Refused(_)))
}

/// Writes queued frames until the link ends.
pub(crate) async fn write_loop(link: Arc<Connection>, mut stream: SendStream) {
    let CallQueue {
        send_queue,
        pending,
    } = &link.control;
    let is_crowded = || false;
    let writing = send_queue.write(
        link.counters(),
        Lane::Control,
        &mut stream,
        |_| (Join::Ready, CONTROL_WRITE_FRAMES_MAX),
        |frames| pending.depart(frames),
        is_crowded,
    );
    let written = tokio::select! {
        written = writing => written,
        // Stop when the connection closes. Otherwise this task would wait forever on an idle send
        // queue, and leak both the queue and the connection that owns it.
        _ = link.quic.closed() => return,
    };

    if let Err(error) = written {
        let peer = link.peer.id().get();
        tracing::debug!(target: "quicraft::link", peer, %error, "a Control write failed");
        // Protocol rule L2: if the peer stops the Control stream while the link is open, close the
        // link.
        if link.quic.close_reason().is_none() {
            link.close(CloseCode::ProtocolError);
        }
    }
}

/// Reads and handles frames until the link ends or the peer violates the protocol.
pub(crate) async fn read_loop(link: Arc<Connection>, stream: quinn::RecvStream) {
    let mut reader = FrameReader::new(&link.partial_frames, stream, CONTROL_BODY_BYTES_MAX);
    let mut handlers = JoinSet::new();
    let mut frames = VecDeque::new();
    loop {
        let read = tokio::select! {
            read = reader.batch(&mut frames) => read,
            Some(_) = handlers.join_next() => continue,
        };

        // Protocol rule L2: anything that ends the Control lane also ends the link.
        let outcome = match handle_all(&link, &mut frames, &mut handlers) {
            Ok(()) => check_read(&link, &read),
            Err(code) => Err(code),
        };
        if let Err(code) = outcome {
            link.close(code);
        }

        if link.quic.close_reason().is_some() {
            link.control.pending.end(LINK_ENDED);
            return;
        }
    }
}

/// Returns the code with which to close the link if `read` shows that the peer has violated the
/// protocol.
fn check_read(link: &Connection, read: &Result<bool, FrameReadError>) -> Result<(), CloseCode> {
    match read {
        Ok(true) => Ok(()),
        Err(FrameReadError::Frame(FrameError::TooLarge { .. })) => Err(CloseCode::FrameTooLarge),
        // A closed connection is handled by `watch_end`. Any other stream error means that the peer
        // reset the stream, which violates the protocol.
        Err(FrameReadError::Stream(_)) if link.quic.close_reason().is_some() => Ok(()),
        Ok(false) | Err(_) => Err(CloseCode::ProtocolError),
    }
}

fn handle_all(
    link: &Arc<Connection>,
    frames: &mut VecDeque<Frame>,
    handlers: &mut JoinSet<()>,
) -> Result<(), CloseCode> {
    link.counters().received_all(Lane::Control, frames.iter());
    for frame in frames.drain(..) {
        handle(link, frame, handlers)?;
        check_backlog(link)?;
    }
    Ok(())
}

/// Returns an `OVERLOADED` error if too many responses are queued for sending, which means that the
/// peer is not reading them.
fn check_backlog(link: &Connection) -> Result<(), CloseCode> {
    let (frames, bytes) = link.control.send_queue.waiting();
    if frames > CONTROL_QUEUE_FRAMES_MAX + CONTROL_ANSWERS_MAX || bytes > CONTROL_ANSWER_BYTES_MAX {
        return Err(CloseCode::Overloaded);
    }
    Ok(())
}

/// Handles one incoming frame.
fn handle(
    link: &Arc<Connection>,
    frame: Frame,
    handlers: &mut JoinSet<()>,
) -> Result<(), CloseCode> {
    let id = frame.header.id;
    if frame.header.lane != Lane::Control {
        return Err(CloseCode::ProtocolError);
    }

    match frame.header.kind {
        FrameKind::Call => serve(link, frame, handlers),
        FrameKind::Reply | FrameKind::Refusal | FrameKind::Pong => {
            let response = (id, parse_response(frame));
            link.control.pending.settle(std::iter::once(response));
        }
        FrameKind::Ping => {
            link.counters().probes.fetch_add(1, Ordering::Relaxed);
            let pong = Frame::bare(FrameKind::Pong, Lane::Control, id);
            reply(link, pong);
        }
        FrameKind::GoingAway => link.peer_goes_away(),
        FrameKind::Done => link.peer.feed(ConnectionEvent::PeerDone(link.id())),
        FrameKind::Age if has_ages(link.handshake.version) => receive_age(link, &frame)?,
        FrameKind::Progress
        | FrameKind::Taken
        | FrameKind::Cancel
        | FrameKind::Part
        | FrameKind::Age => {
            return Err(CloseCode::ProtocolError);
        }
    }
    Ok(())
}

/// Handles a call inline if its response is immediately ready, and otherwise in a new task.
fn serve(link: &Arc<Connection>, frame: Frame, handlers: &mut JoinSet<()>) {
    if handlers.len() >= CONTROL_HANDLERS_MAX {
        reply(link, busy(&frame.header, CONTROL_HANDLERS_MAX));
        return;
    }

    let deadline = deadline(&frame.header, Instant::now());
    match dispatch(link, frame, deadline) {
        Response::Ready(frame) => reply(link, frame),
        Response::Later(response) => {
            let link = Arc::clone(link);
            handlers.spawn(async move { reply(&link, response.await) });
        }
    }
}

/// Queues a response, even if the send queue is full. The queue still cannot grow without bound,
/// because `check_backlog` fails once too many responses are queued.
fn reply(link: &Connection, frame: Frame) {
    // A reply above the lane's size limit would make the peer close the link.
    let limit = CONTROL_BODY_BYTES_MAX;
    let frame = limit_response(frame, limit, |size| {
        format!("the reply has {size} bytes, but the Control lane allows {limit}")
    });
    link.control.send_queue.push(frame, None);
}
