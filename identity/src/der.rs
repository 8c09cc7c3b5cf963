//! Parses certificates, CRLs and keys with x509-parser, which exposes every field.
//!
//! The results may be used to refuse a certificate, but not to identify a node. The node identity
//! is always read with webpki, in the `check` module.

use rustls_pki_types::UnixTime;
use thiserror::Error;
use x509_parser::nom;
use x509_parser::prelude::{FromDer, X509Certificate, X509Error};

use crate::clock::from_timestamp;

/// Parses DER data, rejecting trailing bytes.
///
/// # Errors
///
/// Returns [`InvalidDer`] unless `der` is exactly one value of type `T`.
pub fn parse_der<'a, T: FromDer<'a, X509Error>>(der: &'a [u8]) -> Result<T, InvalidDer> {
    let (rest, parsed) = T::from_der(der).map_err(InvalidDer::Malformed)?;
    if !rest.is_empty() {
        return Err(InvalidDer::TrailingBytes);
    }
    Ok(parsed)
}

/// The reason DER data cannot be parsed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum InvalidDer {
    /// The parser refused the data.
    #[error("{0}")]
    Malformed(nom::Err<X509Error>),
    /// More data follows the value.
    #[error("unexpected trailing bytes")]
    TrailingBytes,
}

/// A validity period, given by its first and last valid second.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Period {
    pub(crate) not_before: UnixTime,
    pub(crate) not_after: UnixTime,
}

impl Period {
    pub(crate) fn of(certificate: &X509Certificate<'_>) -> Self {
        let (not_before, not_after) = validity(certificate);
        Self {
            not_before,
            not_after,
        }
    }

    /// Returns the Unix timestamp at which two thirds of the period have passed.
    pub(crate) const fn renewal_due(self) -> u64 {
        let first = self.not_before.as_secs();
        let life = self.not_after.as_secs().saturating_sub(first);
        first.saturating_add(life / 3 * 2)
    }
}

/// Returns the first and last second in which the certificate is valid.
pub fn validity(certificate: &X509Certificate<'_>) -> (UnixTime, UnixTime) {
    let validity = certificate.validity();
    (
        from_timestamp(validity.not_before.timestamp()),
        from_timestamp(validity.not_after.timestamp()),
    )
}
