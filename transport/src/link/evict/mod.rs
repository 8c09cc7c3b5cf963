//! Closes the links of peers that the roster, certificate expiry or revocation no longer allows.

mod certificate_metrics;
pub(crate) mod certificates;
pub(crate) mod roster;
