//! The public methods of a peer: calls on each lane, and link status.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use tokio::io::AsyncRead;
use tokio::time::Instant;

use super::connection::{Connection, InFlight};
use super::failure::Failure;
use super::lanes::append::sender::{AppendStreamReceiver, AppendStreamSender};
use super::lanes::snapshot::chunks::ReadChunks;
use super::lanes::{append, call, control, snapshot};
use super::peer_state::Peer;
use super::request::Request;
use super::stats::LinkStatus;
use crate::GroupId;
use crate::connection_state::ConnectionState;
use crate::error::{CallError, UnreachableReason};
use crate::limits::WAIT_MAX;
use crate::lock::lock;

#[cfg(any(feature = "openraft-010", feature = "openraft-09-network"))]
use futures_util::FutureExt;

/// The lane on which to send a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum CallLane {
    /// The lane for small, urgent calls of at most 64 KiB. All groups share one stream. Dropping a
    /// call does not cancel it on the peer, which keeps running the call until it completes or its
    /// deadline passes.
    Control,
    /// The lane for ordinary calls. Dropping a call cancels it on the peer immediately.
    ///
    /// Calls with a body of at most 16 KiB share one stream, where a large reply delays the replies
    /// after it. Each larger call uses a stream of its own.
    Call,
}

impl Peer {
    /// Sends a request and waits for its reply.
    ///
    /// The body may be at most 64 KiB on the Control lane, and at most [`Peer::frame_bytes_max`] on
    /// the Call lane.
    ///
    /// # Errors
    ///
    /// Returns a [`CallError`], whose variant indicates whether and when to retry.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future abandons the call, but the peer may still have run it. On the Call lane,
    /// the peer cancels its handler immediately. On the Control lane, it does so at the deadline.
    ///
    /// A call stops counting towards the lane's limits when it ends, even if the future is not polled.
    pub async fn call(
        &self,
        lane: CallLane,
        request: Request,
        deadline: Instant,
    ) -> Result<Bytes, CallError> {
        let group = request.group;
        let started = Instant::now();
        let in_flight = match self.try_begin() {
            Some(in_flight) => in_flight,
            // Boxed so that this rare path does not enlarge the future, which every wrapping caller
            // moves.
            None => Box::pin(self.begin(group, deadline)).await?,
        };

        let link = &in_flight.link;
        let result = match lane {
            CallLane::Control => control::call(link, request, deadline).await,
            CallLane::Call => call::client::call(link, request, deadline).await,
        };
        result.map_err(|failure| self.error(group, failure, deadline - started))
    }

    /// Sends one request of up to [`Peer::request_bytes_max`] bytes on the Append lane, and waits for its
    /// response. The peer receives it in [`Service::append_stream`](crate::service::Service::append_stream).
    ///
    /// Use this for a request that may exceed the limit of [`Peer::call`]. The response may have
    /// [`Peer::frame_bytes_max`] bytes. The call has no deadline, but fails if it makes no progress for
    /// `stall_limit` (at most one day).
    ///
    /// # Errors
    ///
    /// Returns a [`CallError`], whose variant indicates whether and when to retry.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future resets the stream, but the peer may still have run the request.
    pub async fn call_large(
        &self,
        group: GroupId,
        method: u16,
        body: Bytes,
        stall_limit: Duration,
    ) -> Result<Bytes, CallError> {
        let (mut sender, mut receiver) = self.append_stream(group, method, stall_limit);
        if let Err(error) = sender.send(body).await {
            drop(sender);
            // A peer that refuses a request early also makes the write fail. Return the refusal,
            // because it is more informative than the write error.
            if matches!(error, CallError::Cut { .. })
                && let Some(Err(refused @ CallError::Refused { .. })) = receiver.next().await
            {
                return Err(refused);
            }
            return Err(error);
        }

        // The receiver always has a result for a request that was sent.
        let response = receiver.next().await;
        response.unwrap_or_else(|| Err(self.error(group, Failure::Timeout, stall_limit)))
    }

    /// Creates an ordered stream of requests on the Append lane. Returns one half for sending
    /// requests and one half for receiving responses.
    ///
    /// The underlying QUIC stream is opened by the first request, and
    /// [`AppendStreamSender::release_idle`] closes it while it is idle. The receiving half is not
    /// affected when the QUIC stream is closed or reopened in this way.
    ///
    /// The stream fails if a request is in flight and there is no progress for `stall_limit` (at
    /// most one day). Progress means that a response arrives or the peer consumes more bytes.
    pub fn append_stream(
        &self,
        group: GroupId,
        method: u16,
        stall_limit: Duration,
    ) -> (AppendStreamSender, AppendStreamReceiver) {
        append::sender::append_stream(self.clone(), group, method, stall_limit.min(WAIT_MAX))
    }

    /// Sends `request` followed by exactly `length` bytes of `source` on the Snapshot lane, and
    /// waits for the reply.
    ///
    /// The transfer fails if there is no progress for `stall_limit` (at most one day). The wait for
    /// a free transfer slot has no timeout, because the transfers that hold the slots have their own.
    ///
    /// # Errors
    ///
    /// Returns [`CallError`] on failure. The variant is `Source` if `source` fails or ends early.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future resets the stream, and the receiver stops immediately.
    pub async fn snapshot_stream<R>(
        &self,
        request: Request,
        length: u64,
        source: R,
        stall_limit: Duration,
    ) -> Result<Bytes, CallError>
    where
        R: AsyncRead + Send + Unpin,
    {
        let chunks = ReadChunks::new(source, length);
        self.snapshot_chunks(request, length, chunks, stall_limit)
            .await
    }

    /// Sends a snapshot from chunks that are already in memory. Otherwise like
    /// [`Peer::snapshot_stream`].
    ///
    /// The chunks are not copied, so each is held until the peer has acknowledged it. Chunks of 256
    /// KiB are the most efficient.
    ///
    /// # Errors
    ///
    /// See [`Peer::snapshot_stream`].
    ///
    /// # Cancel safety
    ///
    /// See [`Peer::snapshot_stream`].
    #[doc(hidden)]
    pub async fn snapshot_chunks<S>(
        &self,
        request: Request,
        length: u64,
        mut chunks: S,
        stall_limit: Duration,
    ) -> Result<Bytes, CallError>
    where
        S: Stream<Item = io::Result<Bytes>> + Send + Unpin,
    {
        let group = request.group;
        let stall_limit = stall_limit.min(WAIT_MAX);
        let in_flight = self.begin(group, Instant::now() + stall_limit).await?;
        snapshot::sender::snapshot_stream(
            &in_flight.link,
            request,
            length,
            &mut chunks,
            stall_limit,
        )
        .await
        .map_err(|failure| self.error(group, failure, stall_limit))
    }

    /// Returns the protocol version of the current link or, if there is none, of the last link.
    /// Returns `None` if there has never been a link. This method is lock-free.
    ///
    /// A peer's version changes only when it restarts with a different release.
    pub fn version(&self) -> Option<u16> {
        match self.state.version.load(Ordering::Acquire) {
            0 => None,
            version => Some(version),
        }
    }

    /// Returns whether the peer had a lower application release than this node on the current or
    /// last link. This method is public only so that Quicraft's other crates can use it.
    #[doc(hidden)]
    pub fn runs_earlier_release(&self) -> bool {
        let release = lock(&self.state.history).release;
        release.is_some_and(|release| release < self.local.release)
    }

    /// Returns the peer's boot ID on the current or last link, or `None` if there has never been
    /// one.
    #[doc(hidden)]
    pub fn last_boot(&self) -> Option<u128> {
        lock(&self.state.machine).record().boot()
    }

    /// Returns whether there is currently a link. Cheaper than [`Self::rtt`], which queries the
    /// connection.
    pub fn is_linked(&self) -> bool {
        self.state.usable().is_some()
    }

    /// Returns the link's smoothed round-trip time, or `None` if there is no link.
    pub fn rtt(&self) -> Option<Duration> {
        self.state.usable().map(|link| link.quic.rtt())
    }

    /// Returns the lowest round-trip time seen on the link's current path, or `None` if there is no
    /// link. This reflects the distance to the peer regardless of load.
    #[doc(hidden)]
    pub fn min_rtt(&self) -> Option<Duration> {
        self.state.usable().map(|link| link.quic.min_rtt())
    }

    /// Returns the largest frame body in bytes that both nodes accept. Without a link, returns this
    /// node's own limit.
    pub fn frame_bytes_max(&self) -> usize {
        match self.state.usable() {
            Some(link) => link.handshake.frame_bytes_max,
            None => self.local.config.frame_bytes_max,
        }
    }

    /// Returns the largest request on an append stream, in bytes, that both nodes accept. Without a
    /// link, returns this node's own limit.
    pub fn request_bytes_max(&self) -> usize {
        match self.state.usable() {
            Some(link) => link.handshake.request_bytes_max,
            None => self.local.config.request_bytes_max(),
        }
    }

    /// Returns the largest log entry in bytes that both nodes accept. Without a link, returns this
    /// node's own limit.
    pub fn entry_bytes_max(&self) -> usize {
        match self.state.usable() {
            Some(link) => link.handshake.entry_bytes_max,
            None => self.local.config.entry_bytes_max,
        }
    }

    /// Keeps a link to this peer open, even without calls, until the guard is dropped. This is
    /// useful for peers that the roster lists as [`Dial::ByNeed`](crate::Dial::ByNeed).
    #[must_use = "the link is kept open only until the guard is dropped"]
    pub fn keep_link(&self) -> LinkNeed {
        if self.state.needs.fetch_add(1, Ordering::AcqRel) == 0 {
            self.update_need();
        }
        LinkNeed { peer: self.clone() }
    }

    /// Returns the current status of the link to this peer.
    pub fn status(&self) -> LinkStatus {
        let state = &self.state;
        let phase = state.phase.borrow().clone();
        let address = self.address();
        let link = state.usable();
        let link = link.as_deref();
        let handshake = link.map(|link| &link.handshake);
        let certificate = handshake.map(|handshake| handshake.certificate.clone());
        let stats = link.map(|link| link.quic.stats());
        let stats = stats.as_ref();
        let link_address = if link.is_some() { address } else { None };
        let connections = lock(&state.connections).clone();
        let counters = &state.counters;
        let history = lock(&state.history);

        LinkStatus {
            peer: state.node,
            state: phase.state,
            since: phase.since.elapsed(),
            link_id: handshake.map(|handshake| handshake.link_id),
            address,
            dialled: handshake.is_some_and(|handshake| handshake.dialled),
            boot: handshake.map(|handshake| handshake.candidate.boot),
            epoch: handshake.map(|handshake| handshake.candidate.epoch),
            version: handshake.map(|handshake| handshake.version),
            release: history.release,
            rtt: link.map(|link| link.quic.rtt()),
            congestion_window: link.map(Connection::congestion_window),
            datagram_bytes: stats.map(|stats| stats.path.current_mtu),
            avoids_batches: link_address
                .is_some_and(|address| !self.local.fallbacks.batches(address)),
            avoids_ecn: handshake.is_some_and(|handshake| !handshake.is_marked),
            lost_packets: stats.map_or(0, |stats| stats.path.lost_packets),
            sent_bytes: stats.map_or(0, |stats| stats.udp_tx.bytes),
            received_bytes: stats.map_or(0, |stats| stats.udp_rx.bytes),
            sent_datagrams: stats.map_or(0, |stats| stats.udp_tx.datagrams),
            received_datagrams: stats.map_or(0, |stats| stats.udp_rx.datagrams),
            lanes: counters.status(),
            in_flight: connections
                .iter()
                .map(|connection| connection.in_flight())
                .sum(),
            peer_streams: link.map_or(0, |link| link.peer_streams.load(Ordering::Relaxed)),
            peer_sessions: link.map_or(0, |link| link.peer_sessions.len()),
            queued_frames: link.map_or(0, |link| {
                let (frames, _bytes) = link.control.send_queue.waiting();
                frames
            }),
            waiting: state.waiting.len(),
            links: counters.live.load(Ordering::Acquire),
            draining: connections
                .iter()
                .filter(|connection| connection.is_draining())
                .count(),
            links_max: counters.live_max.load(Ordering::Acquire),
            links_total: counters.links_total.load(Ordering::Relaxed),
            handshakes: counters.handshakes.load(Ordering::Relaxed),
            probes: counters.probes.load(Ordering::Relaxed),
            handshake: handshake.map(|handshake| handshake.took),
            established_in: handshake.map(|handshake| handshake.established_in),
            certificate_ends: handshake.map(|handshake| handshake.certificate_ends),
            certificate,
            last_problem: history.problem.as_ref().map(|problem| problem.text.clone()),
            last_close: history.close.clone(),
            last_refusal: history.refusal.clone(),
            undecodable: history.undecodable.clone(),
        }
    }

    /// Returns the number of the TLS alert (RFC 8446, section 6) that caused the link to be
    /// [down](super::LinkState::Down), if any. Alerts are not authenticated. This method is for
    /// Quicraft's other crates.
    #[doc(hidden)]
    pub fn tls_alert(&self) -> Option<u8> {
        let state = *lock(&self.state.machine).state();
        if !matches!(
            state,
            ConnectionState::Down { .. } | ConnectionState::Redialling
        ) {
            return None;
        }
        lock(&self.state.history).problem.as_ref()?.tls_alert
    }

    /// Counts a new call as in flight on the current link, or returns `None` if there is no open
    /// link. Every call goes through this method, so it avoids taking quinn's connection lock.
    fn try_begin(&self) -> Option<InFlight> {
        let link = self.state.link.load_full()?;
        if !link.seems_open() || self.local.is_closing() {
            return None;
        }
        link.begin()
    }

    /// Waits for a link to the peer, and returns a guard that counts a call as in flight on that
    /// link. If the link starts draining before the call can be counted, this waits for the next
    /// link.
    pub(crate) async fn begin(
        &self,
        group: GroupId,
        deadline: Instant,
    ) -> Result<InFlight, CallError> {
        loop {
            let link = self.link(group, deadline).await?;
            if let Some(in_flight) = link.begin() {
                return Ok(in_flight);
            }
            // The connection is no longer the link, so `usable` will not return it again.
        }
    }

    async fn link(&self, group: GroupId, deadline: Instant) -> Result<Arc<Connection>, CallError> {
        self.wait_link(deadline)
            .await
            .map_err(|reason| self.unreachable(group, reason))
    }

    /// Returns the error that a call to this peer would fail with if it were made now. Returns
    /// `None` if the call would not fail immediately. This method does not wait.
    #[cfg(any(feature = "openraft-010", feature = "openraft-09-network"))]
    pub(crate) fn fails_at_once(&self, group: GroupId, deadline: Instant) -> Option<CallError> {
        self.link(group, deadline).now_or_never()?.err()
    }

    /// Returns the remote address of the link or, without a link, the address last dialled.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        match self.state.usable() {
            Some(link) => Some(link.quic.remote_address()),
            None => lock(&self.state.history).address,
        }
    }

    pub(crate) fn unreachable(&self, group: GroupId, reason: UnreachableReason) -> CallError {
        self.error(group, Failure::Unreachable(reason), Duration::ZERO)
    }
}

/// A guard that keeps the link to a peer open until it is dropped.
#[derive(Debug)]
pub struct LinkNeed {
    peer: Peer,
}

impl Drop for LinkNeed {
    fn drop(&mut self) {
        if self.peer.state.needs.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.peer.update_need();
        }
    }
}
