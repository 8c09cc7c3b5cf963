//! The `fingerprint` command, which prints the hash of a public key. A roster entry can pin this
//! hash to accept only that key.

use std::path::PathBuf;

use clap::Args;
use quicraft_certs::internal::{pem_text, private_key_hash, read_private_key};
use quicraft_certs::{CertificateDer, CertificateRequest};
use rustls_pki_types::pem::SectionKind;

use crate::failure::Failure;
use crate::pem::{Section, facts, is_private_key, sections};
use crate::report::Report;

/// Print the SHA-256 hash of a public key (SPKI), which a roster can pin
///
/// The hash does not change when a certificate is renewed with the same key. It equals the output
/// of: openssl x509 -in FILE -noout -pubkey | openssl pkey -pubin -outform DER | openssl dgst
/// -sha256
#[derive(Debug, Args)]
pub(crate) struct Fingerprint {
    /// A certificate, signing request or private key
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

impl Fingerprint {
    pub(crate) fn run(self) -> Result<Report, Failure> {
        let first = sections(&self.file)?.swap_remove(0);
        let hash = hex::encode(self.hash(first)?);
        let mut report = Report::done();
        report.line(hash.as_str());
        report.field("file", self.file.display().to_string());
        report.field("key_hash", hash);
        Ok(report)
    }

    fn hash(&self, (kind, der): Section) -> Result<[u8; 32], Failure> {
        match kind {
            SectionKind::Certificate => Ok(facts(&CertificateDer::from(der), &self.file)?.key_hash),
            SectionKind::Csr => {
                let text = pem_text("CERTIFICATE REQUEST", &der);
                Ok(CertificateRequest::from_pem(text.as_bytes())?.key_hash())
            }
            kind if is_private_key(kind) => {
                // Read the file again with the permission check that a node applies to keys.
                let pem = read_private_key(&self.file)?;
                Ok(private_key_hash(&pem, &self.file.display().to_string())?)
            }
            _ => Err(Failure::at(
                "no_key",
                &self.file,
                "contains no key; pass a certificate, a signing request or a private key",
            )),
        }
    }
}
