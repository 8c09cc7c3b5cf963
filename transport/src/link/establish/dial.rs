//! Dials a peer. A dial tries an address that another node has suggested, each of the peer's addresses in
//! turn, and finally the address at which the peer last authenticated.
//!
//! A dial runs in its own task and outlives the call that triggered it. The task reports the
//! outcome to the peer's
//! [`ConnectionStateMachine`](crate::connection_state::ConnectionStateMachine), which decides
//! whether and when to dial again.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use quicraft_identity::PeerRole;
use quicraft_identity::internal::RefusalNote;
use tokio::time::{Instant, timeout};

use crate::PeerAddress;
use crate::address::dial_order;
use crate::admission::{ConnectionId, Learned};
use crate::close::CloseCode;
use crate::connection_state::{ConnectionEvent, ConnectionState, DialEnd};
use crate::event::Event;
use crate::limits::{DIAL_TARGETS_MAX, HELLO_LIMIT, PROBE_LIMIT_MAX};
use crate::link::establish::failure::{AddressError, HandshakeFailure};
use crate::link::establish::handshake::dial_side;
use crate::link::establish::unadmitted::{HandshakeStart, Unadmitted};
use crate::link::peer_state::{Peer, Problem};
use crate::link::quic::fallback::marks_dial;
use crate::link::quic::spare_ports;
use crate::link::stats::LastRefusal;
use crate::lock::lock;

/// Dials `peer` and reports the outcome to its state machine.
pub(crate) async fn dial(peer: Peer) {
    let Err(failure) = dial_targets(&peer).await else {
        peer.feed(ConnectionEvent::DialEnded(DialEnd::Linked));
        return;
    };

    let reason = failure.to_string();
    lock(&peer.state.history).problem = Some(Problem {
        text: reason.clone(),
        tls_alert: failure.tls_alert(),
    });
    report_refusal(&peer, &failure);
    let end = DialEnd::Failed(failure.dial_error());
    peer.feed(ConnectionEvent::DialEnded(end));
    report_failure(&peer, reason);
}

/// Raises an event if the dial failed because either side refused the other.
fn report_refusal(peer: &Peer, failure: &HandshakeFailure) {
    let address = lock(&peer.state.history).address;
    match (failure, address) {
        (HandshakeFailure::ByPeer { code, .. }, _) => peer.refused_us(*code),
        // Simultaneous dials are normal, and the acceptor already reports which one lost.
        (HandshakeFailure::Refused(refusal), _) if refusal.code == CloseCode::Superseded => {}
        (HandshakeFailure::Refused(refusal), Some(address)) => peer.was_refused(address, refusal),
        (HandshakeFailure::Certificate(refusal), Some(address)) => {
            peer.state
                .record_refusal(LastRefusal::of_certificate(refusal));
            peer.local
                .events
                .certificate_refused(address, PeerRole::Acceptor, refusal);
        }
        _ => {}
    }
}

/// Returns whether to log a warning, given the number of consecutive failed dials. With the default
/// timings, warnings are logged after about ten seconds, a minute and a half, eleven minutes, and
/// so on. A quick restart of a peer therefore causes no warning, but a firewall that blocks the
/// peer does.
const fn is_logged(failed: u32) -> bool {
    // This holds for the powers of eight: 8, 64, 512 and so on.
    failed > 1 && failed.is_power_of_two() && failed.ilog2().is_multiple_of(3)
}

/// Raises the event that matches the peer's state after a failed dial.
fn report_failure(peer: &Peer, reason: String) {
    let state = *lock(&peer.state.machine).state();
    let address = lock(&peer.state.history).address;
    let event = match state {
        ConnectionState::Parked { code, .. } => Event::Parked {
            peer: peer.id(),
            code,
        },
        ConnectionState::Down { due } | ConnectionState::Grace { due } => {
            let counters = &peer.state.counters;
            let failed = counters.dials_failed.fetch_add(1, Ordering::Relaxed) + 1;
            if is_logged(failed) {
                let node = peer.local.node.get();
                let peer = peer.id().get();
                let tried = address.map_or_else(String::new, |address| format!(" at {address}"));
                tracing::warn!(
                    target: "quicraft::link", node, peer, failed,
                    "node {peer} cannot be reached{tried}: {reason}"
                );
            }
            Event::DialFailed {
                peer: peer.id(),
                address,
                reason,
                retry_in: due.saturating_duration_since(Instant::now()),
            }
        }
        // The peer has connected by itself, is being redialled immediately, or is no longer needed.
        _ => return,
    };
    peer.local.events.raise(event);
}

/// Tries to connect to each of the peer's addresses in turn, until a dial succeeds. Stops early if
/// an incoming connection from the peer establishes the link first.
async fn dial_targets(peer: &Peer) -> Result<(), HandshakeFailure> {
    let previous_link = link_id(peer);
    let listed = peer
        .local
        .roster
        .get(peer.id())
        .map(|entry| entry.addresses)
        .unwrap_or_default();
    let (targets, problem) = match resolve(peer, &listed).await {
        Ok(targets) => (targets, AddressError::NoneUsable),
        Err(error) => (Vec::new(), error),
    };
    let mut failure = HandshakeFailure::NoAddress(problem);

    let suggested = lock(&peer.state.history).suggested.take();
    if let Some(target) = suggested
        && !targets.contains(&target)
    {
        let is_linked = dial_one(peer, target, listed.first()).await.is_ok();
        if is_linked {
            return Ok(());
        }
    }

    let last_resort = lock(&peer.state.history)
        .authenticated_address
        .filter(|address| !targets.contains(address));
    for target in targets.into_iter().chain(last_resort) {
        let link = link_id(peer);
        let has_new_link = link.is_some() && link != previous_link;
        if has_new_link {
            return Ok(());
        }

        let is_last_resort = Some(target) == last_resort;
        if is_last_resort && !failure.is_silence() {
            break;
        }

        lock(&peer.state.history).address = Some(target);
        match dial_one(peer, target, listed.first()).await {
            Ok(()) => return Ok(()),
            // Keep the error from the listed addresses, which is more informative.
            Err(_) if is_last_resort => {}
            Err(HandshakeFailure::Outdated) => return Err(HandshakeFailure::Outdated),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// Returns the ID of the connection that is the link to `peer`, if that connection accepts calls.
fn link_id(peer: &Peer) -> Option<ConnectionId> {
    peer.state.usable().map(|link| link.id())
}

/// Dials one of the peer's addresses. `first` is the address that the roster listed first when
/// dialling began. If the roster's first address changes, the TLS handshake is aborted because the
/// peer has moved.
async fn dial_one(
    peer: &Peer,
    target: SocketAddr,
    first: Option<&PeerAddress>,
) -> Result<(), HandshakeFailure> {
    let local = &peer.local;
    // After a power cut, every node dials every other. Limit the concurrent dials, so that the
    // handshakes stay within the number that a node accepts.
    let _permit = local
        .dials
        .acquire()
        .await
        .map_err(|_| AddressError::ShuttingDown)?;
    let started = HandshakeStart::now(local);
    peer.state
        .counters
        .handshakes
        .fetch_add(1, Ordering::Relaxed);
    let generation = lock(&peer.state.machine).next_generation();

    let endpoint = endpoint_for(peer, target).ok_or(AddressError::ShuttingDown)?;
    let failed = peer.state.counters.dials_failed.load(Ordering::Relaxed);
    local.fallbacks.set_marks(target, marks_dial(failed));
    let note = RefusalNote::for_address(target);
    let connecting = connect(peer, &endpoint, target, &note)?;
    let quic = tokio::select! {
        biased;
        connected = timeout(local.config.dial_limit, connecting) => connected
            .map_err(|_| HandshakeFailure::NoAnswer)?
            .map_err(|error| HandshakeFailure::in_tls(&error, &note))?,
        () = local.roster.moved(peer.id(), first) => return Err(HandshakeFailure::Outdated),
    };

    let handshake = async {
        let unadmitted = Unadmitted::new(quic.clone(), started)?;
        dial_side(peer, unadmitted, generation).await
    };
    // Each message has its own timeout. This overall timeout allows for all three messages, plus
    // one liveness probe by each side.
    let limit = HELLO_LIMIT * 3 + PROBE_LIMIT_MAX * 2;
    match timeout(limit, handshake).await {
        Ok(result) => result,
        Err(_) => {
            quic.close(CloseCode::HelloTimeout.varint(), b"");
            Err(HandshakeFailure::NoAnswer)
        }
    }
}

/// Starts a TLS handshake with `target`. If this node rejects the certificate, `note` receives the reason.
pub(super) fn connect(
    peer: &Peer,
    endpoint: &quinn::Endpoint,
    target: SocketAddr,
    note: &RefusalNote,
) -> Result<quinn::Connecting, AddressError> {
    let cluster = peer.local.credentials.identity().cluster().clone();
    let name = quicraft_identity::server_name(&cluster, peer.id());
    let client = peer.local.quic.client(note)?;
    Ok(endpoint.connect_with(client, target, &name.to_str())?)
}

/// Returns the endpoint from which to dial `target`, or `None` if this node has stopped.
fn endpoint_for(peer: &Peer, target: SocketAddr) -> Option<quinn::Endpoint> {
    let local = &peer.local;
    let failed = peer.state.counters.dials_failed.load(Ordering::Relaxed);
    if spare_ports::is_due(failed, local.local_addr()?, target)
        && let Some(ports) = &local.spare_ports
        && let Some(spare) = ports.open(local)
    {
        return Some(spare);
    }
    local.endpoint()
}

/// Resolves a peer's addresses to socket addresses, in the order in which to dial them. Returns an
/// error if no usable address is found.
async fn resolve(peer: &Peer, addresses: &[PeerAddress]) -> Result<Vec<SocketAddr>, AddressError> {
    let local = &peer.local;
    let lookups = &peer.state.lookups;
    lookups.retain(addresses);

    let mut found = Vec::new();
    let mut problem = AddressError::NotListed;
    for address in addresses {
        match lookups.resolve(local, address).await {
            Ok(resolved) => found.extend(resolved),
            Err(error) => problem = AddressError::Lookup(error),
        }
    }
    if found.is_empty() {
        return Err(problem);
    }

    let socket_is_v6 = local.local_addr().is_some_and(|address| address.is_ipv6());
    let order = dial_order(&found, socket_is_v6, DIAL_TARGETS_MAX);
    if order.is_empty() {
        local
            .events
            .raise(Event::FamilyMismatch { peer: peer.id() });
        return Err(AddressError::FamilyMismatch);
    }

    local.found(peer.id(), Learned::Resolved, order.iter().copied());
    Ok(order)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_dials_are_logged_at_growing_intervals() {
        let logged = (0..5_000).filter(|failed| is_logged(*failed));
        assert_eq!(logged.collect::<Vec<u32>>(), [8, 64, 512, 4_096]);
    }
}
