//! The `crl` command, which issues a fresh CRL before the previous one becomes stale.

use std::path::{Path, PathBuf};

use clap::Args;
use quicraft_certs::{
    Audience, Authority, CertificateDer, CrlFacts, CrlOptions, Overwrite, Revocation, StagedFiles,
    is_crl_of,
};
use rustls_pki_types::pem::PemObject;

use crate::authority::{AuthorityArgs, OpenAuthority};
use crate::date::{DAY, date, time};
use crate::failure::Failure;
use crate::folder::{BUNDLE_ALL, CRL_FILE, commit, overwrite};
use crate::pem::crls;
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
    /// Replace the output file even if it contains something other than an older CRL from this CA
    #[arg(long)]
    overwrite: bool,
}

impl Crl {
    pub(crate) fn run(self) -> Result<Report, Failure> {
        let mut report = Report::done();
        let mut open = self.authority.open()?;
        let target = self.list.expect_target(&mut open, &mut report)?;
        self.list.write(&mut open, &target, &mut report)?;
        Ok(report)
    }
}

/// The path to write a CRL to, and whether an existing file at that path may be replaced.
type Target = (PathBuf, Overwrite);

impl ListArgs {
    /// Returns the output path for the new CRL, after checking that the file may be written. Call
    /// this before revoking anything.
    ///
    /// This also copies the revocations from the existing CRL into the CA's record, which may lack
    /// some of them if it was restored from a backup. Without this step, the new CRL would omit
    /// those revocations and make the certificates valid again.
    pub(crate) fn expect_target(
        &self,
        open: &mut OpenAuthority,
        report: &mut Report,
    ) -> Result<Target, Failure> {
        let beside = || open.folder.join(CRL_FILE);
        let path = self.out.clone().unwrap_or_else(beside);
        let former = match former_list(&path, &open.authority) {
            // With `--overwrite`, the file may be replaced whatever it contains.
            Err(_) if self.overwrite => None,
            former => former?,
        };
        let taken = former
            .as_ref()
            .map_or(0, |list| open.record.take_over(list));
        if taken > 0 {
            report.warn(format!(
                "imported {taken} revocations from {} that were missing from the record; if the \
                 record is an old backup, it also lacks newer certificates, which you can revoke \
                 with --cert",
                path.display()
            ));
        }
        Ok((path, overwrite(self.overwrite || former.is_some())))
    }

    /// Writes a CRL that lists every certificate that the CA's record marks as revoked, and returns
    /// it as PEM text.
    pub(crate) fn write(
        &self,
        open: &mut OpenAuthority,
        (path, overwrite): &Target,
        report: &mut Report,
    ) -> Result<String, Failure> {
        let mut revoked = Vec::new();
        for entry in &open.record.certificates {
            let Some(at) = entry.revoked else { continue };
            let serial = entry.serial.parse().map_err(|error| {
                Failure::new("bad_record", format!("serial {}: {error}", entry.serial))
            })?;
            revoked.push(Revocation::new(serial, time(at)));
        }
        open.record.crl_number = open.record.crl_number.saturating_add(1);
        let number = open.record.crl_number;
        let now = open.authority.now();
        let next_update = now.as_secs().saturating_add(self.days * DAY);
        let mut options = CrlOptions::default();
        options.number = Some(number);
        options.this_update = Some(now);
        options.next_update = Some(time(next_update));
        let text = open.authority.crl_of(&revoked, &options)?;
        // Save the CRL number first, so that two different CRLs never share a number.
        open.save()?;
        let mut files = StagedFiles::new(*overwrite);
        files.add(path, &text, Audience::Everybody)?;
        let (cluster, revoked) = (open.authority.cluster(), revoked.len());
        let (this_update, next_update) = (date(now.as_secs()), date(next_update));
        report.line(format!(
            "CRL {number} of cluster {cluster}: {revoked} revoked certificates, next update \
             {next_update}"
        ));
        report.field("crl_number", number);
        report.field("revoked", revoked);
        report.field("this_update", this_update);
        report.field("next_update", next_update);
        commit(files, report)?;
        report.line(format!(
            "copy {} to every node as {CRL_FILE}, and regenerate it before each next update is due",
            path.display()
        ));
        report.line(format!(
            "if nodes trust several CAs, combine all CRLs using {BUNDLE_ALL}; with only this \
             CRL, nodes refuse certificates from the other CAs"
        ));
        Ok(text)
    }
}

/// Returns the newest CRL in the file at `path`, or `None` if the file does not exist.
///
/// Fails if the file contains no CRL, or contains a CRL from a CA other than `authority`. Replacing
/// such a file would lose data.
pub(crate) fn former_list(path: &Path, authority: &Authority) -> Result<Option<CrlFacts>, Failure> {
    if !path.exists() {
        return Ok(None);
    }
    let own = CertificateDer::from_pem_slice(authority.certificate_pem().as_bytes())
        .map_err(|error| Failure::new("bad_ca", error.to_string()))?;
    let mut found = Vec::new();
    for list in crls(path)? {
        let facts = CrlFacts::read(&list)?;
        if !is_crl_of(&list, &own) {
            let what = format!(
                "contains the CRL of another CA ({}), without which nodes refuse that CA's \
                 certificates; use a different --out, and combine both using {BUNDLE_ALL}",
                facts.issuer
            );
            return Err(Failure::at("other_crl", path, what));
        }
        found.push(facts);
    }
    let newest = found.into_iter().max_by_key(|facts| facts.number);
    newest.map(Some).ok_or_else(|| {
        let what = "contains no CRL; use a different --out, or add --overwrite to replace it";
        Failure::at("path_exists", path, what)
    })
}
