//! Supplies the node's current certificate to each handshake.

use std::sync::Arc;

use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use crate::CredentialStore;

impl ResolvesClientCert for CredentialStore {
    /// Returns the current certificate, ignoring the acceptor's CA hints. A node has only one
    /// certificate, and the hints are wrong during a CA rotation.
    fn resolve(&self, _hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current().key))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl ResolvesServerCert for CredentialStore {
    /// Returns the current certificate, ignoring the requested server name. A dialer that reached
    /// the wrong node is refused after the TLS handshake, with a dedicated close code.
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current().key))
    }
}
