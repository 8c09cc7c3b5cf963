//! TLS configurations for both ends of a link. They use a single crypto provider, TLS version and
//! ALPN protocol, require mutual authentication, and disable session resumption.

mod note;
mod resolver;
mod verifier;

use std::sync::Arc;

use rustls::KeyLog;
use rustls::client::Resumption;
use rustls::server::NoServerSessionStorage;
use rustls_pki_types::ServerName;
use thiserror::Error;

use crate::crypto::provider;
use crate::{ClusterName, CredentialStore, NodeId, NodeIdentity};
pub use note::RefusalNote;
use verifier::StoreVerifier;

/// The ALPN protocol name. An incompatible version of the wire protocol would use a different name.
pub const ALPN: &[u8] = b"quicraft/1";

/// Returns the TLS server name to use when connecting to `node`, which is `node-<id>.<cluster>`.
///
/// The name is sent unencrypted in SNI. It is not compared with the peer's certificate. Instead,
/// the peer is identified by the URI in its certificate after the TLS handshake.
#[must_use]
#[expect(
    clippy::expect_used,
    clippy::missing_panics_doc,
    reason = "a property test checks that every cluster name yields a valid DNS name"
)]
pub fn server_name(cluster: &ClusterName, node: NodeId) -> ServerName<'static> {
    let identity = NodeIdentity::new(cluster.clone(), node);
    ServerName::try_from(identity.dns_name()).expect("a valid cluster name yields a valid DNS name")
}

/// Builds the TLS configuration for outgoing connections.
///
/// The certificate, trusted CAs and clock are read from the store on each handshake, so one
/// configuration works for all peers and across credential rotations.
///
/// # Errors
///
/// Returns [`TlsError`] if the crypto provider does not support TLS 1.3 for QUIC.
pub fn client_config(store: &Arc<CredentialStore>) -> Result<rustls::ClientConfig, TlsError> {
    let config = client_config_noting(store, &RefusalNote::new())?;
    let name = server_name(store.identity().cluster(), store.identity().node());
    rustls::quic::ClientConnection::new(
        Arc::new(config.clone()),
        rustls::quic::Version::V1,
        name,
        Vec::new(),
    )?;
    Ok(config)
}

/// Builds the TLS configuration for a single outgoing connection. If the handshake refuses the
/// acceptor's certificate, the reason is recorded in `note`.
///
/// # Errors
///
/// See [`client_config`].
pub fn client_config_noting(
    store: &Arc<CredentialStore>,
    note: &RefusalNote,
) -> Result<rustls::ClientConfig, TlsError> {
    let verifier = StoreVerifier::new(Arc::clone(store), note.clone());
    let builder =
        rustls::ClientConfig::builder_with_details(Arc::clone(provider()), store.time_provider())
            .with_protocol_versions(&[&rustls::version::TLS13])?;
    let mut config = builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_client_cert_resolver(Arc::<CredentialStore>::clone(store));
    config.alpn_protocols = vec![ALPN.to_vec()];
    // A resumed session skips the check of the certificate, on either end.
    config.resumption = Resumption::disabled();
    config.enable_early_data = false;
    // Features of rustls that another library turns on must not change what a peer can send.
    config.cert_compressors = Vec::new();
    config.cert_decompressors = Vec::new();
    config.enable_sni = true;
    config.key_log = key_log();
    Ok(config)
}

/// Builds the TLS configuration for incoming connections. Dialers must present a certificate.
///
/// The certificate, trusted CAs and clock are read from the store on each handshake.
///
/// # Errors
///
/// Returns [`TlsError`] if the crypto provider does not support TLS 1.3 for QUIC. This is checked
/// here because QUIC libraries would otherwise panic when the first peer connects.
pub fn server_config(store: &Arc<CredentialStore>) -> Result<rustls::ServerConfig, TlsError> {
    let config = server_config_noting(store, &RefusalNote::new())?;
    rustls::quic::ServerConnection::new(
        Arc::new(config.clone()),
        rustls::quic::Version::V1,
        Vec::new(),
    )?;
    Ok(config)
}

/// Builds the TLS configuration for a single incoming connection. If the handshake refuses the
/// dialer's certificate, the reason is recorded in `note`.
///
/// # Errors
///
/// See [`server_config`]. If [`server_config`] has succeeded, this function cannot fail.
pub fn server_config_noting(
    store: &Arc<CredentialStore>,
    note: &RefusalNote,
) -> Result<rustls::ServerConfig, TlsError> {
    let verifier = StoreVerifier::new(Arc::clone(store), note.clone());
    let builder =
        rustls::ServerConfig::builder_with_details(Arc::clone(provider()), store.time_provider())
            .with_protocol_versions(&[&rustls::version::TLS13])?;
    let mut config = builder
        .with_client_cert_verifier(Arc::new(verifier))
        .with_cert_resolver(Arc::<CredentialStore>::clone(store));
    config.alpn_protocols = vec![ALPN.to_vec()];
    // Disable resumption, because a resumed session skips the certificate check.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.max_tls13_tickets = 0;
    config.max_early_data_size = 0;
    config.send_half_rtt_data = false;
    // Features of rustls that another library turns on must not change what a peer can send.
    config.cert_compressors = Vec::new();
    config.cert_decompressors = Vec::new();
    config.key_log = key_log();
    Ok(config)
}

/// Returns a key log that discards the TLS secrets. Anyone who obtained the secrets could decrypt
/// all traffic.
#[cfg(not(feature = "dangerous-key-log"))]
fn key_log() -> Arc<dyn KeyLog> {
    Arc::new(rustls::NoKeyLog)
}

/// Returns a key log that writes to the file named by `SSLKEYLOGFILE`, if that variable is set.
#[cfg(feature = "dangerous-key-log")]
fn key_log() -> Arc<dyn KeyLog> {
    tracing::warn!(
        target: "quicraft::link",
        "built with dangerous-key-log: anyone who can read the file named by SSLKEYLOGFILE can \
         decrypt all traffic"
    );
    Arc::new(rustls::KeyLogFile::new())
}

/// An error from building a TLS configuration.
#[derive(Debug, Error)]
#[error("failed to build the TLS configuration")]
#[non_exhaustive]
pub struct TlsError(#[from] rustls::Error);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_cluster_name_yields_a_valid_server_name() {
        let label = "a".repeat(59);
        let cluster = ClusterName::new(&format!("{label}.{label}.{label}")).unwrap();
        let name = server_name(&cluster, NodeId::new(u64::MAX).unwrap());
        assert_eq!(
            name.to_str(),
            format!("node-18446744073709551615.{cluster}").as_str()
        );
    }
}
