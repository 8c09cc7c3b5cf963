//! Clients that start a handshake and then go silent. They need no socket and no tasks.
//!
//! Tests use them to flood a node with fully valid first packets: each has its own TLS key and its
//! own connection IDs. The caller delivers the datagrams, over the switch or over real sockets.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use bytes::BytesMut;
use quicraft_certs::CredentialStore;
use quinn::crypto::rustls::QuicClientConfig;
use quinn_proto::{Connection, ConnectionHandle, DatagramEvent, Endpoint, EndpointEvent};

/// A generator of half-open clients that share one address.
pub struct HalfOpen {
    endpoint: Endpoint,
    config: quinn::ClientConfig,
    /// The clients that will respond to a Retry packet.
    waiting: HashMap<ConnectionHandle, Connection>,
    /// The connection IDs of the clients whose handshake the node has continued.
    accepted: HashSet<Vec<u8>>,
}

impl std::fmt::Debug for HalfOpen {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HalfOpen")
            .field("waiting", &self.waiting.len())
            .finish_non_exhaustive()
    }
}

impl HalfOpen {
    /// Creates a generator with these credentials. No handshake gets far enough for them to be
    /// checked.
    ///
    /// # Panics
    ///
    /// If no TLS configuration can be built from the credentials.
    pub fn new(credentials: &Arc<CredentialStore>) -> Self {
        let tls = quicraft_certs::client_config(credentials)
            .unwrap_or_else(|error| panic!("cannot configure TLS: {error}"));
        let quic = QuicClientConfig::try_from(tls)
            .unwrap_or_else(|error| panic!("cannot configure QUIC: {error}"));
        Self {
            endpoint: Endpoint::new(Arc::default(), None, false, None),
            config: quinn::ClientConfig::new(Arc::new(quic)),
            waiting: HashMap::new(),
            accepted: HashSet::new(),
        }
    }

    /// Returns the first packet of a client that sends nothing further.
    pub fn silent(&mut self, to: SocketAddr) -> Vec<u8> {
        let (handle, _, initial) = self.begin(to);
        self.forget(handle);
        initial
    }

    /// Returns the first packet of a client that responds to a Retry and then goes silent.
    pub fn validated(&mut self, to: SocketAddr) -> Vec<u8> {
        let (handle, connection, initial) = self.begin(to);
        self.waiting.insert(handle, connection);
        initial
    }

    /// Returns a client's response to a datagram from the node: an Initial packet with the token
    /// for a Retry, and `None` for anything else.
    pub fn answer(&mut self, from: SocketAddr, datagram: &[u8]) -> Option<Vec<u8>> {
        if !is_retry(datagram) {
            if let Some(client) = accepted_client(datagram) {
                self.accepted.insert(client);
            }
            return None;
        }

        let now = Instant::now();
        let data = BytesMut::from(datagram);
        let mut unused = Vec::new();
        let event = self
            .endpoint
            .handle(now, from, None, None, data, &mut unused)?;
        let DatagramEvent::ConnectionEvent(handle, event) = event else {
            return None;
        };
        let mut connection = self.waiting.remove(&handle)?;
        connection.handle_event(event);
        let initial = first_packet(&mut connection);
        self.forget(handle);
        initial
    }

    /// Returns the number of clients that are still waiting for a Retry.
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Returns the number of handshakes that the node has accepted, according to the datagrams that
    /// were passed to [`answer`](Self::answer).
    pub fn accepted(&self) -> usize {
        self.accepted.len()
    }

    fn begin(&mut self, to: SocketAddr) -> (ConnectionHandle, Connection, Vec<u8>) {
        let config = self.config.clone();
        let (handle, mut connection) = self
            .endpoint
            .connect(Instant::now(), config, to, "half-open.example")
            .unwrap_or_else(|error| panic!("cannot dial: {error}"));
        let Some(initial) = first_packet(&mut connection) else {
            panic!("the client produced no first packet");
        };
        (handle, connection, initial)
    }

    fn forget(&mut self, handle: ConnectionHandle) {
        self.endpoint.handle_event(handle, EndpointEvent::drained());
    }
}

fn first_packet(connection: &mut Connection) -> Option<Vec<u8>> {
    let mut packet = Vec::new();
    let transmit = connection.poll_transmit(Instant::now(), 1, &mut packet);
    transmit.is_some().then_some(packet)
}

/// Returns the destination connection ID if the datagram begins a server's handshake. Unlike a
/// refusal, such an Initial packet is padded to 1,200 bytes (RFC 9000, section 14.1).
fn accepted_client(datagram: &[u8]) -> Option<Vec<u8>> {
    let is_padded_initial = datagram.len() >= 1_200 && datagram[0] & 0xb0 == 0x80;
    if !is_padded_initial {
        return None;
    }
    // The ID follows the flags, the version and its own length.
    let length = usize::from(datagram[5]);
    Some(datagram[6..6 + length].to_vec())
}

/// Returns whether the datagram has a long header of type 3 (RFC 9000, section 17.2.5).
fn is_retry(datagram: &[u8]) -> bool {
    datagram.first().is_some_and(|first| first & 0xf0 == 0xf0)
}
