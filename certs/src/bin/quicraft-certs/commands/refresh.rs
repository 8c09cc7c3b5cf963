//! The `refresh` command, which does all the routine renewals in one run.

use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use quicraft_certs::CredentialFiles;
use quicraft_certs::internal::{Audience, Overwrite, StagedFiles};

use super::crl::ListArgs;
use super::needs_renewal::due;
use super::renew::Renewal;
use crate::authority::{AuthorityArgs, OpenAuthority};
use crate::failure::{Failure, explain};
use crate::folder::{CRL_FILE, commit};
use crate::found::Found;
use crate::lists::Lists;
use crate::pem::first_certificate;
use crate::report::Report;

/// Regenerate the CRL, copy it to the nodes' directories, and renew the certificates that are due
///
/// Run this daily, for example from cron. Running nodes load the new files by themselves. The new
/// CRL keeps every revocation that is found in any of the directories, and certificates that the
/// CA's record has lost are recorded again. A problem with one directory does not affect the
/// others, but makes the command fail at the end.
#[derive(Debug, Args)]
pub(crate) struct Refresh {
    #[command(flatten)]
    authority: AuthorityArgs,
    #[command(flatten)]
    list: ListArgs,
    /// Validity period of renewed certificates in days [default: that of the old certificate]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=36_500))]
    cert_days: Option<u64>,
    /// The nodes' directories, each with a file node-N.crt or tls.crt
    #[arg(value_name = "DIR", required = true)]
    directories: Vec<PathBuf>,
}

impl Refresh {
    pub(crate) fn run(self) -> Result<Report, Failure> {
        self.authority
            .run(|open, report| self.refresh_all(open, report))
    }

    fn refresh_all(&self, open: &mut OpenAuthority, report: &mut Report) -> Result<(), Failure> {
        let target = self.list.expect_target(open, report)?;
        // Read every directory before writing to any, so that the new CRL includes the revocations
        // from all of them.
        let crl_files: Vec<_> = self
            .directories
            .iter()
            .map(|directory| import(open, directory, report))
            .collect();

        // Discard the report of this step. It advises copying the CRL, which this command does itself.
        let crl = self.list.write(open, &target, &mut Report::done())?;
        let mut renewed = Vec::new();
        for (directory, crl_file) in self.directories.iter().zip(crl_files) {
            let name = directory.display();
            let refreshed = match crl_file {
                Ok(file) => refresh(open, directory, &file, &crl, self.cert_days, report),
                Err(failure) => Err(failure),
            };
            match refreshed {
                Ok(Refreshed::Crl) => report.line(format!("{name}: new CRL")),
                Ok(Refreshed::CrlAndCertificate) => {
                    report.line(format!("{name}: new CRL and new certificate"));
                    renewed.push(name.to_string());
                }
                Err(failure) => {
                    report.warn(format!("{name} is not up to date: {failure}"));
                    report.mark_failed();
                }
            }
        }
        report.field("renewed", renewed);
        Ok(())
    }
}

/// Imports the certificates and revocations from one node's directory, and returns the CRL file to
/// replace.
fn import(
    open: &mut OpenAuthority,
    directory: &Path,
    report: &mut Report,
) -> Result<PathBuf, Failure> {
    open.import_certificates(Found::at(directory, &open.authority));
    let mut path = directory.join(CRL_FILE);
    // Replace the target of a symlink, not the symlink itself. Otherwise the node would miss
    // revocations that are later written to the target.
    if path.is_symlink() {
        path = fs::canonicalize(&path)
            .map_err(|error| Failure::at("read", &path, format!("is a broken link: {error}")))?;
    }
    let lists = Lists::read(&path, &open.authority)?;
    open.import_revocations(&lists, report);
    lists.expect_replaceable()?;
    Ok(path)
}

/// The files that were replaced in a node's directory.
enum Refreshed {
    Crl,
    CrlAndCertificate,
}

/// Brings one node's directory up to date.
fn refresh(
    open: &mut OpenAuthority,
    directory: &Path,
    crl_file: &Path,
    crl: &str,
    days: Option<u64>,
    report: &mut Report,
) -> Result<Refreshed, Failure> {
    let certificate = CredentialFiles::in_directory(directory)
        .map_err(|error| Failure::new("no_certificate", explain(&error)))?
        .cert;

    let mut files = StagedFiles::new(Overwrite::Replace);
    files.add(crl_file, crl, Audience::Everybody)?;
    let mut step = Report::done();
    commit(files, &mut step)?;

    let (_, facts) = first_certificate(&certificate)?;
    let is_due = open.authority.now().as_secs() >= due(facts.not_before, facts.not_after, None);
    if is_due {
        Renewal::in_place(certificate, days).run(open, &mut step)?;
    } else if let Some(entry) = open.record().find(&facts.serial.to_string())
        && entry.revoked.is_some()
    {
        step.warn(format!(
            "{} is revoked; give node {} a new key with `quicraft-certs node issue`, or stop \
             refreshing its directory",
            certificate.display(),
            entry.node
        ));
    }
    report.take_warnings(step);
    Ok(if is_due {
        Refreshed::CrlAndCertificate
    } else {
        Refreshed::Crl
    })
}
