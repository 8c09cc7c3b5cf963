//! The events that the transport reports to the log, to metrics and to subscribers.
//!
//! Events are purely informational and never affect the transport's behaviour.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quicraft_identity::internal::LogLimit;
use quicraft_identity::{CertificateRefusal, CrlStage, NodeId, PeerRole};
use tokio::sync::broadcast;
use tokio::time::Instant;

use crate::GroupId;
use crate::admission::AdmissionRefusal;
use crate::close::{CloseClass, CloseCode};
use crate::frame::Lane;
use crate::limits::{BATCH_PAUSE_MIN, EVENTS_KEPT_MAX};
use crate::redacted::escape;

/// An event reported by the transport.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// A connection was admitted and is now the link to the peer.
    LinkUp {
        /// The peer.
        peer: NodeId,
        /// The peer's address.
        address: SocketAddr,
        /// Whether this node dialled the connection.
        dialled: bool,
        /// The peer's boot ID, which is random for each start.
        boot: u128,
        /// The duration of the handshake.
        took: Duration,
    },
    /// A connection was lost or closed, and there is now no link to the peer. If another connection
    /// to the peer is still draining, this event is raised again when that connection ends.
    LinkDown {
        /// The peer.
        peer: NodeId,
        /// The peer's address.
        address: SocketAddr,
        /// A description of which side ended the connection and why.
        reason: String,
        /// The close code, if either side sent one.
        code: Option<CloseCode>,
    },
    /// A connection has stopped accepting new calls and is finishing its in-flight calls. Either a
    /// newer connection replaced it, or the node that dialled it no longer needs it.
    LinkDraining {
        /// The peer.
        peer: NodeId,
    },
    /// A dial failed. If this node keeps a permanent link to the peer, it dials again
    /// automatically. Otherwise, the first call after the backoff delay triggers the next dial.
    DialFailed {
        /// The peer.
        peer: NodeId,
        /// The last address tried, if any address resolved.
        address: Option<SocketAddr>,
        /// The reason the dial failed.
        reason: String,
        /// The delay before the next dial.
        retry_in: Duration,
    },
    /// The peer closed the connection with a fatal close code. From now on, this node retries
    /// dialling the peer only rarely.
    Parked {
        /// The peer.
        peer: NodeId,
        /// The close code that the peer sent.
        code: CloseCode,
    },
    /// This node refused a peer's connection.
    Refused {
        /// The peer's node ID. For an incoming connection, this is the ID in the peer's
        /// certificate. For an outgoing connection, this is the node that was dialled.
        peer: NodeId,
        /// The peer's address.
        address: SocketAddr,
        /// The close code sent to the peer.
        code: CloseCode,
        /// An explanation of the refusal for local diagnosis. It is not sent to the peer.
        detail: String,
    },
    /// An established link was closed because the peer is no longer allowed to connect.
    Evicted {
        /// The peer.
        peer: NodeId,
        /// The peer's address.
        address: SocketAddr,
        /// The close code sent to the peer.
        code: CloseCode,
        /// An explanation of why the link was closed, for local diagnosis. It is not sent to the
        /// peer.
        detail: String,
    },
    /// A peer's key was pinned on first use. No other key is accepted for this peer from now on.
    KeyPinned {
        /// The peer.
        peer: NodeId,
        /// The SHA-256 hash of the peer's subject public key info, as now stored in the roster.
        key_hash: [u8; 32],
    },
    /// This node's credential files changed and were reloaded. If the new files were rejected, the
    /// previous credentials stay in use.
    CredentialsRead {
        /// The reason the files were rejected, or `None` on success.
        problem: Option<String>,
    },
    /// A certificate revocation list (CRL) will expire soon or has already expired. The event
    /// describes the CRL with the earliest expiry. Once the grace period after its expiry ends, new
    /// connections are refused.
    CrlDue {
        /// The name of the CA that issued the CRL, quoted and escaped.
        issuer: String,
        /// The time at which the next CRL is due, in seconds since the Unix epoch.
        next_update: u64,
        /// Whether the CRL is about to expire, has expired, or is also past its grace period.
        stage: CrlStage,
    },
    /// This node rejected a remote certificate during the TLS handshake. The remote side is
    /// unauthenticated, so it may not be the node that the certificate names.
    CertificateRefused {
        /// The remote address.
        address: SocketAddr,
        /// Whether the remote side dialled or accepted the connection.
        role: PeerRole,
        /// A short name for the reason of the rejection. The same name is used as a label in
        /// metrics.
        reason: &'static str,
        /// A description of the reason, with the values involved. It is not sent to the remote
        /// side.
        detail: String,
    },
    /// A peer refused a connection with this node.
    RefusedByPeer {
        /// The peer that refused the connection. Either side may have dialled.
        peer: NodeId,
        /// The close code that the peer sent.
        code: CloseCode,
        /// The class of the code, which determines how this node reacts.
        class: CloseClass,
    },
    /// A handshake failed before the peer was authenticated.
    HandshakeFailed {
        /// The remote address.
        address: SocketAddr,
        /// The reason the handshake failed.
        reason: String,
    },
    /// Two running processes claim the same node ID.
    DuplicateNode {
        /// The node ID that both processes claim.
        peer: NodeId,
        /// The address of the process that connected second.
        newcomer: SocketAddr,
    },
    /// A peer announced that it is shutting down.
    GoingAway {
        /// The peer.
        peer: NodeId,
    },
    /// An outgoing call or append stream was rejected locally because its lane reached a limit.
    LaneFull {
        /// The peer.
        peer: NodeId,
        /// The lane that is full.
        lane: Lane,
    },
    /// A Raft message was refused because the sender ID in the message differs from the ID of the
    /// authenticated peer that sent it.
    OriginMismatch {
        /// The authenticated sender.
        peer: NodeId,
        /// The group that the message was addressed to.
        group: GroupId,
        /// The node ID in the message.
        named: u64,
    },
    /// A Raft instance on this node was created with a node ID that differs from the ID in this
    /// node's certificate. The instance does not respond to any peer.
    RaftIdMismatch {
        /// The group.
        group: GroupId,
        /// The node ID that the Raft instance was created with.
        raft: u64,
        /// This node's ID according to its certificate.
        node: NodeId,
    },
    /// A log entry exceeds the
    /// [limit](crate::TransportConfig::replicated_entry_bytes_max) of this node or the peer. The group cannot replicate
    /// this entry or any later entry to that peer.
    EntryTooLarge {
        /// The peer.
        peer: NodeId,
        /// The group.
        group: GroupId,
        /// The entry's log index.
        index: u64,
        /// The entry's encoded size in bytes.
        size: usize,
        /// The peer's limit in bytes.
        limit: usize,
    },
    /// A node cannot decode a log entry, because the entry was written by a different release of
    /// the application. The group is stalled on that node until the node is upgraded. The sender
    /// and the receiver both raise this event for every attempt to replicate the entry.
    EntryUndecodable {
        /// The peer at the other end.
        peer: NodeId,
        /// The group.
        group: GroupId,
        /// The entry's log index.
        index: u64,
        /// `true` if this node sent the entry and the peer cannot decode it, or `false` if this
        /// node cannot decode it.
        sent: bool,
        /// The decoder's error message, which may quote the entry.
        reason: String,
    },
    /// A handler panicked. The call was refused, and the link stays up.
    HandlerPanicked {
        /// The peer that made the call.
        peer: NodeId,
        /// The group that the call was addressed to.
        group: GroupId,
    },
    /// A snapshot transfer started or resumed. The sender and the receiver both raise this event,
    /// as they do the progress and failure events.
    SnapshotBegun {
        /// The peer at the other end.
        peer: NodeId,
        /// The group.
        group: GroupId,
        /// Whether this node is the sender or the receiver.
        direction: SnapshotDirection,
        /// The number of bytes that the receiver kept from an earlier attempt. These bytes are not
        /// sent again.
        offset: u64,
        /// The total size of the snapshot in bytes.
        length: u64,
    },
    /// Progress of a snapshot transfer, raised at most once per second for each transfer.
    SnapshotProgress {
        /// The peer at the other end.
        peer: NodeId,
        /// The group.
        group: GroupId,
        /// Whether this node is the sender or the receiver.
        direction: SnapshotDirection,
        /// The number of bytes of the snapshot that have been read for sending, or received, so
        /// far. This includes bytes that the receiver kept from an earlier attempt.
        bytes: u64,
        /// The total size of the snapshot in bytes.
        length: u64,
    },
    /// A snapshot transfer ended without the snapshot being installed. Unless the receiver has seen
    /// a higher vote, openraft retries and the transfer resumes where it stopped.
    SnapshotFailed {
        /// The peer at the other end.
        peer: NodeId,
        /// The group.
        group: GroupId,
        /// Whether this node is the sender or the receiver.
        direction: SnapshotDirection,
        /// The number of bytes transferred, including bytes that the receiver kept from an earlier
        /// attempt.
        bytes: u64,
        /// The total size of the snapshot in bytes.
        length: u64,
        /// The reason the transfer failed.
        reason: String,
    },
    /// A snapshot was sent and installed. Raised by the sender.
    SnapshotSent {
        /// The peer.
        peer: NodeId,
        /// The group.
        group: GroupId,
        /// The size of the snapshot in bytes.
        bytes: u64,
    },
    /// A snapshot was received completely and installed. Raised by the receiver.
    SnapshotReceived {
        /// The peer.
        peer: NodeId,
        /// The group.
        group: GroupId,
        /// The size of the snapshot in bytes.
        bytes: u64,
    },
    /// A snapshot transfer resumed from the point at which an earlier attempt was interrupted. The
    /// sender and the receiver both raise this event.
    SnapshotResumed {
        /// The peer at the other end.
        peer: NodeId,
        /// The group.
        group: GroupId,
        /// The number of bytes that the receiver kept from an earlier attempt. These bytes are not
        /// sent again.
        offset: u64,
        /// The total size of the snapshot in bytes.
        length: u64,
    },
    /// The kernel granted a smaller socket buffer than requested. At startup, this event is raised
    /// before the application can subscribe to events. It is still counted in
    /// `quicraft_events_total` and logged at `warn` level.
    SocketBufferSmall {
        /// The requested size in bytes.
        wanted: usize,
        /// The granted size in bytes.
        granted: usize,
    },
    /// The lowest application release number in the cluster changed. See
    /// [`lowest_release`](crate::TransportHandle::lowest_release) for how to use this number during
    /// an upgrade.
    LowestReleaseChanged {
        /// The previous lowest release number, or `None` if it was unknown.
        from: Option<u64>,
        /// The new lowest release number, or `None` if it is no longer known.
        to: Option<u64>,
    },
    /// A link has temporarily stopped batching datagrams, because it lost about as many packets as
    /// it sent in batches. Sending single datagrams costs CPU time and throughput.
    ///
    /// A short outage causes this too. If batches are lost again afterwards, a driver probably drops sends
    /// with [segmentation offload](crate::TransportConfig::segmentation_offload). The pause then grows, and
    /// the event is logged as a warning.
    BatchesLost {
        /// The peer.
        peer: NodeId,
        /// The time until the link tries batches again, from 10 s to one hour.
        pause: Duration,
    },
    /// The peer cannot be dialled, because it has only IPv6 addresses and the local socket is IPv4.
    FamilyMismatch {
        /// The peer.
        peer: NodeId,
    },
}

/// The direction of a snapshot transfer, from this node's point of view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SnapshotDirection {
    /// This node sends the snapshot.
    Sent,
    /// This node receives the snapshot.
    Received,
}

impl SnapshotDirection {
    /// Returns a short, stable name for metrics and logs.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Sent => "sent",
            Self::Received => "received",
        }
    }
}

impl Event {
    /// Returns a short, stable name for metrics and logs.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::LinkUp { .. } => "link_up",
            Self::LinkDown { .. } => "link_down",
            Self::LinkDraining { .. } => "link_draining",
            Self::DialFailed { .. } => "dial_failed",
            Self::Parked { .. } => "parked",
            Self::Refused { .. } => "refused",
            Self::Evicted { .. } => "evicted",
            Self::KeyPinned { .. } => "key_pinned",
            Self::CredentialsRead { problem: None } => "credentials_taken",
            Self::CredentialsRead { problem: Some(_) } => "credentials_refused",
            Self::CrlDue { stage, .. } => match stage {
                CrlStage::Stale => "crl_stale",
                CrlStage::Refusing => "crl_refusing",
                _ => "crl_near",
            },
            Self::CertificateRefused { .. } => "certificate_refused",
            Self::RefusedByPeer { .. } => "refused_by_peer",
            Self::HandshakeFailed { .. } => "handshake_failed",
            Self::DuplicateNode { .. } => "duplicate_node",
            Self::GoingAway { .. } => "going_away",
            Self::LaneFull { .. } => "lane_full",
            Self::OriginMismatch { .. } => "origin_mismatch",
            Self::RaftIdMismatch { .. } => "raft_id_mismatch",
            Self::EntryTooLarge { .. } => "entry_too_large",
            Self::EntryUndecodable { .. } => "entry_undecodable",
            Self::HandlerPanicked { .. } => "handler_panicked",
            Self::SnapshotBegun { .. } => "snapshot_begun",
            Self::SnapshotProgress { .. } => "snapshot_progress",
            Self::SnapshotFailed { .. } => "snapshot_failed",
            Self::SnapshotSent { .. } => "snapshot_sent",
            Self::SnapshotReceived { .. } => "snapshot_received",
            Self::SnapshotResumed { .. } => "snapshot_resumed",
            Self::SocketBufferSmall { .. } => "socket_buffer_small",
            Self::LowestReleaseChanged { .. } => "lowest_release_changed",
            Self::BatchesLost { .. } => "batches_lost",
            Self::FamilyMismatch { .. } => "family_mismatch",
        }
    }

    /// Returns the metric labels for a refused connection: the side that refused (`us` or `peer`)
    /// and the reason. Returns `None` for any other event.
    const fn refusal(&self) -> Option<(&'static str, &'static str)> {
        match self {
            Self::Refused { code, .. } => Some(("us", code.label())),
            Self::CertificateRefused { reason, .. } => Some(("us", reason)),
            Self::RefusedByPeer { code, .. } => Some(("peer", code.label())),
            _ => None,
        }
    }

    /// Returns whether the event should be logged as a warning, because it reports a problem that
    /// persists until someone intervenes. Returns `false` for a refusal that an ordinary retry can
    /// fix. Also returns `false` for a rejected certificate, which the certificate verifier logs
    /// with its own rate limit.
    const fn needs_intervention(&self) -> bool {
        match self {
            Self::Refused { code, .. } | Self::RefusedByPeer { code, .. } => {
                !matches!(code.class(), CloseClass::Retry)
            }
            Self::SocketBufferSmall { .. } => true,
            Self::BatchesLost { pause, .. } => pause.as_secs() > BATCH_PAUSE_MIN.as_secs(),
            _ => false,
        }
    }

    /// Returns whether the event reports that a peer violated the protocol.
    const fn is_peer_error(&self) -> bool {
        matches!(
            self,
            Self::LinkDown {
                code: Some(CloseCode::ProtocolError),
                ..
            }
        )
    }

    /// Returns whether the event needs an operator's immediate attention.
    const fn is_alarm(&self) -> bool {
        // A removal is not an alarm, because an operator has asked for it.
        if let Self::Evicted { code, .. } | Self::Parked { code, .. } = self
            && matches!(code, CloseCode::Removed)
        {
            return false;
        }
        matches!(
            self,
            Self::DuplicateNode { .. }
                | Self::RefusedByPeer {
                    code: CloseCode::DuplicateNode,
                    ..
                }
                | Self::Evicted { .. }
                | Self::CredentialsRead { problem: Some(_) }
                | Self::CrlDue { .. }
                | Self::Parked { .. }
                | Self::OriginMismatch { .. }
                | Self::RaftIdMismatch { .. }
                | Self::EntryTooLarge { .. }
                | Self::EntryUndecodable { .. }
                | Self::HandlerPanicked { .. }
        )
    }
}

/// Dispatches events to the log, to metrics and to subscribers.
#[derive(Clone, Debug)]
pub(crate) struct Events {
    node: NodeId,
    sender: broadcast::Sender<Event>,
    started: Instant,
    peer_errors: Arc<LogLimit>,
}

impl Events {
    pub(crate) fn new(node: NodeId) -> Self {
        // Create these counters with the value 0. A series that first appears with the value 1
        // shows no increase, so an alert would miss the first event.
        for name in [
            "dial_failed",
            "duplicate_node",
            "entry_undecodable",
            "parked",
            "snapshot_failed",
        ] {
            metrics::counter!("quicraft_events_total", "event" => name).increment(0);
        }

        let (sender, _) = broadcast::channel(EVENTS_KEPT_MAX);
        Self {
            node,
            sender,
            started: Instant::now(),
            peer_errors: Arc::default(),
        }
    }

    pub(crate) fn subscribe(&self) -> broadcast::Receiver<Event> {
        self.sender.subscribe()
    }

    /// Reports that this node refused a peer after TLS.
    pub(crate) fn refused(&self, peer: NodeId, address: SocketAddr, refusal: &AdmissionRefusal) {
        if refusal.code == CloseCode::DuplicateNode {
            self.raise(Event::DuplicateNode {
                peer,
                newcomer: address,
            });
        }
        self.raise(Event::Refused {
            peer,
            address,
            code: refusal.code,
            detail: refusal.detail.clone(),
        });
    }

    /// Reports that this node refused the certificate of the peer at `address`.
    pub(crate) fn certificate_refused(
        &self,
        address: SocketAddr,
        role: PeerRole,
        refusal: &CertificateRefusal,
    ) {
        let event = Event::CertificateRefused {
            address,
            role,
            reason: refusal.label(),
            detail: refusal.to_string(),
        };
        self.dispatch(event, bypasses_verifier(refusal));
    }

    /// Raises an event without blocking.
    pub(crate) fn raise(&self, event: Event) {
        let is_peer_error = event.is_peer_error();
        self.dispatch(event, is_peer_error);
    }

    /// Raises an event that a misbehaving peer has caused, and logs it as a warning. The warnings
    /// are rate limited, because anyone who can reach the socket can cause such an event.
    pub(crate) fn raise_peer_error(&self, event: Event) {
        let is_peer_error = true;
        self.dispatch(event, is_peer_error);
    }

    fn dispatch(&self, event: Event, is_peer_error: bool) {
        let node = self.node.get();
        let name = event.name();
        let text = EventText(&event);
        if event.is_alarm() {
            tracing::error!(target: "quicraft::link", node, event = name, "{text}");
        } else if event.needs_intervention() {
            tracing::warn!(target: "quicraft::link", node, event = name, "{text}");
        } else if is_peer_error
            && let Some(left_out) = self.peer_errors.admit(self.started.elapsed().as_secs())
        {
            tracing::warn!(target: "quicraft::link", node, event = name, left_out, "{text}");
        } else {
            tracing::debug!(target: "quicraft::link", node, event = name, "{text}");
        }

        metrics::counter!("quicraft_events_total", "event" => name).increment(1);
        if let Some((by, reason)) = event.refusal() {
            metrics::counter!("quicraft_refusals_total", "by" => by, "reason" => reason)
                .increment(1);
        }

        // Sending fails only if there are no subscribers.
        drop(self.sender.send(event));
    }
}

/// Returns whether `refusal` never reaches the certificate verifier, which logs all other problems with
/// certificates. Such a refusal is logged as a peer's error instead.
const fn bypasses_verifier(refusal: &CertificateRefusal) -> bool {
    matches!(refusal, CertificateRefusal::NoCertificate)
}

/// Formats an event as a sentence for the log.
struct EventText<'a>(&'a Event);

impl fmt::Display for EventText<'_> {
    #[expect(clippy::too_many_lines, reason = "one short arm for each event")]
    #[rustfmt::skip]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Event::LinkUp { peer, address, dialled, boot, took } => {
                let side = if *dialled { "outgoing" } else { "incoming" };
                write!(f, "connected to node {peer} at {address} in {took:.1?} ({side}, boot {boot})")
            }
            Event::LinkDown { peer, address, reason, code: _ } => {
                write!(f, "the link to node {peer} at {address} is down: {reason}")
            }
            Event::LinkDraining { peer } => write!(f, "draining a connection to node {peer}"),
            Event::DialFailed { peer, address, reason, retry_in } => {
                let at = at(*address);
                write!(f, "cannot reach node {peer}{at}, backing off for {retry_in:?}: {reason}")
            }
            Event::Parked { peer, code } => write!(
                f,
                "node {peer} refused this node with the fatal code {code}; it will be dialled \
                 only rarely until the cause is fixed"
            ),
            Event::Refused { peer, address, code, detail } => {
                write!(f, "refused node {peer} at {address} with {code}: {detail}")
            }
            Event::Evicted { peer, address, code, detail } => {
                write!(f, "closed the link to node {peer} at {address} with {code}: {detail}")
            }
            Event::KeyPinned { peer, key_hash } => {
                let hash = hex::encode(key_hash);
                write!(f, "pinned the key of node {peer}, with SHA-256 hash {hash}")
            }
            Event::CredentialsRead { problem: None } => f.write_str("loaded the credential files"),
            Event::CredentialsRead { problem: Some(problem) } => {
                write!(f, "rejected the credential files, keeping the old credentials: {problem}")
            }
            Event::CrlDue { issuer, stage, .. } => {
                let state = match stage {
                    CrlStage::Stale => "has expired",
                    CrlStage::Refusing => "is past its grace period, so new links are refused",
                    _ => "expires soon",
                };
                write!(f, "the CRL from {issuer} {state}; install a newer CRL")
            }
            Event::CertificateRefused { address, role, reason, detail } => {
                write!(f, "rejected the certificate of {address} ({role}, {reason}): {detail}")
            }
            Event::RefusedByPeer { peer, code, class } => {
                let next = match class {
                    CloseClass::Retry => "temporary",
                    CloseClass::RetryAfter => "retry later",
                    CloseClass::Fatal => "fatal",
                };
                write!(f, "node {peer} refused this node with {code} ({next}); see its log")
            }
            Event::HandshakeFailed { address, reason } => {
                write!(f, "the handshake with {address} failed: {reason}")
            }
            Event::DuplicateNode { peer, newcomer } => write!(
                f,
                "a second process at {newcomer} claims to be node {peer}; stop one of the two"
            ),
            Event::GoingAway { peer } => write!(f, "node {peer} is shutting down"),
            Event::LaneFull { peer, lane } => {
                write!(f, "the {} lane to node {peer} is full", lane.name())
            }
            Event::OriginMismatch { peer, group, named } => write!(
                f,
                "refused a Raft message for group {group} from node {peer}, because it claims to \
                 be from node {named}"
            ),
            Event::RaftIdMismatch { group, raft, node } => write!(
                f,
                "the Raft instance of group {group} has node ID {raft}, but this node's \
                 certificate is for node {node}; the group responds to no peer until they match"
            ),
            Event::EntryTooLarge { peer, group, index, size, limit } => write!(
                f,
                "cannot replicate entry {index} of group {group} to node {peer}: it has {size} \
                 bytes, and the limit is {limit}; raise replicated_entry_bytes_max on both nodes"
            ),
            Event::EntryUndecodable { peer, group, index, sent: true, reason } => write!(
                f,
                "node {peer} cannot decode entry {index} of group {group} and needs to be \
                 upgraded: {}",
                escape(reason)
            ),
            Event::EntryUndecodable { peer, group, index, sent: false, reason } => write!(
                f,
                "this node cannot decode entry {index} of group {group} from node {peer} and \
                 needs to be upgraded: {}",
                escape(reason)
            ),
            Event::HandlerPanicked { peer, group } => {
                write!(f, "the handler of group {group} panicked on a call from node {peer}")
            }
            Event::SnapshotBegun { peer, group, direction, offset, length } => write!(
                f,
                "the snapshot of group {group} {} node {peer} starts at byte {offset} of {length}",
                preposition(*direction)
            ),
            Event::SnapshotProgress { peer, group, direction, bytes, length } => write!(
                f,
                "the snapshot of group {group} {} node {peer} is at byte {bytes} of {length}",
                preposition(*direction)
            ),
            Event::SnapshotFailed { peer, group, direction, bytes, length, reason } => write!(
                f,
                "the snapshot of group {group} {} node {peer} failed at byte {bytes} of {length}: \
                 {reason}",
                preposition(*direction)
            ),
            Event::SnapshotSent { peer, group, bytes } => {
                write!(f, "node {peer} installed a snapshot of group {group} ({bytes} bytes)")
            }
            Event::SnapshotReceived { peer, group, bytes } => {
                write!(f, "installed a snapshot of group {group} from node {peer} ({bytes} bytes)")
            }
            Event::SnapshotResumed { peer, group, offset, length } => write!(
                f,
                "the snapshot transfer of group {group} with node {peer} resumes at byte {offset} \
                 of {length}"
            ),
            Event::SocketBufferSmall { wanted, granted } => write!(
                f,
                "the kernel granted socket buffers of {granted} bytes instead of {wanted}; on \
                 Linux, raise net.core.rmem_max and net.core.wmem_max"
            ),
            Event::LowestReleaseChanged { from, to } => {
                let from = release(*from);
                let to = release(*to);
                write!(f, "the lowest release in the cluster changed from {from} to {to}")
            }
            Event::BatchesLost { peer, pause } => write!(
                f,
                "the link to node {peer} loses batches of datagrams, and sends single ones for {pause:?}; \
                 if this recurs, check the UDP segmentation offload of this machine"
            ),
            Event::FamilyMismatch { peer } => write!(
                f,
                "node {peer} has only IPv6 addresses, but the socket is IPv4; bind it to [::]"
            ),
        }
    }
}

fn at(address: Option<SocketAddr>) -> String {
    address.map_or_else(String::new, |address| format!(" at {address}"))
}

const fn preposition(direction: SnapshotDirection) -> &'static str {
    match direction {
        SnapshotDirection::Sent => "to",
        SnapshotDirection::Received => "from",
    }
}

fn release(release: Option<u64>) -> String {
    release.map_or_else(|| "unknown".to_owned(), |release| release.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Protocol rule A7: both nodes log a duplicate node ID as an error, and both log every refusal
    /// that a retry cannot fix.
    #[test]
    fn persistent_refusals_are_logged_on_both_sides() {
        let peer = NodeId::new(2).unwrap();
        for code in CloseCode::ALL.iter().copied() {
            let ours = Event::Refused {
                peer,
                address: ([127, 0, 0, 1], 7_000).into(),
                code,
                detail: String::new(),
            };
            let class = code.class();
            let theirs = Event::RefusedByPeer { peer, code, class };
            let needs_intervention = class != CloseClass::Retry;
            assert_eq!(ours.needs_intervention(), needs_intervention, "{code}");
            assert_eq!(theirs.needs_intervention(), needs_intervention, "{code}");
            assert_eq!(
                theirs.is_alarm(),
                code == CloseCode::DuplicateNode,
                "{code}"
            );
        }
    }

    #[test]
    fn missing_certificate_and_protocol_error_are_peer_errors() {
        let (peer, address) = (NodeId::new(2).unwrap(), ([127, 0, 0, 1], 7_000).into());
        assert!(bypasses_verifier(&CertificateRefusal::NoCertificate));
        // The verifier has already logged this one.
        assert!(!bypasses_verifier(&CertificateRefusal::BadSignature));
        for &code in CloseCode::ALL {
            let down = Event::LinkDown {
                peer,
                address,
                reason: String::new(),
                code: Some(code),
            };
            assert_eq!(
                down.is_peer_error(),
                code == CloseCode::ProtocolError,
                "{code}"
            );
        }
    }

    /// A small socket buffer must be logged as a warning, because the event is raised at startup
    /// before anyone can subscribe to it.
    #[test]
    fn small_socket_buffers_are_a_warning() {
        let (wanted, granted) = (4 << 20, 212_992);
        let small = Event::SocketBufferSmall { wanted, granted };
        assert!(small.needs_intervention() && !small.is_alarm());
    }
}
