//! The server side of the Append lane.
//!
//! Requests are passed to the service as a stream, and responses are returned in the same order.
//! Overload causes backpressure rather than refusals: a slow service stops reading, and the
//! sender's window fills up. While a request arrives in pieces, progress is reported to the sender.

use std::collections::VecDeque;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, OnceLock};

use bytes::Bytes;
use futures_util::stream::CatchUnwind;
use futures_util::{FutureExt, StreamExt, stream};
use quinn::SendStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::close::StreamCode;
use crate::frame::{Frame, FrameError, FrameHeader, FrameKind, Lane};
use crate::limits::SESSION_REQUESTS_MAX;
use crate::link::connection::Connection;
use crate::link::io::deadline::deadline;
use crate::link::io::stream::{FrameReadError, FrameReader, Step};
use crate::link::lanes::append::parts::ReceivedParts;
use crate::link::lanes::append::receive_progress::{ReceiveProgress, Reports, arrival};
use crate::link::lanes::response::{
    context, limit_response, panicked, report_unreadable, response_frame, stop_code, unknown_group,
    unregistered_during,
};
use crate::lock::lock;
use crate::service::{AppendStreamReplies, AppendStreamRequests};
use crate::{Refusal, batch};

/// An incoming append stream that its service has accepted.
struct Opened {
    replies: CatchUnwind<AssertUnwindSafe<AppendStreamReplies>>,
    reports: Reports,
    shared: Arc<Shared>,
    /// Cancelled when the service is unregistered.
    unregistered: CancellationToken,
}

/// The state that the reader of the requests shares with the writer of the responses.
#[derive(Default)]
struct Shared {
    /// The error from an invalid frame, if such a frame ended the stream of requests.
    unreadable: OnceLock<FrameError>,
    /// The refusal for a request that was rejected before it reached the service. Such a rejection
    /// ends the stream of requests.
    refusal: OnceLock<Refusal>,
    /// The unanswered requests that were larger than a frame.
    large: Mutex<VecDeque<LargeRequest>>,
}

struct LargeRequest {
    id: u64,
    /// Counts the request's bytes towards the link's limit on large requests.
    _permit: OwnedSemaphorePermit,
}

/// The step that follows the write of a batch of responses.
enum AfterWrite<'a> {
    /// Wait for further responses.
    Continue,
    /// Finish the stream, because the service has ended its responses or has refused a request.
    Finish,
    /// Report the invalid frame that ended the stream of requests.
    Report(&'a FrameError),
}

/// Serves one append stream from its first request to its end.
pub(crate) async fn serve(
    link: Arc<Connection>,
    mut header: FrameHeader,
    reader: FrameReader,
    mut send: SendStream,
) {
    let _session = link.peer_sessions.token();
    let mut opened = match open(&link, header, reader) {
        Ok(opened) => opened,
        Err(refusal) => return refuse(&link, send, &header, refusal).await,
    };
    let replies = &mut opened.replies;
    let reports = &mut opened.reports;
    let shared = &opened.shared;

    // Create these futures once, because doing so takes a lock.
    let mut stopped = pin!(send.stopped());
    let mut unregistered = pin!(opened.unregistered.cancelled());
    loop {
        let reply = tokio::select! {
            // A service that is no longer registered must not get another request.
            biased;
            () = &mut unregistered => break,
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
        let mut after_write = AfterWrite::Continue;
        while let Some(reply) = next.take() {
            let result = match reply {
                Some(Ok(result)) => result,
                Some(Err(_panic)) => Err(panicked(&link, &header)),
                None => match shared.refusal.get() {
                    Some(refusal) => Err(refusal.clone()),
                    None => {
                        after_write = match shared.unreadable.get() {
                            Some(error) => AfterWrite::Report(error),
                            None => AfterWrite::Finish,
                        };
                        break;
                    }
                },
            };
            if result.is_err() {
                after_write = AfterWrite::Finish;
            } else if frames.len() + 1 < SESSION_REQUESTS_MAX {
                next = replies.next().now_or_never();
            }
            frames.push(response_frame(&header, result));
            header.id += 1;
        }

        lock(&shared.large).retain(|request| request.id >= header.id);
        if !write(&link, &mut send, frames).await {
            return;
        }

        match after_write {
            AfterWrite::Continue => reports.answered(),
            // Report the frame error after the responses to the valid requests (L11).
            AfterWrite::Report(error) => return report_unreadable(&link, &mut send, error).await,
            AfterWrite::Finish => {
                // Finishing fails harmlessly if the caller has stopped the stream.
                drop(send.finish());
                return;
            }
        }
    }

    drop(opened.replies);
    refuse(&link, send, &header, unregistered_during(header.group)).await;
}

/// Refuses the request with this `header`, and ends the stream.
async fn refuse(link: &Connection, mut send: SendStream, header: &FrameHeader, refusal: Refusal) {
    write(link, &mut send, vec![response_frame(header, Err(refusal))]).await;
    drop(send.finish());
}

/// Passes an append stream to its group's service.
fn open(
    link: &Arc<Connection>,
    header: FrameHeader,
    mut reader: FrameReader,
) -> Result<Opened, Refusal> {
    let Some((service, unregistered)) = link.peer.local.service_for_stream(header.group) else {
        reader.stop(StreamCode::Cancelled);
        return Err(unknown_group(header.group));
    };

    let context = context(link, &header, deadline(&header, Instant::now()));
    let (arrival, reports) = arrival();
    let shared = Arc::default();
    let requests = requests(Incoming {
        link: Arc::clone(link),
        expected: header,
        reader,
        arrival,
        shared: Arc::clone(&shared),
    });

    let opened = std::panic::catch_unwind(AssertUnwindSafe(|| {
        service.append_stream(context, requests)
    }));
    let replies = match opened {
        Ok(result) => result?,
        Err(_panic) => return Err(panicked(link, &header)),
    };

    Ok(Opened {
        replies: AssertUnwindSafe(replies).catch_unwind(),
        reports,
        shared,
        unregistered,
    })
}

/// The state needed to read the requests of an incoming append stream.
struct Incoming {
    link: Arc<Connection>,
    /// The group, method and ID that the next request must have.
    expected: FrameHeader,
    reader: FrameReader,
    arrival: ReceiveProgress,
    shared: Arc<Shared>,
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
    /// Returns the next request, or `None` if the stream has ended.
    async fn next(&mut self) -> Option<Bytes> {
        let mut parts = ReceivedParts::default();
        let body = loop {
            let frame = self.next_frame().await?;
            let is_part = frame.header.kind == FrameKind::Part;
            if !is_part && !parts.has_begun() {
                break frame.body;
            }

            if let Err(refusal) = parts.push(&frame.body, &self.link.large_received) {
                self.reader.stop(StreamCode::TooLarge);
                self.shared.refusal.get_or_init(|| refusal);
                return None;
            }
            if !is_part {
                let (body, permit) = parts.finish();
                if let Some(permit) = permit {
                    lock(&self.shared.large).push_back(LargeRequest {
                        id: self.expected.id,
                        _permit: permit,
                    });
                }
                break body;
            }
            self.arrival.part(self.reader.taken());
        };

        self.arrival.complete(self.reader.taken());
        self.expected.id += 1;
        batch::note_work();
        self.link.counters().served(Lane::Append);
        Some(body)
    }

    /// Returns the next frame, if it belongs to the expected request.
    async fn next_frame(&mut self) -> Option<Frame> {
        let frame = loop {
            match self.reader.step().await {
                Ok(Step::Frame(frame)) => break frame,
                Ok(Step::Piece) => self.arrival.piece(self.reader.taken()),
                Err(FrameReadError::Frame(error)) => {
                    self.reader.stop(stop_code(&error));
                    self.shared.unreadable.get_or_init(|| error);
                    return None;
                }
                Ok(Step::End) | Err(FrameReadError::Stream(_)) => return None,
            }
        };

        self.link.counters().received_frame(&frame);
        if !follows(&self.expected, &frame.header) {
            self.reader.stop(StreamCode::Malformed);
            return None;
        }
        Some(frame)
    }
}

/// Returns whether the frame with the header `found` belongs to the `expected` request.
fn follows(expected: &FrameHeader, found: &FrameHeader) -> bool {
    matches!(found.kind, FrameKind::Call | FrameKind::Part)
        && found.lane == Lane::Append
        && found.group == expected.group
        && found.method == expected.method
        && found.id == expected.id
}

/// Writes responses and returns whether the stream can continue. A response above the caller's size
/// limit is replaced with a refusal, which ends the stream.
async fn write(link: &Connection, send: &mut SendStream, mut frames: Vec<Frame>) -> bool {
    let limit = link.handshake.frame_bytes_max;
    let oversized = frames.iter().position(|frame| frame.body.len() > limit);
    if let Some(index) = oversized {
        // The refusal ends the stream, so discard the responses that follow it.
        frames.truncate(index + 1);
        let frame = frames.remove(index);
        frames.push(limit_response(frame, limit, |size| {
            format!("a response of {size} bytes is over the caller's limit of {limit}")
        }));
    }
    if frames.is_empty() {
        return true;
    }

    link.peer.local.appended.fetch_add(1, Ordering::Relaxed);
    batch::note_work();
    let written = link.write(send, Lane::Append, &frames).await;
    written.is_ok() && oversized.is_none()
}
