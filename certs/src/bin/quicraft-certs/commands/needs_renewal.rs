//! The `needs-renewal` command, whose exit code tells a script whether to renew a certificate.

use std::path::{Path, PathBuf};

use clap::Args;
use quicraft_certs::WallClock;
use quicraft_certs::internal::CertificateFacts;

use crate::date::{DAY, date, distance};
use crate::failure::Failure;
use crate::pem::{certificates, facts};
use crate::report::Report;

/// Check whether a certificate is due for renewal, and report the answer as the exit code
///
/// The exit codes are: exit 0 renew now, 1 not yet, 2 error. Renewal is due after two thirds of the
/// validity period, or, with --within, the given number of days before expiry. An expired
/// certificate is also due, and so is one whose intermediate CA is due and does not outlast it. If the output cannot be written, the exit code is always 2.
///
/// In a script, use: if quicraft-certs needs-renewal --cert FILE; then ...; fi
#[derive(Debug, Args)]
pub(crate) struct NeedsRenewal {
    /// The certificate to check, followed by any intermediates
    #[arg(long, value_name = "FILE")]
    cert: PathBuf,
    /// Report that renewal is due this many days before expiry [default: after two thirds of the
    /// validity period]
    #[arg(long, value_name = "DAYS", value_parser = clap::value_parser!(u64).range(0..=36_500))]
    within: Option<u64>,
}

impl NeedsRenewal {
    /// The exit code if renewal is due.
    const RENEW_NOW: u8 = 0;
    /// The exit code if renewal is not due.
    const NOT_YET: u8 = 1;
    /// The exit code for all errors. The usual code 1 is not available, because this command uses
    /// it to report that renewal is not due yet.
    const ERROR: u8 = 2;

    pub(crate) fn run(self) -> Result<Report, Failure> {
        self.answer()
            .map_err(|failure| failure.exiting_with(Self::ERROR))
    }

    fn answer(&self) -> Result<Report, Failure> {
        let mut report = Report::done();
        let chain = read_chain(&self.cert)?;
        let own = &chain[0];
        let first_to_end = first_to_end(&chain);
        let due_of = |facts: &CertificateFacts| due(facts.not_before, facts.not_after, self.within);
        let due = due_of(own).min(due_of(first_to_end));
        let not_after = first_to_end.not_after;
        let now = WallClock::system().now().as_secs();
        let is_due = now >= due;

        let exit = if is_due {
            Self::RENEW_NOW
        } else {
            Self::NOT_YET
        };
        report.exit_with(exit, Self::ERROR);
        report.line(format!(
            "{}: {}, due {} ({}), expires {} ({})",
            self.cert.display(),
            if is_due { "renew now" } else { "not yet" },
            distance(now, due),
            date(due),
            distance(now, not_after),
            date(not_after)
        ));
        if first_to_end != own {
            report.line(format!(
                "the intermediate CA {} expires then, so the new certificate needs a newer one",
                first_to_end.subject
            ));
        }
        report.field("cert", self.cert.display().to_string());
        report.field("needs_renewal", is_due);
        report.field("expired", now > not_after);
        report.field("due", date(due));
        report.field("not_after", date(not_after));
        Ok(report)
    }
}

/// Returns the first certificate in a file, followed by the intermediate CAs above it. Of several
/// certificates for one CA, the one that lasts longest counts.
fn read_chain(path: &Path) -> Result<Vec<CertificateFacts>, Failure> {
    let mut others = Vec::new();
    for der in certificates(path)? {
        others.push(facts(&der, path)?);
    }
    let mut chain = vec![others.remove(0)];
    while let Some(last) = chain.last()
        && let Some(issuer) = others
            .extract_if(.., |other| other.subject == last.issuer)
            .max_by_key(|issuer| issuer.not_after)
        && !issuer.self_issued
    {
        chain.push(issuer);
    }
    Ok(chain)
}

/// Returns the certificate of a chain that expires first. A CA wins a tie.
fn first_to_end(chain: &[CertificateFacts]) -> &CertificateFacts {
    let first = chain.iter().rev().min_by_key(|facts| facts.not_after);
    first.unwrap_or(&chain[0])
}

/// Returns the Unix time at which a certificate is due for renewal.
///
/// If `within` is set, renewal is due that many days before expiry. Otherwise it is due after two
/// thirds of the validity period, as in `Credentials::renewal_due`.
pub(crate) const fn due(not_before: u64, not_after: u64, within: Option<u64>) -> u64 {
    match within {
        Some(days) => not_after.saturating_sub(days * DAY),
        None => {
            let life = not_after.saturating_sub(not_before);
            not_before.saturating_add(life / 3 * 2)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_is_due_after_two_thirds_or_within_the_given_days() {
        assert_eq!(due(100, 400, None), 300);
        assert_eq!(due(400, 100, None), 400);
        assert_eq!(due(0, 10 * DAY, Some(3)), 7 * DAY);
        assert_eq!(due(0, 10 * DAY, Some(0)), 10 * DAY);
        assert_eq!(due(0, DAY, Some(2)), 0);
    }
}
