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

/// A connection that has completed TLS but not admission.
pub(crate) struct Unproven {
    pub(crate) quic: quinn::Connection,
    pub(crate) certificate: PeerCertificate,
    pub(crate) begun: Begun,
}

/// The local state at the start of a handshake.
#[derive(Clone, Copy)]
pub(crate) struct Begun {
    pub(crate) at: Instant,
    /// The hash of the local certificate. If the credentials are replaced during the handshake, the
    /// peer may already see the new one, which only causes one unnecessary renewal.
    pub(crate) own_certificate: [u8; 32],
    /// The trust state at the start. TLS validates the peer against this state or a later one.
    pub(crate) trust: TrustMark,
}

impl Begun {
    pub(crate) fn now(local: &LocalNode) -> Self {
        Self {
            at: Instant::now(),
            trust: trust_mark(local),
            own_certificate: local.own_certificate(),
        }
    }
}

impl Unproven {
    /// Reads the peer's certificate, which TLS has verified.
    pub(crate) fn new(quic: quinn::Connection, begun: Begun) -> Result<Self, HandshakeFailure> {
        let certificate = config::peer_certificate(&quic)
            .map_err(|error| refusal(CloseCode::Untrusted, error.to_string()))?;
        Ok(Self {
            quic,
            certificate,
            begun,
        })
    }

    /// Checks the peer's introduction against admission rules 1 to 3.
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
        screen(&local.facts(versions.0), &facts, standing)
    }
}
