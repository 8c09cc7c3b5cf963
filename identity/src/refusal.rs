//! The reasons for refusing a certificate. The local node sees the full details, and the peer
//! receives only a general category.

use std::fmt;
use std::time::Duration;

use rustls::CertificateError;
use thiserror::Error;

use crate::clock::approximately;
use crate::{ClusterName, InvalidUri};

/// Describes the time between two Unix timestamps.
fn between(earlier: &u64, later: &u64) -> String {
    approximately(Duration::from_secs(later.saturating_sub(*earlier)))
}

/// The reason a certificate was refused.
///
/// The exact reason and its values are meant for local logs and metrics. The peer only receives the
/// result of [`CertificateRefusal::coarse`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum CertificateRefusal {
    /// The peer presented no certificate.
    #[error("no certificate was presented")]
    NoCertificate,
    /// The certificate does not chain to a trusted CA.
    #[error("the certificate is not issued by a trusted CA")]
    UnknownIssuer,
    /// A certificate in the path, or the trusted CA itself, has expired.
    #[error(
        "a certificate in the chain has expired, {} ago by this node's clock",
        between(not_after, now)
    )]
    Expired {
        /// The last second in which the certificate was valid, as a Unix timestamp.
        not_after: u64,
        /// The local time, as a Unix timestamp.
        now: u64,
    },
    /// A certificate in the path, or the trusted CA itself, is not valid yet.
    #[error(
        "a certificate in the chain is not valid yet, for {} more by this node's clock",
        between(now, not_before)
    )]
    NotYetValid {
        /// The time when the certificate becomes valid, as a Unix timestamp.
        not_before: u64,
        /// The local time, as a Unix timestamp.
        now: u64,
    },
    /// A CRL revokes the certificate or an intermediate in its path.
    #[error("the certificate or one of its issuers is revoked")]
    Revoked,
    /// An issuer's CRL is past its `nextUpdate` time by more than the grace period.
    #[error(
        "the CRL is stale and its grace period is over; its update was due {} ago",
        between(next_update, now)
    )]
    StaleCrl {
        /// The time when the next CRL was due, as a Unix timestamp.
        next_update: u64,
        /// The local time, as a Unix timestamp.
        now: u64,
    },
    /// CRLs are configured, but there is no CRL for one of the CAs in the certificate's chain.
    #[error("CRLs are configured, but none covers an issuer of this chain")]
    UnknownRevocationStatus,
    /// A CRL names a CA in the chain as its issuer, but either the CRL is not signed by that CA's
    /// key, or the CA is not allowed to sign CRLs.
    #[error("the CRL of an issuer is not signed by that issuer")]
    ForeignCrl,
    /// The identity is well formed but belongs to another cluster.
    #[error("the certificate belongs to cluster {found}")]
    WrongCluster {
        /// The cluster named in the certificate.
        found: ClusterName,
    },
    /// The certificate has no URI name. A DNS name alone does not identify a node.
    #[error("the certificate has no URI name")]
    NoUri,
    /// The certificate has several URI names, and so claims several identities.
    #[error("the certificate has {found} URI names, exactly one is allowed")]
    ManyUris {
        /// The number of URI names.
        found: usize,
    },
    /// The certificate's URI is not a valid node identity.
    #[error("the URI name {found} is not a valid node identity: {reason}")]
    MalformedUri {
        /// The URI, quoted, escaped and truncated to 128 characters.
        found: String,
        /// The rule that the URI violates.
        reason: InvalidUri,
    },
    /// The certificate has a wildcard DNS name. This variant is no longer returned: only the URI
    /// identifies a node, so any DNS name is allowed.
    #[error("the certificate has the wildcard name {found}")]
    WildcardName {
        /// The name, quoted, escaped and truncated to 128 characters.
        found: String,
    },
    /// The certificate's extended key usages lack `serverAuth` or `clientAuth`, or a CA in its
    /// chain does not permit both usages. A node needs both usages, because it both initiates and
    /// accepts connections.
    #[error("a certificate in the chain lacks the extended key usage {usage}")]
    MissingUsage {
        /// The missing usage.
        usage: Usage,
    },
    /// The certificate chain has too many intermediates. The limit applies both to the chain that
    /// the peer presented and to the verified path to a trusted CA.
    #[error("the chain is too long, at most {limit} intermediates are allowed")]
    TooManyIntermediates {
        /// The configured maximum number of intermediates.
        limit: usize,
    },
    /// A CA certificate was presented as the node's certificate.
    #[error("the certificate may sign certificates or CRLs, which is not allowed for a node")]
    LeafIsAuthority,
    /// The certificate violates a name constraint or path length constraint of one of its CAs.
    #[error("the chain violates a CA constraint: {detail}")]
    ConstraintViolated {
        /// The violated constraint.
        detail: &'static str,
    },
    /// A signature in the chain or in the handshake is invalid.
    #[error("a signature does not match its key")]
    BadSignature,
    /// The certificate cannot be parsed, or this crate's two parsers (webpki and x509-parser)
    /// disagree about its contents.
    #[error("the certificate is malformed: {detail}")]
    BadEncoding {
        /// A description of the problem.
        detail: String,
    },
    /// A key or signature algorithm is too weak or is not supported.
    #[error("the chain uses a weak or unknown key or signature algorithm")]
    WeakOrUnknownKey,
    /// A CA has signed a certificate or a CRL with a well-known algorithm that is not supported.
    #[error("a certificate or CRL of the chain is signed with {algorithm}, which is not supported")]
    UnsupportedSignature {
        /// The name of the signature algorithm.
        algorithm: &'static str,
    },
    /// webpki refused the certificate chain for another reason, for example because the chain is
    /// too expensive to verify.
    #[error("the certificate is refused: {detail}")]
    Other {
        /// The verifier's error message.
        detail: String,
    },
}

/// An extended key usage that a node's certificate must permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Usage {
    /// The `serverAuth` usage (1.3.6.1.5.5.7.3.1), which a node needs to accept connections.
    ServerAuth,
    /// The `clientAuth` usage (1.3.6.1.5.5.7.3.2), which a node needs to initiate connections.
    ClientAuth,
}

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ServerAuth => "serverAuth",
            Self::ClientAuth => "clientAuth",
        })
    }
}

impl CertificateRefusal {
    /// Returns a less detailed error that is safe to send to the peer.
    ///
    /// QUIC copies the text of a TLS error into the frame that closes the connection, and the peer
    /// is not yet authenticated at that point. The returned error therefore contains no values,
    /// such as the local time, a CRL date or a name.
    ///
    /// An overdue CRL is reported as an unknown revocation status. Revealing that the CRL is
    /// overdue would help an attacker who hopes that the node will eventually ignore the CRL.
    pub const fn coarse(&self) -> CertificateError {
        match self {
            Self::UnknownIssuer => CertificateError::UnknownIssuer,
            Self::Expired { .. } => CertificateError::Expired,
            Self::NotYetValid { .. } => CertificateError::NotValidYet,
            Self::Revoked => CertificateError::Revoked,
            Self::StaleCrl { .. } | Self::UnknownRevocationStatus | Self::ForeignCrl => {
                CertificateError::UnknownRevocationStatus
            }
            Self::MissingUsage { .. } => CertificateError::InvalidPurpose,
            Self::BadEncoding { .. } | Self::NoCertificate => CertificateError::BadEncoding,
            Self::BadSignature | Self::WeakOrUnknownKey | Self::UnsupportedSignature { .. } => {
                CertificateError::BadSignature
            }
            Self::WrongCluster { .. }
            | Self::NoUri
            | Self::ManyUris { .. }
            | Self::MalformedUri { .. }
            | Self::WildcardName { .. }
            | Self::TooManyIntermediates { .. }
            | Self::LeafIsAuthority
            | Self::ConstraintViolated { .. }
            | Self::Other { .. } => CertificateError::ApplicationVerificationFailure,
        }
    }

    /// Returns a stable name for the reason, suitable as a metric label.
    pub const fn label(&self) -> &'static str {
        match self {
            Self::NoCertificate => "no_certificate",
            Self::UnknownIssuer => "unknown_issuer",
            Self::Expired { .. } => "expired",
            Self::NotYetValid { .. } => "not_yet_valid",
            Self::Revoked => "revoked",
            Self::StaleCrl { .. } => "stale_crl",
            Self::UnknownRevocationStatus => "unknown_revocation_status",
            Self::ForeignCrl => "foreign_crl",
            Self::WrongCluster { .. } => "wrong_cluster",
            Self::NoUri => "no_uri",
            Self::ManyUris { .. } => "many_uris",
            Self::MalformedUri { .. } => "malformed_uri",
            Self::WildcardName { .. } => "wildcard_name",
            Self::MissingUsage { .. } => "missing_usage",
            Self::TooManyIntermediates { .. } => "too_many_intermediates",
            Self::LeafIsAuthority => "leaf_is_authority",
            Self::ConstraintViolated { .. } => "constraint_violated",
            Self::BadSignature => "bad_signature",
            Self::BadEncoding { .. } => "bad_encoding",
            Self::WeakOrUnknownKey | Self::UnsupportedSignature { .. } => "weak_or_unknown_key",
            Self::Other { .. } => "other",
        }
    }

    /// Returns advice on how to fix the problem, addressed to the operator of the node that owns
    /// the certificate.
    pub const fn advice(&self) -> &'static str {
        match self {
            Self::NoCertificate => "put the node's certificate first in this file",
            Self::UnknownIssuer | Self::BadSignature => {
                "add the CA that issued it to the CA bundle, and its intermediates to this file"
            }
            Self::Expired { .. } => "issue a new certificate, or check the clock of this machine",
            Self::NotYetValid { .. } => "check the clock of this machine",
            Self::Revoked => "issue a new certificate with a new key",
            Self::StaleCrl { .. } => "fetch the current CRL",
            Self::UnknownRevocationStatus | Self::ForeignCrl => {
                "provide one CRL for every CA in the chain, signed by that CA"
            }
            Self::WrongCluster { .. } => "use a certificate issued for this cluster",
            Self::NoUri | Self::ManyUris { .. } | Self::MalformedUri { .. } => {
                "issue it with exactly one URI name, spiffe://<cluster>/node/<id>"
            }
            Self::WildcardName { .. } => "issue it without wildcard names",
            Self::MissingUsage { .. } => {
                "issue it with both extended key usages, serverAuth and clientAuth"
            }
            Self::TooManyIntermediates { .. } => "shorten the chain or raise max_intermediates",
            Self::LeafIsAuthority => {
                "put the node's certificate first in this file, and its CAs after it"
            }
            Self::ConstraintViolated { .. } => "issue it within the constraints of its CA",
            Self::BadEncoding { .. } => "issue it again",
            Self::WeakOrUnknownKey => {
                "give the node and each CA a key of ECDSA P-256 or P-384, Ed25519, or RSA of at \
                 least 2048 bits"
            }
            Self::UnsupportedSignature { .. } => {
                "have the CA sign with SHA-256 or SHA-384, using P-256, P-384, RSA, or RSA-PSS with \
                 a salt as long as the hash"
            }
            Self::Other { .. } => "issue it again from a CA with a simpler chain",
        }
    }
}

/// Returns [`CertificateRefusal::BadEncoding`] with `detail` as its description. Use this to
/// convert the error of any certificate parser.
pub fn malformed(detail: impl fmt::Display) -> CertificateRefusal {
    CertificateRefusal::BadEncoding {
        detail: detail.to_string(),
    }
}

impl From<CertificateRefusal> for rustls::Error {
    /// Converts the refusal to a TLS error, keeping only what is safe to send to the peer.
    fn from(refusal: CertificateRefusal) -> Self {
        Self::InvalidCertificate(refusal.coarse())
    }
}

impl From<webpki::Error> for CertificateRefusal {
    fn from(error: webpki::Error) -> Self {
        use webpki::Error as E;
        match error {
            E::UnknownIssuer => Self::UnknownIssuer,
            E::CertExpired { time, not_after } => Self::Expired {
                not_after: not_after.as_secs(),
                now: time.as_secs(),
            },
            E::CertNotValidYet { time, not_before } => Self::NotYetValid {
                not_before: not_before.as_secs(),
                now: time.as_secs(),
            },
            E::CertRevoked => Self::Revoked,
            E::CrlExpired { time, next_update } => Self::StaleCrl {
                next_update: next_update.as_secs(),
                now: time.as_secs(),
            },
            E::UnknownRevocationStatus => Self::UnknownRevocationStatus,
            E::InvalidCrlSignatureForPublicKey | E::IssuerNotCrlSigner => Self::ForeignCrl,
            E::CaUsedAsEndEntity => Self::LeafIsAuthority,
            E::InvalidSignatureForPublicKey => Self::BadSignature,
            E::PathLenConstraintViolated => Self::ConstraintViolated {
                detail: "path length",
            },
            E::NameConstraintViolation => Self::ConstraintViolated {
                detail: "name constraints",
            },
            E::EndEntityUsedAsCa => Self::ConstraintViolated {
                detail: "an issuer is not a CA",
            },
            E::UnsupportedSignatureAlgorithmContext(context)
            | E::UnsupportedCrlSignatureAlgorithmContext(context) => {
                unsupported_signature(&context.signature_algorithm_id)
            }
            E::UnsupportedSignatureAlgorithmForPublicKeyContext(_)
            | E::UnsupportedCrlSignatureAlgorithmForPublicKeyContext(_)
            | E::CertDistrusted => Self::WeakOrUnknownKey,
            E::UnsupportedCertVersion => malformed(
                "it has no extensions (version 1), so it lacks the URI name and the usages",
            ),
            error @ (E::BadDer
            | E::BadDerTime
            | E::ExtensionValueInvalid
            | E::InvalidCertValidity
            | E::InvalidSerialNumber
            | E::EmptyEkuExtension
            | E::MalformedDnsIdentifier
            | E::MalformedExtensions
            | E::MalformedNameConstraint
            | E::SignatureAlgorithmMismatch
            | E::TrailingData(_)
            | E::UnsupportedCriticalExtension) => Self::BadEncoding {
                detail: error.to_string(),
            },
            other => Self::Other {
                detail: other.to_string(),
            },
        }
    }
}

/// Returns the refusal for a signature algorithm. `identifier` begins with the DER-encoded OID.
fn unsupported_signature(identifier: &[u8]) -> CertificateRefusal {
    let algorithm = match identifier {
        // The OIDs below 1.2.840.10045.4 (RFC 3279 and RFC 5758).
        [6, _, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, rest @ ..] => match rest {
            [1, ..] => "ECDSA and SHA-1",
            [3, 1, ..] => "ECDSA and SHA-224",
            [3, 4, ..] => "ECDSA and SHA-512",
            _ => return CertificateRefusal::WeakOrUnknownKey,
        },
        // The OIDs below 1.2.840.113549.1.1 (RFC 8017).
        [6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, last, ..] => match last {
            4 => "RSA and MD5",
            5 => "RSA and SHA-1",
            10 => "RSA-PSS and either a weak hash or a salt of another length than the hash",
            14 => "RSA and SHA-224",
            _ => return CertificateRefusal::WeakOrUnknownKey,
        },
        _ => return CertificateRefusal::WeakOrUnknownKey,
    };
    CertificateRefusal::UnsupportedSignature { algorithm }
}

/// Quotes, escapes and truncates text to 128 characters, so that untrusted text from a certificate
/// is safe to log.
pub(crate) fn excerpt(text: &str) -> String {
    const LIMIT: usize = 128;
    let cut: String = text.chars().take(LIMIT).collect();
    let ellipsis = if cut.len() < text.len() { "..." } else { "" };
    format!("{cut:?}{ellipsis}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excerpt_is_escaped_and_truncated() {
        assert_eq!(excerpt("a\n\u{1b}[31m\0"), r#""a\n\u{1b}[31m\0""#);
        assert_eq!(excerpt(&"x".repeat(128)).len(), 130);
        assert_eq!(
            excerpt(&"x".repeat(129)),
            format!("{:?}...", "x".repeat(128))
        );
    }

    #[test]
    fn tls_errors_omit_refusal_details() {
        let secret = 987_654_321;
        for refusal in [
            CertificateRefusal::Expired {
                not_after: secret,
                now: secret,
            },
            CertificateRefusal::NotYetValid {
                not_before: secret,
                now: secret,
            },
            CertificateRefusal::StaleCrl {
                next_update: secret,
                now: secret,
            },
            CertificateRefusal::ManyUris { found: 987_654_321 },
            CertificateRefusal::TooManyIntermediates { limit: 987_654_321 },
            CertificateRefusal::WrongCluster {
                found: ClusterName::new("n987654321").unwrap(),
            },
            CertificateRefusal::BadEncoding {
                detail: secret.to_string(),
            },
            CertificateRefusal::Other {
                detail: secret.to_string(),
            },
            CertificateRefusal::WildcardName {
                found: secret.to_string(),
            },
            CertificateRefusal::MalformedUri {
                found: secret.to_string(),
                reason: InvalidUri::Path,
            },
        ] {
            assert!(format!("{refusal:?}").contains("987654321"), "{refusal:?}");
            let error = rustls::Error::from(refusal);
            assert!(!error.to_string().contains("987654321"), "{error}");
            assert!(!format!("{error:?}").contains("987654321"), "{error:?}");
        }
    }
}
