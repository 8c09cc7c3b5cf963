//! What a host can ask of a peer: calls on each lane, and its status.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
#[cfg(any(feature = "openraft-010", feature = "openraft-09"))]
use futures_util::FutureExt;
use futures_util::Stream;
use quicraft_identity::PeerCertificate;
use tokio::io::AsyncRead;
use tokio::time::Instant;

use crate::GroupId;
use crate::error::{CallError, UnreachableReason};
use crate::limits::WAIT_MAX;
use crate::link::connection::{Connection, InFlight};
use crate::link::failure::Failure;
use crate::link::lanes::append::sender::{AppendStreamReceiver, AppendStreamSender};
use crate::link::lanes::snapshot::read_chunks::ReadChunks;
use crate::link::lanes::{append, call, control, snapshot};
use crate::link::lock::lock;
use crate::link::peer_state::Peer;
use crate::link::request::Request;
use crate::link::stats::LinkStatus;

/// The lane of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum CallLane {
    /// Small and urgent: at most 64 KiB, all groups on one stream. A call that is dropped is not
    /// cancelled at the peer, which forgets it at its deadline.
    Control,
    /// Everything else. Calls with a body of at most
    /// [`CALL_SHARED_BYTES_MAX`](crate::limits::CALL_SHARED_BYTES_MAX) share one stream, on which a
    /// large reply delays those behind it; a larger one has a stream of its own while it lasts. A call
    /// that is dropped is cancelled, and the peer stops at once.
    Call,
}

impl Peer {
    /// One call and its reply. The body of a call on Control is at most 64 KiB, on Call at most
    /// [`Peer::frame_bytes_max`].
    ///
    /// # Errors
    ///
    /// [`CallError`], sorted by what to do next.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future gives the call up; the peer may still have run it. On the Call lane the
    /// peer stops at once, on Control it forgets the call at its deadline.
    pub async fn call(
        &self,
        lane: CallLane,
        request: Request,
        deadline: Instant,
    ) -> Result<Bytes, CallError> {
        let group = request.group;
        let started = Instant::now();
        let in_flight = match self.begin_at_once() {
            Some(in_flight) => in_flight,
            // Boxed, because every call would have its size, and is moved by each caller that wraps it.
            None => Box::pin(self.begin(group, deadline)).await?,
        };
        let link = &in_flight.0;
        let answer = match lane {
            CallLane::Control => control::call(link, request, deadline).await,
            CallLane::Call => call::client::call(link, request, deadline).await,
        };
        answer.map_err(|failure| self.error(group, failure, deadline - started))
    }

    /// An ordered stream of requests on the Append lane.
    ///
    /// No stream is opened before the first request, and an idle one can be given back with
    /// [`AppendStreamSender::release_idle`]; the answers show neither. `stall_limit` is the longest time in which
    /// nothing moves while a request is in flight: neither an answer comes, nor a byte that the peer has
    /// taken; at most a day.
    pub fn append_stream(
        &self,
        group: GroupId,
        method: u16,
        stall_limit: Duration,
    ) -> (AppendStreamSender, AppendStreamReceiver) {
        append::sender::append_stream(self.clone(), group, method, stall_limit.min(WAIT_MAX))
    }

    /// Sends exactly `length` bytes of `source` on the Snapshot lane behind `request`, and waits
    /// for the answer. `stall_limit` is the longest time in which nothing moves, the wait for one
    /// of the bounded transfer slots included; at most a day.
    ///
    /// # Errors
    ///
    /// [`CallError`]; `Source` if the source fails or ends early.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future resets the stream, and the receiver stops at once.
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

    /// The same with bytes that are in memory already. They are not copied: the memory of a chunk is held until the
    /// peer has acknowledged it. Chunks of 256 KiB cost least.
    ///
    /// # Errors
    ///
    /// As [`Peer::snapshot_stream`].
    ///
    /// # Cancel safety
    ///
    /// As [`Peer::snapshot_stream`].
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
        let (group, stall_limit) = (request.group, stall_limit.min(WAIT_MAX));
        let in_flight = self.begin(group, Instant::now() + stall_limit).await?;
        let (link, source) = (&in_flight.0, &mut chunks);
        let sent = snapshot::sender::snapshot_stream(link, request, length, source, stall_limit);
        let answer = sent.await;
        answer.map_err(|failure| self.error(group, failure, stall_limit))
    }

    /// Former name of [`Peer::append_stream`].
    #[deprecated(note = "it is called `append_stream` now")]
    pub fn session(
        &self,
        group: GroupId,
        method: u16,
        stall_limit: Duration,
    ) -> (AppendStreamSender, AppendStreamReceiver) {
        self.append_stream(group, method, stall_limit)
    }

    /// Former name of [`Peer::snapshot_stream`].
    ///
    /// # Errors
    ///
    /// As there.
    #[deprecated(note = "it is called `snapshot_stream` now")]
    pub async fn transfer<R>(
        &self,
        request: Request,
        length: u64,
        source: R,
        stall_limit: Duration,
    ) -> Result<Bytes, CallError>
    where
        R: AsyncRead + Send + Unpin,
    {
        self.snapshot_stream(request, length, source, stall_limit)
            .await
    }

    /// Former name of [`Peer::wait_connected`].
    #[deprecated(note = "it is called `wait_connected` now")]
    pub async fn back(&self, deadline: Instant) -> bool {
        self.wait_connected(deadline).await
    }

    /// The version of the protocol that is spoken on the link, or that was on the last one while there is
    /// none; `None` before the first. Reads one number, and takes no lock.
    ///
    /// A peer speaks another version only after it was restarted as another release.
    pub fn version(&self) -> Option<u16> {
        let version = self.state.version.load(Ordering::Acquire);
        (version != 0).then_some(version)
    }

    /// Whether there is a link now. Costs less than [`Self::rtt`], which asks the connection.
    pub fn is_linked(&self) -> bool {
        self.state.usable().is_some()
    }

    /// The smoothed round trip of the link, if there is one.
    pub fn rtt(&self) -> Option<Duration> {
        self.state.usable().map(|link| link.quic.rtt())
    }

    /// The shortest round trip that the link has had on its path, if there is one: the distance, whatever the load.
    pub fn min_rtt(&self) -> Option<Duration> {
        self.state.usable().map(|link| link.quic.min_rtt())
    }

    /// Bytes of the largest body that both ends take in one frame. Without a link: that this end takes.
    pub fn frame_bytes_max(&self) -> usize {
        let own = self.local.config.frame_bytes_max;
        let link = self.state.usable();
        link.map_or(own, |link| link.handshake.frame_bytes_max)
    }

    /// Bytes of the largest log entry that both ends let into a log. Without a link: that this end does.
    pub fn entry_bytes_max(&self) -> usize {
        let own = self.local.config.entry_bytes_max;
        let link = self.state.usable();
        link.map_or(own, |link| link.handshake.entry_bytes_max)
    }

    /// Keeps a link to this peer also while no call needs it, until the guard is dropped: for a peer
    /// that the roster has as [`Dial::ByNeed`](crate::Dial::ByNeed).
    #[must_use = "dropping the guard gives the need up"]
    pub fn keep_link(&self) -> LinkNeed {
        if self.state.needs.fetch_add(1, Ordering::AcqRel) == 0 {
            self.update_need();
        }
        LinkNeed { peer: self.clone() }
    }

    /// What status shows of this peer.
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
            lost_packets: stats.map_or(0, |stats| stats.path.lost_packets),
            sent_bytes: stats.map_or(0, |stats| stats.udp_tx.bytes),
            received_bytes: stats.map_or(0, |stats| stats.udp_rx.bytes),
            sent_datagrams: stats.map_or(0, |stats| stats.udp_tx.datagrams),
            received_datagrams: stats.map_or(0, |stats| stats.udp_rx.datagrams),
            lanes: counters.status(),
            in_flight: connections.iter().map(|known| known.in_flight()).sum(),
            peer_streams: link.map_or(0, |link| link.peer_streams.load(Ordering::Relaxed)),
            peer_sessions: link.map_or(0, |link| link.peer_sessions.len()),
            queued_frames: link.map_or(0, |link| link.control.send_queue.waiting().0),
            waiting: state.waiting.len(),
            links: counters.live.load(Ordering::Acquire),
            draining: connections.iter().filter(|known| known.drains()).count(),
            links_max: counters.live_max.load(Ordering::Acquire),
            links_total: counters.links_total.load(Ordering::Relaxed),
            handshakes: counters.handshakes.load(Ordering::Relaxed),
            probes: counters.probes.load(Ordering::Relaxed),
            handshake: handshake.map(|handshake| handshake.took),
            established_in: handshake.map(|handshake| handshake.established_in),
            certificate_ends: certificate.as_ref().map(PeerCertificate::not_after),
            certificate,
            last_problem: history.problem.clone(),
            last_close: history.close.clone(),
            last_refusal: history.refusal.clone(),
            undecodable: history.undecodable.clone(),
        }
    }

    /// A call counted on the link, where there is one and nothing to wait for. No look at quinn: every
    /// call passes here.
    fn begin_at_once(&self) -> Option<InFlight> {
        let open = |link: &Arc<Connection>| link.seems_open() && !self.local.is_closing();
        self.state.link.load_full().filter(open)?.begin()
    }

    /// The link, and a call counted on it. A link that began to drain in between is passed over.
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
            // It stopped being the link, and `usable` does not yield it again.
        }
    }

    async fn link(&self, group: GroupId, deadline: Instant) -> Result<Arc<Connection>, CallError> {
        let found = self.wait_link(deadline).await;
        found.map_err(|reason| self.unreachable(group, reason))
    }

    /// Why a call would fail at once, if it would: without waiting, and without the network.
    #[cfg(any(feature = "openraft-010", feature = "openraft-09"))]
    pub(crate) fn fails_at_once(&self, group: GroupId, deadline: Instant) -> Option<CallError> {
        self.link(group, deadline).now_or_never()?.err()
    }

    /// The address of the link, or of the last dial.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        let link = self.state.usable();
        link.map(|link| link.quic.remote_address())
            .or_else(|| lock(&self.state.history).address)
    }

    pub(crate) fn unreachable(&self, group: GroupId, reason: UnreachableReason) -> CallError {
        self.error(group, Failure::Unreachable(reason), Duration::ZERO)
    }
}

/// Keeps a link to a peer, until it is dropped.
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
