//! The client side of the Append lane. Requests are sent in an ordered sequence called a session,
//! which limits the number and total size of the requests in flight.
//!
//! A session can outlive its QUIC stream. The stream is opened by the first request and closed when
//! the session is idle. A later request opens a new stream on the current link. No request is sent
//! twice.
//!
//! A slow peer is not treated as dead. A session fails only if no response arrives and the peer
//! consumes no bytes for the whole stall timeout. quinn does not expose per-stream delivery
//! progress, so the peer reports how many bytes it has consumed.
//!
//! A session switches to a new stream only once every request has a response. Otherwise, an append
//! on the new connection could overtake earlier appends on the old connection. The follower would
//! then report that the preceding entries are missing. If the leader had already received the
//! acknowledgement of those entries, it would conclude that the follower had lost its log. The cost
//! of waiting is one idle round trip each time the link is replaced.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::{Instant, timeout, timeout_at};

use crate::error::{CallError, LinkEnd};
use crate::frame::{Frame, FrameKind, Lane};
use crate::limits::{APPEND_STREAMS_MAX, PART_BYTES, SESSION_BYTES_MAX, SESSION_REQUESTS_MAX};
use crate::link::connection::{Connection, InFlight};
use crate::link::failure::Failure;
use crate::link::io::budget::{Budget, BudgetShare};
use crate::link::io::last_progress::LastProgress;
use crate::link::io::stream::{FrameReader, Step, WriteStream};
use crate::link::lanes::append::parts::{SentParts, extra_time};
use crate::link::lanes::response::parse_response;
use crate::link::peer_state::Peer;
use crate::link::request::Request;
use crate::{GroupId, batch};

/// The state shared by the sending and receiving halves of an append stream.
#[derive(Clone, Debug)]
struct Session {
    peer: Peer,
    group: GroupId,
    stall_limit: Duration,
    progress: Arc<LastProgress>,
}

impl Session {
    fn failed(&self, failure: Failure) -> CallError {
        self.peer.error(self.group, failure, self.stall_limit)
    }

    /// Records that the peer has made progress on this append stream, and thereby on the lane.
    fn record_progress(&self, link: &Connection) {
        self.progress.record();
        link.append_budget.record_progress();
    }

    /// Releases the `parts` that the peer has read up to the offset `taken`. After the last part, the peer
    /// gets extra time to store the request.
    fn release_parts(&self, link: &Connection, parts: &SentParts, taken: u64) {
        link.large_budget.record_progress();
        if parts.release(taken) {
            self.progress
                .record_in(extra_time(parts.size, self.stall_limit));
        }
    }

    fn check_size(&self, size: usize, limit: usize) -> Result<(), CallError> {
        if size > limit {
            return Err(self.failed(Failure::TooLarge { size, limit }));
        }
        Ok(())
    }

    /// Waits for the given future to complete. Fails with a timeout if the append stream makes no
    /// progress for the duration `stall_limit`.
    async fn wait<T>(&self, future: impl Future<Output = T>) -> Result<T, CallError> {
        self.progress
            .wait(self.stall_limit, future)
            .await
            .ok_or_else(|| self.failed(Failure::Timeout))
    }
}

/// The record of an append request in flight. It identifies the response to expect, and holds the
/// request's permits until that response arrives.
#[derive(Debug)]
struct Ticket {
    id: u64,
    sent_at: Instant,
    /// The receiving half of a newly opened QUIC stream. This is set only for the first request on
    /// that stream.
    responses: Option<Responses>,
    in_flight: InFlight,
    /// Counts this request towards the limit on this append stream's requests.
    _slot: BudgetShare,
    bytes: HeldBytes,
}

/// The shares of the byte budgets that a request in flight holds.
#[derive(Debug)]
enum HeldBytes {
    Frame { _shares: Shares },
    Parts(Box<SentParts>),
}

/// The shares of the two byte budgets that a request needs.
#[derive(Debug)]
struct Shares {
    /// The share of this append stream's own budget.
    stream: BudgetShare,
    /// The share of the budget of all append streams on the link.
    lane: BudgetShare,
}

/// The half of a stream on which responses arrive.
#[derive(Debug)]
struct Responses {
    reader: FrameReader,
    /// Bytes written to the stream so far, updated by the sender.
    offered: Arc<AtomicU64>,
    /// Bytes that the peer has reported as consumed.
    taken: u64,
}

impl Responses {
    /// Records a progress report from the peer, and returns whether the reported offset has
    /// advanced. The offset is clamped to the number of bytes sent. A peer therefore cannot keep a
    /// stalled stream alive by repeating or inflating its offset.
    fn advance(&mut self, reported: u64) -> bool {
        let taken = reported.min(self.offered.load(Ordering::Acquire));
        let grew = taken > self.taken;
        self.taken = self.taken.max(taken);
        grew
    }
}

/// The stream that requests are currently sent on.
#[derive(Debug)]
struct OpenStream {
    send: WriteStream,
    offered: Arc<AtomicU64>,
    link: Arc<Connection>,
    _slot: OwnedSemaphorePermit,
}

/// The sending half of an append stream.
///
/// Dropping it ends the stream of requests. The receiver still yields the responses to requests in
/// flight.
#[derive(Debug)]
pub struct AppendStreamSender {
    session: Session,
    method: u16,
    /// Tickets are boxed, because even an idle channel holds a block of 32 slots.
    tickets: mpsc::Sender<Box<Ticket>>,
    /// Limits the number of requests in flight.
    window: Budget,
    /// Limits the bytes that this append stream may have in flight, so that it cannot use up the
    /// byte budget of the whole lane.
    own_budget: Budget,
    stream: Option<OpenStream>,
    next_id: u64,
}

/// The receiving half of an append stream, which yields responses in request order.
#[derive(Debug)]
pub struct AppendStreamReceiver {
    session: Session,
    tickets: mpsc::Receiver<Box<Ticket>>,
    current: Option<Box<Ticket>>,
    responses: Option<Responses>,
    ended: bool,
}

pub(crate) fn append_stream(
    peer: Peer,
    group: GroupId,
    method: u16,
    stall_limit: Duration,
) -> (AppendStreamSender, AppendStreamReceiver) {
    let (sender, receiver) = mpsc::channel(SESSION_REQUESTS_MAX);
    let session = Session {
        peer,
        group,
        stall_limit,
        progress: Arc::new(LastProgress::new()),
    };
    let receiver = AppendStreamReceiver {
        session: session.clone(),
        tickets: receiver,
        current: None,
        responses: None,
        ended: false,
    };
    let sender = AppendStreamSender {
        session,
        method,
        tickets: sender,
        window: Budget::new(SESSION_REQUESTS_MAX),
        own_budget: Budget::new(SESSION_BYTES_MAX),
        stream: None,
        next_id: 1,
    };
    (sender, receiver)
}

impl AppendStreamSender {
    /// Sends one request. If too many requests or bytes are in flight, this first waits for earlier
    /// requests to complete. A request may have up to [`Peer::request_bytes_max`] bytes. If it is
    /// larger than a frame, it is split into several frames.
    ///
    /// If earlier requests are in flight, poll the [`AppendStreamReceiver`] concurrently, because a
    /// request completes only when its response is read. For a single request, use
    /// [`Peer::call_large`].
    ///
    /// Waiting for earlier requests times out only if this stream makes no progress for its stall
    /// limit. All append streams on a link also share a limit on bytes in flight. While the request
    /// waits for room under that shared limit, progress on any append stream restarts the timeout.
    ///
    /// If there is no link to the peer, this method waits for one as other calls do, for at most
    /// [`dial_limit`](crate::TransportConfig::dial_limit).
    ///
    /// # Errors
    ///
    /// Returns [`CallError`] on failure, after which the append stream cannot be used.
    ///
    /// # Cancel safety
    ///
    /// This method is not cancel safe. Dropping the future before it completes resets the stream,
    /// and the receiver yields an error for the requests in flight.
    pub async fn send(&mut self, body: Bytes) -> Result<(), CallError> {
        let size = body.len();
        self.session
            .check_size(size, self.session.peer.request_bytes_max())?;
        let slot = self.session.wait(self.window.take(1)).await?;
        let (in_flight, open) = self.connection().await?;
        let link = &in_flight.link;
        link.counters().called(Lane::Append);
        if size > link.handshake.frame_bytes_max {
            drop(open);
            return Box::pin(self.send_parts(body, slot, in_flight)).await;
        }

        let shares = self.budget(link, size).await?;
        if size > PART_BYTES {
            link.append_turns.record(size);
        }
        let (mut open, responses) = match open {
            Some(open) => (open, None),
            None => {
                let (open, responses) = self.open(link).await?;
                (open, Some(responses))
            }
        };

        let bytes = HeldBytes::Frame { _shares: shares };
        self.expect_response(slot, bytes, in_flight, responses)?;
        open.send.finish_on_drop = false;
        let frame = self.frame(FrameKind::Call, body, &open);
        self.write(&mut open, frame).await?;
        self.finish(open);
        Ok(())
    }

    /// Sends a request that is larger than a frame.
    ///
    /// Protocol rule L13: the request is the only one in flight on its stream. The peer does not
    /// read while it stores a large request, so a following request would hold its share of the
    /// lane's budget for all of that time.
    ///
    /// The request gets a new QUIC stream, and this method reads the progress reports on that
    /// stream until all parts have been written. Sending the parts therefore does not depend on the
    /// `AppendStreamReceiver` being polled, and the timeout for the response does not include the
    /// waits for the lane's budget.
    async fn send_parts(
        &mut self,
        body: Bytes,
        mut slot: BudgetShare,
        in_flight: InFlight,
    ) -> Result<(), CallError> {
        let other_slots = self.window.take(SESSION_REQUESTS_MAX - 1);
        slot.merge(self.session.wait(other_slots).await?);
        let link = Arc::clone(&in_flight.link);
        let share = self.large_budget(&link, body.len()).await?;
        let parts = SentParts::new(body.len(), share);
        let turn = self.take_turn(&link, body.len()).await?;

        let (mut open, mut responses) = self.open(&link).await?;
        open.send.finish_on_drop = false;
        let written = tokio::select! {
            biased;
            failure = self.follow_parts(&link, &parts, &mut responses) => {
                return Err(self.session.failed(failure));
            }
            written = self.write_parts(&mut open, &parts, body, turn) => written,
        };

        // Pass the stream to the receiver even if the write failed. If the write failed because the
        // peer refused the request, the receiver can then read the refusal.
        let bytes = HeldBytes::Parts(Box::new(parts));
        self.expect_response(slot, bytes, in_flight, Some(responses))?;
        written?;
        self.finish(open);
        Ok(())
    }

    /// Acquires the byte budget for the next turn of a large request that has `bytes_left` bytes
    /// left to send.
    async fn take_turn(&self, link: &Connection, bytes_left: usize) -> Result<Shares, CallError> {
        let parts = link.append_turns.parts(part_bytes(link), bytes_left);
        self.budget(link, parts * part_bytes(link)).await
    }

    /// Writes all frames of a large request. `turn` holds the byte budget that was acquired for its
    /// first parts.
    async fn write_parts(
        &self,
        open: &mut OpenStream,
        parts: &SentParts,
        mut body: Bytes,
        mut turn: Shares,
    ) -> Result<(), CallError> {
        let part_bytes = part_bytes(&open.link);
        while !body.is_empty() {
            debug_assert_eq!(
                turn.stream.num_permits(),
                turn.lane.num_permits(),
                "both shares cover the same parts"
            );
            if turn.stream.num_permits() == 0 {
                turn = self.take_turn(&open.link, body.len()).await?;
            }

            let part = body.split_to(part_bytes.min(body.len()));
            let frame = self.frame(FrameKind::Part, part, open);
            let end = open.offered.load(Ordering::Acquire);
            let shares = [turn.stream.split(part_bytes), turn.lane.split(part_bytes)];
            parts.push(end, shares, body.is_empty());
            self.write(open, frame).await?;
        }

        let frame = self.frame(FrameKind::Call, Bytes::new(), open);
        self.write(open, frame).await
    }

    /// Reads the peer's progress reports until the stream fails, and releases the budget of the
    /// `parts` that the peer has read.
    ///
    /// This method is cancel safe.
    async fn follow_parts(
        &self,
        link: &Connection,
        parts: &SentParts,
        responses: &mut Responses,
    ) -> Failure {
        loop {
            let frame = match responses.reader.step().await {
                Ok(Step::Frame(frame)) => frame,
                Ok(Step::Piece) => continue,
                Ok(Step::End) => return link.cut(&"the peer ended the session"),
                Err(error) => return link.cut(&error),
            };
            link.counters().received_frame(&frame);
            if frame.header.kind != FrameKind::Progress {
                return match (frame.header.kind, parse_response(frame)) {
                    (FrameKind::Refusal, Err(refusal)) => Failure::Refused(refusal),
                    _ => link.cut(&"the peer answered out of order"),
                };
            }
            if responses.advance(frame.header.id) {
                self.session.record_progress(link);
                self.session.release_parts(link, parts, responses.taken);
            }
        }
    }

    /// Makes the receiver expect a response to the current request. `responses` is the receiving half of
    /// the QUIC stream, if that stream is new.
    fn expect_response(
        &self,
        slot: BudgetShare,
        bytes: HeldBytes,
        in_flight: InFlight,
        responses: Option<Responses>,
    ) -> Result<(), CallError> {
        let ticket = Ticket {
            id: self.next_id,
            sent_at: Instant::now(),
            responses,
            in_flight,
            _slot: slot,
            bytes,
        };
        // The channel has room for the whole window, so this fails only if the receiver was
        // dropped.
        if self.tickets.try_send(Box::new(ticket)).is_err() {
            return Err(self.session.failed(Failure::Cut {
                end: LinkEnd::StreamOnly,
                reason: "the session's receiver is gone".to_owned(),
            }));
        }
        Ok(())
    }

    /// Creates a frame of the current request. Its bytes are counted before they are written, so that
    /// an early progress report is not clamped.
    fn frame(&self, kind: FrameKind, body: Bytes, open: &OpenStream) -> [Frame; 1] {
        let request = Request::new(self.session.group, self.method, body);
        let mut frame = request.into_frame(Lane::Append, self.next_id);
        frame.header.kind = kind;
        let bytes = frame.encoded_bytes() as u64;
        open.offered.fetch_add(bytes, Ordering::AcqRel);
        [frame]
    }

    async fn write(&self, open: &mut OpenStream, frame: [Frame; 1]) -> Result<(), CallError> {
        let link = &open.link;
        link.peer.local.appended.fetch_add(1, Ordering::Relaxed);
        batch::note_work();

        let writing = link.write(&mut open.send.stream, Lane::Append, &frame);
        let written = self.session.wait(writing).await?;
        written.map_err(|error| self.session.failed(link.cut(&error)))
    }

    /// Keeps the stream for the next request, once the current one has been written. A stream that is
    /// dropped in the middle of a request is reset.
    fn finish(&mut self, mut open: OpenStream) {
        debug_assert!(
            self.stream.is_none(),
            "a session sends on one stream at a time"
        );
        open.send.finish_on_drop = true;
        self.stream = Some(open);
        self.next_id += 1;
    }

    /// Waits until the peer has room for a request of `size` bytes that is larger than a frame.
    async fn large_budget(&self, link: &Connection, size: usize) -> Result<BudgetShare, CallError> {
        let session = &self.session;
        let largest = link.handshake.request_bytes_max;
        session.check_size(size, largest)?;

        let limit = session.stall_limit + extra_time(largest, session.stall_limit);
        tokio::select! {
            biased;
            share = link.large_budget.take_while_progressing(size, limit) => {
                share.ok_or_else(|| session.failed(Failure::Timeout))
            }
            error = link.quic.closed() => Err(session.failed(link.cut(&error))),
        }
    }

    /// Selects the connection for the next request, and returns a guard that counts the request as
    /// in flight on that connection. Also returns the currently open QUIC stream, if that stream
    /// can still be used.
    async fn connection(&mut self) -> Result<(InFlight, Option<OpenStream>), CallError> {
        // If the stream's connection is draining or closed, dropping the stream finishes it.
        // Requests in flight on it can still get their responses.
        if let Some(open) = self.stream.take()
            && open.link.accepts_calls()
            && let Some(in_flight) = Arc::clone(&open.link).begin()
        {
            return Ok((in_flight, Some(open)));
        }

        // Requests on different streams can arrive in any order. A follower that received the later
        // append first would appear to its leader to have lost the earlier entries. So wait for all
        // outstanding responses. The current request already holds one slot.
        let others = self.window.borrow(SESSION_REQUESTS_MAX - 1);
        drop(self.session.wait(others).await?);

        let Session { peer, group, .. } = &self.session;
        let wait = peer.local.config.dial_limit;
        let deadline = Instant::now() + wait.min(self.session.stall_limit);
        let in_flight = peer.begin(*group, deadline).await?;
        Ok((in_flight, None))
    }

    /// Waits until `size` more bytes may be in flight, and returns the permits for them. The wait
    /// times out only if progress stops.
    ///
    /// The bytes are acquired first from this append stream's own budget, and then from the budget
    /// that all append streams on the link share. In this order, a stream that has reached its own
    /// limit does not hold up other streams.
    async fn budget(&self, link: &Connection, size: usize) -> Result<Shares, CallError> {
        let session = &self.session;
        let taken = async {
            let stream = session.wait(self.own_budget.take(size)).await?;
            link.fit_budget(&link.append_budget, &link.append_growth, size);
            let lane = link
                .append_budget
                .take_while_progressing(size, session.stall_limit)
                .await
                .ok_or_else(|| session.failed(Failure::Timeout))?;
            Ok(Shares { stream, lane })
        };
        tokio::select! {
            biased;
            shares = taken => shares,
            error = link.quic.closed() => Err(session.failed(link.cut(&error))),
        }
    }

    /// Opens a QUIC stream for a request that is ready to be sent immediately.
    ///
    /// Protocol rule L5: the peer waits only 2 s for the first header on a new stream. Acquiring
    /// byte budget can take longer than that, so the request must already hold its budget.
    async fn open(&self, link: &Arc<Connection>) -> Result<(OpenStream, Responses), CallError> {
        let Ok(slot) = Arc::clone(&link.append_streams).try_acquire_owned() else {
            let full = link.lane_full(Lane::Append, APPEND_STREAMS_MAX, "streams");
            return Err(self.session.failed(full));
        };

        // The lane has a free slot, but the peer may take a while to grant the stream.
        let (stream, recv) = match timeout(self.session.stall_limit, link.quic.open_bi()).await {
            Ok(Ok(halves)) => halves,
            Ok(Err(error)) => return Err(self.session.failed(link.cut(&error))),
            Err(_) => return Err(self.session.failed(Failure::Timeout)),
        };

        let offered = Arc::new(AtomicU64::new(0));
        let responses = Responses {
            reader: link.reader(recv),
            offered: Arc::clone(&offered),
            taken: 0,
        };
        let open = OpenStream {
            send: WriteStream {
                stream,
                finish_on_drop: true,
            },
            offered,
            link: Arc::clone(link),
            _slot: slot,
        };
        Ok((open, responses))
    }

    /// Closes the underlying QUIC stream if no request is in flight. The next request opens a new
    /// QUIC stream. Call this when there has been nothing to send for
    /// 10 s.
    pub fn release_idle(&mut self) {
        if self.window.left() == SESSION_REQUESTS_MAX {
            // Dropping a stream between frames finishes it gracefully.
            self.stream = None;
        }
    }
}

fn part_bytes(link: &Connection) -> usize {
    PART_BYTES.min(link.handshake.frame_bytes_max)
}

impl Drop for AppendStreamSender {
    fn drop(&mut self) {
        if self.tickets.is_closed()
            && let Some(open) = &mut self.stream
        {
            // The receiver is gone, so reset the stream to spare the peer the remaining work.
            open.send.finish_on_drop = false;
        }
    }
}

impl AppendStreamReceiver {
    /// Returns the next response. Returns `None` after an error, or once the sender has been
    /// dropped and all responses have arrived.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. No response is lost.
    pub async fn next(&mut self) -> Option<Result<Bytes, CallError>> {
        if self.ended {
            return None;
        }

        if self.current.is_none() {
            self.current = self.tickets.recv().await;
            if let Some(ticket) = &mut self.current
                && let Some(responses) = ticket.responses.take()
            {
                self.responses = Some(responses);
            }
        }
        let (Some(ticket), Some(responses)) = (&self.current, &mut self.responses) else {
            self.ended = true;
            return None;
        };

        let link = &ticket.in_flight.link;
        let progress = &self.session.progress;
        let result = loop {
            if let HeldBytes::Parts(parts) = &ticket.bytes {
                self.session.release_parts(link, parts, responses.taken);
            }
            let deadline = ticket.sent_at.max(progress.last()) + self.session.stall_limit;
            let frame = match timeout_at(deadline, responses.reader.step()).await {
                Ok(Ok(Step::Frame(frame))) => frame,
                // Part of a large response has arrived, which counts as progress.
                Ok(Ok(Step::Piece)) => {
                    self.session.record_progress(link);
                    continue;
                }
                Ok(Ok(Step::End)) => break Err(link.cut(&"the peer ended the session")),
                Ok(Err(error)) => break Err(link.cut(&error)),
                Err(_) => break Err(Failure::Timeout),
            };
            link.counters().received_frame(&frame);
            match frame.header.kind {
                FrameKind::Progress => {
                    if responses.advance(frame.header.id) {
                        self.session.record_progress(link);
                    }
                }
                FrameKind::Refusal => break parse_response(frame).map_err(Failure::Refused),
                FrameKind::Reply if frame.header.id == ticket.id => break Ok(frame.body),
                _ => break Err(link.cut(&"the peer answered out of order")),
            }
        };

        if result.is_ok() {
            progress.end_postponement();
            link.append_budget.record_progress();
            batch::note_work();
        }
        self.current = None;
        match result {
            Ok(body) => Some(Ok(body)),
            Err(failure) => {
                self.ended = true;
                Some(Err(self.session.failed(failure)))
            }
        }
    }
}
