//! Reads the CRLs in a file that a command may replace, so that replacing the file loses no
//! revocation.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use quicraft_certs::internal::{CrlFacts, is_crl_of};
use quicraft_certs::{Authority, CertificateDer, Serial};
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

/// What a node's directory needs in order to honour the revocations of a CA.
pub(crate) enum NodeCrl {
    /// The directory needs no change.
    Keep,
    /// The directory needs a copy of the CA's CRL.
    Copy,
    /// The directory lacks a revocation, but a copy would lose other revocations or lock out the
    /// certificates of another CA.
    Combine,
}

impl Lists {
    /// Compares this file of a node with the CA's file `source`. `is_new` tells whether the node's
    /// directory is being set up, and `is_only_ca` whether the node depends on no other CA.
    ///
    /// A directory that is in use gets a CRL only for a revocation, because its operator may not be
    /// prepared to renew a CRL.
    pub(crate) fn compare(&self, source: &Self, is_new: bool, is_only_ca: bool) -> NodeCrl {
        let known = self.revoked();
        let wanted = source.revoked();
        let lacks_revocation = !wanted.is_subset(&known);
        let lacks_first_crl = is_new && !self.exists && !source.own.is_empty();
        let can_copy = is_only_ca
            && known.is_subset(&wanted)
            && self.foreign.is_empty()
            && !self.path.is_symlink();

        if can_copy && (lacks_revocation || lacks_first_crl) {
            NodeCrl::Copy
        } else if lacks_revocation {
            NodeCrl::Combine
        } else {
            NodeCrl::Keep
        }
    }

    fn revoked(&self) -> BTreeSet<&Serial> {
        self.own.iter().flat_map(|list| &list.revoked).collect()
    }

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
