//! Accepts incoming connections and limits the resources that unauthenticated peers can use.

use std::sync::{Arc, Mutex};

use quicraft_identity::PeerRole;
use quicraft_identity::internal::RefusalNote;
use quinn::Incoming;
use tokio::time::timeout;

use super::Finally;
use super::failure::HandshakeFailure;
use super::handshake::accept_side;
use super::slot::HandshakeSlot;
use super::unadmitted::{HandshakeStart, Unadmitted};
use crate::admission::{Hellos, Knock, Places, Reception};
use crate::close::CloseCode;
use crate::event::Event;
use crate::limits::{HANDSHAKE_LIMIT, HELLOS_PENDING_MAX, HELLOS_PER_NODE_MAX};
use crate::link::node::LocalNode;
use crate::link::quic::ending::describe;
use crate::lock::lock;

/// Accepts connections until the endpoint is closed.
pub(crate) async fn accept_loop(local: Arc<LocalNode>) {
    let slots = Arc::new(Mutex::new(Places::new(local.config.places())));
    let hellos = Arc::new(Mutex::new(Hellos::new(
        HELLOS_PENDING_MAX,
        HELLOS_PER_NODE_MAX,
    )));
    let Some(endpoint) = local.endpoint() else {
        return;
    };
    local.wait_until_accepting().await;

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
        let (reception, slot) = lock(&slots).receive(&knock);

        let label = match reception {
            Reception::Accept => "accepted",
            Reception::Retry => "retried",
            Reception::Ignore => "ignored",
            Reception::Refuse => "refused",
        };
        metrics::counter!("quicraft_handshakes_received_total", "reception" => label).increment(1);

        match (reception, slot) {
            (Reception::Accept, Some(slot)) => {
                let slot = HandshakeSlot::new(&slots, slot);
                local.spawn_isolated(Box::pin(admit(
                    Arc::clone(&local),
                    incoming,
                    slot,
                    Arc::clone(&hellos),
                )));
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
    slot: Arc<HandshakeSlot>,
    hellos: Arc<Mutex<Hellos>>,
) {
    let address = incoming.remote_address();
    let failure = match shake_hands(&local, incoming, &slot, &hellos).await {
        // A refusal has already raised its own event.
        Ok(()) | Err(HandshakeFailure::Refused(_)) => return,
        Err(failure) => failure,
    };

    let event = Event::HandshakeFailed {
        address,
        reason: failure.to_string(),
    };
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
    slot: &Arc<HandshakeSlot>,
    hellos: &Mutex<Hellos>,
) -> Result<(), HandshakeFailure> {
    let started = HandshakeStart::now(local);
    let address = incoming.remote_address();
    let limit = HANDSHAKE_LIMIT;
    let note = RefusalNote::for_address(address);

    let server = local
        .quic
        .server(&note, slot)
        .map_err(|error| HandshakeFailure::lost(error.to_string()))?;
    let connecting = incoming
        .accept_with(server)
        .map_err(|error| HandshakeFailure::lost(describe(&error)))?;
    let quic = match timeout(limit, connecting).await {
        Ok(Ok(quic)) => quic,
        Ok(Err(error)) => {
            let failure = HandshakeFailure::in_tls(&error, &note);
            if let HandshakeFailure::Certificate(refusal) = &failure {
                local
                    .events
                    .certificate_refused(address, PeerRole::Dialer, refusal);
            }
            return Err(failure);
        }
        Err(_) => {
            return Err(HandshakeFailure::lost(format!(
                "TLS took longer than {limit:?}"
            )));
        }
    };

    // The peer has presented a valid cluster certificate.
    slot.give_back();
    let unadmitted = Unadmitted::new(quic, started)?;
    let node = unadmitted.certificate.identity().node();
    let has_hello_slot = lock(hellos).take(node);
    if !has_hello_slot {
        unadmitted.quic.close(CloseCode::Overloaded.varint(), b"");
        let text = format!("too many hellos are pending, in total or from node {node}");
        return Err(HandshakeFailure::lost(text));
    }

    let _pending_hello = Finally(|| lock(hellos).give_back(node));
    accept_side(local, unadmitted).await
}
