//! Accepts incoming connections and limits the resources that unauthenticated peers can use.

use std::sync::{Arc, Mutex};

use quicraft_identity::{PeerRole, RefusalNote};
use quinn::Incoming;
use tokio::time::timeout;

use super::Finally;
use super::failure::HandshakeFailure;
use super::handshake::accept_side;
use super::place::TakenPlace;
use super::unproven::{Begun, Unproven};
use crate::admission::{Hellos, Knock, Places, Reception};
use crate::close::CloseCode;
use crate::event::Event;
use crate::link::node::LocalNode;
use crate::link::quic::ending::describe;
use crate::lock::lock;

/// Accepts connections until the endpoint is closed.
pub(crate) async fn accept_loop(local: Arc<LocalNode>) {
    let places = Arc::new(Mutex::new(Places::new(local.config.places())));
    let hellos = Arc::new(Mutex::new(local.config.hellos()));
    let Some(endpoint) = local.endpoint() else {
        return;
    };
    local.accepting.cancelled().await;
    while let Some(incoming) = endpoint.accept().await {
        if local.is_closing() {
            incoming.refuse();
            continue;
        }
        let address = incoming.remote_address().ip().to_canonical();
        let knock = Knock {
            address,
            validated: incoming.remote_address_validated(),
            known: local.knows(address),
        };
        let (reception, place) = lock(&places).receive(&knock);
        let counted = match reception {
            Reception::Accept => "accepted",
            Reception::Retry => "retried",
            Reception::Ignore => "ignored",
            Reception::Refuse => "refused",
        };
        metrics::counter!("quicraft_handshakes_received_total", "reception" => counted)
            .increment(1);
        match (reception, place) {
            (Reception::Accept, Some(place)) => {
                let place = TakenPlace::new(&places, place);
                let hellos = Arc::clone(&hellos);
                let admitting = admit(Arc::clone(&local), incoming, place, hellos);
                local.spawn_isolated(Box::pin(admitting));
            }
            // `retry` fails only for a validated address, which never reaches this arm.
            (Reception::Retry, _) => drop(incoming.retry()),
            (Reception::Refuse, _) => incoming.refuse(),
            // Send nothing, because a response would cost this node more than the packet cost its
            // sender.
            (Reception::Ignore | Reception::Accept, _) => incoming.ignore(),
        }
    }
}

async fn admit(
    local: Arc<LocalNode>,
    incoming: Incoming,
    place: Arc<TakenPlace>,
    hellos: Arc<Mutex<Hellos>>,
) {
    let address = incoming.remote_address();
    let failure = match shake_hands(&local, incoming, &place, &hellos).await {
        // A refusal has already raised its own event.
        Ok(()) | Err(HandshakeFailure::Refused(_)) => return,
        Err(failure) => failure,
    };
    let reason = failure.to_string();
    let event = Event::HandshakeFailed { address, reason };
    match failure {
        // TLS or QUIC rejected the connection, for example because the peer is not a Quicraft node.
        HandshakeFailure::Lost { refused: true, .. } => local.events.raise_peer_error(event),
        _ => local.events.raise(event),
    }
}

/// Runs the TLS handshake and then this protocol's handshake for an incoming connection. If either
/// side refuses the connection, the error identifies the refusal. Any other error holds only a
/// description.
async fn shake_hands(
    local: &Arc<LocalNode>,
    incoming: Incoming,
    place: &Arc<TakenPlace>,
    hellos: &Mutex<Hellos>,
) -> Result<(), HandshakeFailure> {
    let begun = Begun::now(local);
    let address = incoming.remote_address();
    let limit = local.config.tls_limit();
    let note = RefusalNote::for_address(address);
    let server = local.quic.server(&note, place);
    let server = server.map_err(|error| HandshakeFailure::lost(error.0))?;
    let connecting = incoming.accept_with(server);
    let connecting = connecting.map_err(|error| HandshakeFailure::lost(describe(&error)))?;
    let connected = timeout(limit, connecting).await;
    let connected =
        connected.map_err(|_| HandshakeFailure::lost(format!("TLS took longer than {limit:?}")))?;
    let quic = connected.map_err(|error| {
        let failure = HandshakeFailure::in_tls(&error, &note);
        if let HandshakeFailure::Certificate(refusal) = &failure {
            let event = Event::certificate_refused(address, PeerRole::Dialer, refusal);
            local.events.raise(event);
        }
        failure
    })?;
    // The peer has presented a valid cluster certificate.
    place.give_back();
    let unproven = Unproven::new(quic, begun)?;
    let node = unproven.certificate.identity().node();
    if !lock(hellos).take(node) {
        unproven.quic.close(CloseCode::Overloaded.varint(), b"");
        let text = format!("too many hellos are pending, in total or from node {node}");
        return Err(HandshakeFailure::lost(text));
    }
    let _pending_hello = Finally(|| lock(hellos).give_back(node));
    accept_side(local, unproven).await
}
