//! Parses certificates and CRLs so that their contents can be shown to operators.
//!
//! Do not use this module to validate certificates. Such a check could disagree with the validation
//! that nodes perform.

use std::collections::BTreeSet;
use std::time::Duration;

use rustls_pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::prelude::{
    CertificateRevocationList, GeneralName, ParsedExtension, X509Certificate,
};
use x509_parser::public_key::PublicKey;

use crate::internal::{from_timestamp, malformed, parse_der, sha256, validity};
use crate::{CertificateRefusal, Serial};

/// How far in the past the validity period of a new certificate starts. This margin allows for
/// clock differences between nodes.
pub(crate) const CLOCK_SKEW: Duration = Duration::from_secs(5 * 60);

/// The contents of a node or CA certificate. Parsing does not verify the certificate.
///
/// Strings from the certificate are escaped and truncated to 128 characters.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CertificateFacts {
    /// The subject name.
    pub subject: String,
    /// The name of the issuing CA.
    pub issuer: String,
    /// Whether the subject and issuer names are equal.
    pub self_issued: bool,
    /// The serial number.
    pub serial: Serial,
    /// The time when the certificate becomes valid, as a Unix timestamp.
    pub not_before: u64,
    /// The last second in which the certificate is valid, as a Unix timestamp.
    pub not_after: u64,
    /// The key type, such as `ECDSA, 256 bits`.
    pub key_kind: String,
    /// The SHA-256 hash of the public key (DER `SubjectPublicKeyInfo`). A roster entry can pin this
    /// hash to accept only this key.
    pub key_hash: [u8; 32],
    /// The SHA-256 hash of the entire certificate.
    pub fingerprint: [u8; 32],
    /// The URIs among the subject alternative names.
    pub uris: Vec<String>,
    /// The DNS names among the subject alternative names.
    pub dns_names: Vec<String>,
    /// The names of the certificate's key usages and extended key usages, such as `serverAuth`.
    pub usages: Vec<String>,
    /// The CA constraints, or `None` if this is not a CA certificate.
    pub authority: Option<AuthorityFacts>,
}

/// The constraints in a CA certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AuthorityFacts {
    /// The maximum number of intermediate CAs below this one, or `None` if unlimited.
    pub path_length: Option<u32>,
    /// The DNS names for which the CA may issue certificates. Each name also permits its
    /// subdomains, and an empty list permits all names.
    ///
    /// The names are escaped but not truncated. For a CA created by this crate, the list contains
    /// only the cluster name.
    pub permitted_dns: Vec<String>,
}

impl CertificateFacts {
    /// Parses a DER-encoded certificate.
    ///
    /// # Errors
    ///
    /// Returns [`CertificateRefusal::BadEncoding`] if the input is not a certificate.
    pub fn read(der: &CertificateDer<'_>) -> Result<Self, CertificateRefusal> {
        Ok(Self::of(&parse_der(der).map_err(malformed)?, der))
    }

    /// Returns the time for which the certificate was issued. This is its validity period without
    /// the 5 minutes of backdating, which would otherwise be added again by every renewal.
    pub fn lifetime(&self) -> Duration {
        let period = Duration::from_secs(self.not_after.saturating_sub(self.not_before));
        // Keep at least half of the period, because a certificate from another issuer may be
        // short-lived and not backdated.
        period.saturating_sub(CLOCK_SKEW).max(period / 2)
    }

    pub(crate) fn of(certificate: &X509Certificate<'_>, der: &[u8]) -> Self {
        let (not_before, not_after) = validity(certificate);
        let mut facts = Self {
            subject: escaped(&certificate.subject().to_string()),
            issuer: escaped(&certificate.issuer().to_string()),
            self_issued: certificate.subject().as_raw() == certificate.issuer().as_raw(),
            serial: Serial::from_der(certificate.raw_serial()),
            not_before: not_before.as_secs(),
            not_after: not_after.as_secs(),
            key_kind: key_kind(certificate),
            key_hash: sha256(certificate.public_key().raw),
            fingerprint: sha256(der),
            uris: Vec::new(),
            dns_names: Vec::new(),
            usages: Vec::new(),
            authority: None,
        };
        facts.read_extensions(certificate);
        facts
    }

    fn read_extensions(&mut self, certificate: &X509Certificate<'_>) {
        let mut permitted = Vec::new();
        for extension in certificate.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::BasicConstraints(basic) if basic.ca => {
                    self.authority = Some(AuthorityFacts {
                        path_length: basic.path_len_constraint,
                        permitted_dns: Vec::new(),
                    });
                }
                ParsedExtension::NameConstraints(constraints) => {
                    let Some(subtrees) = &constraints.permitted_subtrees else {
                        continue;
                    };
                    for subtree in subtrees {
                        if let GeneralName::DNSName(name) = subtree.base {
                            // Do not truncate: a cluster name may exceed the display limit.
                            permitted.push(name.escape_debug().to_string());
                        }
                    }
                }
                ParsedExtension::KeyUsage(usage) => {
                    let names = usage.to_string();
                    let names = names
                        .split(',')
                        .map(str::trim)
                        .filter(|name| !name.is_empty());
                    self.usages.extend(names.map(str::to_owned));
                }
                ParsedExtension::ExtendedKeyUsage(usage) => {
                    let named = [
                        (usage.any, "anyExtendedKeyUsage"),
                        (usage.server_auth, "serverAuth"),
                        (usage.client_auth, "clientAuth"),
                        (usage.code_signing, "codeSigning"),
                        (usage.email_protection, "emailProtection"),
                        (usage.time_stamping, "timeStamping"),
                        (usage.ocsp_signing, "OCSPSigning"),
                    ];
                    for (is_set, name) in named {
                        if is_set {
                            self.usages.push(name.to_owned());
                        }
                    }
                    self.usages
                        .extend(usage.other.iter().map(ToString::to_string));
                }
                ParsedExtension::SubjectAlternativeName(names) => {
                    for name in &names.general_names {
                        match name {
                            GeneralName::URI(uri) => self.uris.push(escaped(uri)),
                            GeneralName::DNSName(name) => self.dns_names.push(escaped(name)),
                            _ => {}
                        }
                    }
                }
                _ => {}
            }
        }
        if let Some(authority) = &mut self.authority {
            authority.permitted_dns = permitted;
        }
    }
}

/// Escapes control characters and limits the length, so that `text` is safe to print to a terminal.
fn escaped(text: &str) -> String {
    const LIMIT: usize = 128;
    text.chars()
        .take(LIMIT)
        .flat_map(char::escape_debug)
        .collect()
}

fn key_kind(certificate: &X509Certificate<'_>) -> String {
    const ED25519_OID: &str = "1.3.101.112";

    let key = certificate.public_key();
    let oid = key.algorithm.algorithm.to_id_string();
    match key.parsed() {
        Ok(PublicKey::EC(point)) => format!("ECDSA, {} bits", point.key_size()),
        Ok(PublicKey::RSA(key)) => format!("RSA, {} bits", key.key_size()),
        // Ed25519 can only be recognized by its OID.
        Ok(_) | Err(_) if oid == ED25519_OID => "Ed25519".to_owned(),
        Ok(_) | Err(_) => format!("unknown ({oid})"),
    }
}

/// The contents of a CRL. Parsing does not verify the CRL.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CrlFacts {
    /// The name of the issuing CA, escaped and truncated to 128 characters.
    pub issuer: String,
    /// The CRL number, or `None` if it is absent or larger than [`u64::MAX`].
    pub number: Option<u64>,
    /// The time of issue, as a Unix timestamp.
    pub this_update: u64,
    /// The time when the next CRL is due, as a Unix timestamp, or `None` if the CRL does not say.
    pub next_update: Option<u64>,
    /// The serial numbers of the revoked certificates.
    pub revoked: BTreeSet<Serial>,
}

impl CrlFacts {
    /// Parses a DER-encoded CRL.
    ///
    /// # Errors
    ///
    /// Returns [`CertificateRefusal::BadEncoding`] if the input is not a CRL.
    pub fn read(der: &CertificateRevocationListDer<'_>) -> Result<Self, CertificateRefusal> {
        let list: CertificateRevocationList<'_> = parse_der(der).map_err(malformed)?;
        let seconds = |timestamp| from_timestamp(timestamp).as_secs();
        Ok(Self {
            issuer: escaped(&list.issuer().to_string()),
            number: list
                .crl_number()
                .and_then(|number| u64::try_from(number).ok()),
            this_update: seconds(list.last_update().timestamp()),
            next_update: list.next_update().map(|time| seconds(time.timestamp())),
            revoked: list
                .iter_revoked_certificates()
                .map(|entry| Serial::from_der(entry.raw_serial()))
                .collect(),
        })
    }
}

/// Returns whether `crl` is signed by the key of the CA `authority`.
///
/// Only the signature is checked. Nodes also check the CA's name and key usages.
pub fn is_crl_of(crl: &CertificateRevocationListDer<'_>, authority: &CertificateDer<'_>) -> bool {
    let Ok(crl) = parse_der::<CertificateRevocationList<'_>>(crl) else {
        return false;
    };
    let Ok(authority) = parse_der::<X509Certificate<'_>>(authority) else {
        return false;
    };
    crl.verify_signature(authority.public_key()).is_ok()
}
