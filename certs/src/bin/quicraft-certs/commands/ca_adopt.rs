//! The `ca adopt` command, which creates the record of issued certificates for an existing CA. A CA
//! needs this if it was created with the library, or if its record was lost.

use std::iter;

use clap::Args;

use crate::authority::AuthorityArgs;
use crate::failure::Failure;
use crate::folder::{CRL_FILE, report_files};
use crate::lists::Lists;
use crate::record::Record;
use crate::report::Report;

/// Create the missing certificate record for an existing CA, and import the revocations from its
/// crl.pem
#[derive(Debug, Args)]
pub(crate) struct Adopt {
    #[command(flatten)]
    authority: AuthorityArgs,
}

impl Adopt {
    pub(crate) fn run(self) -> Result<Report, Failure> {
        let authority = self.authority.load()?;
        let path = self.authority.record_path();
        if path.symlink_metadata().is_ok() {
            return Err(Failure::at(
                "path_exists",
                &path,
                "exists, so the CA already has a record; if it is damaged, restore it from a \
                 backup",
            ));
        }

        let mut record = Record::new(&authority);
        record.lost_certificates = true;
        let lists = Lists::read(&self.authority.ca.join(CRL_FILE), &authority)?;
        lists.expect_replaceable()?;
        for list in &lists.own {
            record.take_over(list);
        }
        record.start(&path)?;

        let cluster = authority.cluster();
        let revoked = record.certificates.len();
        let mut report = Report::done();
        report.line(format!(
            "created a record for the CA of cluster {cluster}: {revoked} revoked certificates"
        ));
        report.field("cluster", cluster.as_str());
        report.field("revoked", revoked);
        report.warn(
            "previously issued certificates are not in the record; add them by passing the nodes' \
             directories to `quicraft-certs crl --import`, or revoke one with --cert",
        );
        report_files(iter::once(path.as_path()), &mut report);
        Ok(report)
    }
}
