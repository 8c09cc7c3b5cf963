//! The sending side of the Snapshot lane. A transfer consists of one initial frame (the head),
//! followed by the snapshot's unframed bytes. The receiver then sends one response.
//!
//! Sent bytes count against the lane's byte budget until the receiver reports that it has stored
//! them.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, Stream, StreamExt, TryFutureExt};
use quinn::{SendStream, WriteError};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::frame::{Frame, FrameKind, Lane};
use crate::link::connection::Connection;
use crate::link::failure::Failure;
use crate::link::io::budget::{Budget, BudgetShare};
use crate::link::io::stream::{FrameReader, WriteStream};
use crate::link::lanes::response::parse_response;
use crate::link::request::Request;
use crate::task::passed;

/// The source of a transfer's bytes.
type Source<'a> = &'a mut (dyn Stream<Item = io::Result<Bytes>> + Send + Unpin);

/// The flow control state of one transfer.
#[derive(Debug)]
struct Flow {
    length: u64,
    budget: Budget,
    /// Notifies watchers when the receiver makes progress or the stall timer starts.
    state: watch::Sender<FlowState>,
}

#[derive(Debug)]
struct FlowState {
    /// Bytes written to the stream.
    sent: u64,
    /// Bytes that the receiver has consumed.
    stored: u64,
    /// The start time of the stall timeout, or `None` while the receiver has no data to store or
    /// install. The receiver is thus not blamed for the sender's own waits for byte budget, the
    /// rate limit or source data.
    since: Option<Instant>,
    /// The time at which the receiver reported that it had stored the last byte. From then on, the
    /// receiver is installing the snapshot.
    installs_since: Option<Instant>,
    /// The chunks that the receiver has not stored yet.
    unstored: Vec<UnstoredChunk>,
}

#[derive(Debug)]
struct UnstoredChunk {
    /// The offset at which the chunk ends.
    end: u64,
    _share: BudgetShare,
}

impl Flow {
    fn new(length: u64, budget: Budget) -> Self {
        // An empty transfer has no data to send, so start its stall timeout immediately.
        let since = if length == 0 {
            Some(Instant::now())
        } else {
            None
        };
        let state = FlowState {
            sent: 0,
            stored: 0,
            since,
            installs_since: since,
            unstored: Vec::new(),
        };
        Self {
            length,
            budget,
            state: watch::Sender::new(state),
        }
    }

    /// Records that a chunk of the given size was written. The chunk's share of the byte budget is
    /// held until the receiver reports that it has stored the chunk.
    fn sent(&self, bytes: usize, share: BudgetShare) {
        self.state.send_if_modified(|state| {
            state.sent += bytes as u64;
            debug_assert!(
                state.sent <= self.length,
                "the source is truncated to the announced length"
            );
            state.unstored.push(UnstoredChunk {
                end: state.sent,
                _share: share,
            });

            let starts_timer = state.since.is_none();
            if starts_timer {
                state.since = Some(Instant::now());
            }
            starts_timer
        });
    }

    /// Records the receiver's report that it has stored all bytes up to `offset`. The offset is
    /// clamped to the number of bytes sent.
    ///
    /// A report that does not advance the offset is normally ignored. After the last byte, it
    /// counts as progress, because the receiver repeats the final offset while it installs the
    /// snapshot (L8).
    fn stored(&self, offset: u64) {
        let advanced = self.state.send_if_modified(|state| {
            let offset = offset.min(state.sent);
            let was_installing = state.stored == self.length;
            if offset <= state.stored && !was_installing {
                return false;
            }

            state.stored = state.stored.max(offset);
            state.unstored.retain(|chunk| chunk.end > offset);
            let receiver_has_work = state.stored < state.sent || state.stored == self.length;
            state.since = if receiver_has_work {
                Some(Instant::now())
            } else {
                None
            };
            if !was_installing && state.stored == self.length {
                state.installs_since = state.since;
            }
            true
        });
        if advanced {
            self.budget.record_progress();
        }
    }
}

/// Sends `length` bytes of `source` and waits for the response.
pub(crate) async fn snapshot_stream(
    link: &Connection,
    request: Request,
    length: u64,
    source: Source<'_>,
    stall_limit: Duration,
) -> Result<Bytes, Failure> {
    link.counters().called(Lane::Snapshot);
    // Acquire the node-wide permit last, so that a transfer waiting for a stalled link does not
    // block transfers on other links. The wait has no timeout, because the transfers that hold the
    // slots have their own.
    let slots = async {
        let of_link = Arc::clone(&link.snapshot_streams).acquire_owned().await;
        let of_node = Arc::clone(&link.peer.local.snapshot_slots)
            .acquire_owned()
            .await;
        (of_link, of_node)
    };
    let permits = tokio::select! {
        biased;
        slots = slots => slots,
        error = link.quic.closed() => return Err(link.cut(&error)),
    };

    let (stream, recv) = timeout(stall_limit, link.quic.open_bi())
        .await
        .map_err(|_| Failure::Timeout)?
        .map_err(|error| link.cut(&error))?;
    let mut send = WriteStream {
        stream,
        finish_on_drop: false,
    };
    let mut reader = link.reader(recv);

    let head = head_frame(request, length, stall_limit);
    let size = head.body.len();
    let limit = link.handshake.frame_bytes_max;
    if size > limit {
        return Err(Failure::TooLarge { size, limit });
    }
    timeout(
        stall_limit,
        link.write(&mut send.stream, Lane::Snapshot, &[head]),
    )
    .await
    .map_err(|_| Failure::Timeout)?
    .map_err(|error| link.cut(&error))?;

    let flow = Flow::new(length, link.snapshot_budget.clone());
    let writer = write_all(link, &flow, &mut send.stream, source, stall_limit);
    let response = read_response(link, &flow, &mut reader);
    let watch = watch_progress(&flow, stall_limit, permits);
    let body = drive(writer, response, watch).await?;

    // The response has arrived, so the receiver either has all bytes or wants no more.
    send.finish_on_drop = true;
    Ok(body)
}

/// Builds the first frame of a transfer, which holds the length followed by the request body.
fn head_frame(request: Request, length: u64, limit: Duration) -> Frame {
    let mut body = BytesMut::with_capacity(8 + request.body.len());
    body.put_u64(length);
    body.put_slice(&request.body);
    let body = body.freeze();
    let first_id = 1;
    let mut frame = Request { body, ..request }.into_frame(Lane::Snapshot, first_id);
    frame.header.deadline_ms = u32::try_from(limit.as_millis()).unwrap_or(u32::MAX);
    frame
}

/// Runs three futures concurrently: the snapshot writer, the response reader and the stall timer.
/// Returns the response, or the first failure.
///
/// Each future is polled only when it has been woken. quinn holds the connection lock while
/// sending, so a needless poll could block the thread on that lock.
async fn drive(
    writer: impl Future<Output = Result<(), Failure>> + Send,
    response: impl Future<Output = Result<Bytes, Failure>> + Send,
    watch: impl Future<Output = Failure> + Send,
) -> Result<Bytes, Failure> {
    let mut parts = FuturesUnordered::new();
    parts.push(response.map_ok(Some).boxed());
    parts.push(watch.map(Err).boxed());
    parts.push(writer.map_ok(|()| None).boxed());
    loop {
        match parts.next().await {
            Some(Ok(Some(response))) => return Ok(response),
            // All bytes are written, but the response has not arrived yet.
            Some(Ok(None)) => {}
            Some(Err(failure)) => return Err(failure),
            // Unreachable, because the response future ends the loop first.
            None => std::future::pending().await,
        }
    }
}

async fn write_all(
    link: &Connection,
    flow: &Flow,
    send: &mut SendStream,
    source: Source<'_>,
    stall_limit: Duration,
) -> Result<(), Failure> {
    let rate = &link.peer.local.snapshot_rate;
    let mut left = flow.length;
    let mut unsent = Bytes::new();
    while left > 0 {
        if unsent.is_empty() {
            unsent = next_chunk(source, stall_limit).await?;
            // Do not send anything beyond the announced length.
            unsent.truncate(usize::try_from(left).unwrap_or(usize::MAX));
            continue;
        }

        let chunk = unsent.split_to(unsent.len().min(rate.piece()));
        let size = chunk.len();
        left -= size as u64;
        link.fit_budget(&flow.budget, &link.snapshot_growth, size);
        // Keep waiting for the budget as long as any transfer makes progress. Waiting for this
        // node's own rate limit never times out.
        let share = flow
            .budget
            .take_while_progressing(size, stall_limit)
            .await
            .ok_or(Failure::Timeout)?;
        rate.turn(size).await;
        flow.sent(size, share);

        match send.write_chunk(chunk).await {
            Ok(()) => link.counters().sent(Lane::Snapshot, 0, size),
            // The receiver wants no more bytes. Its response, read concurrently, gives the reason.
            Err(WriteError::Stopped(_)) => return Ok(()),
            Err(error) => return Err(link.cut(&error)),
        }
    }

    // Finishing fails harmlessly if the receiver has stopped the stream.
    drop(send.finish());
    Ok(())
}

/// Reads the next chunk from `source`, failing if none arrives within `stall_limit`.
async fn next_chunk(source: Source<'_>, stall_limit: Duration) -> Result<Bytes, Failure> {
    let next = timeout(stall_limit, source.next()).await;
    match next.map_err(|_| Failure::Timeout)? {
        Some(Ok(chunk)) => Ok(chunk),
        Some(Err(error)) => Err(Failure::Source(error.to_string())),
        None => Err(Failure::Source(
            "it ended before its announced length".into(),
        )),
    }
}

async fn read_response(
    link: &Connection,
    flow: &Flow,
    reader: &mut FrameReader,
) -> Result<Bytes, Failure> {
    loop {
        let frame = match reader.next().await {
            Ok(Some(frame)) => frame,
            Ok(None) => return Err(link.cut(&"the peer ended the transfer without an answer")),
            Err(error) => return Err(link.cut(&error)),
        };
        link.counters().received_frame(&frame);
        match frame.header.kind {
            FrameKind::Progress => flow.stored(frame.header.id),
            FrameKind::Reply | FrameKind::Refusal => {
                return parse_response(frame).map_err(Failure::Refused);
            }
            _ => return Err(link.cut(&"the peer sent an unexpected frame during a transfer")),
        }
    }
}

/// Watches a transfer, and returns a timeout failure if the peer has data to store or install but
/// makes no progress for `stall_limit`.
///
/// `permits` are the transfer's slots under the limits on concurrent snapshots. They are released
/// early if the peer is still installing the snapshot after half of `stall_limit`. Otherwise, a
/// peer with a hung state machine would hold the slots forever by reporting progress. The slots
/// are not released sooner, because they also limit how many snapshots a peer has received but not
/// installed.
async fn watch_progress(flow: &Flow, stall_limit: Duration, permits: impl Send) -> Failure {
    let mut permits = Some(permits);
    let mut changes = flow.state.subscribe();
    loop {
        let FlowState {
            since,
            installs_since,
            ..
        } = *changes.borrow_and_update();
        // After the last byte, every progress report from the peer triggers this check.
        if installs_since.is_some_and(|since| since.elapsed() >= stall_limit / 2) {
            drop(permits.take());
        }
        tokio::select! {
            biased;
            _ = changes.changed() => {}
            () = passed(since.map(|since| since + stall_limit)) => return Failure::Timeout,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stalled_source_times_out() {
        let limit = Duration::from_secs(1);
        let mut source = stream::iter([Ok(Bytes::from_static(b"last"))]).chain(stream::pending());
        let chunk = next_chunk(&mut source, limit).await.unwrap();
        assert_eq!(chunk, &b"last"[..]);
        let start = Instant::now();
        let failed = next_chunk(&mut source, limit).await.unwrap_err();
        assert!(matches!(failed, Failure::Timeout), "{failed:?}");
        assert_eq!(start.elapsed(), limit);
    }

    #[tokio::test]
    async fn failing_or_short_source_is_reported() {
        let failing = Err(io::Error::other("a bad disk"));
        let mut source = stream::iter([failing]);
        for expected in ["a bad disk", "it ended before"] {
            let failed = next_chunk(&mut source, Duration::MAX).await;
            let Err(Failure::Source(text)) = failed else {
                panic!("{failed:?}");
            };
            assert!(text.contains(expected), "{text}");
        }
    }

    async fn sent(flow: &Flow, bytes: usize) {
        let share = flow.budget.take(bytes).await;
        flow.sent(bytes, share);
    }

    #[tokio::test]
    async fn budget_is_released_only_for_stored_chunks() {
        let budget = Budget::new(100);
        let flow = Flow::new(200, budget.clone());
        sent(&flow, 40).await;
        sent(&flow, 60).await;
        assert_eq!(budget.left(), 0);
        flow.stored(39);
        assert_eq!(budget.left(), 0, "a partly stored chunk keeps its budget");
        flow.stored(40);
        assert_eq!(budget.left(), 40);
        // Claiming more than was sent releases no more than the bytes sent.
        flow.stored(u64::MAX);
        assert_eq!(budget.left(), 100);
        assert_eq!(flow.state.borrow().stored, 100);
    }

    /// Protocol rule L8: the stall timer runs only while the receiver has work to do, and only
    /// progress resets it.
    #[tokio::test(start_paused = true)]
    async fn stall_timer_runs_only_while_the_receiver_has_work() {
        let second = Duration::from_secs(1);
        let flow = Flow::new(200, Budget::new(100));
        assert_eq!(flow.state.borrow().since, None, "nothing was sent");
        tokio::time::advance(second).await;
        sent(&flow, 50).await;
        let first = Instant::now();
        tokio::time::advance(second).await;
        sent(&flow, 50).await;
        assert_eq!(
            flow.state.borrow().since,
            Some(first),
            "sending more does not reset the stall timer"
        );
        flow.stored(50);
        assert_eq!(flow.state.borrow().since, Some(Instant::now()));
        tokio::time::advance(second).await;
        flow.stored(50);
        flow.stored(49);
        assert_eq!(
            flow.state.borrow().since,
            Some(first + second),
            "a repeated offset is not progress"
        );
        flow.stored(100);
        assert_eq!(
            flow.state.borrow().since,
            None,
            "the receiver has stored everything that was sent"
        );
        sent(&flow, 100).await;
        flow.stored(200);
        tokio::time::advance(second).await;
        flow.stored(200);
        assert_eq!(
            flow.state.borrow().since,
            Some(Instant::now()),
            "reports during installation count as progress"
        );
    }
}
