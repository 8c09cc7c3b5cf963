//! Parses certificates, CRLs and keys with x509-parser, which exposes every field.
//!
//! The results may be used to refuse a certificate, but not to identify a node. The node identity
//! is always read with webpki, in the `check` module.

use rustls_pki_types::UnixTime;
use x509_parser::prelude::{FromDer, X509Certificate, X509Error};

use crate::clock::from_timestamp;

/// Parses DER data, rejecting trailing bytes.
///
/// # Errors
///
/// Returns a description of the parse error.
pub fn parse_der<'a, T: FromDer<'a, X509Error>>(der: &'a [u8]) -> Result<T, String> {
    match T::from_der(der) {
        Ok(([], parsed)) => Ok(parsed),
        Ok(_) => Err("unexpected trailing bytes".to_owned()),
        Err(error) => Err(error.to_string()),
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
