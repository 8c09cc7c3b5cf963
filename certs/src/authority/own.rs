//! Creating and parsing an authority's own certificate.

use std::fmt;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, GeneralSubtree, IsCa, KeyPair,
    KeyUsagePurpose, NameConstraints, PublicKeyData, SerialNumber,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use thiserror::Error;
use x509_parser::prelude::X509Certificate;
use zeroize::Zeroize;

use super::{AuthorityError, CLOCK_SKEW, before, dates, random_serial};
use crate::facts::CertificateFacts;
use crate::internal::{after, is_encrypted, parse_der, sha256};
use crate::{ClusterName, Serial};
use quicraft_identity::internal::{InvalidPem, read_pem};

/// The default validity period of an authority: 10 years.
///
/// The period is long because the expiry of a CA affects all nodes at the same time, and must not
/// surprise the operator. The operator can replace the CA earlier without restarting any node.
const AUTHORITY_LIFE: Duration = Duration::from_secs(3650 * 24 * 60 * 60);

pub(super) fn authority_params(
    cluster: &ClusterName,
    path_length: u8,
    now: UnixTime,
    last: Option<UnixTime>,
) -> Result<CertificateParams, AuthorityError> {
    /// The maximum length of an X.509 organization or common name, in characters.
    const NAME_LIMIT: usize = 64;

    let serial = random_serial();
    let mut name = DistinguishedName::new();
    let organization: String = cluster.as_str().chars().take(NAME_LIMIT).collect();
    name.push(DnType::OrganizationName, organization);
    // Include part of the serial number to make the name unique.
    let mark = Serial::from_der(&serial[..8]);
    name.push(DnType::CommonName, format!("Quicraft CA {mark}"));

    // Set every relevant field explicitly. rcgen's default validity is from 1975 to 4096.
    let mut params = CertificateParams::default();
    params.distinguished_name = name;
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    let last = last.unwrap_or_else(|| after(now, AUTHORITY_LIFE));
    (params.not_before, params.not_after) = dates(before(now, CLOCK_SKEW), last)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(path_length));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: vec![GeneralSubtree::DnsName(cluster.as_str().to_owned())],
        excluded_subtrees: Vec::new(),
    });
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

/// Creates the error for an invalid authority certificate.
pub(super) fn malformed(detail: impl fmt::Display) -> AuthorityError {
    AuthorityError::BadCertificate {
        detail: detail.to_string(),
    }
}

/// Parses an authority's certificate. Returns the cluster name, which is taken from the
/// certificate's name constraint, and the certificate's contents.
///
/// Fails if `key` does not match the certificate. rcgen would sign with any key, but no node would
/// accept the resulting certificates.
pub(super) fn read_own(
    der: &CertificateDer<'_>,
    key: &KeyPair,
) -> Result<(ClusterName, CertificateFacts), AuthorityError> {
    let facts = CertificateFacts::of(&parse_der(der).map_err(malformed)?, der);
    if facts.key_hash != sha256(&key.subject_public_key_info()) {
        return Err(AuthorityError::KeyMismatch);
    }
    let Some(authority) = &facts.authority else {
        return Err(malformed("it is not a CA certificate"));
    };
    match authority.permitted_dns.as_slice() {
        [cluster] => Ok((ClusterName::new(cluster)?, facts)),
        _ => Err(malformed(
            "it must have a name constraint for exactly one cluster",
        )),
    }
}

/// Checks that the certificate `own` was signed by `root`. Without this check, a bundle of two
/// unrelated CAs could be mistaken for an intermediate followed by its issuer.
pub(super) fn expect_signed_by(
    own: &CertificateDer<'_>,
    root: &CertificateDer<'_>,
) -> Result<(), AuthorityError> {
    let own: X509Certificate<'_> = parse_der(own).map_err(malformed)?;
    let root: X509Certificate<'_> = parse_der(root).map_err(malformed)?;
    own.verify_signature(Some(root.public_key())).map_err(|_| {
        malformed("it contains two authorities, and the second did not issue the first")
    })
}

/// The reason PEM data yields no key pair.
#[derive(Debug, Error)]
pub(super) enum InvalidKey {
    #[error(transparent)]
    Pem(#[from] InvalidPem),
    #[error("{0}")]
    Refused(rcgen::Error),
    #[error("it is encrypted; decrypt it first")]
    Encrypted,
    #[error("it contains no private key (BEGIN PRIVATE KEY)")]
    Missing,
}

/// Parses a PEM private key, for use by an authority or in a signing request.
pub(super) fn read_key_pair(pem: &[u8]) -> Result<KeyPair, InvalidKey> {
    let mut keys: Vec<PrivateKeyDer<'static>> = read_pem(pem)?;
    let pair = match keys.first() {
        Some(key) => KeyPair::try_from(key.secret_der()).map_err(InvalidKey::Refused),
        None if is_encrypted(pem) => Err(InvalidKey::Encrypted),
        None => Err(InvalidKey::Missing),
    };
    for key in &mut keys {
        key.zeroize();
    }
    pair
}
