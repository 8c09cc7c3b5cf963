//! A connection that has passed admission. The newest connection to a peer is the link, which new
//! calls use. Once a connection has been replaced, it drains: it only finishes its in-flight calls.
//! The peer's [`ConnectionStateMachine`](crate::connection_state::ConnectionStateMachine) decides
//! these transitions.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use quicraft_identity::PeerCertificate;
use quinn::{ConnectionError, RecvStream, SendStream, WriteError};
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use crate::UnreachableReason;
use crate::admission::{AuthenticatedNode, Candidate, ConnectionId};
use crate::close::CloseCode;
use crate::connection_state::{ConnectionEvent, Ending};
use crate::error::LinkEnd;
use crate::event::Event;
use crate::frame::{Frame, Lane};
use crate::limits::{
    APPEND_BUDGET_BYTES, APPEND_STREAMS_MAX, BUDGET_CONGESTION_WINDOWS, BUDGET_GROWTH_RTT_MIN,
    CALL_BUDGET_BYTES, CONTROL_QUEUE_BYTES_MAX, CONTROL_QUEUE_FRAMES_MAX, REPLY_BUDGET_BYTES,
    SNAPSHOT_BUDGET_BYTES, SNAPSHOT_STREAMS_MAX,
};
use crate::link::failure::Failure;
use crate::link::io::budget::{Budget, Growth};
use crate::link::io::call_queue::CallQueue;
use crate::link::io::partial_frames::PartialFrames;
use crate::link::io::stream::{FrameReader, write_frames};
use crate::link::io::turns::APPEND_STREAMS_FEW;
use crate::link::lanes::append::parts::Turns;
use crate::link::lanes::call::state::Calls;
use crate::link::peer_state::Peer;
use crate::link::quic::ending::{FAULT_BYTES_MAX, close_code, describe};
use crate::link::stats::Counters;
use crate::lock::lock;

/// A connection that has passed admission.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) quic: quinn::Connection,
    pub(crate) peer: Peer,
    pub(crate) handshake: HandshakeResult,
    pub(crate) control: CallQueue,
    pub(crate) calls: Calls,
    pub(crate) append_budget: Budget,
    pub(crate) append_growth: Growth,
    pub(crate) append_turns: Turns,
    pub(crate) append_streams: Arc<Semaphore>,
    /// Limits the total size of the outgoing append requests in flight that are larger than a
    /// frame.
    pub(crate) large_budget: Budget,
    /// Applies the limit of `large_budget` to incoming requests. Each permit is one byte.
    pub(crate) large_received: Arc<Semaphore>,
    pub(crate) call_budget: Budget,
    /// Limits the bytes of large replies in flight to the peer. This budget is separate from the
    /// call budget, so that replies never wait for this node's own calls, which may in turn be
    /// waiting for the peer.
    pub(crate) reply_budget: Budget,
    pub(crate) snapshot_budget: Budget,
    pub(crate) snapshot_growth: Growth,
    pub(crate) snapshot_streams: Arc<Semaphore>,
    /// The number of bytes buffered for incomplete frames.
    pub(crate) partial_frames: Arc<PartialFrames>,
    in_flight: AtomicUsize,
    /// The number of streams that the peer has open, including idle Call streams kept for reuse.
    pub(crate) peer_streams: AtomicUsize,
    /// The peer's open append streams.
    pub(crate) peer_sessions: TaskTracker,
    /// The peer's calls that are running on this node.
    pub(crate) serving: TaskTracker,
    idle: Notify,
    /// Whether this is the peer's active connection (the link), on which new calls are started.
    live: AtomicBool,
    going_away: AtomicBool,
    closed_with: OnceLock<CloseCode>,
    last_use: Mutex<LastUse>,
}

/// The state for detecting an idle link.
#[derive(Debug)]
struct LastUse {
    /// The total number of frames sent and received as of the last idle check.
    frames: u64,
    /// The last time that a check found activity.
    at: Instant,
}

/// The parameters of a connection, as determined by its handshake.
#[derive(Debug)]
pub(crate) struct HandshakeResult {
    pub(crate) node: AuthenticatedNode,
    /// The negotiated protocol version.
    pub(crate) version: u16,
    /// The release number of the peer's application.
    pub(crate) release: u64,
    pub(crate) candidate: Candidate,
    pub(crate) dialled: bool,
    /// Whether this node's handshake packets kept their ECN marks.
    pub(crate) is_marked: bool,
    pub(crate) frame_bytes_max: usize,
    /// The largest append request, which is never less than the largest frame body.
    pub(crate) request_bytes_max: usize,
    pub(crate) entry_bytes_max: usize,
    pub(crate) certificate: PeerCertificate,
    /// The Unix timestamp at which the peer's certificate or one of its intermediate CAs expires.
    pub(crate) certificate_ends: u64,
    /// The time from the first packet of the handshake until the connection was admitted.
    pub(crate) took: Duration,
    pub(crate) established_in: Duration,
    /// An identifier for the link that is the same on both sides.
    pub(crate) link_id: u128,
    /// The hash of the certificate that this node presented to the peer.
    pub(crate) own_certificate: [u8; 32],
}

impl Connection {
    pub(crate) fn new(
        peer: Peer,
        quic: quinn::Connection,
        handshake: HandshakeResult,
    ) -> Arc<Self> {
        let last_use = Mutex::new(LastUse {
            frames: peer.state.counters.frames(),
            at: Instant::now(),
        });
        Arc::new(Self {
            large_budget: Budget::new(handshake.request_bytes_max),
            large_received: Arc::new(Semaphore::new(handshake.request_bytes_max)),
            quic,
            peer,
            handshake,
            control: CallQueue::new(CONTROL_QUEUE_FRAMES_MAX, CONTROL_QUEUE_BYTES_MAX),
            calls: Calls::new(),
            append_budget: Budget::new(APPEND_BUDGET_BYTES),
            append_growth: Growth::default(),
            append_turns: Turns::default(),
            append_streams: Arc::new(Semaphore::new(APPEND_STREAMS_MAX)),
            call_budget: Budget::new(CALL_BUDGET_BYTES),
            reply_budget: Budget::new(REPLY_BUDGET_BYTES),
            snapshot_budget: Budget::new(SNAPSHOT_BUDGET_BYTES),
            snapshot_growth: Growth::default(),
            snapshot_streams: Arc::new(Semaphore::new(SNAPSHOT_STREAMS_MAX)),
            partial_frames: Arc::default(),
            in_flight: AtomicUsize::new(0),
            peer_streams: AtomicUsize::new(0),
            peer_sessions: TaskTracker::new(),
            serving: TaskTracker::new(),
            idle: Notify::new(),
            live: AtomicBool::new(false),
            going_away: AtomicBool::new(false),
            closed_with: OnceLock::new(),
            last_use,
        })
    }

    pub(crate) const fn id(&self) -> ConnectionId {
        self.handshake.candidate.connection
    }

    pub(crate) fn counters(&self) -> &Counters {
        &self.peer.state.counters
    }

    /// Returns the congestion window in bytes. The window in quinn's statistics is not usable,
    /// because the congestion controller adjusts the value that it reports to quinn in order to
    /// control pacing.
    pub(crate) fn congestion_window(&self) -> u64 {
        self.quic.congestion_state().metrics().congestion_window
    }

    /// Grows a lane's budget to suit the path, if the budget has less than `needed` bytes left.
    pub(crate) fn fit_budget(&self, budget: &Budget, growth: &Growth, needed: usize) {
        // Protocol rule L9: the peer's window has room for the budgets to grow.
        if budget.left() >= needed {
            return;
        }

        growth.apply(budget, || {
            if self.quic.rtt() < BUDGET_GROWTH_RTT_MIN {
                return 0;
            }
            let window = usize::try_from(self.congestion_window()).unwrap_or(usize::MAX);
            window.saturating_mul(BUDGET_CONGESTION_WINDOWS)
        });
    }

    // --- Streams ---------------------------------------------------------------------------------

    /// Returns whether this node has more than [`APPEND_STREAMS_FEW`] append streams open. That
    /// many streams could leave too little bandwidth for its calls and responses.
    pub(crate) fn has_many_append_streams(&self) -> bool {
        APPEND_STREAMS_MAX - self.append_streams.available_permits() > APPEND_STREAMS_FEW
    }

    /// Creates a frame reader for `stream`.
    pub(crate) fn reader(&self, stream: RecvStream) -> FrameReader {
        let body_bytes_max = self.peer.local.config.frame_bytes_max;
        FrameReader::new(&self.partial_frames, stream, body_bytes_max)
    }

    /// Writes frames for one lane and updates the counters.
    ///
    /// Not cancel safe: a dropped write may have written part of a frame, so the stream must be
    /// reset.
    pub(crate) async fn write(
        &self,
        stream: &mut SendStream,
        lane: Lane,
        frames: &[Frame],
    ) -> Result<(), WriteError> {
        let bytes = write_frames(stream, frames.iter()).await?;
        self.counters().sent(lane, frames.len() as u64, bytes);
        Ok(())
    }

    // --- Calls -----------------------------------------------------------------------------------

    /// Raises a `LaneFull` event and returns the matching failure for the caller.
    pub(crate) fn lane_full(&self, lane: Lane, limit: usize, unit: &'static str) -> Failure {
        self.peer.local.events.raise(Event::LaneFull {
            peer: self.peer.id(),
            lane,
        });
        Failure::Unreachable(UnreachableReason::LaneFull {
            lane: lane.name(),
            limit,
            unit,
        })
    }

    /// Returns whether new calls may start on this connection.
    pub(crate) fn accepts_calls(&self) -> bool {
        self.seems_open() && self.quic.close_reason().is_none()
    }

    /// Returns whether the connection appears to accept new calls. Unlike `accepts_calls`, this does
    /// not take quinn's connection lock, which is held while packets are built.
    ///
    /// A connection that was just lost still appears open until `watch_end` notices the loss. Calls
    /// that start in the meantime fail like any other call in flight.
    pub(crate) fn seems_open(&self) -> bool {
        self.live.load(Ordering::Acquire) && !self.going_away.load(Ordering::Acquire)
    }

    /// Returns whether the connection is draining: it is still open but is not the link.
    pub(crate) fn is_draining(&self) -> bool {
        !self.live.load(Ordering::Acquire) && self.quic.close_reason().is_none()
    }

    /// Returns the number of outgoing calls, append requests and snapshot transfers in flight.
    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.load(Ordering::Acquire)
    }

    /// Counts a call as in flight until the returned guard is dropped. Returns `None` if the
    /// connection no longer accepts new calls. Starting a call then would be pointless, because the
    /// peer aborts calls that start after this node has sent `Done`.
    pub(crate) fn begin(self: Arc<Self>) -> Option<InFlight> {
        // This side increments and then checks `live`, while draining clears `live` and then checks
        // the count. `SeqCst` guarantees that at least one of the two sees the other's write.
        self.in_flight.fetch_add(1, Ordering::SeqCst);
        let guard = InFlight { link: self };
        if !guard.link.live.load(Ordering::SeqCst) {
            // Dropping the guard undoes the increment.
            return None;
        }
        Some(guard)
    }

    /// Waits until no outgoing call is in flight.
    pub(crate) async fn wait_idle(&self) {
        loop {
            let idle = self.idle.notified();
            if self.in_flight.load(Ordering::SeqCst) == 0 {
                return;
            }
            idle.await;
        }
    }

    /// Returns approximately when the connection was last used. Activity is detected only when this
    /// method is called, by comparing the counters with those from the previous call.
    pub(crate) fn last_used(&self) -> Instant {
        let frames = self.counters().frames();
        let busy = self.in_flight() > 0 || !self.serving.is_empty();

        let mut last_use = lock(&self.last_use);
        if busy || last_use.frames != frames {
            last_use.frames = frames;
            last_use.at = Instant::now();
        }
        last_use.at
    }

    // --- Closing ---------------------------------------------------------------------------------

    /// Handles the peer's shutdown notice. No new calls start on this connection afterwards.
    pub(crate) fn peer_goes_away(&self) {
        if !self.going_away.swap(true, Ordering::AcqRel) {
            self.peer.feed(ConnectionEvent::Leaving(self.id()));
            let peer = self.peer.id();
            self.peer.local.events.raise(Event::GoingAway { peer });
        }
    }

    /// Raises an `Evicted` event. The caller then closes the connection.
    pub(crate) fn report_eviction(&self, code: CloseCode, detail: String) {
        self.peer.local.events.raise(Event::Evicted {
            peer: self.peer.id(),
            address: self.quic.remote_address(),
            code,
            detail,
        });
    }

    /// Marks this connection as the active link to the peer, so that it accepts new calls.
    pub(crate) fn enter_live(&self) {
        if !self.live.swap(true, Ordering::SeqCst) {
            self.counters().linked();
        }
    }

    /// Marks this connection as no longer being the active link, so that it stops accepting new
    /// calls.
    pub(crate) fn leave_live(&self) {
        if self.live.swap(false, Ordering::SeqCst) {
            self.counters().live.fetch_sub(1, Ordering::AcqRel);
        }
    }

    /// Stops new calls, and notifies the peer's state machine once no call is in flight.
    pub(crate) fn drain(self: &Arc<Self>) {
        self.leave_live();
        let local = &self.peer.local;
        local.events.raise(Event::LinkDraining {
            peer: self.peer.id(),
        });

        let link = Arc::clone(self);
        local.spawn(async move {
            tokio::select! {
                () = link.wait_idle() => link.peer.feed(ConnectionEvent::Rested(link.id())),
                _ = link.quic.closed() => {}
            }
        });
    }

    /// Closes the connection and sends `code` to the peer.
    pub(crate) fn close(&self, code: CloseCode) {
        self.close_with_text(code, b"");
    }

    /// Closes the connection because this node is stopping. If a fault caused the stop, its
    /// description is sent as the close reason.
    pub(crate) fn close_for_shutdown(&self) {
        // Protocol rule C4: only an admitted peer learns the details.
        let text: &[u8] = match self.peer.local.fault.get() {
            Some(fault) => fault.as_bytes(),
            None => b"",
        };
        let length = text.len().min(FAULT_BYTES_MAX);
        self.close_with_text(CloseCode::Shutdown, &text[..length]);
    }

    fn close_with_text(&self, code: CloseCode, text: &[u8]) {
        self.leave_live();
        // Keep only the first code, because that is the one the peer receives.
        self.closed_with.get_or_init(|| code);
        self.quic.close(code.varint(), text);
    }

    /// Classifies how the connection ended, and returns a description as well.
    pub(crate) fn ending(&self, error: &ConnectionError) -> (Ending, String) {
        match (close_code(error), self.closed_with.get()) {
            (Some(code), _) => (Ending::ByPeer(code), describe(error)),
            (None, Some(code)) if *error == ConnectionError::LocallyClosed => {
                (Ending::Ours(*code), format!("closed by this node: {code}"))
            }
            (None, _) => (Ending::Lost, describe(error)),
        }
    }

    /// Builds the failure to report for a call whose stream broke. The failure records whether the
    /// whole connection ended or only that stream.
    pub(crate) fn cut(&self, stream: &dyn fmt::Display) -> Failure {
        let Some(error) = self.quic.close_reason() else {
            return Failure::Cut {
                end: LinkEnd::StreamOnly,
                reason: stream.to_string(),
            };
        };

        // If another link is usable, this connection was replaced, however it ended. The close code
        // covers the case where the close arrives before the new connection is adopted.
        let has_other_link = self
            .peer
            .state
            .usable()
            .is_some_and(|link| link.id() != self.id());
        let (ending, reason) = self.ending(&error);
        let is_graceful = matches!(
            ending.code(),
            Some(CloseCode::Retired | CloseCode::Superseded | CloseCode::Idle)
        );
        let end = if has_other_link || is_graceful {
            LinkEnd::Replaced
        } else {
            LinkEnd::Lost
        };
        Failure::Cut { end, reason }
    }
}

/// A guard that counts one call as in flight on a connection until the guard is dropped.
#[derive(Debug)]
pub(crate) struct InFlight {
    pub(crate) link: Arc<Connection>,
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let previous = self.link.in_flight.fetch_sub(1, Ordering::AcqRel);
        debug_assert!(previous > 0, "every guard has been counted");
        if previous == 1 {
            self.link.idle.notify_waiters();
        }
    }
}
