//! A connection whose peer has presented a certificate but has not been admitted yet.

use quicraft_identity::{NodeId, PeerCertificate};
use tokio::time::Instant;

use crate::admission::{AdmissionRefusal, PeerFacts, Screened, screen};
use crate::close::CloseCode;
use crate::frame::Introduction;
use crate::link::establish::failure::{HandshakeFailure, refusal};
use crate::link::evict::certificates::{TrustMark, trust_mark};
use crate::link::node::LocalNode;
use crate::link::quic::config;

/// A connection that has completed TLS but has not yet passed the admission checks.
pub(crate) struct Unadmitted {
    pub(crate) quic: quinn::Connection,
    pub(crate) certificate: PeerCertificate,
    pub(crate) started: HandshakeStart,
}

/// The time and the state of this node's credentials at the moment when a handshake started.
#[derive(Clone, Copy)]
pub(crate) struct HandshakeStart {
    pub(crate) at: Instant,
    /// The hash of this node's certificate when the handshake started. If the credentials are
    /// replaced during the handshake, the peer may receive the new certificate instead. The only
    /// consequence is that the link is renewed once unnecessarily.
    pub(crate) own_certificate: [u8; 32],
    /// The version of this node's trust roots and CRLs when the handshake started. TLS validates
    /// the peer's certificate against this version or a later version.
    pub(crate) trust: TrustMark,
}

impl HandshakeStart {
    pub(crate) fn now(local: &LocalNode) -> Self {
        Self {
            at: Instant::now(),
            trust: trust_mark(local),
            own_certificate: local.own_certificate(),
        }
    }
}

impl Unadmitted {
    /// Reads the peer's certificate, which TLS has verified.
    pub(crate) fn new(
        quic: quinn::Connection,
        started: HandshakeStart,
    ) -> Result<Self, HandshakeFailure> {
        let certificate = config::peer_certificate(&quic)
            .map_err(|error| refusal(CloseCode::Untrusted, error.to_string()))?;
        Ok(Self {
            quic,
            certificate,
            started,
        })
    }

    /// Checks the peer's handshake message for protocol compatibility, correct node IDs and roster
    /// membership (admission rules 1 to 3), and then for the required protocol version (rule 13).
    pub(crate) fn screen(
        &self,
        local: &LocalNode,
        introduction: &Introduction,
        addressed: NodeId,
        wanted: Option<NodeId>,
        versions: (u16, u16),
    ) -> Result<Screened, AdmissionRefusal> {
        let certified = self.certificate.identity().node();
        let facts = PeerFacts {
            certified,
            key_hash: self.certificate.key_hash(),
            addressed,
            wanted,
            versions,
            introduction,
        };

        let standing = local.roster.standing(certified);
        let (lowest_version, _) = versions;
        let screened = screen(&local.facts(lowest_version), &facts, standing)?;
        local.check_version(screened.version)?;
        Ok(screened)
    }
}
