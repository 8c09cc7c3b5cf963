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
pub(crate) struct HandshakeSlot {
    slots: Arc<Mutex<Places>>,
    slot: Mutex<Option<Place>>,
}

impl HandshakeSlot {
    pub(crate) fn new(slots: &Arc<Mutex<Places>>, slot: Place) -> Arc<Self> {
        Arc::new(Self {
            slots: Arc::clone(slots),
            slot: Mutex::new(Some(slot)),
        })
    }

    /// Releases the slot. Called once the peer has presented a valid certificate, because the limit
    /// is only for unauthenticated peers.
    pub(crate) fn give_back(&self) {
        if let Some(slot) = lock(&self.slot).take() {
            lock(&self.slots).give_back(slot);
        }
    }
}

impl Drop for HandshakeSlot {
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
pub(crate) struct TlsWithSlot {
    tls: Arc<QuicServerConfig>,
    _slot: Arc<HandshakeSlot>,
}

impl TlsWithSlot {
    pub(crate) fn new(tls: Arc<QuicServerConfig>, slot: &Arc<HandshakeSlot>) -> Arc<Self> {
        Arc::new(Self {
            tls,
            _slot: Arc::clone(slot),
        })
    }
}

impl ServerConfig for TlsWithSlot {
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
