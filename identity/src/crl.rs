//! Parses certificate revocation lists (CRLs) and tracks when they expire. Each CRL is parsed once,
//! when it is loaded. It expires when its update is overdue by more than a grace period.

use std::collections::BTreeSet;
use std::time::Duration;

use rustls_pki_types::{CertificateRevocationListDer, UnixTime};
use thiserror::Error;
use webpki::{CertRevocationList, OwnedCertRevocationList};
use x509_parser::prelude::CertificateRevocationList;

use crate::Serial;
use crate::clock::{after, from_timestamp};
use crate::crypto::sha256;
use crate::der::{InvalidDer, parse_der};
use crate::refusal::excerpt;

/// A parsed CRL, along with the fields that webpki does not expose.
#[derive(Debug)]
pub(crate) struct RevocationList {
    pub(crate) list: CertRevocationList<'static>,
    pub(crate) issuer_text: String,
    pub(crate) this_update: UnixTime,
    pub(crate) next_update: UnixTime,
    /// The CRL number, or `None` if the CRL has no number or the number does not fit in a `u64`.
    pub(crate) number: Option<u64>,
    pub(crate) revoked: BTreeSet<Serial>,
    pub(crate) summary: CrlSummary,
}

/// The reason a CRL cannot be used.
#[derive(Debug, Error)]
pub(crate) enum InvalidCrl {
    #[error("{0}")]
    Webpki(webpki::Error),
    #[error(transparent)]
    Der(#[from] InvalidDer),
    #[error("it has no nextUpdate")]
    NoNextUpdate,
    #[error(
        "it has version 1 or no extensions, but version 2 with a CRL number is needed; for \
         `openssl ca`, set crlnumber in the configuration, and generate the CRL again"
    )]
    NoExtensions,
}

impl RevocationList {
    /// Parses a DER-encoded CRL.
    pub(crate) fn parse(der: &CertificateRevocationListDer<'_>) -> Result<Self, InvalidCrl> {
        // Check these fields first, because webpki reports their absence as an encoding error.
        let fields: CertificateRevocationList<'_> = parse_der(der)?;
        let next_update = fields.next_update().ok_or(InvalidCrl::NoNextUpdate)?;
        if fields.extensions().is_empty() {
            return Err(InvalidCrl::NoExtensions);
        }

        let list = OwnedCertRevocationList::from_der(der).map_err(InvalidCrl::Webpki)?;
        let list = CertRevocationList::from(list);
        let this_update = from_timestamp(fields.last_update().timestamp());
        let revoked: BTreeSet<Serial> = fields
            .iter_revoked_certificates()
            .map(|entry| Serial::from_der(entry.raw_serial()))
            .collect();

        let scope = [
            list.issuer(),
            list.issuing_distribution_point().unwrap_or_default(),
        ];
        let serials: String = revoked.iter().map(|serial| format!("{serial}\n")).collect();
        Ok(Self {
            summary: CrlSummary {
                scope_hash: sha256(&scope.concat()),
                this_update: this_update.as_secs(),
                revoked: revoked.len(),
                revoked_hash: sha256(serials.as_bytes()),
            },
            list,
            revoked,
            number: fields
                .crl_number()
                .and_then(|number| u64::try_from(number).ok()),
            issuer_text: excerpt(&fields.issuer().to_string()),
            this_update,
            next_update: from_timestamp(next_update.timestamp()),
        })
    }

    /// Returns the DER-encoded name of the CA that signed this CRL, in the same form as the issuer
    /// field of a certificate.
    pub(crate) fn issuer(&self) -> &[u8] {
        self.list.issuer()
    }

    /// Returns whether this CRL has the same issuer and distribution point as `older`.
    pub(crate) fn replaces(&self, older: &Self) -> bool {
        self.issuer() == older.issuer()
            && self.list.issuing_distribution_point() == older.list.issuing_distribution_point()
    }

    /// Returns whether this CRL is newer than `other`. If both have a CRL number, only the numbers
    /// are compared, because a CA that was restored from a backup reissues old numbers with later
    /// dates. Otherwise, the issue dates are compared.
    pub(crate) fn succeeds(&self, other: &Self) -> bool {
        match (self.number, other.number) {
            (Some(own_number), Some(other_number)) => own_number > other_number,
            _ => self.this_update > other.this_update,
        }
    }

    /// Returns whether the CRL's update is overdue by at least the grace period `grace`. New
    /// handshakes are refused from then on.
    pub(crate) fn is_past(&self, grace: Duration, now: UnixTime) -> bool {
        now >= after(self.next_update, grace)
    }

    /// Returns when the CRL's next update is due, and how close the CRL is to expiry at the time
    /// `now`.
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

/// A summary of a CRL, used to compare the CRLs of different nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CrlSummary {
    /// The SHA-256 hash of the issuer's name and the distribution point. CRLs with the same hash
    /// are versions of one list.
    pub scope_hash: [u8; 32],
    /// The time of issue, as a Unix timestamp.
    pub this_update: u64,
    /// The number of revoked certificates.
    pub revoked: usize,
    /// The SHA-256 hash of the revoked serial numbers, in ascending order and one per line.
    pub revoked_hash: [u8; 32],
}

/// The length of the warning period that precedes a CRL's next update.
///
/// The value is 12 hours, which is half the default grace period. The warning gives an operator
/// time to react before any peer is refused.
pub const CRL_NOTICE: Duration = Duration::from_secs(12 * 60 * 60);

/// The stages that a CRL passes through as it expires. Later stages compare as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum CrlStage {
    /// The time until the CRL is due for an update is longer than 12 hours.
    Fresh,
    /// The CRL is due for an update within 12 hours.
    Near,
    /// The CRL is overdue for an update, but new handshakes still succeed during the grace period.
    Stale,
    /// The CRL is overdue for an update, and the grace period has ended. New handshakes are
    /// refused, but established links stay open.
    Refusing,
}

/// The expiry status of a CRL. If there are several CRLs, this describes the CRL whose next update
/// is due soonest.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CrlDue {
    /// The name of the CA that issued the CRL, quoted and escaped.
    pub issuer: String,
    /// The time when the next CRL is due, as a Unix timestamp.
    pub next_update: u64,
    /// The stage that the CRL has reached on its way to expiry.
    pub stage: CrlStage,
}

/// Details of a CRL whose update is overdue.
///
/// A stale CRL still revokes the certificates that it lists. Other certificates are accepted until
/// the grace period ends. After that, new handshakes are refused, but established links stay open.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CrlStaleness {
    /// The name of the CA that issued the CRL, quoted and escaped.
    pub issuer: String,
    /// The time when the next CRL was due, as a Unix timestamp.
    pub next_update: u64,
    /// The time elapsed since the next CRL was due.
    pub overdue: Duration,
    /// Whether the grace period has ended. If `true`, new handshakes are refused.
    pub refusing: bool,
}
