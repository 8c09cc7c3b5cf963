//! The node's links to its peers, in the form that the routes report.

use std::time::Duration;

use quicraft_transport::close::CloseCode;
use quicraft_transport::{LinkState, NodeId, TransportHandle};
use serde::{Deserialize, Serialize};

use crate::millis;

/// The status of the link to one peer, as reported by the transport.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct LinkStatus {
    /// The peer's node ID.
    pub peer: u64,
    /// Whether the link is currently up.
    pub connected: bool,
    /// The state of the link: `up`, `dialling`, `down` or `parked`. A parked link is backing off
    /// because a connection was refused with a fatal error.
    pub state: &'static str,
    /// The time spent in the current state, in milliseconds.
    pub since_ms: u64,
    /// The measured round-trip time, in microseconds.
    pub rtt_us: Option<u64>,
    /// The ID of the peer's current process, which changes on every restart. It is a string of 32
    /// hexadecimal digits, because JSON parsers would round such a large number.
    pub boot: Option<String>,
    /// The number of times that the peer has started.
    pub epoch: Option<u64>,
    /// The application release that the peer runs, or ran when it was last seen.
    pub release: Option<u64>,
    /// The number of bytes sent on this link.
    pub bytes_sent: u64,
    /// The number of bytes received on this link.
    pub bytes_received: u64,
    /// Whether the link has temporarily stopped batching datagrams, because batched packets were
    /// being lost.
    pub avoids_batches: bool,
    /// Whether the link sends no ECN marks, because marked handshakes have gone unanswered.
    pub avoids_ecn: bool,
    /// The ID of the node that initiated the connection.
    pub dialled_by: Option<u64>,
    /// The link's ID as 32 hexadecimal digits. Both ends report the same value.
    pub link_id: Option<String>,
    /// The number of open, authenticated connections to this peer. Connections that have been
    /// replaced and are only finishing their calls are not counted.
    pub links: u32,
    /// The number of connections that have been replaced by a newer connection but are still
    /// finishing their calls.
    pub draining: usize,
    /// The highest number of authenticated connections to this peer that were open at the same
    /// time.
    pub links_max: u32,
    /// The number of calls, requests and transfers in flight to this peer.
    pub in_flight: usize,
    /// The number of QUIC streams that the peer has open to this node. This includes idle streams
    /// that the peer keeps for later calls.
    pub peer_streams: usize,
    /// The number of streams that the peer has open to replicate log entries to this node.
    pub peer_sessions: usize,
    /// The number of links established with this peer since the node started.
    pub links_total: u64,
    /// How long it took to establish this link, in milliseconds. The time is measured from when the
    /// node started or lost the previous link.
    pub established_in_ms: Option<u64>,
    /// The time from the first handshake packet until the connection was accepted as a link, in
    /// milliseconds.
    pub handshake_ms: Option<u64>,
    /// The number of liveness probes received from the peer. The peer sends a probe when another
    /// process connects to it using this node's ID.
    pub probes: u64,
    /// The serial number of the certificate that the peer presented on this link.
    pub certificate: Option<String>,
    /// The CA that issued the peer's certificate.
    pub issuer: Option<String>,
    /// The expiry time of the peer's certificate, in Unix seconds.
    pub certificate_ends: Option<u64>,
    /// The reason why the last link closed or the last dial failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_problem: Option<String>,
    /// A description of the most recent log entry that this node or the peer failed to decode. The
    /// node that failed runs an older release of the application and needs an upgrade.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undecodable: Option<String>,
    /// The code with which the previous connection was closed, if either node sent a close code.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_code: Option<&'static str>,
}

impl LinkStatus {
    /// Creates a status for `peer` with all other fields at their defaults.
    pub fn new(peer: u64) -> Self {
        Self {
            peer,
            ..Self::default()
        }
    }
}

/// The releases that this node and the cluster run, which show the progress of an upgrade.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReleaseStatus {
    /// The release of this node.
    pub own: u64,
    /// The oldest release that any node runs, or `None` until this node has heard from every node.
    /// An upgrade is complete when this value equals the new release.
    pub lowest: Option<u64>,
}

impl ReleaseStatus {
    /// Returns the releases that `transport` knows.
    pub fn of(transport: &TransportHandle) -> Self {
        Self {
            own: transport.release(),
            lowest: transport.lowest_release(),
        }
    }
}

/// Returns the status of the link to each peer.
pub fn all(transport: &TransportHandle) -> Vec<LinkStatus> {
    // The transport remembers removed nodes, but they are no longer peers.
    let own = transport.node_id().get();
    transport
        .status()
        .into_iter()
        .filter(|link| transport.roster().get(link.peer).is_some())
        .map(|link| link_status(own, link))
        .collect()
}

/// Lets a peer that was restored from a copy of its data directory connect again. Returns `false` if
/// `peer` is not a known peer. The operator must first make sure that no newer incarnation of the
/// peer is running.
pub fn forget(transport: &TransportHandle, peer: u64) -> bool {
    let Ok(id) = NodeId::new(peer) else {
        return false;
    };
    if transport.roster().get(id).is_none() {
        return false;
    }
    transport.forget_peer(id);
    // The peer may be backing off after a fatal refusal, and would not reconnect by itself.
    transport.unpark(id);
    tracing::warn!(target: "quicraft::admin", peer, "forgot the peer's previous incarnations");
    true
}

/// Lets this node vote again after it was restored from a copy, without waiting for it to catch up.
/// Writes that no connected voter holds are lost.
/// [`RaftManager::finish_restore`](quicraft_manager::RaftManager::finish_restore) also reports the
/// outcome.
pub fn finish_restore(transport: &TransportHandle) {
    transport.finish_restore();
    tracing::warn!(target: "quicraft::admin", "an operator has finished the restore of this node");
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

fn link_status(own: u64, link: quicraft_transport::LinkStatus) -> LinkStatus {
    let peer = link.peer.get();
    let connected = link.boot.is_some();
    let dialler = if link.dialled { own } else { peer };
    LinkStatus {
        peer,
        connected,
        state: match link.state {
            LinkState::Up => "up",
            LinkState::Dialling => "dialling",
            LinkState::Parked(_) => "parked",
            _ => "down",
        },
        since_ms: millis(link.since),
        rtt_us: link.rtt.map(micros),
        boot: link.boot.map(|boot| format!("{boot:032x}")),
        epoch: link.epoch,
        release: link.release,
        bytes_sent: link.sent_bytes,
        bytes_received: link.received_bytes,
        avoids_batches: link.avoids_batches,
        avoids_ecn: link.avoids_ecn,
        dialled_by: if connected { Some(dialler) } else { None },
        link_id: link.link_id.map(|id| format!("{id:032x}")),
        links: link.links,
        draining: link.draining,
        links_max: link.links_max,
        in_flight: link.in_flight,
        peer_streams: link.peer_streams,
        peer_sessions: link.peer_sessions,
        links_total: link.links_total,
        established_in_ms: link.established_in.map(millis),
        handshake_ms: link.handshake.map(millis),
        probes: link.probes,
        issuer: link
            .certificate
            .as_ref()
            .map(|certificate| certificate.issuer().to_owned()),
        certificate: link
            .certificate
            .map(|certificate| certificate.serial().to_string()),
        certificate_ends: link.certificate_ends,
        last_problem: link.last_problem,
        undecodable: link.undecodable.map(|entry| {
            let reader = if entry.sent { peer } else { own };
            // The decoder's error may quote the entry, so only the log has it.
            format!(
                "node {reader} cannot read entry {} of group {}",
                entry.index, entry.group
            )
        }),
        last_code: link
            .last_close
            .and_then(|close| close.code)
            .map(CloseCode::label),
    }
}
