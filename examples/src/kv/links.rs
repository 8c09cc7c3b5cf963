//! Adapts the transport to the HTTP API's `Network` trait.

use std::sync::Arc;
use std::time::Duration;

use quicraft_identity::NodeId;
use quicraft_transport::close::CloseCode;
use quicraft_transport::{LinkState, TransportHandle};

use super::calls::Counters;
use super::http::Network;
use super::status::{
    CredentialStatus, HandshakeStatus, LinkStatus, NetworkStatus, ReleaseStatus, millis,
};

/// Gives the HTTP API access to this node's links to its peers.
#[derive(Debug)]
pub(crate) struct Links {
    transport: TransportHandle,
    calls: Option<Arc<Counters>>,
}

impl Links {
    pub(crate) const fn new(transport: TransportHandle, calls: Option<Arc<Counters>>) -> Self {
        Self { transport, calls }
    }
}

impl Network for Links {
    fn status(&self) -> NetworkStatus {
        let own = self.transport.node_id().get();
        // The transport remembers removed nodes, but they are no longer peers.
        let links = self.transport.status().into_iter();
        let links = links.filter(|link| self.transport.roster().get(link.peer).is_some());
        let handshakes = self.transport.handshakes();
        let store = self.transport.credentials();
        let (generation, shown) = (store.generation(), store.current());
        let calls = self.calls.as_ref().map(|calls| calls.status());
        NetworkStatus {
            links: links.map(|link| link_status(own, link)).collect(),
            handshakes: HandshakeStatus {
                dialled: handshakes.dialled,
                accepted: handshakes.accepted,
            },
            credentials: CredentialStatus {
                generation,
                certificate: shown.certificate().serial().to_string(),
                ends: shown.not_after(),
            },
            release: ReleaseStatus {
                own: self.transport.release(),
                lowest: self.transport.lowest_release(),
            },
            calls: calls.unwrap_or_default(),
        }
    }

    fn forget(&self, peer: u64) -> bool {
        let known = NodeId::new(peer).ok();
        let known = known.filter(|&peer| self.transport.roster().get(peer).is_some());
        if let Some(peer) = known {
            self.transport.forget_peer(peer);
            // The peer may be backing off after a fatal refusal, and would not reconnect by itself.
            self.transport.unpark(peer);
        }
        known.is_some()
    }
}

fn link_status(own: u64, link: quicraft_transport::LinkStatus) -> LinkStatus {
    let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
    let peer = link.peer.get();
    LinkStatus {
        peer,
        connected: link.boot.is_some(),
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
        dialled_by: link.boot.map(|_| if link.dialled { own } else { peer }),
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
        issuer: link.certificate.as_ref().map(|of| of.issuer().to_owned()),
        certificate: link.certificate.map(|of| of.serial().to_string()),
        certificate_ends: link.certificate_ends,
        last_problem: link.last_problem,
        undecodable: link.undecodable.map(|entry| {
            let reader = if entry.sent { peer } else { own };
            let (index, group) = (entry.index, entry.group);
            format!(
                "node {reader} cannot read entry {index} of group {group}: {}",
                entry.reason
            )
        }),
        last_code: link
            .last_close
            .and_then(|close| close.code)
            .map(CloseCode::label),
    }
}
