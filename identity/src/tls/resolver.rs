//! Supplies the node's current certificate to each handshake.

use std::sync::Arc;

use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use crate::CredentialStore;

impl ResolvesClientCert for CredentialStore {
    /// Returns this node's current certificate. The server's list of acceptable CAs is ignored,
    /// because a node has only one certificate and the list is unreliable during a CA rotation.
    fn resolve(&self, _hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current().key))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl ResolvesServerCert for CredentialStore {
    /// Returns this node's current certificate, regardless of the requested server name. If the
    /// peer meant to reach a different node, the connection is closed after the TLS handshake, with
    /// a close code that says so.
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current().key))
    }
}
