//! Certificate signing requests (CSRs), which let a node obtain a certificate without revealing its
//! private key. The authority uses only the public key in a request.

use std::fmt;

use rcgen::{KeyPair, PublicKeyData, SubjectPublicKeyInfo};
use rustls_pki_types::CertificateSigningRequestDer;
use x509_parser::prelude::{
    FromDer, GeneralName, ParsedExtension, X509CertificationRequest, X509Version,
};
use zeroize::Zeroizing;

use super::AuthorityError;
use super::issue::node_params;
use super::own::read_key_pair;
use crate::NodeIdentity;
use crate::internal::sha256;
use quicraft_identity::internal::read_pem;

/// A node's private key, together with a certificate signing request (CSR) for that key.
///
/// Send only the request to the certificate authority, and keep the key on the node. The key is
/// zeroed on drop and omitted from the `Debug` output.
pub struct NodeRequest {
    identity: NodeIdentity,
    request_pem: String,
    key_pem: Zeroizing<String>,
    key_hash: [u8; 32],
}

impl NodeRequest {
    /// Generates a P-256 key and a signing request for it.
    ///
    /// # Errors
    ///
    /// Returns [`AuthorityError::Crypto`] if the crypto provider fails.
    pub fn new(identity: &NodeIdentity) -> Result<Self, AuthorityError> {
        Self::for_key(identity, &KeyPair::generate()?)
    }

    /// Creates a signing request for an existing key. The key must be ECDSA P-256, ECDSA P-384 or
    /// Ed25519, in PKCS#8 PEM format.
    ///
    /// # Errors
    ///
    /// Returns [`AuthorityError::BadRequestKey`] if `key_pem` is not such a key, and
    /// [`AuthorityError::Crypto`] if the crypto provider fails.
    pub fn with_key(identity: &NodeIdentity, key_pem: &str) -> Result<Self, AuthorityError> {
        let key =
            read_key_pair(key_pem.as_bytes()).map_err(|error| AuthorityError::BadRequestKey {
                detail: error.to_string(),
            })?;
        // Fail early if the authority would refuse this type of key.
        if read_key(&key.subject_public_key_info()).is_err() {
            return Err(AuthorityError::BadRequestKey {
                detail: "unsupported key type".to_owned(),
            });
        }
        Self::for_key(identity, &key)
    }

    fn for_key(identity: &NodeIdentity, key: &KeyPair) -> Result<Self, AuthorityError> {
        // The names in the request only inform the operator and help to detect mixed-up files. The
        // authority gets the identity from its operator.
        let request = node_params(identity)?.serialize_request(key)?;
        Ok(Self {
            identity: identity.clone(),
            request_pem: request.pem()?,
            key_pem: Zeroizing::new(key.serialize_pem()),
            key_hash: sha256(&key.subject_public_key_info()),
        })
    }

    /// Returns the identity for which the certificate is requested.
    pub const fn identity(&self) -> &NodeIdentity {
        &self.identity
    }

    /// Returns the request to send to the authority, as PKCS#10 PEM.
    pub fn request_pem(&self) -> &str {
        &self.request_pem
    }

    /// Returns the private key as PKCS#8 PEM. The key should never leave the node.
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }

    /// Returns the SHA-256 hash of the public key. A roster entry can pin this hash to accept only
    /// this key.
    pub const fn key_hash(&self) -> [u8; 32] {
        self.key_hash
    }
}

impl fmt::Debug for NodeRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeRequest")
            .field("identity", &self.identity.uri())
            .field("key", &"[elided]")
            .finish_non_exhaustive()
    }
}

/// A parsed signing request whose signature shows that the sender holds the private key.
///
/// Only the public key is trusted. The authority ignores the requested names, usages and CA flag
/// when it issues the certificate.
#[derive(Debug)]
pub struct CertificateRequest {
    pub(super) key: SubjectPublicKeyInfo,
    claimed: Option<NodeIdentity>,
    key_hash: [u8; 32],
}

impl CertificateRequest {
    /// Parses a PKCS#10 PEM request and verifies its signature.
    ///
    /// # Errors
    ///
    /// Returns [`AuthorityError::BadRequest`] if the input is not a request, is not signed by its
    /// own key, or has a key other than ECDSA P-256, ECDSA P-384 or Ed25519.
    pub fn from_pem(pem: &[u8]) -> Result<Self, AuthorityError> {
        let requests: Vec<CertificateSigningRequestDer<'_>> = read_pem(pem).map_err(bad_request)?;
        let Some(der) = requests.first() else {
            return Err(bad_request(
                "it contains no signing request (BEGIN CERTIFICATE REQUEST)",
            ));
        };

        let (rest, request) = X509CertificationRequest::from_der(der).map_err(bad_request)?;
        let info = &request.certification_request_info;
        if !rest.is_empty() || info.version != X509Version::V1 {
            return Err(bad_request("it is not a valid PKCS#10 request"));
        }

        let key = read_key(info.subject_pki.raw)?;
        request
            .verify_signature()
            .map_err(|_| bad_request("it is not signed by the key that it contains"))?;
        Ok(Self {
            key_hash: sha256(info.subject_pki.raw),
            claimed: claimed_identity(&request),
            key,
        })
    }

    /// Returns the node identity that the request asks for, or `None` unless the request contains
    /// exactly one node URI.
    ///
    /// The identity is not authenticated. It only helps to detect that the wrong file was
    /// submitted.
    pub const fn claimed(&self) -> Option<&NodeIdentity> {
        self.claimed.as_ref()
    }

    /// Returns the SHA-256 hash of the public key. A roster entry can pin this hash to accept only
    /// this key.
    pub const fn key_hash(&self) -> [u8; 32] {
        self.key_hash
    }
}

/// Parses a public key (DER `SubjectPublicKeyInfo`) for which a certificate will be issued.
///
/// The algorithm is taken from the key itself, not from the signature on the request. The key is
/// refused unless encoding it again reproduces the input. This ensures that the certificate
/// contains exactly the submitted key.
pub(super) fn read_key(spki: &[u8]) -> Result<SubjectPublicKeyInfo, AuthorityError> {
    let key = SubjectPublicKeyInfo::from_der(spki).map_err(bad_request)?;
    let known = [
        &rcgen::PKCS_ECDSA_P256_SHA256,
        &rcgen::PKCS_ECDSA_P384_SHA384,
        &rcgen::PKCS_ED25519,
    ];
    if !known.contains(&key.algorithm()) || key.subject_public_key_info() != spki {
        return Err(bad_request(
            "its key is not ECDSA P-256 or P-384, or Ed25519",
        ));
    }
    Ok(key)
}

fn claimed_identity(request: &X509CertificationRequest<'_>) -> Option<NodeIdentity> {
    let mut claims = Vec::new();
    for extension in request.requested_extensions()? {
        let ParsedExtension::SubjectAlternativeName(names) = extension else {
            continue;
        };
        for name in &names.general_names {
            if let GeneralName::URI(uri) = name
                && let Ok(identity) = NodeIdentity::parse_uri(uri)
            {
                claims.push(identity);
            }
        }
    }

    if claims.len() == 1 {
        claims.pop()
    } else {
        None
    }
}

fn bad_request(detail: impl fmt::Display) -> AuthorityError {
    AuthorityError::BadRequest {
        detail: detail.to_string(),
    }
}
