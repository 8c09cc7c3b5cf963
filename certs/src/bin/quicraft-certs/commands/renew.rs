//! The `renew` command, which issues a new certificate for a node and optionally replaces its key.

use std::path::PathBuf;

use clap::Args;
use quicraft_certs::NodeId;

use crate::authority::{AuthorityArgs, Key, LifeArgs, OpenAuthority};
use crate::failure::Failure;
use crate::folder::{SECRET_FILE, certificate_file, folder_of};
use crate::found::Found;
use crate::pem::first_certificate;
use crate::report::Report;

/// Renew a node's certificate, keeping its lifetime and key unless --days or --new-key is given
#[derive(Debug, Args)]
pub(crate) struct Renew {
    #[command(flatten)]
    authority: AuthorityArgs,
    #[command(flatten)]
    renewal: Renewal,
}

/// The certificate to renew, and how to renew it.
#[derive(Debug, Default, Args)]
pub(crate) struct Renewal {
    /// The node's current certificate
    #[arg(long, value_name = "FILE")]
    cert: PathBuf,
    /// Output directory. Without this option, the certificate is renewed in place, which requires
    /// --overwrite and a --cert file named node-N.crt or tls.crt
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Also generate a new key. Any roster that pins the old key must be updated
    #[arg(long)]
    new_key: bool,
    #[command(flatten)]
    life: LifeArgs,
    /// Replace existing files
    #[arg(long)]
    overwrite: bool,
}

impl Renew {
    pub(crate) fn run(self) -> Result<Report, Failure> {
        self.authority
            .run(|open, report| self.renewal.run(open, report))
    }
}

impl Renewal {
    /// Creates the options for replacing `cert` with a certificate for the same key. The new
    /// certificate is valid for `days` days, or has the old lifetime if `days` is `None`.
    pub(crate) fn in_place(cert: PathBuf, days: Option<u64>) -> Self {
        Self {
            cert,
            life: LifeArgs {
                days,
                ..LifeArgs::default()
            },
            overwrite: true,
            ..Self::default()
        }
    }

    pub(crate) fn run(
        mut self,
        open: &mut OpenAuthority,
        report: &mut Report,
    ) -> Result<(), Failure> {
        let (der, facts) = first_certificate(&self.cert)?;
        let other_fix = ", or move the node to this one with `quicraft-certs node issue`";
        let identity = open.issued(&der, &self.cert, other_fix)?;
        let node = identity.node();
        let serial = &facts.serial;

        let folder = folder_of(&self.cert);
        open.import_certificates(Found::at(&self.cert, &open.authority));
        let out_folder = self.out.as_deref().unwrap_or(folder);
        open.import_from_folders(&[folder, out_folder], report);
        if let Some(entry) = open.record().find(&serial.to_string())
            && entry.revoked.is_some()
        {
            return Err(Failure::new(
                "revoked",
                format!(
                    "certificate {serial} is revoked and cannot be renewed; create a new one \
                     with `quicraft-certs node issue --id {node}`"
                ),
            ));
        }

        let target = self.target(node)?;
        let key = if self.new_key {
            Key::New
        } else {
            open.refuse_revoked_key(&facts.key_hash)?;
            Key::Former(&der)
        };
        // Keep the old certificate's additional DNS names.
        let own = identity.dns_name();
        let others = facts.dns_names.iter().filter(|name| **name != own);
        self.life.dns.extend(others.cloned());
        self.life.former = Some(facts.lifetime());
        open.certify(node, &key, &self.life, &target, self.overwrite, report)?;

        report.line(if self.new_key {
            format!(
                "the old key stays valid until its certificates expire; if it has leaked, install \
                 the new files and run `quicraft-certs revoke --serial {serial}`"
            )
        } else {
            format!(
                "the old certificate {serial} stays valid until it expires; it has the same key, \
                 so revoking either certificate revokes both"
            )
        });
        report.field("former_serial", serial.to_string());
        Ok(())
    }

    /// Returns the path to write the renewed certificate to.
    ///
    /// Without `--out`, the existing certificate must be named `node-N.crt` or `tls.crt`. For other
    /// names, it is unknown where the node expects its key.
    fn target(&self, node: NodeId) -> Result<PathBuf, Failure> {
        let usual = certificate_file(folder_of(&self.cert), node);
        let is_known =
            usual.file_name() == self.cert.file_name() || self.cert.ends_with(SECRET_FILE);
        match &self.out {
            Some(out) => Ok(certificate_file(out, node)),
            None if is_known => Ok(self.cert.clone()),
            None => Err(Failure::at(
                "other_name",
                &self.cert,
                format!(
                    "is not named node-{node}.crt, so it cannot be renewed in place; choose an \
                     output directory with --out, then move the new file into place"
                ),
            )),
        }
    }
}
