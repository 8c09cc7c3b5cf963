//! The `node sign` command, which issues a certificate for the public key in a signing request.

use std::path::PathBuf;

use clap::Args;
use quicraft_certs::internal::read_public;
use quicraft_certs::{AuthorityError, CertificateRequest};

use crate::authority::{AuthorityArgs, Key, LifeArgs, OpenAuthority};
use crate::failure::Failure;
use crate::folder::{CRL_FILE, certificate_file};
use crate::report::Report;
use crate::values::NodeArgs;

/// Issue a certificate for a signing request. Run this command on the machine that has the CA's
/// key. The node's identity is taken from --cluster and --id, not from the request
#[derive(Debug, Args)]
pub(crate) struct Sign {
    /// The signing request created by `node csr`
    #[arg(long, value_name = "FILE")]
    csr: PathBuf,
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    authority: AuthorityArgs,
    /// Output directory for ca.crt, crl.pem and node-N.crt, created if needed
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    #[command(flatten)]
    life: LifeArgs,
    /// Replace an existing node-N.crt
    #[arg(long)]
    overwrite: bool,
}

impl Sign {
    pub(crate) fn run(self) -> Result<Report, Failure> {
        self.authority.run(|open, report| self.sign(open, report))
    }

    fn sign(&self, open: &mut OpenAuthority, report: &mut Report) -> Result<(), Failure> {
        open.expect_cluster(&self.node.cluster)?;
        let request = self.read_request()?;
        open.import_from_folders(&[&self.out], report);
        open.refuse_revoked_key(&request.key_hash())?;
        let certificate = open.certify(
            self.node.id,
            &Key::Requested(&request),
            &self.life,
            &certificate_file(&self.out, self.node.id),
            self.overwrite,
            report,
        )?;
        open.warn_of_others(&certificate, report);
        if open.revocations.may_lack_revoked_key(self.node.id.get()) {
            report.warn(
                "the CA's record has lost certificates, so it cannot rule out that this key was \
                 revoked; use the certificate only if the request was made with a new key",
            );
        }
        let crl = if self.out.join(CRL_FILE).exists() {
            ", crl.pem"
        } else {
            ""
        };
        report.line(format!(
            "copy ca.crt{crl} and node-{}.crt to the directory that contains the node's key",
            self.node.id
        ));
        Ok(())
    }

    fn read_request(&self) -> Result<CertificateRequest, Failure> {
        let text = read_public(&self.csr)?;
        let request = CertificateRequest::from_pem(&text).map_err(|error| match error {
            AuthorityError::BadRequest { detail } => Failure::at(
                "bad_request",
                &self.csr,
                format!(
                    "cannot be signed: {detail}; create it with `quicraft-certs node csr` on the \
                     node"
                ),
            ),
            error => error.into(),
        })?;
        // The claimed identity is not used, but a mismatch means that this is the wrong file.
        let NodeArgs { cluster, id } = &self.node;
        if let Some(claimed) = request.claimed()
            && (claimed.node() != *id || claimed.cluster() != cluster)
        {
            let node = claimed.node();
            let cluster = claimed.cluster();
            return Err(Failure::at(
                "other_request",
                &self.csr,
                format!(
                    "was created for node {node} of {cluster}; use --id {node} --cluster \
                     {cluster}, or pass the request for node {id}"
                ),
            ));
        }
        Ok(request)
    }
}
