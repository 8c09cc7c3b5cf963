//! Distinguishes a peer that refuses this node, or is refused by it, from one that is dead.
//!
//! An operator who mistakes running peers for dead ones might recover the cluster from a single
//! node.

use std::time::Duration;

use quicraft_transport::close::CloseCode;
use quicraft_transport::link::{LastClose, LastRefusal};
use quicraft_transport::{LinkState, NodeId};

use crate::cluster::Cluster;
use crate::data::error::THIS_NODE_IS_STALE;

/// The age up to which a refused handshake explains why a node is unreachable. A node that is
/// refused tries again sooner than this, unless it has parked the link.
const REFUSAL_AGE_MAX: Duration = Duration::from_secs(30);

/// The reason why a peer and this node cannot have a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cluster) enum LinkRefusal {
    /// One of the two nodes refuses the other with this close code.
    Code(CloseCode),
    /// The peer refuses this node, because this node runs on an old copy of its data.
    ThisNodeIsStale,
    /// One of the two nodes rejects the other's certificate. The label describes the problem, and
    /// is used only for display.
    Certificate(&'static str),
}

impl LinkRefusal {
    /// Returns the name under which a status or an error shows the refusal.
    pub(in crate::cluster) const fn label(self) -> &'static str {
        match self {
            Self::Code(code) => code.label(),
            Self::ThisNodeIsStale => THIS_NODE_IS_STALE,
            Self::Certificate(label) => label,
        }
    }

    const fn of_handshake(refusal: &LastRefusal) -> Self {
        match refusal.code {
            Some(code) => Self::Code(code),
            None => Self::Certificate(refusal.reason),
        }
    }

    /// Returns whether the close code means that a node runs on a copy of its data.
    const fn is_about_restore(self) -> bool {
        matches!(
            self,
            Self::Code(CloseCode::StaleIncarnation | CloseCode::MissedRestore)
        )
    }

    /// Returns whether this refusal of a handshake still explains a missing link at the given `age`.
    fn is_relevant(self, is_by_peer: bool, age: Duration) -> bool {
        if self.is_about_restore() {
            // This refusal does not expire, because a stale node stops dialling. Ignore it if this
            // node is the stale one, because the peer is not at fault then.
            return !is_by_peer;
        }
        // A handshake can coincide with a shutdown, which leaves nothing for an operator to fix.
        self != Self::Code(CloseCode::Shutdown) && age < REFUSAL_AGE_MAX
    }
}

impl Cluster {
    /// Returns the reason why `peer` or this node refuses a link, if that still explains its silence.
    pub(in crate::cluster) fn refusal_of(&self, peer: u64) -> Option<LinkRefusal> {
        self.recent_refusal(peer)
            .or_else(|| self.rejection_by(peer))
    }

    /// Returns the reason for a recent refusal by either end, unless there has been a link since.
    fn recent_refusal(&self, peer: u64) -> Option<LinkRefusal> {
        let status = self.transport().peer(NodeId::new(peer).ok()?).status();
        let refusal = status.last_refusal?;
        let reason = LinkRefusal::of_handshake(&refusal);

        let is_relevant = reason.is_relevant(refusal.by_peer, refusal.at.elapsed());
        let has_linked_since = status.state == LinkState::Up
            || status.last_close.is_some_and(|close| close.at > refusal.at);
        if !is_relevant || has_linked_since {
            return None;
        }
        Some(reason)
    }

    /// Returns the reason why `peer` rejects this node for good, or rejects its certificate.
    fn rejection_by(&self, peer: u64) -> Option<LinkRefusal> {
        let peer = self.transport().peer(NodeId::new(peer).ok()?);
        let status = peer.status();
        match status.state {
            LinkState::Down(_) => certificate_problem(peer.tls_alert()?),
            // The peer has either refused a handshake or closed an established link. If both ends
            // refuse each other, the latest refusal may be this node's.
            LinkState::Parked(_) => {
                let refusal = status
                    .last_refusal
                    .map(|refusal| (refusal.at, LinkRefusal::of_handshake(&refusal)));
                let close = match status.last_close {
                    Some(LastClose {
                        at,
                        code: Some(code),
                        ..
                    }) => Some((at, LinkRefusal::Code(code))),
                    _ => None,
                };
                // Select the later of the two. The label only breaks a tie.
                let (_, reason) = refusal
                    .into_iter()
                    .chain(close)
                    .max_by_key(|&(at, reason)| (at, reason.label()))?;
                if reason.is_about_restore() {
                    Some(LinkRefusal::ThisNodeIsStale)
                } else {
                    Some(reason)
                }
            }
            _ => None,
        }
    }
}

/// Returns the refusal for a TLS `alert` that is about a certificate. The transport does not record an
/// alert as a refusal, because alerts are not authenticated.
const fn certificate_problem(alert: u8) -> Option<LinkRefusal> {
    // The alerts of RFC 8446, section 6.
    const BAD_CERTIFICATE: u8 = 42;
    const UNSUPPORTED_CERTIFICATE: u8 = 43;
    const CERTIFICATE_REVOKED: u8 = 44;
    const CERTIFICATE_EXPIRED: u8 = 45;
    const CERTIFICATE_UNKNOWN: u8 = 46;
    const UNKNOWN_CA: u8 = 48;
    // A signature by another CA of the same name causes this alert.
    const DECRYPT_ERROR: u8 = 51;

    match alert {
        CERTIFICATE_REVOKED => Some(LinkRefusal::Code(CloseCode::Revoked)),
        CERTIFICATE_EXPIRED => Some(LinkRefusal::Certificate("certificate_expired")),
        UNKNOWN_CA => Some(LinkRefusal::Certificate("unknown_issuer")),
        BAD_CERTIFICATE | UNSUPPORTED_CERTIFICATE | CERTIFICATE_UNKNOWN | DECRYPT_ERROR => {
            Some(LinkRefusal::Certificate("bad_certificate"))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_is_relevant_only_while_it_may_need_a_fix() {
        for (code, is_by_peer, age, is_relevant) in [
            (CloseCode::NotMember, true, Duration::ZERO, true),
            (CloseCode::NotMember, true, REFUSAL_AGE_MAX, false),
            (CloseCode::StaleIncarnation, false, REFUSAL_AGE_MAX, true),
            (CloseCode::StaleIncarnation, true, Duration::ZERO, false),
            (CloseCode::Shutdown, true, Duration::ZERO, false),
            (CloseCode::Shutdown, false, Duration::ZERO, false),
        ] {
            assert_eq!(
                LinkRefusal::Code(code).is_relevant(is_by_peer, age),
                is_relevant,
                "{code:?} after {age:?}, by the peer: {is_by_peer}"
            );
        }
    }

    #[test]
    fn only_alerts_about_certificates_are_recognized() {
        for (alert, label) in [
            (44, Some("REVOKED")),
            (45, Some("certificate_expired")),
            (48, Some("unknown_issuer")),
            (51, Some("bad_certificate")),
            (120, None),
        ] {
            let problem = certificate_problem(alert);
            assert_eq!(problem.map(LinkRefusal::label), label, "alert {alert}");
        }
    }
}
