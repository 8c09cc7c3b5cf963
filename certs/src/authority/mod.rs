//! A certificate authority that issues node certificates and CRLs for one cluster. Only this module
//! and its submodules use rcgen.

mod crl;
mod error;
mod issue;
mod node;
mod own;
mod request;

use std::fmt;
use std::path::Path;
use std::time::Duration;

use rcgen::{Issuer, KeyPair};
use rustls_pki_types::{CertificateDer, UnixTime};
use time::OffsetDateTime;
use zeroize::Zeroizing;

use crate::facts::{CLOCK_SKEW, CertificateFacts};
use crate::internal::read_certificates;
use crate::pem_text::pem_text;
use crate::{ClusterName, WallClock};
use own::{authority_params, expect_signed_by, malformed, read_key_pair, read_own};
use quicraft_identity::internal::{read_pem, read_private_key};

pub use crl::{CrlOptions, Revocation};
pub use error::AuthorityError;
pub use issue::IssueOptions;
pub use node::{IssuedNode, NodeCertificate};
pub use request::{CertificateRequest, NodeRequest};

/// A certificate authority (CA) for the nodes of one cluster.
///
/// Anyone with the authority's key can issue certificates that the cluster trusts, so do not store
/// the key on the nodes. The authority may sign certificates and CRLs. Its certificate has a path
/// length of 1, and a name constraint that permits only the cluster's DNS names. The name
/// constraint does not apply to URIs, so use a separate authority for each cluster.
///
/// Every authority gets a unique name, even within one cluster. Nodes trust both the old and the
/// new CA during a rotation, and they use the name to tell which CA a CRL belongs to.
///
/// ```
/// use quicraft_certs::{Authority, ClusterName, NodeId};
///
/// let authority = Authority::new(ClusterName::new("prod.example")?)?;
/// let node = authority.issue(NodeId::new(1)?)?;
/// let credentials = node.credentials(&authority)?;
/// assert_eq!(credentials.identity().uri(), "spiffe://prod.example/node/1");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Authority {
    cluster: ClusterName,
    issuer: Issuer<'static, KeyPair>,
    /// The PEM certificates to append to each issued certificate: the certificate of this authority
    /// if it is an intermediate, and nothing if it is the root.
    chain_pem: String,
    /// The root certificate, which nodes trust.
    root_pem: String,
    key_pem: Zeroizing<String>,
    facts: CertificateFacts,
    clock: WallClock,
}

/// Options for creating an authority.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct AuthorityOptions {
    /// The last second in which the authority's certificate is valid. Defaults to 10 years from
    /// now.
    pub not_after: Option<UnixTime>,
    /// The clock that provides the dates for new certificates. Defaults to the system clock.
    pub clock: WallClock,
}

impl Authority {
    /// Creates an authority with a new P-256 key and a certificate that is valid for 10 years.
    ///
    /// # Errors
    ///
    /// Returns [`AuthorityError::Crypto`] if the crypto provider fails.
    pub fn new(cluster: ClusterName) -> Result<Self, AuthorityError> {
        Self::with_clock(cluster, WallClock::system())
    }

    /// Creates an authority that uses the given clock, for tests and simulations.
    ///
    /// # Errors
    ///
    /// See [`Authority::new`].
    #[doc(hidden)]
    pub fn with_clock(cluster: ClusterName, clock: WallClock) -> Result<Self, AuthorityError> {
        let options = AuthorityOptions {
            clock,
            ..AuthorityOptions::default()
        };
        Self::with_options(cluster, options)
    }

    /// Creates an authority with custom options.
    ///
    /// # Errors
    ///
    /// Returns [`AuthorityError::Dates`] or [`AuthorityError::Date`] if the expiry date is invalid,
    /// and [`AuthorityError::Crypto`] if the crypto provider fails.
    #[doc(hidden)]
    pub fn with_options(
        cluster: ClusterName,
        options: AuthorityOptions,
    ) -> Result<Self, AuthorityError> {
        let AuthorityOptions { not_after, clock } = options;
        let key = KeyPair::generate()?;
        // A path length of 1 allows one intermediate, which in turn has a path length of 0.
        let path_length = 1;
        let own =
            authority_params(&cluster, path_length, clock.now(), not_after)?.self_signed(&key)?;
        Self::assemble(own.der(), None, key, clock)
    }

    /// Creates an intermediate authority that is signed by this authority. The intermediate can
    /// then issue the node certificates while this authority's key is kept offline.
    ///
    /// Nodes continue to trust this authority's certificate. The chain of each certificate that the
    /// intermediate issues includes the intermediate's certificate. If you use CRLs, each of the
    /// two authorities must issue a CRL.
    ///
    /// # Errors
    ///
    /// Returns [`AuthorityError::TooDeep`] if this authority is itself an intermediate, and
    /// [`AuthorityError::Crypto`] if the crypto provider fails.
    pub fn intermediate(&self) -> Result<Self, AuthorityError> {
        if !self.chain_pem.is_empty() {
            return Err(AuthorityError::TooDeep);
        }
        let key = KeyPair::generate()?;
        let path_length = 0;
        let not_after = None;
        let params = authority_params(&self.cluster, path_length, self.clock.now(), not_after)?;
        let own = params.signed_by(&key, &self.issuer)?;
        Self::assemble(
            own.der(),
            Some(self.root_pem.clone()),
            key,
            self.clock.clone(),
        )
    }

    /// Restores an authority from the output of [`Authority::certificate_pem`] and
    /// [`Authority::key_pem`].
    ///
    /// For an intermediate, `certificate` must end with the certificate of its issuer.
    ///
    /// # Errors
    ///
    /// Returns an [`AuthorityError`] if an input is not valid PEM, the key does not match the first
    /// certificate, or that certificate is not a CA constrained to exactly one cluster.
    pub fn from_pem(certificate: &str, key: &str) -> Result<Self, AuthorityError> {
        Self::from_pem_bytes(certificate.as_bytes(), key.as_bytes())
    }

    fn from_pem_bytes(certificate: &[u8], key: &[u8]) -> Result<Self, AuthorityError> {
        let chain: Vec<CertificateDer<'static>> = read_pem(certificate).map_err(malformed)?;
        let (own, root) = match chain.as_slice() {
            [] => return Err(malformed("it contains no PEM certificate")),
            [own] => (own, None),
            [own, root] => (own, Some(root)),
            _ => return Err(AuthorityError::TooDeep),
        };
        let key = read_key_pair(key).map_err(|error| AuthorityError::BadKey {
            detail: error.to_string(),
        })?;

        let root_pem = root.map(|root| pem_text("CERTIFICATE", root));
        let authority = Self::assemble(own, root_pem, key, WallClock::system())?;
        if let Some(root) = root {
            expect_signed_by(own, root)?;
        }
        Ok(authority)
    }

    /// Builds an authority from its certificate and key. For an intermediate authority, pass the
    /// root certificate as `root_pem`.
    fn assemble(
        own: &CertificateDer<'_>,
        root_pem: Option<String>,
        key: KeyPair,
        clock: WallClock,
    ) -> Result<Self, AuthorityError> {
        let (cluster, facts) = read_own(own, &key)?;
        let own_pem = pem_text("CERTIFICATE", own);
        let (chain_pem, root_pem) = match root_pem {
            Some(root_pem) => (own_pem, root_pem),
            None => (String::new(), own_pem),
        };
        Ok(Self {
            cluster,
            facts,
            chain_pem,
            root_pem,
            key_pem: Zeroizing::new(key.serialize_pem()),
            issuer: Issuer::from_ca_cert_der(own, key)?,
            clock,
        })
    }

    /// Loads an authority from PEM files. See [`Authority::from_pem`] for their contents.
    ///
    /// # Errors
    ///
    /// Returns [`AuthorityError::File`] if a file cannot be read or the key is accessible to other
    /// users. See also [`Authority::from_pem`].
    pub fn load(certificate: &Path, key: &Path) -> Result<Self, AuthorityError> {
        let certificate = read_certificates(certificate)?;
        let key = read_private_key(key)?;
        Self::from_pem_bytes(&certificate, &key)
    }

    /// Returns the cluster for which this authority issues certificates.
    pub const fn cluster(&self) -> &ClusterName {
        &self.cluster
    }

    /// Returns the first second in which the authority's certificate is valid, as a Unix timestamp.
    pub const fn not_before(&self) -> u64 {
        self.facts.not_before
    }

    /// Returns the last second in which the authority's certificate is valid, as a Unix timestamp.
    ///
    /// Certificates issued by the authority are refused after this time, even if they expire later.
    pub const fn not_after(&self) -> u64 {
        self.facts.not_after
    }

    /// Returns the SHA-256 hash of the authority's public key.
    pub const fn key_hash(&self) -> [u8; 32] {
        self.facts.key_hash
    }

    /// Returns the current time according to the authority's clock.
    pub fn now(&self) -> UnixTime {
        self.clock.now()
    }

    /// Returns the authority's certificate as PEM. If the authority is an intermediate, the root
    /// certificate is appended.
    pub fn certificate_pem(&self) -> String {
        format!("{}{}", self.chain_pem, self.root_pem)
    }

    /// Returns the root certificate as PEM. Add this certificate to the nodes' CA bundle.
    pub fn root_pem(&self) -> &str {
        &self.root_pem
    }

    /// Returns the private key as PKCS#8 PEM. Anyone with this key can issue certificates for any
    /// node of the cluster.
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority")
            .field("cluster", &self.cluster.as_str())
            .field("key", &"[elided]")
            .finish_non_exhaustive()
    }
}

/// Generates a serial number that is positive, nonzero and always 16 bytes long. The number is
/// unpredictable, because 126 of its bits are random.
fn random_serial() -> [u8; 16] {
    let mut serial: [u8; 16] = rand::random();
    // Clear the sign bit, and set the next one so that the first byte is never zero.
    serial[0] = (serial[0] & 0x3f) | 0x40;
    serial
}

fn date(time: UnixTime) -> Result<OffsetDateTime, AuthorityError> {
    i64::try_from(time.as_secs())
        .ok()
        .and_then(|seconds| OffsetDateTime::from_unix_timestamp(seconds).ok())
        .ok_or(AuthorityError::Date {
            seconds: time.as_secs(),
        })
}

/// Validates and converts the start and end dates of a certificate or CRL.
fn dates(
    first: UnixTime,
    last: UnixTime,
) -> Result<(OffsetDateTime, OffsetDateTime), AuthorityError> {
    if last <= first {
        return Err(AuthorityError::Dates {
            first: first.as_secs(),
            last: last.as_secs(),
        });
    }
    Ok((date(first)?, date(last)?))
}

fn before(time: UnixTime, by: Duration) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(
        time.as_secs().saturating_sub(by.as_secs()),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serial_numbers_are_positive_and_unique() {
        let first = random_serial();
        assert_eq!(first[0] & 0xc0, 0x40);
        assert_ne!(first, random_serial());
    }
}
