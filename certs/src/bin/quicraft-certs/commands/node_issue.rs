//! The `node issue` command, which creates a node's key and certificate on the CA's machine.

use std::path::PathBuf;

use clap::Args;

use crate::authority::{AuthorityArgs, Key, LifeArgs, OpenAuthority};
use crate::failure::Failure;
use crate::folder::certificate_file;
use crate::report::Report;
use crate::values::NodeArgs;

/// Generate a private key and issue a certificate for a node
#[derive(Debug, Args)]
pub(crate) struct Issue {
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    authority: AuthorityArgs,
    /// Output directory for ca.crt, crl.pem, node-N.crt and node-N.key, created if needed
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    #[command(flatten)]
    life: LifeArgs,
    /// Replace existing node-N.crt and node-N.key files
    #[arg(long)]
    overwrite: bool,
}

impl Issue {
    pub(crate) fn run(self) -> Result<Report, Failure> {
        self.authority.run(|open, report| self.issue(open, report))
    }

    fn issue(&self, open: &mut OpenAuthority, report: &mut Report) -> Result<(), Failure> {
        let id = self.node.id;
        open.expect_cluster(&self.node.cluster)?;
        open.import_from_folders(&[&self.out], report);
        let certificate = open.certify(
            id,
            &Key::New,
            &self.life,
            &certificate_file(&self.out, id),
            self.overwrite,
            report,
        )?;
        open.warn_of_others(&certificate, report);
        report.line(format!(
            "anyone with this key can vote as node {id}; keep it only on that node"
        ));
        Ok(())
    }
}
