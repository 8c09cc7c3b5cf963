//! The certificate that a peer presented in a completed handshake. The whole chain is kept, so that
//! it can be validated again later.

use std::fmt;
use std::sync::Arc;

use rustls_pki_types::{CertificateDer, UnixTime};
use webpki::EndEntityCert;
use x509_parser::prelude::X509Certificate;

use crate::check::{PeerRole, issuers_of, read_identity, recheck};
use crate::crypto::sha256;
use crate::der::{Period, parse_der, validity};
use crate::refusal::{excerpt, malformed};
use crate::{CertificateRefusal, NodeIdentity, Serial, Trust};

/// The parsed contents of a node's certificate.
///
/// Parsing verifies nothing, so the chain should be one that TLS has already verified. Clones share
/// the chain.
#[derive(Clone)]
pub struct PeerCertificate {
    identity: NodeIdentity,
    serial: Serial,
    issuer: Arc<str>,
    not_before: UnixTime,
    not_after: UnixTime,
    valid_until: UnixTime,
    key_hash: [u8; 32],
    chain: Arc<[CertificateDer<'static>]>,
}

impl PeerCertificate {
    /// Parses the chain that a peer presented, which starts with the peer's own certificate.
    ///
    /// # Errors
    ///
    /// Returns a [`CertificateRefusal`] if the chain is empty, or if its first certificate is
    /// malformed or has no valid node identity. This cannot happen for a chain that
    /// [`check`](crate::check()) accepted.
    #[doc(hidden)]
    pub fn from_chain(chain: &[CertificateDer<'_>]) -> Result<Self, CertificateRefusal> {
        let der = chain.first().ok_or(CertificateRefusal::NoCertificate)?;
        let certificate = EndEntityCert::try_from(der)?;
        let identity = read_identity(der, &certificate)?;
        let parsed: X509Certificate<'_> = parse_der(der).map_err(malformed)?;
        let (not_before, not_after) = validity(&parsed);

        // Skip certificates that do not parse, because they cannot be part of a verified path.
        let valid_until = chain
            .iter()
            .skip(1)
            .filter_map(|der| parse_der(der).ok())
            .map(|intermediate| Period::of(&intermediate).not_after)
            .fold(not_after, UnixTime::min);

        Ok(Self {
            identity,
            serial: Serial::from_der(certificate.serial()),
            issuer: Arc::from(excerpt(&parsed.issuer().to_string())),
            not_before,
            not_after,
            valid_until,
            key_hash: sha256(&certificate.subject_public_key_info()),
            chain: chain
                .iter()
                .map(|certificate| certificate.clone().into_owned())
                .collect(),
        })
    }

    /// Returns the node identity in the certificate.
    pub const fn identity(&self) -> &NodeIdentity {
        &self.identity
    }

    /// Returns the serial number, which identifies the certificate in a CRL.
    pub const fn serial(&self) -> &Serial {
        &self.serial
    }

    /// Returns the name of the issuing CA, quoted, escaped and truncated to 128 characters.
    pub fn issuer(&self) -> &str {
        &self.issuer
    }

    /// Returns the first second in which the certificate is valid, as a Unix timestamp.
    pub const fn not_before(&self) -> u64 {
        self.not_before.as_secs()
    }

    /// Returns the last second in which the certificate is valid, as a Unix timestamp.
    pub const fn not_after(&self) -> u64 {
        self.not_after.as_secs()
    }

    /// Returns the last second in which the entire presented chain is valid, as a Unix timestamp.
    ///
    /// This is never later than [`PeerCertificate::not_after`]. The trusted CA may expire earlier.
    #[doc(hidden)]
    pub const fn valid_until(&self) -> u64 {
        self.valid_until.as_secs()
    }

    /// Returns the last second in which the certificate and the intermediate CAs that connect it to
    /// `trust` are valid, as a Unix timestamp. Unlike [`PeerCertificate::valid_until`], this ignores
    /// presented certificates that no path needs. This method is for Quicraft's other crates.
    #[doc(hidden)]
    pub fn verified_until(&self, trust: &Trust, now: UnixTime) -> u64 {
        // Verify signatures only if an intermediate can make a difference.
        if self.valid_until < self.not_after
            && let Some(intermediate) = issuers_of(&self.chain, self.not_after, trust, now).limiting
        {
            return intermediate.not_after.as_secs();
        }
        self.not_after()
    }

    pub(crate) const fn period(&self) -> Period {
        Period {
            not_before: self.not_before,
            not_after: self.not_after,
        }
    }

    /// Returns the SHA-256 hash of the public key (DER `SubjectPublicKeyInfo`). A roster entry can
    /// pin this hash to accept only this key.
    ///
    /// The hash does not change when a certificate is renewed with the same key. It equals the
    /// output of:
    ///
    /// ```text
    /// openssl x509 -in node.crt -noout -pubkey | openssl pkey -pubin -outform DER |
    ///     openssl dgst -sha256
    /// ```
    pub const fn key_hash(&self) -> [u8; 32] {
        self.key_hash
    }

    /// Returns the chain as the peer presented it.
    pub fn chain(&self) -> &[CertificateDer<'static>] {
        &self.chain
    }

    /// Validates the chain again. See [`recheck`](crate::check::recheck()).
    ///
    /// # Errors
    ///
    /// Returns a [`CertificateRefusal`] if the chain is no longer valid, in which case the caller
    /// must close the link.
    pub fn recheck(
        &self,
        role: PeerRole,
        trust: &Trust,
        now: UnixTime,
    ) -> Result<NodeIdentity, CertificateRefusal> {
        recheck(role, &self.chain, trust, now)
    }
}

impl fmt::Debug for PeerCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerCertificate")
            .field("identity", &self.identity.uri())
            .field("serial", &self.serial)
            .field("issuer", &self.issuer)
            .field("not_after", &self.not_after())
            .finish_non_exhaustive()
    }
}
