//! Lets the manager exchange and verify the addresses of peers.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use quicraft_identity::internal::RefusalNote;
use tokio::time::timeout;

use super::dial::connect;
use crate::PeerAddress;
use crate::address::canonical;
use crate::close::CloseCode;
use crate::limits::HANDSHAKE_LIMIT;
use crate::link::lookups::look_up;
use crate::link::peer_state::Peer;
use crate::link::quic::config::peer_certificate;
use crate::link::quic::fallback::marks_dial;
use crate::lock::lock;

impl Peer {
    /// Makes the next dial try `address` first, because another node has a link to the peer there.
    /// The handshake verifies that the node at that address is the peer. This method is for
    /// Quicraft's other crates.
    #[doc(hidden)]
    pub fn suggest_address(&self, address: SocketAddr) {
        lock(&self.state.history).suggested = Some(address);
    }

    /// Returns whether one of `addresses` leads to this peer, or `None` if there is no link. This method is
    /// for Quicraft's other crates.
    ///
    /// Unless the link already uses one of the addresses, this method tries a TLS handshake with
    /// each address. The link is not affected.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    #[doc(hidden)]
    pub async fn is_at(&self, addresses: &[PeerAddress]) -> Option<bool> {
        let linked = canonical(self.state.usable()?.quic.remote_address());

        let mut targets = Vec::new();
        for address in addresses {
            let resolved = look_up(&self.local, address.clone()).await;
            targets.extend(resolved.unwrap_or_default());
        }
        if targets.contains(&linked) {
            return Some(true);
        }

        for target in targets.into_iter().take(crate::limits::DIAL_TARGETS_MAX) {
            if self.responds_at(target).await == Some(true) {
                return Some(true);
            }
        }

        // If the peer stopped during the check, the failed handshakes do not prove that the
        // addresses are wrong.
        if !self.is_linked() {
            return None;
        }
        Some(false)
    }

    /// Returns whether the node at `target` is this peer, or `None` if no node responds there.
    async fn responds_at(&self, target: SocketAddr) -> Option<bool> {
        let local = &self.local;
        let _permit = local.dials.acquire().await.ok()?;
        let checks = self
            .state
            .counters
            .address_checks
            .fetch_add(1, Ordering::Relaxed);
        local.fallbacks.set_marks(target, marks_dial(checks));

        let note = RefusalNote::for_address(target);
        let connecting = connect(self, &local.endpoint()?, target, &note).ok()?;
        let Ok(Ok(quic)) = timeout(HANDSHAKE_LIMIT, connecting).await else {
            return None;
        };

        let certificate = peer_certificate(&quic);
        // This code tells the peer that the existing link stays in use.
        quic.close(CloseCode::Superseded.varint(), b"");
        Some(certificate.ok()?.identity().node() == self.id())
    }
}
