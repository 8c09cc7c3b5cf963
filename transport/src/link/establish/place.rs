//! Keeps the handshake slot of an unauthenticated connection occupied for as long as the connection
//! uses memory.

use std::sync::{Arc, Mutex};

use quinn::crypto::rustls::QuicServerConfig;
use quinn::crypto::{Keys, ServerConfig, Session, UnsupportedVersion};
use quinn_proto::ConnectionId;
use quinn_proto::transport_parameters::TransportParameters;

use crate::admission::{Place, Places};
use crate::lock::lock;

/// An occupied handshake slot. It is released by `give_back` or when the last reference is dropped.
#[derive(Debug)]
pub(crate) struct TakenPlace {
    places: Arc<Mutex<Places>>,
    place: Mutex<Option<Place>>,
}

impl TakenPlace {
    pub(crate) fn new(places: &Arc<Mutex<Places>>, place: Place) -> Arc<Self> {
        Arc::new(Self {
            places: Arc::clone(places),
            place: Mutex::new(Some(place)),
        })
    }

    /// Releases the slot. Called once the peer has presented a valid certificate, because the limit
    /// is only for unauthenticated peers.
    pub(crate) fn give_back(&self) {
        if let Some(place) = lock(&self.place).take() {
            lock(&self.places).give_back(place);
        }
    }
}

impl Drop for TakenPlace {
    fn drop(&mut self) {
        self.give_back();
    }
}

/// The TLS configuration of one incoming connection. It also owns the connection's handshake slot,
/// so that the slot stays occupied until quinn frees the connection.
///
/// quinn frees a connection and its configuration three probe timeouts after the connection closes
/// (RFC 9000, 10.2). A peer can stretch that delay to nine round trips. If the slot were released
/// earlier, the limit would not cover recently failed connections, and a sustained flood could use
/// more memory.
pub(crate) struct PlacedTls {
    tls: Arc<QuicServerConfig>,
    _place: Arc<TakenPlace>,
}

impl PlacedTls {
    pub(crate) fn new(tls: Arc<QuicServerConfig>, place: &Arc<TakenPlace>) -> Arc<Self> {
        Arc::new(Self {
            tls,
            _place: Arc::clone(place),
        })
    }
}

impl ServerConfig for PlacedTls {
    fn initial_keys(
        &self,
        version: u32,
        dst_cid: &ConnectionId,
    ) -> Result<Keys, UnsupportedVersion> {
        self.tls.initial_keys(version, dst_cid)
    }

    fn retry_tag(&self, version: u32, orig_dst_cid: &ConnectionId, packet: &[u8]) -> [u8; 16] {
        self.tls.retry_tag(version, orig_dst_cid, packet)
    }

    fn start_session(
        self: Arc<Self>,
        version: u32,
        params: &TransportParameters,
    ) -> Box<dyn Session> {
        Arc::clone(&self.tls).start_session(version, params)
    }
}
