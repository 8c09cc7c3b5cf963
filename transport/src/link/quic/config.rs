//! quinn's configuration: flow control windows, timers and keys.
//!
//! A peer's stream limit is raised on demand, because quinn allocates an entry for each allowed
//! stream. 512 entries take 58 KiB, and allowing all 5,124 streams would take eight times as much
//! on every idle link.
//!
//! When a restarted node receives a packet for a connection from before the restart, it responds
//! with a stateless reset that the peer can verify. The peer then redials after one round trip
//! instead of waiting for its idle timeout. For this to work, the reset key and the connection ID
//! key stay the same across restarts.

use std::sync::Arc;

use bytes::Buf;
use quicraft_identity::internal::RefusalNote;
use quicraft_identity::{CertificateRefusal, CredentialStore, PeerCertificate, TlsError};
use quinn::VarInt;
use quinn::crypto::rustls::{NoInitialCipherSuite, QuicClientConfig, QuicServerConfig};
use quinn::rustls::pki_types::CertificateDer;

use crate::config::{Congestion, TransportConfig};
use crate::incarnation::Incarnation;
use crate::limits::{
    LINK_WINDOW_BYTES, LINK_WINDOW_BYTES_MAX, RESET_INTERVAL, STREAM_WINDOW_BYTES,
    STREAMS_GRANTED_FIRST, STREAMS_MAX, UNPROVEN_WINDOW_BYTES,
};
use crate::link::establish::slot::{HandshakeSlot, TlsWithSlot};
use crate::link::quic::congestion::AdaptiveFactory;

/// The maximum bytes of Initial packets that quinn buffers for one handshake. A ClientHello with a
/// post-quantum key share takes two datagrams, so 64 KiB leaves room for retransmissions.
const INCOMING_BYTES: u64 = 64 * 1024;

/// The maximum bytes of Initial packets that quinn buffers for all handshakes together.
const INCOMING_BYTES_TOTAL: u64 = 64 * INCOMING_BYTES;

/// The maximum number of connection attempts that quinn queues for the accept loop, which handles
/// them immediately. Further attempts are dropped unread, and their dialers retransmit.
const INCOMING_MAX: usize = 256;

fn varint(value: usize) -> VarInt {
    u32::try_from(value).map_or(VarInt::MAX, VarInt::from_u32)
}

/// Returns the peer's certificate, which TLS has verified.
pub(crate) fn peer_certificate(
    quic: &quinn::Connection,
) -> Result<PeerCertificate, CertificateRefusal> {
    let chain = quic
        .peer_identity()
        .and_then(|identity| identity.downcast::<Vec<CertificateDer<'static>>>().ok())
        .unwrap_or_default();
    PeerCertificate::from_chain(&chain)
}

/// Raises the stream and window limits once the peer is authenticated.
pub(crate) fn open_windows(quic: &quinn::Connection, dialled: bool) {
    // Protocol rule T5: the limits for an authenticated peer.
    grant_streams(quic, dialled, STREAMS_GRANTED_FIRST);
    quic.set_receive_window(varint(LINK_WINDOW_BYTES_MAX));
    quic.set_send_window(LINK_WINDOW_BYTES_MAX as u64);
}

/// Sets the number of streams that an authenticated peer may have open. The Control stream, which
/// the dialling node opens, is allowed in addition to this number.
fn grant_streams(quic: &quinn::Connection, dialled: bool, streams: usize) {
    let total = if dialled { streams } else { streams + 1 };
    quic.set_max_concurrent_bi_streams(varint(total));
}

/// The number of streams that an authenticated peer may currently have open. The limit starts low
/// and grows on demand.
#[derive(Debug)]
pub(crate) struct StreamGrant(usize);

impl StreamGrant {
    /// Returns the initial stream limit, which [`open_windows`] sets on a new link.
    pub(crate) const fn first() -> Self {
        Self(STREAMS_GRANTED_FIRST)
    }

    /// Raises the peer's stream limit if more than half of the allowed streams are in use. `open`
    /// is the number of streams that the peer has open.
    pub(crate) fn follow(&mut self, quic: &quinn::Connection, dialled: bool, open: usize) {
        // Protocol rule L10: the grant grows with use, up to the sum of the lanes' limits.
        if let Some(more) = self.more(open) {
            self.0 = more;
            grant_streams(quic, dialled, more);
        }
    }

    /// Returns the next stream limit, given the number of streams that the peer has open. Returns
    /// `None` if the limit should stay unchanged.
    fn more(&self, open: usize) -> Option<usize> {
        let Self(granted) = *self;
        if open <= granted / 2 || granted >= STREAMS_MAX {
            return None;
        }
        Some((granted * 4).min(STREAMS_MAX))
    }
}

/// Derives the link's ID from the connection's TLS keys (RFC 5705). Only the two endpoints of the
/// connection can compute this ID.
pub(crate) fn link_id(quic: &quinn::Connection) -> u128 {
    let mut id = [0; 16];
    // This fails only if the requested output is too long.
    drop(quic.export_keying_material(&mut id, b"EXPORTER-quicraft-link-id", b""));
    u128::from_be_bytes(id)
}

/// An error from building quinn's TLS configuration.
#[derive(Debug, thiserror::Error)]
pub(crate) enum QuicSetupError {
    #[error("cannot set up TLS for QUIC: {0}")]
    Tls(#[from] TlsError),
    #[error("cannot set up TLS for QUIC: {0}")]
    CipherSuite(#[from] NoInitialCipherSuite),
}

/// The number of packets that may be received before an acknowledgement is sent immediately instead
/// of being delayed. Sending acknowledgements costs CPU time, and with quinn's default of 2, small
/// calls need up to a third more CPU time.
pub(super) const UNACKNOWLEDGED_PACKETS_MAX: u32 = 10;

/// The number of later packets whose acknowledgement marks a packet as lost. The value is so high
/// that only the time threshold applies: a packet counts as lost if it is an eighth of a round trip
/// late. With quinn's default of 3, a packet that is 3 ms late counts as lost at any rate above 12
/// Mbit/s.
const REORDERED_PACKETS_MAX: u32 = u32::MAX;

fn transport(config: &TransportConfig, streams: u32) -> Arc<quinn::TransportConfig> {
    let mut transport = quinn::TransportConfig::default();
    let idle = VarInt::from_u32(u32::try_from(config.idle_timeout.as_millis()).unwrap_or(u32::MAX));
    transport
        .max_concurrent_bidi_streams(VarInt::from_u32(streams))
        // Protocol rules T4, T5: no unidirectional streams, and a small window until the peer is
        // authenticated.
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .receive_window(varint(UNPROVEN_WINDOW_BYTES))
        .stream_receive_window(varint(STREAM_WINDOW_BYTES))
        .send_window(LINK_WINDOW_BYTES as u64)
        // Streams of equal priority take turns, so that a busy group does not starve the others.
        .send_fairness(true)
        .datagram_receive_buffer_size(None)
        .max_idle_timeout(Some(idle.into()))
        .keep_alive_interval(Some(config.keep_alive))
        .initial_rtt(config.initial_rtt)
        .packet_threshold(REORDERED_PACKETS_MAX)
        .allow_spin(false);

    let mut discovery = quinn::MtuDiscoveryConfig::default();
    discovery.upper_bound(config.datagram_bytes_max);
    transport.mtu_discovery_config(Some(discovery));

    let mut acknowledging = quinn::AckFrequencyConfig::default();
    acknowledging.ack_eliciting_threshold(VarInt::from_u32(UNACKNOWLEDGED_PACKETS_MAX));
    transport.ack_frequency_config(Some(acknowledging));

    match config.congestion {
        Congestion::Adaptive => {
            let initial_window = config.initial_window_bytes;
            transport.congestion_controller_factory(Arc::new(AdaptiveFactory { initial_window }));
        }
        Congestion::Bbr => {
            let mut bbr = quinn::congestion::BbrConfig::default();
            bbr.initial_window(config.initial_window_bytes);
            transport.congestion_controller_factory(Arc::new(bbr));
        }
    }
    Arc::new(transport)
}

/// The QUIC configuration for outgoing and incoming connections. Credentials are read for each
/// handshake, so they can be replaced at any time.
#[derive(Clone)]
pub(crate) struct QuicSetup {
    credentials: Arc<CredentialStore>,
    dialling: Arc<quinn::TransportConfig>,
    accepting: quinn::ServerConfig,
}

impl QuicSetup {
    pub(crate) fn new(
        credentials: &Arc<CredentialStore>,
        config: &TransportConfig,
    ) -> Result<Self, QuicSetupError> {
        // Report configuration errors now rather than when the first peer connects.
        quicraft_identity::client_config(credentials)?;
        quicraft_identity::server_config(credentials)?;

        let note = RefusalNote::new();
        let mut accepting = quinn::ServerConfig::with_crypto(server_tls(credentials, &note)?);
        // Protocol rule T5: an unauthenticated peer gets one stream and 64 KiB.
        accepting
            .transport_config(transport(config, 1))
            // Protocol rule T4: a peer may not change its address unless the application enables
            // migration.
            .migration(config.migration)
            .max_incoming(INCOMING_MAX)
            .incoming_buffer_size(INCOMING_BYTES)
            .incoming_buffer_size_total(INCOMING_BYTES_TOTAL);
        Ok(Self {
            credentials: Arc::clone(credentials),
            dialling: transport(config, 0),
            accepting,
        })
    }

    /// Returns the configuration for one dial. If the acceptor's certificate is rejected, the
    /// reason is recorded in `note`.
    pub(crate) fn client(&self, note: &RefusalNote) -> Result<quinn::ClientConfig, QuicSetupError> {
        let tls = quicraft_identity::internal::client_config_noting(&self.credentials, note)?;
        let tls = QuicClientConfig::try_from(tls)?;
        let mut client = quinn::ClientConfig::new(Arc::new(tls));
        client.transport_config(Arc::clone(&self.dialling));
        Ok(client)
    }

    /// Returns the endpoint's default server configuration.
    pub(crate) fn endpoint_server(&self) -> quinn::ServerConfig {
        self.accepting.clone()
    }

    /// Returns the QUIC configuration for one incoming connection. If the peer's certificate is
    /// rejected, the reason is recorded in `note`. The configuration keeps the given handshake slot
    /// occupied until quinn frees the connection.
    pub(crate) fn server(
        &self,
        note: &RefusalNote,
        slot: &Arc<HandshakeSlot>,
    ) -> Result<Arc<quinn::ServerConfig>, QuicSetupError> {
        let mut server = self.accepting.clone();
        server.crypto = TlsWithSlot::new(server_tls(&self.credentials, note)?, slot);
        Ok(Arc::new(server))
    }
}

fn server_tls(
    credentials: &Arc<CredentialStore>,
    note: &RefusalNote,
) -> Result<Arc<QuicServerConfig>, QuicSetupError> {
    let tls = quicraft_identity::internal::server_config_noting(credentials, note)?;
    Ok(Arc::new(QuicServerConfig::try_from(tls)?))
}

/// Builds the endpoint configuration, including the stateless reset key and the connection ID key.
///
/// If the incarnation is persisted, both keys stay the same across restarts. A packet for a
/// connection from before the restart then gets a reset that the peer can verify, so the peer
/// detects a crash in one round trip. Keeping only the reset key would not be enough, because quinn
/// would drop the packet for having an unrecognized connection ID.
pub(crate) fn endpoint_config(
    incarnation: &Incarnation,
    config: &TransportConfig,
) -> quinn::EndpointConfig {
    // Protocol rule T7: both keys are derived from the persisted secret.
    let reset = ResetKey(incarnation.key("quicraft 2026-11 stateless reset"));
    let id_key = incarnation
        .key("quicraft 2026-11 connection ids")
        .as_slice()
        .get_u64();

    let mut endpoint = quinn::EndpointConfig::new(Arc::new(reset));
    endpoint
        .cid_generator(move || Box::new(quinn_proto::HashedConnectionIdGenerator::from_key(id_key)))
        // Protocol rule T1: only QUIC version 1 is supported.
        .supported_versions(vec![1])
        .min_reset_interval(RESET_INTERVAL);

    // The largest payload that this node accepts, which bounds the peer's path MTU discovery. With
    // quinn's default of 1,472, a larger `datagram_bytes_max` would have no effect. The call fails
    // only below 1,200.
    drop(endpoint.max_udp_payload_size(config.datagram_bytes_max.max(1_472)));
    endpoint
}

/// Signs stateless reset tokens with keyed BLAKE3.
struct ResetKey([u8; 32]);

impl quinn::crypto::HmacKey for ResetKey {
    fn sign(&self, data: &[u8], signature_out: &mut [u8]) {
        let mut hasher = blake3::Hasher::new_keyed(&self.0);
        hasher.update(data);
        hasher.finalize_xof().fill(signature_out);
    }

    fn signature_len(&self) -> usize {
        32
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), quinn::crypto::CryptoError> {
        let mut expected = [0; 32];
        self.sign(data, &mut expected);
        // `blake3::Hash` compares in constant time. Signatures of any other length are never valid.
        match <[u8; 32]>::try_from(signature) {
            Ok(found) if blake3::Hash::from(expected) == blake3::Hash::from(found) => Ok(()),
            _ => Err(quinn::crypto::CryptoError),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Protocol rule L10: a peer's stream limit grows with use, up to exactly the sum of the stream
    /// limits of all lanes.
    #[test]
    fn stream_grant_grows_with_use_up_to_the_limit() {
        let mut grant = StreamGrant::first();
        assert_eq!(grant.more(0), None);
        assert_eq!(grant.more(STREAMS_GRANTED_FIRST / 2), None);
        let more = grant.more(STREAMS_GRANTED_FIRST / 2 + 1);
        assert_eq!(more, Some(STREAMS_GRANTED_FIRST * 4));
        grant.0 = STREAMS_GRANTED_FIRST * 4;
        assert_eq!(grant.more(STREAMS_GRANTED_FIRST * 2 + 1), Some(STREAMS_MAX));
        grant.0 = STREAMS_MAX;
        assert_eq!(grant.more(STREAMS_MAX), None);
    }
}
