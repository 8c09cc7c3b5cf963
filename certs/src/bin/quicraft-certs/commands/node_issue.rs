//! The `node issue` command, which creates a node's key and certificate on the CA's machine.

use std::path::PathBuf;

use clap::Args;

use crate::authority::{AuthorityArgs, Key, LifeArgs};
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
    /// Output directory for ca.crt, node-N.crt and node-N.key, created if needed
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
        let mut report = Report::done();
        let NodeArgs { cluster, id } = self.node;
        let mut open = self.authority.open()?;
        open.expect_cluster(&cluster)?;
        let certificate = open.certify(
            id,
            &Key::New,
            &self.life,
            &certificate_file(&self.out, id),
            self.overwrite,
            &mut report,
        )?;
        open.warn_of_others(&certificate, &mut report);
        report.line(format!(
            "anyone with this key can vote as node {id}; keep it only on that node"
        ));
        Ok(report)
    }
}
