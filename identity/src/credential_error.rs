//! Errors from loading credentials, worded so that an operator can act on them.

use std::io;

use thiserror::Error;

use crate::{CertificateRefusal, ClusterName, InvalidTrust, NodeId, PeerRole, Serial};

/// An error from loading or validating credentials.
///
/// Each message names the file (or the in-memory input) and explains what to fix.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum CredentialError {
    /// A file cannot be opened or read.
    #[error("{file} cannot be read")]
    Read {
        /// The path of the file.
        file: String,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The path refers to a directory, pipe or device.
    #[error("{file} is not a regular file")]
    NotAFile {
        /// The offending path.
        file: String,
    },
    /// The file is larger than the limit for this kind of file.
    #[error("{file} has more than {limit} bytes; it is probably the wrong file")]
    FileTooLarge {
        /// The path of the file.
        file: String,
        /// The size limit in bytes.
        limit: usize,
    },
    /// Other users on this machine can read or modify the key file.
    #[error(
        "{file} has mode {mode:03o}, so others can read the key; run `chmod 600` on it, and \
         replace the key if they may have read it; if the mode is intentional, as in a Kubernetes \
         Secret with fsGroup, set allow-insecure-key-permissions"
    )]
    ExposedKey {
        /// The path of the key file.
        file: String,
        /// The file's permission bits.
        mode: u32,
    },
    /// The file is not valid PEM.
    #[error("{file} is not valid PEM: {detail}")]
    BadPem {
        /// The path of the file.
        file: String,
        /// A description of the problem.
        detail: String,
    },
    /// The node's certificate file contains no certificate.
    #[error("{file} contains no certificate (BEGIN CERTIFICATE)")]
    NoCertificate {
        /// The path of the certificate file.
        file: String,
    },
    /// The key file contains no private key.
    #[error("{file} contains no private key (BEGIN PRIVATE KEY)")]
    NoKey {
        /// The path of the key file.
        file: String,
    },
    /// The key is protected by a passphrase, which a node cannot prompt for.
    #[error(
        "{file} is encrypted; decrypt it with `openssl pkey -in OLD -out NEW` and protect the file instead"
    )]
    EncryptedKey {
        /// The path of the key file.
        file: String,
    },
    /// The key file contains more than one private key.
    #[error("{file} contains {found} private keys; keep only the one that matches the certificate")]
    ManyKeys {
        /// The path of the key file.
        file: String,
        /// The number of keys in the file.
        found: usize,
    },
    /// The key is corrupt or of an unsupported type.
    #[error("the key in {file} cannot be used ({detail}); use ECDSA P-256, P-384 or Ed25519")]
    BadKey {
        /// The path of the key file.
        file: String,
        /// A description of the problem.
        detail: String,
    },
    /// The private key does not match the certificate.
    #[error("the key in {key} does not belong to the first certificate in {certificate}")]
    KeyMismatch {
        /// The path of the key file.
        key: String,
        /// The path of the certificate file.
        certificate: String,
    },
    /// The CA bundle or the CRLs are invalid.
    #[error("{file}: {problem}")]
    Trust {
        /// The path of the CA bundle or the CRL file.
        file: String,
        /// The underlying error.
        #[source]
        problem: InvalidTrust,
    },
    /// A peer with the same CAs and CRLs would refuse this node's certificate.
    #[error(
        "peers would refuse the certificate in {file} in the {role} role: {refusal}; {}",
        refusal.advice()
    )]
    Refused {
        /// The path of the certificate file.
        file: String,
        /// The role (dialer or acceptor) for which the certificate was checked.
        role: PeerRole,
        /// The reason for the refusal.
        #[source]
        refusal: CertificateRefusal,
    },
    /// The certificate belongs to a different cluster than the settings expect.
    #[error("the certificate in {file} belongs to cluster {found}, but {expected} was expected")]
    OtherCluster {
        /// The path of the certificate file.
        file: String,
        /// The cluster named in the certificate.
        found: ClusterName,
        /// The cluster that the settings expect.
        expected: ClusterName,
    },
    /// The certificate belongs to a different node than the settings expect.
    #[error("the certificate in {file} belongs to node {found}, but node {expected} was expected")]
    OtherNode {
        /// The path of the certificate file.
        file: String,
        /// The node named in the certificate.
        found: NodeId,
        /// The node that the settings expect.
        expected: NodeId,
    },
    /// A directory contains no node certificate, or several.
    #[error(
        "{directory} must contain exactly one node certificate, named node-N.crt or tls.crt, but \
         it has {found:?}; create one with `quicraft-certs node issue`, or remove the others"
    )]
    NotOneCertificate {
        /// The path of the directory.
        directory: String,
        /// The names of the node certificates in the directory.
        found: Vec<String>,
    },
    /// The CRL file that the current credentials were loaded from no longer exists.
    #[error(
        "{file} has been removed, so revoked certificates would be accepted; put it back, or \
         restart the node to run without a CRL"
    )]
    CrlRemoved {
        /// The path of the CRL file.
        file: String,
    },
    /// The loaded CRL is not newer than the CRL in use, and omits a certificate that the CRL in use
    /// revokes.
    #[error(
        "{file} is outdated and lacks revocations that are in force; install the current CRL, or \
         revoke the certificates again ({count} in all, the first with the serial number {first})"
    )]
    CrlOutdated {
        /// The path of the CRL file.
        file: String,
        /// The number of revocations that the file lacks.
        count: usize,
        /// The lowest serial number that the file lacks.
        first: Serial,
    },
}
