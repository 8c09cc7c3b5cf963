//! The server side of the Append lane.
//!
//! Requests are passed to the service as a stream, and responses are returned in the same order.
//! Overload causes backpressure rather than refusals: a slow service stops reading, and the
//! sender's window fills up. While a request arrives in pieces, progress is reported to the sender.

use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::stream::CatchUnwind;
use futures_util::{FutureExt, StreamExt, stream};
use quinn::SendStream;
use tokio::time::Instant;

use crate::close::StreamCode;
use crate::frame::{Frame, FrameError, FrameHeader, FrameKind, Lane};
use crate::limits::SESSION_REQUESTS_MAX;
use crate::link::connection::Connection;
use crate::link::io::deadline::deadline;
use crate::link::io::stream::{FrameReadError, FrameReader, Step};
use crate::link::lanes::answer::{answer_frame, context, fitting, panicked, unknown_group};
use crate::link::lanes::answer::{report_unreadable, stop_code};
use crate::link::lanes::append::receive_progress::{ReceiveProgress, Reports, arrival};
use crate::service::{AppendStreamReplies, AppendStreamRequests};
use crate::{Refusal, batch};

/// An incoming append stream that its service has accepted. The tuple holds:
///
/// - The responses that the service produces.
/// - The tracker that decides when to send a progress report.
/// - A cell that receives the error if the peer sends an invalid frame.
type Opened = (
    CatchUnwind<AssertUnwindSafe<AppendStreamReplies>>,
    Reports,
    Arc<OnceLock<FrameError>>,
);

/// Serves one append stream from its first request to its end.
pub(crate) async fn serve(
    link: Arc<Connection>,
    mut header: FrameHeader,
    reader: FrameReader,
    mut send: SendStream,
) {
    let _session = link.peer_sessions.token();
    let (mut replies, mut reports, unreadable) = match open(&link, header, reader) {
        Ok(opened) => opened,
        Err(refusal) => {
            let refusal = answer_frame(&header, Err(refusal));
            write(&link, &mut send, vec![refusal]).await;
            return drop(send.finish());
        }
    };
    // Create this future once, because doing so takes the connection lock.
    let mut stopped = pin!(send.stopped());
    loop {
        let reply = tokio::select! {
            reply = replies.next() => reply,
            // The caller has aborted the stream. Dropping the replies stops the service.
            _ = &mut stopped => return,
            taken = reports.due() => {
                let report = Frame::bare(FrameKind::Progress, Lane::Append, taken);
                if !write(&link, &mut send, vec![report]).await {
                    return;
                }
                continue;
            }
        };
        // Batch all other ready responses into the same write.
        let mut frames = Vec::with_capacity(1);
        let mut next = Some(reply);
        let mut end = None;
        while let Some(reply) = next.take() {
            let answer = match reply {
                Some(Ok(answer)) => answer,
                Some(Err(_)) => Err(panicked(&link, &header)),
                None => {
                    end = Some(unreadable.get());
                    break;
                }
            };
            if answer.is_err() {
                end = Some(None);
            } else if frames.len() + 1 < SESSION_REQUESTS_MAX {
                next = replies.next().now_or_never();
            }
            frames.push(answer_frame(&header, answer));
            header.id += 1;
        }
        if !write(&link, &mut send, frames).await {
            return;
        }
        match end {
            None => reports.answered(),
            // Report the frame error after the responses to the valid requests (L11).
            Some(Some(error)) => return report_unreadable(&link, &mut send, error).await,
            // Finishing fails harmlessly if the caller has stopped the stream.
            Some(None) => return drop(send.finish()),
        }
    }
}

/// Passes an append stream to its group's service.
fn open(
    link: &Arc<Connection>,
    header: FrameHeader,
    mut reader: FrameReader,
) -> Result<Opened, Refusal> {
    let Some(service) = link.peer.local.service(header.group) else {
        reader.stop(StreamCode::Cancelled);
        return Err(unknown_group(header.group));
    };
    let context = context(link, &header, deadline(&header, Instant::now()));
    let (arrival, reports) = arrival();
    let unreadable = Arc::new(OnceLock::new());
    let requests = requests(Incoming {
        link: Arc::clone(link),
        expected: header,
        reader,
        arrival,
        unreadable: Arc::clone(&unreadable),
    });
    let opened = std::panic::catch_unwind(AssertUnwindSafe(|| {
        service.append_stream(context, requests)
    }));
    let replies = opened.unwrap_or_else(|_| Err(panicked(link, &header)))?;
    Ok((
        AssertUnwindSafe(replies).catch_unwind(),
        reports,
        unreadable,
    ))
}

/// The state needed to read the requests of an incoming append stream.
struct Incoming {
    link: Arc<Connection>,
    /// The group, method and ID that the next request must have.
    expected: FrameHeader,
    reader: FrameReader,
    arrival: ReceiveProgress,
    /// The error from an invalid frame that ended the request stream, if any. This cell is shared
    /// with the code that writes the responses.
    unreadable: Arc<OnceLock<FrameError>>,
}

/// Returns a stream of request bodies. The request IDs must be consecutive.
fn requests(incoming: Incoming) -> AppendStreamRequests {
    stream::unfold(incoming, |mut incoming| async move {
        let body = incoming.next().await?;
        Some((body, incoming))
    })
    .boxed()
}

impl Incoming {
    async fn next(&mut self) -> Option<Bytes> {
        let frame = loop {
            match self.reader.step().await {
                Ok(Step::Frame(frame)) => break frame,
                Ok(Step::Piece) => self.arrival.piece(self.reader.taken()),
                Err(FrameReadError::Frame(error)) => {
                    self.reader.stop(stop_code(&error));
                    self.unreadable.get_or_init(|| error);
                    return None;
                }
                Ok(Step::End) | Err(FrameReadError::Stream(_)) => return None,
            }
        };
        self.arrival.whole(self.reader.taken());
        self.link.counters().received_frame(&frame);
        if !follows(&self.expected, &frame.header) {
            self.reader.stop(StreamCode::Malformed);
            return None;
        }
        self.expected.id += 1;
        batch::note_work();
        self.link.counters().served(Lane::Append);
        Some(frame.body)
    }
}

fn follows(expected: &FrameHeader, found: &FrameHeader) -> bool {
    found.kind == FrameKind::Call
        && found.lane == Lane::Append
        && (found.group, found.method, found.id) == (expected.group, expected.method, expected.id)
}

/// Writes responses and returns whether the stream can continue. A response above the caller's size
/// limit is replaced with a refusal, which ends the stream.
async fn write(link: &Connection, send: &mut SendStream, mut frames: Vec<Frame>) -> bool {
    let limit = link.handshake.frame_bytes_max;
    let large = frames.iter().position(|frame| frame.body.len() > limit);
    if let Some(index) = large {
        let refused = frames.drain(index..).next();
        let message =
            |size| format!("a response of {size} bytes is over the caller's limit of {limit}");
        frames.extend(refused.map(|frame| fitting(frame, limit, message)));
    }
    if frames.is_empty() {
        return true;
    }
    let appended = &link.peer.local.appended;
    appended.fetch_add(1, Ordering::Relaxed);
    batch::note_work();
    let written = link.write(send, Lane::Append, &frames).await;
    written.is_ok() && large.is_none()
}
