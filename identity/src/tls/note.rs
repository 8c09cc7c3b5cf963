//! Records why a handshake refused the peer's certificate. TLS errors only carry what the peer may
//! learn, so the exact reason is passed separately.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use crate::CertificateRefusal;

/// Records the exact reason why a handshake refused the peer's certificate.
///
/// Pass the note to [`client_config_noting`](crate::client_config_noting) or
/// [`server_config_noting`](crate::server_config_noting), and read it after the handshake fails.
/// Clones share the recorded reason.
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

    /// Creates an empty note for a handshake with `address`, which is logged if the peer's
    /// certificate is refused.
    pub fn for_address(address: SocketAddr) -> Self {
        Self {
            address: Some(address),
            ..Self::default()
        }
    }

    pub(super) const fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// Returns the reason if the local node refused the certificate. Do not send it to the peer.
    pub fn refusal(&self) -> Option<&CertificateRefusal> {
        self.refusal.get()
    }

    /// Records a refusal. Only the first one is kept, because it ends the handshake.
    pub(super) fn write(&self, refusal: &CertificateRefusal) {
        self.refusal.get_or_init(|| refusal.clone());
    }
}
