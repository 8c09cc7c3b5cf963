//! The `ca init` command, which creates a CA and stores its key separately from its certificate.

use std::path::{Path, PathBuf, absolute};

use clap::Args;
use quicraft_certs::internal::{Audience, AuthorityOptions, StagedFiles};
use quicraft_certs::{Authority, ClusterName, WallClock};

use crate::date::{DAY, date, time};
use crate::failure::Failure;
use crate::folder::{CA_FILE, folder_of, overwrite, report_files};
use crate::record::Record;
use crate::report::Report;
use crate::values::cluster_name;

/// Create a CA for one cluster. Writes ca.crt, a private key, and a record of issued certificates
/// next to the key
#[derive(Debug, Args)]
pub(crate) struct Init {
    /// The cluster name, such as prod.example. The CA only issues certificates for this cluster
    #[arg(long, value_name = "NAME", value_parser = cluster_name)]
    cluster: ClusterName,
    /// Output directory for the CA's certificate, created if needed
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Output file for the CA's private key, which must not be in the --out directory. Anyone with
    /// this key can issue node certificates
    #[arg(long, value_name = "FILE")]
    ca_key: PathBuf,
    /// Validity period of the CA in days
    #[arg(long, value_name = "N", default_value_t = 3650)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=36_500))]
    days: u64,
    /// Replace an existing CA. The certificates that the old CA issued can then no longer be
    /// revoked
    #[arg(long)]
    overwrite: bool,
}

impl Init {
    pub(crate) fn run(self) -> Result<Report, Failure> {
        let certificate = self.out.join(CA_FILE);
        if same_folder(&self.out, folder_of(&self.ca_key)) {
            return Err(Failure::usage(format!(
                "{} would be in {}, whose files are copied to every node; use a --ca-key in \
                 another directory",
                self.ca_key.display(),
                self.out.display()
            )));
        }
        let record = Record::beside(&self.ca_key);
        self.expect_no_ca(&record, &certificate)?;

        let now = WallClock::system().now().as_secs();
        let mut options = AuthorityOptions::default();
        options.not_after = Some(time(now.saturating_add(self.days * DAY)));
        let authority = Authority::with_options(self.cluster, options)?;

        let mut files = StagedFiles::new(overwrite(self.overwrite));
        // Commit the certificate last. The CA is unusable without it, so a crash cannot leave a
        // usable CA that has no record.
        let text = Record::new(&authority).to_text()?;
        files.add(&record, &text, Audience::Owner)?;
        files.add(&self.ca_key, authority.key_pem(), Audience::Owner)?;
        files.add(&certificate, authority.root_pem(), Audience::Everybody)?;
        files.commit()?;

        let mut report = Report::done();
        let cluster = authority.cluster();
        let not_after = date(authority.not_after());
        report.line(format!(
            "created a CA for cluster {cluster}, valid until {not_after}"
        ));
        report.field("cluster", cluster.as_str());
        report.field("not_after", not_after);
        report.field("key_hash", hex::encode(authority.key_hash()));
        report.field("ca_key", self.ca_key.display().to_string());
        report.field("record", record.display().to_string());
        let written = [certificate.as_path(), &self.ca_key, &record];
        report_files(written.into_iter(), &mut report);
        report.line(format!(
            "keep {} and {} off the nodes, and back up both files",
            self.ca_key.display(),
            record.display()
        ));
        Ok(report)
    }

    /// Fails if a CA already exists at the output paths, unless `--overwrite` was given.
    ///
    /// The error message does not recommend `--overwrite`, because the existing key and record are
    /// needed for as long as any node uses a certificate from that CA.
    fn expect_no_ca(&self, record: &Path, certificate: &Path) -> Result<(), Failure> {
        if self.overwrite {
            return Ok(());
        }

        let outputs = [
            (record, "--ca-key"),
            (self.ca_key.as_path(), "--ca-key"),
            (certificate, "--out"),
        ];
        for (path, option) in outputs {
            if path.symlink_metadata().is_ok() {
                let what = format!(
                    "exists; use a different {option}: --overwrite would destroy the existing CA"
                );
                return Err(Failure::at("path_exists", path, what));
            }
        }
        Ok(())
    }
}

/// Returns whether two paths refer to the same directory, even if they are written differently.
fn same_folder(one: &Path, other: &Path) -> bool {
    match (one.canonicalize(), other.canonicalize()) {
        (Ok(one), Ok(other)) => one == other,
        // Neither directory exists yet, so only the paths can be compared.
        (Err(_), Err(_)) => absolute(one).ok() == absolute(other).ok(),
        _ => false,
    }
}
