//! The receiving side of the Snapshot lane.
//!
//! The service reads bytes as fast as it can store them. The number of bytes read is reported to
//! the sender, which may then send that many more bytes.

use std::io::{self, Cursor};
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use futures_util::FutureExt;
use quinn::{RecvStream, SendStream};
use tokio::io::{AsyncRead, AsyncReadExt, Chain, ReadBuf, Take};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use crate::close::StreamCode;
use crate::frame::{Frame, FrameHeader, FrameKind, Lane};
use crate::limits::{REPORT_INTERVAL, SNAPSHOT_PROGRESS_BYTES};
use crate::link::connection::Connection;
use crate::link::io::deadline::deadline;
use crate::link::io::stream::FrameReader;
use crate::link::lanes::response::{
    context, deadline_passed, panicked, refuse_unreadable, response_frame, unknown_group,
    unregistered_during,
};
use crate::link::stats::Counters;
use crate::service::{CallContext, SnapshotStreamBody};
use crate::{Refusal, RefusalCode};

/// Serves one incoming transfer.
pub(crate) async fn serve(
    link: Arc<Connection>,
    header: FrameHeader,
    mut reader: FrameReader,
    mut send: SendStream,
) {
    let deadline = deadline(&header, Instant::now());
    let result = match timeout_at(deadline, reader.next()).await {
        Ok(Ok(Some(first))) => {
            link.counters().received_frame(&first);
            let context = context(&link, &header, deadline);
            receive(&link, context, first, reader, &mut send).await
        }
        Ok(Ok(None)) => return,
        Ok(Err(error)) => return refuse_unreadable(&link, &mut send, &mut reader, error).await,
        Err(_) => {
            reader.stop(StreamCode::Cancelled);
            Some(Err(deadline_passed()))
        }
    };
    let Some(result) = result else { return };

    let frames = [response_frame(&header, result)];
    if link.write(&mut send, Lane::Snapshot, &frames).await.is_ok() {
        drop(send.finish());
    }
}

/// Splits the body of a transfer's first frame into the transfer's length and the request body.
/// Returns `None` if the body is too short to hold the length.
pub(crate) fn split_head(mut body: Bytes) -> Option<(u64, Bytes)> {
    let length = body.try_get_u64().ok()?;
    Some((length, body))
}

/// Passes a snapshot transfer to its service and returns the service's response. While the service
/// reads the data, progress reports are sent to the peer. Returns `None` if the sender aborted the
/// transfer.
async fn receive(
    link: &Connection,
    context: CallContext,
    first: Frame,
    reader: FrameReader,
    send: &mut SendStream,
) -> Option<Result<Bytes, Refusal>> {
    let header = first.header;
    let Some((length, head)) = split_head(first.body) else {
        let text = "the head has no length";
        return Some(Err(Refusal::new(RefusalCode::Undecodable, text)));
    };
    let Some((service, unregistered)) = link.peer.local.service_for_stream(header.group) else {
        return Some(Err(unknown_group(header.group)));
    };

    link.counters().served(Lane::Snapshot);
    let progress = Arc::new(Progress::default());
    let reader = BodyReader::new(length, reader, &progress, &link.peer.state.counters);
    let body = SnapshotStreamBody::new(length, reader);
    let handler = AssertUnwindSafe(async { service.snapshot_stream(context, head, body).await });
    let mut handler = pin!(handler.catch_unwind());
    let mut stopped = pin!(send.stopped());
    loop {
        tokio::select! {
            biased;
            () = unregistered.cancelled() => return Some(Err(unregistered_during(header.group))),
            result = &mut handler => {
                return Some(result.unwrap_or_else(|_| Err(panicked(link, &header))));
            }
            _ = &mut stopped => return None,
            () = progress.due.notified() => {}
            () = sleep(REPORT_INTERVAL) => {}
        }

        let stored = progress.stored.load(Ordering::Acquire);
        // After the last byte, the service is installing the snapshot, which counts as progress.
        let reported = progress.reported.swap(stored, Ordering::AcqRel);
        if reported == stored && stored < length {
            continue;
        }
        let report = [Frame::bare(FrameKind::Progress, Lane::Snapshot, stored)];
        link.write(send, Lane::Snapshot, &report).await.ok()?;
    }
}

#[derive(Debug, Default)]
struct Progress {
    pub(crate) stored: AtomicU64,
    pub(crate) reported: AtomicU64,
    pub(crate) due: Notify,
}

/// Reads a snapshot's bytes from its stream, and records the progress.
struct BodyReader {
    /// The snapshot's bytes. The bytes that arrived together with the first frame come first,
    /// followed by the rest of the stream.
    bytes: Take<Chain<Cursor<Bytes>, RecvStream>>,
    progress: Arc<Progress>,
    counters: Arc<Counters>,
}

impl BodyReader {
    pub(crate) fn new(
        length: u64,
        reader: FrameReader,
        progress: &Arc<Progress>,
        counters: &Arc<Counters>,
    ) -> Self {
        let (rest, stream) = reader.into_raw();
        Self {
            bytes: AsyncReadExt::chain(Cursor::new(rest), stream).take(length),
            progress: Arc::clone(progress),
            counters: Arc::clone(counters),
        }
    }
}

impl AsyncRead for BodyReader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let room = buffer.remaining();
        let filled_before = buffer.filled().len();
        ready!(Pin::new(&mut self.bytes).poll_read(cx, buffer)).map_err(io::Error::other)?;

        let taken = buffer.filled().len() - filled_before;
        let left = self.bytes.limit();
        let has_ended = taken == 0 && room > 0;
        if has_ended && left > 0 {
            let text = format!("the sender ended with {left} bytes missing");
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::UnexpectedEof, text)));
        }

        // Report progress once the service has consumed enough bytes.
        self.counters.received(Lane::Snapshot, 0, taken);
        let taken = taken as u64;
        let stored = self.progress.stored.fetch_add(taken, Ordering::AcqRel) + taken;
        let reported = self.progress.reported.load(Ordering::Acquire);
        if stored - reported >= SNAPSHOT_PROGRESS_BYTES || left == 0 {
            self.progress.due.notify_one();
        }
        Poll::Ready(Ok(()))
    }
}
