//! Distinguishes a peer that refuses this node, or is refused by it, from one that is dead.
//!
//! An operator who takes running peers for dead might recover the cluster from a single node.

use std::time::Duration;

use quicraft_transport::close::CloseCode;
use quicraft_transport::{LinkState, NodeId};

use crate::cluster::Cluster;
use crate::data::error::THIS_NODE_IS_STALE;

/// The age up to which a refused handshake explains why a node is unreachable. A node that is
/// refused tries again sooner than this, unless it has parked the link.
const REFUSAL_AGE_MAX: Duration = Duration::from_secs(30);

impl Cluster {
    /// Returns the reason why `peer` or this node refuses a link, if that still explains its silence.
    pub(in crate::cluster) fn refusal_of(&self, peer: u64) -> Option<&'static str> {
        self.recent_refusal(peer)
            .or_else(|| self.rejection_by(peer))
    }

    /// Returns the reason for a recent refusal by either end, unless there has been a link since.
    fn recent_refusal(&self, peer: u64) -> Option<&'static str> {
        let status = self.transport().peer(NodeId::new(peer).ok()?).status();
        let refusal = status.last_refusal?;

        let is_recent = if is_about_restore(refusal.reason) {
            // A stale node stops dialling. If this node is the stale one, the peer is not to blame.
            !refusal.by_peer
        } else {
            refusal.at.elapsed() < REFUSAL_AGE_MAX
        };
        let has_linked_since = status.state == LinkState::Up
            || status.last_close.is_some_and(|close| close.at > refusal.at);
        if !is_recent || has_linked_since {
            return None;
        }
        Some(refusal.reason)
    }

    /// Returns the reason why `peer` rejects this node for good, or rejects its certificate.
    fn rejection_by(&self, peer: u64) -> Option<&'static str> {
        let peer = self.transport().peer(NodeId::new(peer).ok()?);
        let status = peer.status();
        match status.state {
            LinkState::Down(_) => certificate_problem(peer.tls_alert()?),
            // The peer has either refused a handshake or closed an established link. If both ends
            // refuse each other, the latest refusal may be this node's.
            LinkState::Parked(_) => {
                let refusal = status
                    .last_refusal
                    .map(|refusal| (refusal.at, refusal.reason));
                let close = status
                    .last_close
                    .and_then(|close| Some((close.at, close.code?.label())));
                // The pairs are ordered by their times, so this selects the later one.
                let (_, reason) = refusal.max(close)?;
                if is_about_restore(reason) {
                    Some(THIS_NODE_IS_STALE)
                } else {
                    Some(reason)
                }
            }
            _ => None,
        }
    }
}

/// Returns whether a node was refused with this `label` because it runs on a copy of its data.
fn is_about_restore(label: &str) -> bool {
    label == CloseCode::StaleIncarnation.label() || label == CloseCode::MissedRestore.label()
}

/// Returns the label for a TLS `alert` that is about a certificate. The transport does not record an
/// alert as a refusal, because alerts are not authenticated.
const fn certificate_problem(alert: u8) -> Option<&'static str> {
    // RFC 8446, section 6. A signature by another CA of the same name causes alert 51.
    match alert {
        44 => Some(CloseCode::Revoked.label()),
        45 => Some("certificate_expired"),
        48 => Some("unknown_issuer"),
        42 | 43 | 46 | 51 => Some("bad_certificate"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_alerts_about_certificates_are_recognized() {
        for (alert, label) in [
            (44, Some("REVOKED")),
            (45, Some("certificate_expired")),
            (48, Some("unknown_issuer")),
            (51, Some("bad_certificate")),
            (120, None),
        ] {
            assert_eq!(certificate_problem(alert), label, "alert {alert}");
        }
    }
}
