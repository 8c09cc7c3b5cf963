//! Adapts the transport to the HTTP API's `Network` trait.

use std::sync::Arc;

use quicraft_admin::links;
use quicraft_transport::TransportHandle;

use super::calls::Counters;
use super::http::Network;
use super::status::{CredentialStatus, HandshakeStatus, NetworkStatus, ReleaseStatus};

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
        let handshakes = self.transport.handshakes();
        let store = self.transport.credentials();
        let generation = store.generation();
        let credentials = store.current();
        let calls = self.calls.as_ref().map(|calls| calls.status());
        NetworkStatus {
            links: links::all(&self.transport),
            handshakes: HandshakeStatus {
                dialled: handshakes.dialled,
                accepted: handshakes.accepted,
            },
            credentials: CredentialStatus {
                generation,
                certificate: credentials.certificate().serial().to_string(),
                ends: credentials.not_after(),
            },
            release: ReleaseStatus::of(&self.transport),
            calls: calls.unwrap_or_default(),
        }
    }

    fn forget(&self, peer: u64) -> bool {
        links::forget(&self.transport, peer)
    }
}
