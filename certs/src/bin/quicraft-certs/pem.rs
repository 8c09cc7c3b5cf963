//! Reads certificates, CRLs and other sections from PEM files.

use std::path::Path;

use quicraft_certs::internal::{CertificateFacts, private_key_hash, read_pem, read_public};
use quicraft_certs::{CertificateDer, InvalidTrust};
use rustls_pki_types::CertificateRevocationListDer;
use rustls_pki_types::pem::SectionKind;
use zeroize::{Zeroize, Zeroizing};

use crate::failure::Failure;

/// The type and DER content of a PEM section.
pub(crate) type Section = (SectionKind, Vec<u8>);

/// Reads all PEM sections from a file, and fails if there are none. A private key section is
/// returned with its content erased, so the caller learns only that the file contains a key.
pub(crate) fn sections(path: &Path) -> Result<Vec<Section>, Failure> {
    let mut sections: Vec<Section> = read_pem(&read_public(path)?)
        .map_err(|error| Failure::at("bad_pem", path, format!("is not valid PEM: {error}")))?;
    for (kind, der) in &mut sections {
        if is_private_key(*kind) {
            der.zeroize();
        }
    }
    if sections.is_empty() {
        return Err(Failure::at(
            "bad_pem",
            path,
            "contains no recognized PEM section (a PEM file has lines such as -----BEGIN \
             CERTIFICATE-----)",
        ));
    }
    Ok(sections)
}

/// Returns whether a section is a private key in any format.
pub(crate) const fn is_private_key(kind: SectionKind) -> bool {
    matches!(
        kind,
        SectionKind::PrivateKey | SectionKind::EcPrivateKey | SectionKind::RsaPrivateKey
    )
}

/// Reads the PEM sections of one kind from a file, and ignores the other sections.
fn all<T: From<Vec<u8>>>(path: &Path, wanted: SectionKind) -> Result<Vec<T>, Failure> {
    Ok(sections(path)?
        .into_iter()
        .filter(|(kind, _)| *kind == wanted)
        .map(|(_, der)| der.into())
        .collect())
}

/// Reads all certificates from a file, and fails if there are none.
pub(crate) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Failure> {
    let found = all(path, SectionKind::Certificate)?;
    if found.is_empty() {
        return Err(Failure::at(
            "no_certificate",
            path,
            "contains no certificate",
        ));
    }
    Ok(found)
}

/// Reads all CRLs from a file.
pub(crate) fn crls(path: &Path) -> Result<Vec<CertificateRevocationListDer<'static>>, Failure> {
    all(path, SectionKind::Crl)
}

/// Reads a CRL file, and fails if the file is empty.
///
/// `Trust::from_pem` would treat empty input as "no CRLs". However, an empty file indicates an
/// incomplete write, and a node refuses such a file too.
pub(crate) fn list_text(path: &Path) -> Result<Zeroizing<Vec<u8>>, Failure> {
    let text = read_public(path)?;
    if text.is_empty() {
        return Err(untrusted(path, &InvalidTrust::NoCrl));
    }
    Ok(text)
}

/// Creates the failure for a CA bundle or CRL file that a node would not load.
pub(crate) fn untrusted(path: &Path, error: &InvalidTrust) -> Failure {
    Failure::new("trust", format!("{}: {error}", path.display()))
}

/// Reads and parses the first certificate in a file. In a chain, this is the node's certificate.
pub(crate) fn first_certificate(
    path: &Path,
) -> Result<(CertificateDer<'static>, CertificateFacts), Failure> {
    let first = certificates(path)?.swap_remove(0);
    let facts = facts(&first, path)?;
    Ok((first, facts))
}

/// Parses a certificate. `path` is only used in error messages.
pub(crate) fn facts(der: &CertificateDer<'_>, path: &Path) -> Result<CertificateFacts, Failure> {
    CertificateFacts::read(der).map_err(|refusal| {
        let text = format!("a certificate in {}: {refusal}", path.display());
        Failure::new(refusal.label(), text)
    })
}

/// Reads a private key from a file, and returns the hash of the matching public key. Returns `None`
/// if the file contains no usable key.
///
/// File permissions are not checked, because nothing is signed with the key.
pub(crate) fn key_hash(path: &Path) -> Option<[u8; 32]> {
    let pem = read_public(path).ok()?;
    private_key_hash(&pem, &path.display().to_string()).ok()
}
