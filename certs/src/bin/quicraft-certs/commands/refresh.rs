//! The `refresh` command, which does all the routine renewals in one run.

use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use quicraft_certs::{Audience, Overwrite, StagedFiles};

use super::crl::{ListArgs, former_list};
use super::needs_renewal::due;
use super::renew::Renewal;
use crate::authority::{AuthorityArgs, OpenAuthority};
use crate::failure::Failure;
use crate::folder::{CRL_FILE, commit};
use crate::pem::first_certificate;
use crate::report::Report;

/// Regenerate the CRL, copy it to the nodes' directories, and renew the certificates that are due
///
/// Run this daily, for example from cron. Running nodes load the new files by themselves. A problem
/// with one directory does not affect the others, but makes the command fail at the end.
#[derive(Debug, Args)]
pub(crate) struct Refresh {
    #[command(flatten)]
    authority: AuthorityArgs,
    #[command(flatten)]
    list: ListArgs,
    /// The nodes' directories, each with a file node-N.crt
    #[arg(value_name = "DIR", required = true)]
    directories: Vec<PathBuf>,
}

impl Refresh {
    pub(crate) fn run(self) -> Result<Report, Failure> {
        let (mut report, mut open) = (Report::done(), self.authority.open()?);
        let target = self.list.expect_target(&mut open, &mut report)?;
        // The advice of the single steps does not apply, because this command follows it.
        let crl = self.list.write(&mut open, &target, &mut Report::done())?;
        let mut renewed = Vec::new();
        for directory in &self.directories {
            let name = directory.display();
            match refresh(&mut open, directory, &crl, &mut report) {
                Ok(false) => report.line(format!("{name}: new CRL")),
                Ok(true) => {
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
        Ok(report)
    }
}

/// Brings one node's directory up to date, and returns whether its certificate was renewed.
fn refresh(
    open: &mut OpenAuthority,
    directory: &Path,
    crl: &str,
    report: &mut Report,
) -> Result<bool, Failure> {
    let (certificate, crl_file) = (certificate_in(directory)?, directory.join(CRL_FILE));
    // This refuses a file that also has the CRL of another CA.
    former_list(&crl_file, &open.authority)?;
    let mut files = StagedFiles::new(Overwrite::Replace);
    files.add(&crl_file, crl, Audience::Everybody)?;
    let mut step = Report::done();
    commit(files, &mut step)?;
    let (_, facts) = first_certificate(&certificate)?;
    let is_due = open.authority.now().as_secs() >= due(facts.not_before, facts.not_after, None);
    if is_due {
        Renewal::in_place(certificate).run(open, &mut step)?;
    }
    report.take_warnings(step);
    Ok(is_due)
}

fn certificate_in(directory: &Path) -> Result<PathBuf, Failure> {
    let entries = fs::read_dir(directory).map_err(|error| Failure::at("io", directory, error))?;
    let is_certificate = |path: &PathBuf| {
        let id = || {
            path.file_name()?
                .to_str()?
                .strip_prefix("node-")?
                .strip_suffix(".crt")
        };
        id().is_some_and(|id| id.parse::<u64>().is_ok())
    };
    let mut found = entries.flatten().map(|it| it.path()).filter(is_certificate);
    match (found.next(), found.next()) {
        (Some(path), None) => Ok(path),
        _ => Err(Failure::at(
            "no_certificate",
            directory,
            "must contain exactly one file node-N.crt",
        )),
    }
}
