//! Link counters and the status types that report them.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use quicraft_identity::{CertificateRefusal, NodeId, PeerCertificate};
use tokio::time::Instant;

use crate::GroupId;
use crate::close::CloseCode;
use crate::frame::{Frame, Lane};

/// Counters for one lane to one peer, across all connections.
#[derive(Debug, Default)]
pub(crate) struct LaneCounters {
    sent_frames: AtomicU64,
    sent_bytes: AtomicU64,
    received_frames: AtomicU64,
    received_bytes: AtomicU64,
    calls: AtomicU64,
    served: AtomicU64,
}

/// Counters for one peer, across all connections.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    lanes: [LaneCounters; 4],
    /// The number of liveness probes received from the peer.
    pub(crate) probes: AtomicU64,
    /// The number of connections to the peer that currently accept new calls.
    pub(crate) live: AtomicU32,
    pub(crate) live_max: AtomicU32,
    pub(crate) links_total: AtomicU64,
    /// The number of handshakes with the peer. An incoming handshake is counted once its `Hello`
    /// has been checked.
    pub(crate) handshakes: AtomicU64,
    /// The number of failed dials since the last link was established.
    pub(crate) dials_failed: AtomicU32,
    /// The number of handshakes that only checked whether the peer is at some address.
    pub(crate) address_checks: AtomicU32,
}

impl Counters {
    fn lane(&self, lane: Lane) -> &LaneCounters {
        &self.lanes[lane.index()]
    }

    pub(crate) fn sent(&self, lane: Lane, frames: u64, bytes: usize) {
        let counters = self.lane(lane);
        counters.sent_frames.fetch_add(frames, Ordering::Relaxed);
        counters
            .sent_bytes
            .fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn received(&self, lane: Lane, frames: u64, bytes: usize) {
        let counters = self.lane(lane);
        counters
            .received_frames
            .fetch_add(frames, Ordering::Relaxed);
        counters
            .received_bytes
            .fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Counts one received frame.
    pub(crate) fn received_frame(&self, frame: &Frame) {
        self.received(frame.header.lane, 1, frame.encoded_bytes());
    }

    /// Counts a batch of received frames.
    pub(crate) fn received_all<'a>(&self, lane: Lane, frames: impl Iterator<Item = &'a Frame>) {
        let mut count = 0;
        let mut bytes = 0;
        for frame in frames {
            count += 1;
            bytes += frame.encoded_bytes();
        }
        self.received(lane, count, bytes);
    }

    /// Counts an outgoing call, append request or snapshot transfer.
    pub(crate) fn called(&self, lane: Lane) {
        self.lane(lane).calls.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts an incoming call, append request or snapshot transfer that was passed to its service.
    pub(crate) fn served(&self, lane: Lane) {
        self.lane(lane).served.fetch_add(1, Ordering::Relaxed);
    }

    /// Updates the counters after a connection has become the active link to the peer.
    pub(crate) fn linked(&self) {
        let live = self.live.fetch_add(1, Ordering::AcqRel) + 1;
        self.live_max.fetch_max(live, Ordering::AcqRel);
        self.links_total.fetch_add(1, Ordering::Relaxed);
        self.dials_failed.store(0, Ordering::Relaxed);
    }

    /// Returns the number of frames that show a use of the link. Only calls count on the Control lane,
    /// because it also carries the ages of idle nodes.
    pub(crate) fn frames(&self) -> u64 {
        let control = self.lane(Lane::Control);
        let mut frames =
            control.calls.load(Ordering::Relaxed) + control.served.load(Ordering::Relaxed);
        for lane in [Lane::Append, Lane::Call, Lane::Snapshot] {
            let counters = self.lane(lane);
            frames += counters.sent_frames.load(Ordering::Relaxed);
            frames += counters.received_frames.load(Ordering::Relaxed);
        }
        frames
    }

    pub(crate) fn status(&self) -> Vec<LaneStatus> {
        Lane::ALL
            .into_iter()
            .map(|lane| {
                let counters = self.lane(lane);
                LaneStatus {
                    lane,
                    sent_frames: counters.sent_frames.load(Ordering::Relaxed),
                    sent_bytes: counters.sent_bytes.load(Ordering::Relaxed),
                    received_frames: counters.received_frames.load(Ordering::Relaxed),
                    received_bytes: counters.received_bytes.load(Ordering::Relaxed),
                    calls: counters.calls.load(Ordering::Relaxed),
                    served: counters.served.load(Ordering::Relaxed),
                }
            })
            .collect()
    }
}

/// The traffic on one lane since the transport started, across all links to the peer.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LaneStatus {
    /// The lane.
    pub lane: Lane,
    /// Frames sent.
    pub sent_frames: u64,
    /// Bytes sent, including frame headers and the raw bytes of snapshots.
    pub sent_bytes: u64,
    /// Frames received.
    pub received_frames: u64,
    /// Bytes received, including frame headers and the raw bytes of snapshots.
    pub received_bytes: u64,
    /// Calls, append requests and snapshot transfers that this node started.
    pub calls: u64,
    /// Calls, append requests and snapshot transfers from the peer that were passed to a local
    /// service.
    pub served: u64,
}

/// The details of how the last connection to a peer ended.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LastClose {
    /// The close code, if either side sent one.
    pub code: Option<CloseCode>,
    /// A description of which side ended the connection and why.
    pub reason: String,
    /// The fault that made the peer stop, if it has
    /// [reported one](crate::TransportHandle::set_fault).
    pub fault: Option<String>,
    /// The time at which the connection ended.
    pub at: Instant,
}

/// The details of a handshake that one side refused.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LastRefusal {
    /// `true` if the peer refused this node, or `false` if this node refused. In the second case,
    /// the refused process may not be the real peer. It only presented the peer's identity or
    /// responded at the peer's address.
    pub by_peer: bool,
    /// The name of the close code, or of the problem with the certificate.
    pub reason: &'static str,
    /// The close code that `reason` names, or `None` for a problem with the certificate.
    #[doc(hidden)]
    pub code: Option<CloseCode>,
    /// An explanation of why this node refused the handshake. This is empty if the peer refused,
    /// because the peer does not send its explanation.
    pub detail: String,
    /// The time of the refusal.
    pub at: Instant,
}

impl LastRefusal {
    /// Describes the peer's refusal of this node, which has just happened.
    pub(crate) fn of_peer(code: CloseCode) -> Self {
        Self {
            by_peer: true,
            reason: code.label(),
            code: Some(code),
            detail: String::new(),
            at: Instant::now(),
        }
    }

    /// Describes this node's refusal of the peer, which has just happened.
    pub(crate) fn of_this_node(code: CloseCode, detail: &str) -> Self {
        Self {
            by_peer: false,
            reason: code.label(),
            code: Some(code),
            detail: detail.to_owned(),
            at: Instant::now(),
        }
    }

    /// Describes this node's `refusal` of a peer's certificate that has just happened.
    pub(crate) fn of_certificate(refusal: &CertificateRefusal) -> Self {
        Self {
            by_peer: false,
            reason: refusal.label(),
            code: None,
            detail: refusal.to_string(),
            at: Instant::now(),
        }
    }
}

/// A log entry that one node sent and the other node's application cannot decode.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct UndecodableEntry {
    /// The group, which is stalled on the node that cannot decode the entry.
    pub group: GroupId,
    /// The entry's log index.
    pub index: u64,
    /// `true` if the peer cannot decode the entry, or `false` if this node cannot.
    pub sent: bool,
    /// The decoder's error message.
    pub reason: String,
}

/// The state of the link to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LinkState {
    /// There is no link and none is needed. The next call triggers a dial and waits for it.
    Idle,
    /// The link is established.
    Up,
    /// The first attempt to connect is in progress, after the link was lost or was first needed.
    /// Either node may be the one that dials.
    Dialling,
    /// There is no link, for the given reason. Calls fail immediately with `Unreachable` until a
    /// dial succeeds.
    Down(String),
    /// The peer refused this node with a fatal close code. This node redials the peer only rarely,
    /// or when the configuration changes or an operator requests a retry.
    Parked(String),
}

/// The status of the link to one peer.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LinkStatus {
    /// The peer's node ID.
    pub peer: NodeId,
    /// The state of the link.
    pub state: LinkState,
    /// The time spent in the current state.
    pub since: Duration,
    /// An identifier for the link, derived from the connection's keys and the same on both sides.
    pub link_id: Option<u128>,
    /// The remote address of the link or, without a link, the address last dialled.
    pub address: Option<SocketAddr>,
    /// Whether this node dialled the link.
    pub dialled: bool,
    /// The peer's boot ID, which is random for each start.
    pub boot: Option<u128>,
    /// The peer's epoch, which is the number of times it has started.
    pub epoch: Option<u64>,
    /// The link's protocol version, which is the highest that both sides support.
    pub version: Option<u16>,
    /// The release number of the peer's application, as reported on the current or most recent
    /// link. The number is 0 if the application does not set a release.
    pub release: Option<u64>,
    /// The smoothed round-trip time.
    pub rtt: Option<Duration>,
    /// The congestion window in bytes.
    pub congestion_window: Option<u64>,
    /// The largest datagram, in bytes, that the network path is known to carry. Path MTU discovery
    /// raises this value up to
    /// [`TransportConfig::datagram_bytes_max`](crate::TransportConfig::datagram_bytes_max). If the
    /// two nodes have different settings, the smaller setting applies.
    pub datagram_bytes: Option<u16>,
    /// Whether the link has temporarily stopped batching datagrams, because
    /// [batched packets were being lost](crate::Event::BatchesLost).
    pub avoids_batches: bool,
    /// Whether the link's handshake was sent without ECN marks, so that the link does not use ECN.
    /// That happens after several dials got no response, or if the peer's handshake arrived without
    /// marks.
    pub avoids_ecn: bool,
    /// Packets lost on this link.
    pub lost_packets: u64,
    /// UDP bytes sent on this link.
    pub sent_bytes: u64,
    /// UDP bytes received on this link.
    pub received_bytes: u64,
    /// UDP datagrams sent on this link.
    pub sent_datagrams: u64,
    /// UDP datagrams received on this link.
    pub received_datagrams: u64,
    /// The traffic on each lane.
    pub lanes: Vec<LaneStatus>,
    /// Outgoing calls, append requests and snapshot transfers in flight, on the link and on
    /// draining connections.
    pub in_flight: usize,
    /// The number of streams that the peer has open on the link. Each stream is served by a task on
    /// this node.
    ///
    /// The count includes Call streams that stay open between calls. These are the stream that
    /// small calls share, and up to 64 idle streams for large calls.
    pub peer_streams: usize,
    /// The number of append streams that the peer has open on the link. The peer has one such
    /// stream for each group in which it has recently replicated entries to this node. These
    /// streams are included in `peer_streams`.
    pub peer_sessions: usize,
    /// The number of frames queued for sending on the Control lane.
    pub queued_frames: usize,
    /// The number of calls waiting for a dial.
    pub waiting: usize,
    /// The number of connections to this peer that currently accept new calls. Draining connections
    /// are not counted.
    pub links: u32,
    /// The number of replaced connections that are finishing their calls.
    pub draining: usize,
    /// The highest number of connections to this peer that have accepted new calls at the same
    /// time.
    pub links_max: u32,
    /// Links established since this transport started.
    pub links_total: u64,
    /// The number of handshakes with this peer since the transport started, whether or not they
    /// succeeded. An incoming handshake is counted once its `Hello` has been checked.
    pub handshakes: u64,
    /// The number of liveness probes received from the peer. The peer sends a probe when another
    /// process connects to it with this node's ID, but at most once per second.
    pub probes: u64,
    /// The duration of the current link's handshake, from its first packet until admission.
    pub handshake: Option<Duration>,
    /// How long it took to establish the current link. The time is measured from the loss of the
    /// previous link or, for the first link, from the start of the transport.
    pub established_in: Option<Duration>,
    /// The expiry time of the peer's certificate, in seconds since the Unix epoch.
    pub certificate_ends: Option<u64>,
    /// The certificate that the peer presented on this link. A rotation is complete when every link
    /// shows a new certificate, and an old CA can be removed once no link uses it.
    pub certificate: Option<PeerCertificate>,
    /// The reason the last link ended or the last dial failed.
    pub last_problem: Option<String>,
    /// Describes how the most recent connection to the peer ended. That may have been a draining
    /// connection instead of the link.
    pub last_close: Option<LastClose>,
    /// The last handshake with this peer that either side refused.
    pub last_refusal: Option<LastRefusal>,
    /// The most recent log entry that this node or the peer failed to decode since the link was
    /// established. The node that failed runs an older release of the application and needs an
    /// upgrade.
    pub undecodable: Option<UndecodableEntry>,
}
