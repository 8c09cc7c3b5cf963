//! The `crl` command, which issues a fresh CRL before the previous one becomes stale.

use std::path::{Path, PathBuf};

use clap::Args;
use quicraft_certs::internal::{Audience, CrlOptions, Overwrite, Revocation, StagedFiles};

use crate::authority::{AuthorityArgs, OpenAuthority};
use crate::date::{DAY, date, time};
use crate::failure::Failure;
use crate::folder::{BUNDLE_ALL, CRL_FILE, commit, overwrite};
use crate::found::Found;
use crate::lists::Lists;
use crate::report::Report;

/// Regenerate crl.pem. Nodes refuse all peers once their CRL is a day overdue for an update
#[derive(Debug, Args)]
pub(crate) struct Crl {
    #[command(flatten)]
    authority: AuthorityArgs,
    #[command(flatten)]
    list: ListArgs,
}

/// Options for writing a CRL.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Number of days until the next CRL is due
    #[arg(long, value_name = "N", default_value_t = 30)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=3_650))]
    days: u64,
    /// Output file [default: crl.pem in the CA's directory]
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Add the revocations and certificates in this file or node directory to the CA's record, for
    /// example after the CA was restored from a backup (repeatable)
    #[arg(long, value_name = "PATH")]
    import: Vec<PathBuf>,
    /// Replace the output file even if it contains something other than an older CRL from this CA
    #[arg(long)]
    overwrite: bool,
}

impl Crl {
    pub(crate) fn run(self) -> Result<Report, Failure> {
        self.authority.run(|open, report| {
            let target = self.list.expect_target(open, report)?;
            self.list.write(open, &target, report)?;
            Ok(())
        })
    }
}

/// The path to write a CRL to, and whether an existing file at that path may be replaced.
pub(crate) struct Target {
    path: PathBuf,
    overwrite: Overwrite,
}

impl ListArgs {
    /// Returns the output path for the new CRL, after checking that the file may be written. Call
    /// this before revoking anything.
    ///
    /// This also imports the revocations from the output file, from the CA's own CRL and from the
    /// paths of `--import`, so that the new CRL keeps them.
    pub(crate) fn expect_target(
        &self,
        open: &mut OpenAuthority,
        report: &mut Report,
    ) -> Result<Target, Failure> {
        let path = match &self.out {
            Some(out) => out.clone(),
            None => open.folder.join(CRL_FILE),
        };

        let former = match Lists::read(&path, &open.authority) {
            Ok(former) => Some(former),
            // With `--overwrite`, the file may be replaced whatever it contains.
            Err(_) if self.overwrite => None,
            Err(failure) => return Err(failure),
        };
        if let Some(former) = &former {
            if !self.overwrite {
                former.expect_replaceable()?;
            }
            open.import_revocations(former, report);
        }
        // Import from the CA's own directory, which `import_from_folders` always includes.
        open.import_from_folders(&[], report);
        for path in &self.import {
            import(path, open, report)?;
        }

        let has_own_crl = former.is_some_and(|lists| !lists.own.is_empty());
        Ok(Target {
            path,
            overwrite: overwrite(self.overwrite || has_own_crl),
        })
    }

    /// Writes a CRL that lists every certificate that the CA's record marks as revoked, and returns
    /// it as PEM text.
    pub(crate) fn write(
        &self,
        open: &mut OpenAuthority,
        target: &Target,
        report: &mut Report,
    ) -> Result<String, Failure> {
        let mut revoked = Vec::new();
        for entry in &open.record().certificates {
            let Some(at) = entry.revoked else { continue };
            let serial = entry.serial.parse().map_err(|error| {
                Failure::new("bad_record", format!("serial {}: {error}", entry.serial))
            })?;
            revoked.push(Revocation::new(serial, time(at)));
        }

        let number = open.record().crl_number.saturating_add(1);
        open.revocations.record.crl_number = number;
        let now = open.authority.now();
        let next_update = now.as_secs().saturating_add(self.days * DAY);
        let mut options = CrlOptions::default();
        options.number = Some(number);
        options.this_update = Some(now);
        options.next_update = Some(time(next_update));
        let text = open.authority.crl_of(&revoked, &options)?;

        // Save the CRL number first, so that two different CRLs never share a number.
        open.save()?;
        let mut files = StagedFiles::new(target.overwrite);
        files.add(&target.path, &text, Audience::Everybody)?;

        let cluster = open.authority.cluster();
        let revoked = revoked.len();
        let this_update = date(now.as_secs());
        let next_update = date(next_update);
        report.line(format!(
            "CRL {number} of cluster {cluster}: {revoked} revoked certificates, next update \
             {next_update}"
        ));
        report.field("crl_number", number);
        report.field("revoked", revoked);
        report.field("this_update", this_update);
        report.field("next_update", next_update);
        commit(files, report)?;
        open.wrote_crl = true;
        report.line(format!(
            "copy {} to every node as {CRL_FILE}, and regenerate it before each next update is due",
            target.path.display()
        ));
        report.line(format!(
            "if nodes trust several CAs, combine all CRLs using {BUNDLE_ALL}; with only this \
             CRL, nodes refuse certificates from the other CAs"
        ));
        Ok(text)
    }
}

/// Imports the certificates and revocations in a file or a node's directory. Fails if `path`
/// contains no node certificate or CRL that this CA has signed.
fn import(path: &Path, open: &mut OpenAuthority, report: &mut Report) -> Result<(), Failure> {
    let found = Found::at(path, &open.authority);
    let has_certificate = !found.own.is_empty();
    for failure in &found.unreadable {
        report.warn(format!("a file was not imported: {failure}"));
    }
    open.import_certificates(found);
    let lists = if path.is_dir() {
        Lists::read(&path.join(CRL_FILE), &open.authority)?
    } else {
        Lists::read(path, &open.authority)?
    };
    if lists.own.is_empty() && !has_certificate {
        let what = "is missing, or has no CRL of this CA and none of its node certificates; pass a \
                    node's directory, crl.pem or certificate to --import";
        return Err(Failure::at("no_crl", path, what));
    }
    open.import_revocations(&lists, report);
    Ok(())
}
