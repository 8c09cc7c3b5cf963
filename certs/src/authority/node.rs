//! The certificate and key that an authority issues to a node, and the code that writes them to
//! disk.

use std::fmt;
use std::fs;
use std::path::Path;

use zeroize::Zeroizing;

use super::Authority;
use crate::staged::{Audience, Overwrite, StagedFiles};
use crate::{
    CredentialError, CredentialFiles, CredentialPem, CredentialSettings, Credentials, NodeIdentity,
    PeerCertificate, Serial, WallClock, WriteError,
};

/// A newly issued node certificate, without its private key. If the certificate was issued from a
/// signing request, only the node has the key.
#[derive(Clone, Debug)]
pub struct NodeCertificate {
    pub(super) certificate: PeerCertificate,
    pub(super) certificate_pem: String,
    pub(super) root_pem: String,
}

impl NodeCertificate {
    /// Returns the node identity in the certificate.
    pub const fn identity(&self) -> &NodeIdentity {
        self.certificate.identity()
    }

    /// Returns the certificate's serial number. Keep a record of the number, because you need it to
    /// revoke the certificate.
    pub const fn serial(&self) -> &Serial {
        self.certificate.serial()
    }

    /// Returns the first second in which the certificate is valid, as a Unix timestamp.
    pub const fn not_before(&self) -> u64 {
        self.certificate.not_before()
    }

    /// Returns the last second in which the certificate is valid, as a Unix timestamp.
    pub const fn not_after(&self) -> u64 {
        self.certificate.not_after()
    }

    /// Returns the SHA-256 hash of the public key. A roster entry can pin this hash to accept only
    /// this key. See [`PeerCertificate::key_hash`](crate::PeerCertificate::key_hash).
    pub const fn key_hash(&self) -> [u8; 32] {
        self.certificate.key_hash()
    }

    /// Returns the certificate followed by any intermediates, as PEM.
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// Returns the root CA certificate that nodes should trust, as PEM.
    pub fn root_pem(&self) -> &str {
        &self.root_pem
    }
}

/// A newly issued node certificate together with its private key.
///
/// The key is zeroed on drop and omitted from the `Debug` output.
pub struct IssuedNode {
    pub(super) certificate: NodeCertificate,
    pub(super) key_pem: Zeroizing<String>,
    pub(super) clock: WallClock,
}

impl IssuedNode {
    /// Returns the node identity in the certificate.
    pub const fn identity(&self) -> &NodeIdentity {
        self.certificate.identity()
    }

    /// Returns the certificate's serial number. Keep a record of the number, because you need it to
    /// revoke the certificate.
    pub const fn serial(&self) -> &Serial {
        self.certificate.serial()
    }

    /// Returns the certificate, which provides the validity period and the key hash.
    pub const fn certificate(&self) -> &NodeCertificate {
        &self.certificate
    }

    /// Returns the certificate followed by any intermediates, as PEM.
    pub fn certificate_pem(&self) -> &str {
        self.certificate.certificate_pem()
    }

    /// Returns the private key as PKCS#8 PEM.
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }

    /// Builds in-memory credentials for the node. The credentials trust only `authority` and use no
    /// CRL. This is useful in tests and examples that write nothing to disk.
    ///
    /// # Errors
    ///
    /// Returns a [`CredentialError`] if the certificate was issued by another authority or is
    /// outside its validity period.
    pub fn credentials(&self, authority: &Authority) -> Result<Credentials, CredentialError> {
        let mut settings = CredentialSettings::default();
        settings.clock = self.clock.clone();
        let no_crl = "";
        self.credentials_with(authority.root_pem(), no_crl, &settings)
    }

    /// Builds credentials for the node with the given CA bundle, CRLs and settings. Pass an empty
    /// `crl_pem` to disable revocation checks.
    ///
    /// # Errors
    ///
    /// See [`Credentials::from_pem`].
    pub fn credentials_with(
        &self,
        ca_pem: &str,
        crl_pem: &str,
        settings: &CredentialSettings,
    ) -> Result<Credentials, CredentialError> {
        let pem = CredentialPem::new(
            ca_pem.as_bytes(),
            self.certificate_pem().as_bytes(),
            self.key_pem.as_bytes(),
        );
        Credentials::from_pem(&pem.with_crl(crl_pem.as_bytes()), settings)
    }

    /// Writes `ca.crt`, `node-<id>.crt` and `node-<id>.key` to a directory and returns their paths.
    ///
    /// The directory is created if needed. Existing files are never overwritten. An existing
    /// `ca.crt` with the same content is not an error, so several nodes can share a directory. The
    /// key file is created with mode 0600.
    ///
    /// After a crash, each file is either complete or absent. On error, the files created by this
    /// call are removed.
    ///
    /// # Errors
    ///
    /// Returns a [`WriteError`] that names the file.
    pub fn write(&self, folder: &Path) -> Result<CredentialFiles, WriteError> {
        let name = format!("node-{}", self.identity().node());
        let files = CredentialFiles::new(
            folder.join("ca.crt"),
            folder.join(format!("{name}.crt")),
            folder.join(format!("{name}.key")),
        );
        let mut staged = StagedFiles::new(Overwrite::Never);
        if !holds(&files.ca, self.certificate.root_pem()) {
            staged.add(&files.ca, self.certificate.root_pem(), Audience::Everybody)?;
        }
        staged.add(&files.cert, self.certificate_pem(), Audience::Everybody)?;
        staged.add(&files.key, &self.key_pem, Audience::Owner)?;
        staged.commit()?;
        Ok(files)
    }
}

impl fmt::Debug for IssuedNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IssuedNode")
            .field("identity", &self.identity().uri())
            .field("serial", self.serial())
            .field("key", &"[elided]")
            .finish_non_exhaustive()
    }
}

fn holds(path: &Path, text: &str) -> bool {
    fs::read(path).is_ok_and(|bytes| bytes == text.as_bytes())
}
