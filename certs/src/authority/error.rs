//! Errors returned by a certificate authority.

use thiserror::Error;

use crate::{CertificateRefusal, ClusterName, CredentialError, InvalidClusterName};

/// An error from creating, loading or using a certificate authority.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum AuthorityError {
    /// One of the authority's files cannot be read, or its key is accessible to other users.
    #[error(transparent)]
    File(#[from] CredentialError),
    /// The certificate signing request is invalid.
    #[error("the request cannot be used: {detail}")]
    BadRequest {
        /// A description of the problem.
        detail: String,
    },
    /// The key for which a certificate is requested is invalid or has an unsupported type.
    #[error("the key cannot be used ({detail}); use ECDSA P-256, P-384 or Ed25519 in PKCS#8")]
    BadRequestKey {
        /// A description of the problem.
        detail: String,
    },
    /// The certificate was issued by a different authority.
    #[error("the certificate is not signed by this authority")]
    NotIssuedHere,
    /// The certificate is not a valid node certificate.
    #[error("the certificate is not a node certificate: {0}")]
    NotANode(#[from] CertificateRefusal),
    /// The authority's certificate is invalid.
    #[error("the authority's certificate cannot be used: {detail}")]
    BadCertificate {
        /// A description of the problem.
        detail: String,
    },
    /// The authority's key is invalid.
    #[error("the authority's key cannot be used: {detail}")]
    BadKey {
        /// A description of the problem.
        detail: String,
    },
    /// The authority's key does not match its certificate.
    #[error("the authority's key does not match its certificate")]
    KeyMismatch,
    /// The name constraint in the authority's certificate is not a valid cluster name.
    #[error("the authority's name constraint is not a valid cluster name")]
    Cluster(#[from] InvalidClusterName),
    /// An intermediate authority cannot issue further authorities.
    #[error("an intermediate authority cannot issue further authorities")]
    TooDeep,
    /// The date is out of range for a certificate.
    #[error("the Unix timestamp {seconds} is out of range for a certificate")]
    Date {
        /// The date, as a Unix timestamp.
        seconds: u64,
    },
    /// The end date is not after the start date.
    #[error("the end date (Unix time {last}) must be after the start date (Unix time {first})")]
    Dates {
        /// The start date, as a Unix timestamp.
        first: u64,
        /// The end date, as a Unix timestamp.
        last: u64,
    },
    /// A DNS name is invalid or outside the cluster's domain.
    #[error(
        "{name:?} is not a valid DNS name within cluster {cluster}, to which the authority is \
         constrained"
    )]
    Name {
        /// The requested name.
        name: String,
        /// The cluster for which the authority issues certificates.
        cluster: ClusterName,
    },
    /// The cryptographic provider failed.
    #[error("the cryptographic provider failed: {detail}")]
    Crypto {
        /// The provider's error message.
        detail: String,
    },
}

impl From<rcgen::Error> for AuthorityError {
    fn from(error: rcgen::Error) -> Self {
        Self::Crypto {
            detail: error.to_string(),
        }
    }
}
