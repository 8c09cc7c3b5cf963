//! Reads the CRLs in a file that a command may replace, so that replacing the file loses no
//! revocation.

use std::path::{Path, PathBuf};

use quicraft_certs::{Authority, CertificateDer, CrlFacts, is_crl_of};
use rustls_pki_types::pem::PemObject;

use crate::failure::Failure;
use crate::folder::BUNDLE_ALL;
use crate::pem::crls;

/// The CRLs in one file, divided by whether a given CA has signed them.
pub(crate) struct Lists {
    pub(crate) path: PathBuf,
    /// The CRLs that the CA has signed.
    pub(crate) own: Vec<CrlFacts>,
    /// The CRLs that the CA has not signed.
    pub(crate) foreign: Vec<CrlFacts>,
    exists: bool,
}

impl Lists {
    /// Reads the file at `path`. A file that does not exist has no CRLs.
    pub(crate) fn read(path: &Path, authority: &Authority) -> Result<Self, Failure> {
        let certificate = CertificateDer::from_pem_slice(authority.certificate_pem().as_bytes())
            .map_err(|error| Failure::new("bad_ca", error.to_string()))?;
        let exists = path
            .try_exists()
            .map_err(|error| Failure::at("read", path, format!("cannot be read: {error}")))?;
        let lists = if exists { crls(path)? } else { Vec::new() };

        let mut own = Vec::new();
        let mut foreign = Vec::new();
        for list in lists {
            let facts = CrlFacts::read(&list)?;
            if is_crl_of(&list, &certificate) {
                own.push(facts);
            } else {
                foreign.push(facts);
            }
        }
        Ok(Self {
            path: path.to_path_buf(),
            own,
            foreign,
            exists,
        })
    }

    /// Fails if the file contains no CRL, or contains a CRL from another CA. Replacing such a file
    /// would lose data.
    pub(crate) fn expect_replaceable(&self) -> Result<(), Failure> {
        if let Some(CrlFacts { issuer, .. }) = self.foreign.last() {
            let what = format!(
                "contains the CRL of another CA ({issuer}), without which nodes refuse that CA's \
                 certificates; use a different --out, and combine both using {BUNDLE_ALL}"
            );
            return Err(Failure::at("other_crl", &self.path, what));
        }
        if self.exists && self.own.is_empty() {
            let what = "contains no CRL; use a different --out, or add --overwrite to replace it";
            return Err(Failure::at("path_exists", &self.path, what));
        }
        Ok(())
    }
}
