//! Explains why a certificate was refused, with dates in a human-readable format.

use quicraft_certs::CertificateRefusal;

use crate::date::{date, distance};

/// Describes why a certificate was refused, with readable dates and a suggested fix.
pub(crate) fn in_words(refusal: &CertificateRefusal) -> String {
    let what = match refusal {
        CertificateRefusal::Expired { not_after, now } => format!(
            "a certificate in the chain expired on {}, {}",
            date(*not_after),
            distance(*now, *not_after)
        ),
        CertificateRefusal::NotYetValid { not_before, now } => format!(
            "a certificate in the chain is not valid before {}, {}",
            date(*not_before),
            distance(*now, *not_before)
        ),
        CertificateRefusal::StaleCrl { next_update, now } => format!(
            "the CRL was due for an update on {}, {}, and its grace period is over",
            date(*next_update),
            distance(*now, *next_update)
        ),
        refusal => refusal.to_string(),
    };
    format!("{what}; {}", refusal.advice())
}
