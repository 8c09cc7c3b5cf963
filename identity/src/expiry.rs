//! Decides when a node's certificate, CA and CRLs stop working, and when to warn about that.

use std::time::Duration;

use crate::Credentials;

/// The maximum length of the warning period before an expiry: 90 days.
const EXPIRY_NOTICE_MAX: Duration = Duration::from_secs(90 * 24 * 60 * 60);

/// A part of a node's credentials that has a validity period.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum CredentialPart {
    /// The node's own certificate.
    Certificate,
    /// The trusted CA that the node's certificate is issued under.
    Authority,
    /// The CRL whose next update is due first.
    Crl,
    /// An intermediate CA that does not outlast the node's certificate.
    Intermediate,
}

impl CredentialPart {
    /// All parts.
    pub const ALL: &[Self] = &[
        Self::Certificate,
        Self::Authority,
        Self::Crl,
        Self::Intermediate,
    ];

    /// Returns a short, stable name: `certificate`, `ca`, `crl` or `intermediate`.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Certificate => "certificate",
            Self::Authority => "ca",
            Self::Crl => "crl",
            Self::Intermediate => "intermediate",
        }
    }
}

/// The expiry of one part of a node's credentials. Once that part has expired, the node cannot
/// start or make new connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Expiry {
    /// The part that expires.
    pub part: CredentialPart,
    /// The time of the expiry, as a Unix timestamp. For a CRL, this includes the grace period.
    pub at: u64,
    /// The time from which an operator should be warned, as a Unix timestamp.
    ///
    /// Warnings cover the last quarter of the validity period, up to 90 days. A renewal that
    /// happens [when it is due](Credentials::renewal_due) therefore causes no warning.
    pub warns_from: u64,
}

impl Expiry {
    fn new(part: CredentialPart, first: u64, last: u64, grace: Duration) -> Self {
        let life = last.saturating_sub(first);
        let notice = EXPIRY_NOTICE_MAX.as_secs().min(life / 4);
        Self {
            part,
            at: last.saturating_add(grace.as_secs()),
            warns_from: last - notice,
        }
    }
}

impl Credentials {
    /// Returns the expiry of the certificate, of the CAs through which a peer would verify it, and
    /// of the CRLs if there are any.
    ///
    /// An intermediate CA that outlasts the certificate is left out, because the renewed
    /// certificate comes with its own intermediates.
    pub fn expiries(&self) -> Vec<Expiry> {
        let periods = [
            (
                CredentialPart::Certificate,
                Some(self.certificate().period()),
            ),
            (CredentialPart::Intermediate, self.issuers.limiting),
            (CredentialPart::Authority, self.issuers.trusted),
        ];
        let mut expiries = Vec::new();
        for (part, period) in periods {
            if let Some(period) = period {
                let first = period.not_before.as_secs();
                let last = period.not_after.as_secs();
                expiries.push(Expiry::new(part, first, last, Duration::ZERO));
            }
        }

        let trust = self.trust();
        if let Some(crl) = trust.lists.iter().min_by_key(|crl| crl.next_update) {
            expiries.push(Expiry::new(
                CredentialPart::Crl,
                crl.this_update.as_secs(),
                crl.next_update.as_secs(),
                trust.limits().crl_grace,
            ));
        }
        expiries
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_covers_the_last_quarter_but_at_most_ninety_days() {
        const DAY: u64 = 24 * 60 * 60;
        let days = |life: u64, grace: u64| {
            let grace = Duration::from_secs(grace * DAY);
            let expiry = Expiry::new(CredentialPart::Crl, DAY, (1 + life) * DAY, grace);
            (expiry.warns_from / DAY - 1, expiry.at / DAY - 1)
        };
        assert_eq!(days(40, 1), (30, 41));
        assert_eq!(days(3_650, 0), (3_560, 3_650));
    }
}
