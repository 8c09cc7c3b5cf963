//! Records why a handshake refused the peer's certificate. A TLS error is also sent to the peer and
//! therefore omits the details, so the local node needs this separate way to get them.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use crate::CertificateRefusal;

/// Records the exact reason why a handshake refused the peer's certificate.
///
/// Pass the note to [`client_config_noting`](crate::tls::client_config_noting) or
/// [`server_config_noting`](crate::tls::server_config_noting), and read it after the handshake
/// fails. Clones share the recorded reason.
#[derive(Clone, Debug, Default)]
pub struct RefusalNote {
    refusal: Arc<OnceLock<CertificateRefusal>>,
    address: Option<SocketAddr>,
}

impl RefusalNote {
    /// Creates an empty note for a single handshake.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty note for a handshake with the peer at `address`. If the peer's certificate
    /// is refused, the log line includes this address.
    pub fn for_address(address: SocketAddr) -> Self {
        Self {
            address: Some(address),
            ..Self::default()
        }
    }

    pub(super) const fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// Returns the reason why this node refused the peer's certificate, or `None` if it did not
    /// refuse the certificate. Do not send the reason to the peer.
    pub fn refusal(&self) -> Option<&CertificateRefusal> {
        self.refusal.get()
    }

    /// Records why the peer's certificate was refused. Later calls are ignored, because the first
    /// refusal ends the handshake.
    pub(super) fn write(&self, refusal: &CertificateRefusal) {
        self.refusal.get_or_init(|| refusal.clone());
    }
}
