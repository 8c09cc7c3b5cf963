//! Certificate revocation lists (CRLs), which are parsed once on load and expire after a grace
//! period.

use std::time::Duration;

use rustls_pki_types::{CertificateRevocationListDer, UnixTime};
use webpki::{CertRevocationList, OwnedCertRevocationList};
use x509_parser::prelude::CertificateRevocationList;

use crate::clock::{after, from_timestamp};
use crate::der::parse_der;
use crate::refusal::excerpt;

/// A parsed CRL, along with the dates that webpki does not expose.
#[derive(Debug)]
pub(crate) struct RevocationList {
    pub(crate) list: CertRevocationList<'static>,
    pub(crate) issuer_text: String,
    pub(crate) this_update: UnixTime,
    pub(crate) next_update: UnixTime,
}

impl RevocationList {
    /// Parses a DER-encoded CRL, or returns a description of the problem.
    pub(crate) fn parse(der: &CertificateRevocationListDer<'_>) -> Result<Self, String> {
        let list = OwnedCertRevocationList::from_der(der).map_err(|error| error.to_string())?;
        let dates: CertificateRevocationList<'_> = parse_der(der)?;
        let next_update = dates.next_update().ok_or("it has no nextUpdate")?;
        Ok(Self {
            list: list.into(),
            issuer_text: excerpt(&dates.issuer().to_string()),
            this_update: from_timestamp(dates.last_update().timestamp()),
            next_update: from_timestamp(next_update.timestamp()),
        })
    }

    /// Returns the raw name of the signing CA, as it appears in a certificate's issuer field.
    pub(crate) fn issuer(&self) -> &[u8] {
        self.list.issuer()
    }

    /// Returns whether this CRL has the same issuer and distribution point as `older`.
    pub(crate) fn replaces(&self, older: &Self) -> bool {
        self.issuer() == older.issuer()
            && self.list.issuing_distribution_point() == older.list.issuing_distribution_point()
    }

    /// Returns whether the CRL is past its grace period, so that new handshakes are refused.
    pub(crate) fn is_past(&self, grace: Duration, now: UnixTime) -> bool {
        now >= after(self.next_update, grace)
    }

    /// Returns the CRL's next update time and its expiry stage at `now`.
    pub(crate) fn due(&self, grace: Duration, now: UnixTime) -> CrlDue {
        let stage = if self.is_past(grace, now) {
            CrlStage::Refusing
        } else if now >= self.next_update {
            // A CRL is already due in the second of `nextUpdate` itself (RFC 5280).
            CrlStage::Stale
        } else if after(now, CRL_NOTICE) >= self.next_update {
            CrlStage::Near
        } else {
            CrlStage::Fresh
        };
        CrlDue {
            issuer: self.issuer_text.clone(),
            next_update: self.next_update.as_secs(),
            stage,
        }
    }
}

/// How long before a CRL's next update to start warning about it.
///
/// This is 12 hours, half the default grace period, so that peers are not refused before an
/// operator has had a chance to react.
pub const CRL_NOTICE: Duration = Duration::from_secs(12 * 60 * 60);

/// The stages that a CRL passes through as it expires. Later stages compare as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum CrlStage {
    /// The next update is more than [`CRL_NOTICE`] away.
    Fresh,
    /// The next update is due within [`CRL_NOTICE`].
    Near,
    /// The update is overdue, but new handshakes still succeed during the grace period.
    Stale,
    /// The grace period is over. New handshakes are refused, but established links stay open.
    Refusing,
}

/// The status of the CRL with the earliest next update.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CrlDue {
    /// The name of the CA, quoted and escaped.
    pub issuer: String,
    /// The time when the next CRL is due, as a Unix timestamp.
    pub next_update: u64,
    /// The CRL's current expiry stage.
    pub stage: CrlStage,
}

/// Details of a CRL whose update is overdue.
///
/// A stale CRL still revokes the certificates that it lists. Other certificates are accepted until
/// the grace period ends. After that, new handshakes are refused, but established links stay open.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CrlStaleness {
    /// The name of the CA, quoted and escaped.
    pub issuer: String,
    /// The time when the next CRL was due, as a Unix timestamp.
    pub next_update: u64,
    /// The time elapsed since the next CRL was due.
    pub overdue: Duration,
    /// Whether the grace period is over, so that new handshakes are refused.
    pub refusing: bool,
}
