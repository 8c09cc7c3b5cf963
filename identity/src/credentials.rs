//! The local node's certificate, key and trusted CAs, validated as a peer would validate them.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use zeroize::{Zeroize, Zeroizing};

use crate::check::{Issuers, PeerRole, check, issuers_of};
use crate::credential_files::{
    Access, CredentialFiles, MAX_KEY_BYTES, read_certificates, read_file, read_public,
};
use crate::crypto::{sha256, signing_key};
use crate::pem_reader::{is_encrypted, read_pem};
use crate::trust::{InvalidTrust, Trust, TrustLimits};
use crate::{
    CertificateRefusal, ClusterName, CredentialError, NodeId, NodeIdentity, PeerCertificate,
    WallClock,
};

/// Settings for validating credentials when they are loaded.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct CredentialSettings {
    /// The limits that apply to the certificate chains of this node and its peers. By default, a
    /// chain may have six intermediates, and a CRL may be up to 24 hours overdue.
    pub limits: TrustLimits,
    /// The cluster that the certificate must belong to. By default, any cluster is accepted.
    pub expected_cluster: Option<ClusterName>,
    /// The node that the certificate must belong to. By default, any node is accepted.
    pub expected_node: Option<NodeId>,
    /// The clock used to check validity periods. Defaults to the system clock.
    pub clock: WallClock,
}

/// Credentials as PEM text in memory.
#[derive(Clone, Copy)]
#[non_exhaustive]
#[must_use]
pub struct CredentialPem<'a> {
    /// The bundle of one or more trusted CA certificates.
    pub ca: &'a [u8],
    /// The node's certificate, followed by any intermediates.
    pub cert: &'a [u8],
    /// The private key. This crate zeroes its own copies, but the caller must zero this buffer.
    pub key: &'a [u8],
    /// The CRLs. If empty, revocation is not checked.
    pub crl: &'a [u8],
}

impl<'a> CredentialPem<'a> {
    /// Creates credentials from the three required PEM inputs, without CRLs.
    pub const fn new(ca: &'a [u8], cert: &'a [u8], key: &'a [u8]) -> Self {
        Self {
            ca,
            cert,
            key,
            crl: &[],
        }
    }

    /// Sets the CRLs.
    pub const fn with_crl(mut self, crl: &'a [u8]) -> Self {
        self.crl = crl;
        self
    }
}

impl fmt::Debug for CredentialPem<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CredentialPem").finish_non_exhaustive()
    }
}

/// A node's certificate and private key, together with the CAs that it trusts.
///
/// Credentials are validated on construction. The key must match the certificate, and a peer with
/// the same [`Trust`] must accept the certificate from both a TLS client and a TLS server.
/// Configuration mistakes therefore surface when the files are loaded rather than at the first
/// handshake.
///
/// The `Debug` output omits the key.
pub struct Credentials {
    certificate: PeerCertificate,
    pub(crate) issuers: Issuers,
    pub(crate) key: Arc<CertifiedKey>,
    trust: Arc<Trust>,
    pub(crate) clock: WallClock,
    /// The path of the certificate, for error messages.
    origin: String,
}

impl Credentials {
    /// Loads credentials from files and validates them.
    ///
    /// This blocks for a few milliseconds while it reads the files and verifies signatures.
    ///
    /// Loading fails if a CRL is overdue by more than the grace period, because the node would
    /// refuse every peer. A CRL that is overdue by less is accepted.
    ///
    /// # Errors
    ///
    /// Returns a [`CredentialError`] that names the file, the problem and the fix.
    pub fn load(
        files: &CredentialFiles,
        settings: &CredentialSettings,
    ) -> Result<Self, CredentialError> {
        let files = &files.resolved();
        // Read the key first, because an exposed key is the most serious error. All buffers are
        // zeroed on drop, in case a certificate file also contains a key.
        let key_access = if files.allow_insecure_key_permissions {
            Access::Any
        } else {
            Access::OwnerOnly
        };
        let key = read_file(&files.key, MAX_KEY_BYTES, key_access)?;
        let ca = read_certificates(&files.ca)?;
        let cert = read_certificates(&files.cert)?;
        let crl = match &files.crl {
            Some(path) => read_public(path)?,
            None => Zeroizing::default(),
        };

        // Empty in-memory input means "no CRL", but a configured CRL file that is empty is a
        // mistake.
        if files.crl.is_some() && crl.is_empty() {
            return Err(untrusted(files, InvalidTrust::NoCrl));
        }
        let pem = CredentialPem::new(&ca, &cert, &key).with_crl(&crl);
        Self::build(&pem, settings, files)
    }

    /// Loads new credentials to replace `self`, and checks that no revocation is lost by mistake.
    ///
    /// A CRL with a higher CRL number may omit a revocation, because many CAs stop listing a
    /// certificate once it has expired.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`Credentials::load`]. Also returns [`CredentialError::CrlRemoved`] if
    /// the CRL file that `files` watches for is gone, and [`CredentialError::CrlOutdated`] if a CRL
    /// that is not newer than the current CRL omits a certificate that the current CRL revokes.
    pub fn reload(
        &self,
        files: &CredentialFiles,
        settings: &CredentialSettings,
    ) -> Result<Self, CredentialError> {
        let next = Self::load(files, settings)?;
        let file = name(&files.crl_path());

        let current_crls = &self.trust.lists;
        let next_crls = &next.trust.lists;
        if next_crls.is_empty() && !current_crls.is_empty() {
            return Err(CredentialError::CrlRemoved { file });
        }

        for current in current_crls {
            let Some(replacement) = next_crls.iter().find(|crl| crl.replaces(current)) else {
                continue;
            };
            if replacement.succeeds(current) {
                continue;
            }
            let mut lost = current.revoked.difference(&replacement.revoked);
            if let Some(first) = lost.next().cloned() {
                let count = lost.count() + 1;
                return Err(CredentialError::CrlOutdated { file, count, first });
            }
        }
        Ok(next)
    }

    /// Parses and validates credentials from PEM data in memory.
    ///
    /// # Errors
    ///
    /// Returns a [`CredentialError`] that names the invalid input in place of a file path.
    pub fn from_pem(
        pem: &CredentialPem<'_>,
        settings: &CredentialSettings,
    ) -> Result<Self, CredentialError> {
        let names = CredentialFiles::new(
            "the CA bundle (in memory)",
            "the certificate (in memory)",
            "the key (in memory)",
        );
        Self::build(pem, settings, &names.with_crl("the CRL (in memory)"))
    }

    /// Parses and validates `pem`. The paths in `files` are only used in error messages.
    fn build(
        pem: &CredentialPem<'_>,
        settings: &CredentialSettings,
        files: &CredentialFiles,
    ) -> Result<Self, CredentialError> {
        let file = name(&files.cert);
        let chain: Vec<CertificateDer<'static>> = read_objects(pem.cert, &file)?;
        if chain.is_empty() {
            return Err(CredentialError::NoCertificate { file });
        }
        let certificate =
            PeerCertificate::from_chain(&chain).map_err(|refusal| refused(&file, refusal))?;
        expect_identity(certificate.identity(), settings, &file)?;

        let key_file = name(&files.key);
        let key = CertifiedKey::new(chain, read_key(pem.key, &key_file)?);
        // A key whose public part is unknown cannot be compared, so it also counts as a mismatch.
        if key.keys_match().is_err() {
            return Err(CredentialError::KeyMismatch {
                key: key_file,
                certificate: file,
            });
        }

        let cluster = certificate.identity().cluster().clone();
        let trust = Trust::from_pem(cluster, pem.ca, pem.crl, settings.limits)
            .map_err(|problem| untrusted(files, problem))?;
        let now = settings.clock.now();
        let not_after = certificate.period().not_after;
        let credentials = Self {
            issuers: issuers_of(certificate.chain(), not_after, &trust, now),
            certificate,
            key: Arc::new(key),
            trust: Arc::new(trust),
            clock: settings.clock.clone(),
            origin: file,
        };
        credentials.verify(now)?;
        Ok(credentials)
    }

    /// Checks whether a peer with the same [`Trust`] would accept this node's certificate at the
    /// time `now`.
    ///
    /// The result applies to both outgoing and incoming connections, because the requirements are
    /// the same.
    ///
    /// # Errors
    ///
    /// Returns [`CredentialError::Refused`] with the role and the reason.
    pub fn verify(&self, now: UnixTime) -> Result<(), CredentialError> {
        let Some((own, intermediates)) = self.chain().split_first() else {
            return Err(refused(&self.origin, CertificateRefusal::NoCertificate));
        };
        check(PeerRole::Acceptor, own, intermediates, &self.trust, now)
            .map_err(|refusal| refused(&self.origin, refusal))?;
        Ok(())
    }

    /// Returns this node's identity.
    pub const fn identity(&self) -> &NodeIdentity {
        self.certificate.identity()
    }

    /// Returns the details of this node's certificate, such as its validity period, serial number
    /// and key hash.
    pub const fn certificate(&self) -> &PeerCertificate {
        &self.certificate
    }

    /// Returns the chain presented to peers, starting with this node's certificate.
    pub fn chain(&self) -> &[CertificateDer<'static>] {
        self.certificate.chain()
    }

    /// Returns the trusted CAs and their CRLs.
    pub const fn trust(&self) -> &Arc<Trust> {
        &self.trust
    }

    /// Returns the last second in which the certificate and its intermediate CAs are valid, as a
    /// Unix timestamp. [`Credentials::expiries`] also covers the trusted CA and the CRLs.
    pub const fn not_after(&self) -> u64 {
        match self.issuers.limiting {
            Some(intermediate) => intermediate.not_after.as_secs(),
            None => self.certificate.not_after(),
        }
    }

    /// Returns the time at which the certificate should be renewed, as a Unix timestamp.
    ///
    /// Renewal is due after two thirds of the validity period, which leaves time to fix a failed
    /// renewal. The same applies to an intermediate CA that does not outlast the certificate.
    pub fn renewal_due(&self) -> u64 {
        let own = self.certificate.period().renewal_due();
        match self.issuers.limiting {
            Some(intermediate) => own.min(intermediate.renewal_due()),
            None => own,
        }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("certificate", &self.certificate)
            .field("trust", &self.trust)
            .field("key", &"[elided]")
            .finish_non_exhaustive()
    }
}

fn name(path: &Path) -> String {
    path.display().to_string()
}

fn refused(file: &str, refusal: CertificateRefusal) -> CredentialError {
    CredentialError::Refused {
        file: file.to_owned(),
        role: PeerRole::Acceptor,
        refusal,
    }
}

fn untrusted(files: &CredentialFiles, problem: InvalidTrust) -> CredentialError {
    let path = match &files.crl {
        Some(crl) if problem.is_of_crls() => crl,
        _ => &files.ca,
    };
    CredentialError::Trust {
        file: name(path),
        problem,
    }
}

fn read_objects<T: PemObject>(pem: &[u8], file: &str) -> Result<Vec<T>, CredentialError> {
    read_pem(pem).map_err(|error| CredentialError::BadPem {
        file: file.to_owned(),
        detail: error.to_string(),
    })
}

fn expect_identity(
    identity: &NodeIdentity,
    settings: &CredentialSettings,
    file: &str,
) -> Result<(), CredentialError> {
    if let Some(expected) = &settings.expected_cluster
        && expected != identity.cluster()
    {
        return Err(CredentialError::OtherCluster {
            file: file.to_owned(),
            found: identity.cluster().clone(),
            expected: expected.clone(),
        });
    }
    if let Some(expected) = settings.expected_node
        && expected != identity.node()
    {
        return Err(CredentialError::OtherNode {
            file: file.to_owned(),
            found: identity.node(),
            expected,
        });
    }
    Ok(())
}

/// Parses PEM data that must contain exactly one private key. The returned signing key holds its
/// own copy of the key, and all temporary copies are zeroed.
fn read_key(pem: &[u8], file: &str) -> Result<Arc<dyn rustls::sign::SigningKey>, CredentialError> {
    let mut keys: Vec<PrivateKeyDer<'static>> = read_objects(pem, file)?;
    let file = file.to_owned();
    let signing_key = match keys.as_slice() {
        [] if is_encrypted(pem) => Err(CredentialError::EncryptedKey { file }),
        [] => Err(CredentialError::NoKey { file }),
        [key] => signing_key(key).map_err(|error| CredentialError::BadKey {
            file,
            detail: error.to_string(),
        }),
        several => Err(CredentialError::ManyKeys {
            file,
            found: several.len(),
        }),
    };
    for key in &mut keys {
        key.zeroize();
    }
    signing_key
}

/// Returns the SHA-256 hash of the public key that belongs to a PEM private key.
///
/// A roster entry can pin this hash to accept only this key. `origin` is the name, such as a file
/// path, by which error messages refer to the input.
///
/// # Errors
///
/// Returns a [`CredentialError`] unless the input contains exactly one usable key.
pub fn private_key_hash(pem: &[u8], origin: &str) -> Result<[u8; 32], CredentialError> {
    let key = read_key(pem, origin)?;
    let public = key.public_key().ok_or_else(|| CredentialError::BadKey {
        file: origin.to_owned(),
        detail: "its public key cannot be determined".to_owned(),
    })?;
    Ok(sha256(&public))
}
