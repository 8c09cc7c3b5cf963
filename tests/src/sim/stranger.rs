//! A QUIC client that has a certificate but implements no part of the protocol above TLS.

use std::net::SocketAddr;
use std::sync::Arc;

use quicraft_certs::CredentialStore;
use quicraft_transport::internal::frame::{Frame, FrameAssembler};
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{Connection, ConnectionError, RecvStream, SendStream};

use super::hello::{RawHello, confirm};
use crate::cluster::within;
use crate::switch::Switch;

/// The node whose certificate a scripted peer uses. It is in the roster but not running.
pub const STRANGER: u64 = 2;

/// A client that sends valid or invalid raw bytes to a node.
#[derive(Debug)]
pub struct Stranger {
    endpoint: quinn::Endpoint,
}

impl Stranger {
    /// Creates a client at `address` that authenticates with `credentials`.
    ///
    /// # Panics
    ///
    /// If the address is in use.
    pub fn new(switch: &Switch, address: SocketAddr, credentials: &Arc<CredentialStore>) -> Self {
        let socket = switch.socket(address);
        let config = quinn::EndpointConfig::default();
        let mut endpoint =
            quinn::Endpoint::new_with_abstract_socket(config, None, socket, switch.runtime())
                .unwrap_or_else(|error| panic!("no endpoint: {error}"));

        let tls = quicraft_certs::client_config(credentials)
            .unwrap_or_else(|error| panic!("cannot configure TLS: {error}"));
        let quic = QuicClientConfig::try_from(tls)
            .unwrap_or_else(|error| panic!("cannot configure QUIC: {error}"));
        endpoint.set_default_client_config(quinn::ClientConfig::new(Arc::new(quic)));
        Self { endpoint }
    }

    /// Connects to `to` and completes the TLS handshake.
    ///
    /// # Errors
    ///
    /// If TLS fails or the peer closes the connection.
    pub async fn connect(&self, to: SocketAddr) -> Result<Connection, ConnectionError> {
        // The server name is not checked against the certificate. The node's identity is checked
        // later.
        let connecting = self
            .endpoint
            .connect(to, "stranger.sim.example")
            .unwrap_or_else(|error| panic!("cannot dial: {error}"));
        within(connecting).await
    }

    /// Connects, sends `bytes` on the first stream, and returns the connection and that stream.
    ///
    /// # Panics
    ///
    /// If TLS fails.
    pub async fn say(&self, to: SocketAddr, bytes: &[u8]) -> (Connection, SendStream, RecvStream) {
        let connection = self
            .connect(to)
            .await
            .unwrap_or_else(|error| panic!("TLS failed: {error}"));
        let (mut send, recv) = within(connection.open_bi())
            .await
            .unwrap_or_else(|error| panic!("no stream: {error}"));
        if let Err(error) = send.write_all(bytes).await {
            panic!("cannot send the bytes: {error}");
        }
        (connection, send, recv)
    }

    /// Establishes a link by exchanging `Hello`, `Welcome` and `Confirm`. Returns the connection
    /// and its Control stream.
    ///
    /// # Panics
    ///
    /// If the node refuses the client.
    pub async fn enter(
        &self,
        to: SocketAddr,
        hello: &RawHello,
    ) -> (Connection, SendStream, RecvStream) {
        let (connection, mut send, mut recv) = self.say(to, &hello.encode()).await;
        let mut prefix = [0; 8];
        if let Err(error) = within(recv.read_exact(&mut prefix)).await {
            let reason = connection.close_reason();
            panic!("no welcome: {error}, {reason:?}");
        }
        assert_eq!(prefix[..6], *b"QCFT\x02\0", "a welcome");

        let length = u16::from_be_bytes([prefix[6], prefix[7]]);
        let mut fields = vec![0; usize::from(length)];
        if let Err(error) = within(recv.read_exact(&mut fields)).await {
            panic!("the `Welcome` is truncated: {error}");
        }
        if let Err(error) = send.write_all(&confirm(hello.generation)).await {
            panic!("cannot send the `Confirm`: {error}");
        }
        (connection, send, recv)
    }

    /// Waits for the peer to close the connection and returns the application close code. Ignores
    /// any data sent before the close.
    ///
    /// # Panics
    ///
    /// If the connection stays open, or ends without an application close code.
    pub async fn closed(connection: &Connection) -> u64 {
        match within(connection.closed()).await {
            ConnectionError::ApplicationClosed(close) => close.error_code.into_inner(),
            other => panic!("ended without a code: {other}"),
        }
    }

    /// Reads the next frame from a stream.
    ///
    /// # Panics
    ///
    /// If no frame arrives.
    pub async fn frame(recv: &mut RecvStream) -> Frame {
        let mut frames = FrameAssembler::new(8 << 20);
        loop {
            match frames.next_frame() {
                Ok(Some(frame)) => return frame,
                Ok(None) => {}
                Err(error) => panic!("not a frame: {error}"),
            }
            match within(recv.read_chunk(64 << 10, true)).await {
                Ok(Some(chunk)) => frames.push(chunk.bytes),
                other => panic!("no frame: {other:?}"),
            }
        }
    }
}
