//! Issuing certificate revocation lists (CRLs).

use std::time::Duration;

use rcgen::{CertificateRevocationListParams, RevokedCertParams, SerialNumber};
use rustls_pki_types::UnixTime;

use super::{Authority, AuthorityError, date, dates};
use crate::Serial;
use crate::internal::after;

/// The default time between issuing a CRL and the date when its replacement is due: one week.
const CRL_LIFE: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// A revoked certificate, as listed in a CRL.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Revocation {
    /// The certificate's serial number.
    pub serial: Serial,
    /// The time of revocation.
    pub time: UnixTime,
}

impl Revocation {
    /// Creates a revocation from a serial number and a time.
    pub const fn new(serial: Serial, time: UnixTime) -> Self {
        Self { serial, time }
    }
}

/// Options for issuing a CRL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CrlOptions {
    /// The CRL number, which must increase with each CRL. Defaults to `this_update` as a Unix
    /// timestamp.
    pub number: Option<u64>,
    /// The time of issue. Defaults to now.
    pub this_update: Option<UnixTime>,
    /// The time when the next CRL is due. Defaults to one week after `this_update`.
    pub next_update: Option<UnixTime>,
}

impl Authority {
    /// Issues a CRL that revokes the given certificates. The next CRL is due in one week.
    ///
    /// The CRL lists only the serial numbers in `revoked`, so pass all revoked certificates and not
    /// just the new ones. To revoke an intermediate CA, call this method on the authority that
    /// issued the intermediate.
    ///
    /// # Errors
    ///
    /// Returns an [`AuthorityError`] if the CRL cannot be signed.
    pub fn crl(&self, revoked: &[Serial]) -> Result<String, AuthorityError> {
        let now = self.clock.now();
        self.crl_with(revoked, now, after(now, CRL_LIFE))
    }

    /// Issues a CRL with the given dates. The CRL number is `this_update` as a Unix timestamp, so
    /// later CRLs have higher numbers.
    ///
    /// # Errors
    ///
    /// See [`Authority::crl_of`].
    #[doc(hidden)]
    pub fn crl_with(
        &self,
        revoked: &[Serial],
        this_update: UnixTime,
        next_update: UnixTime,
    ) -> Result<String, AuthorityError> {
        let revoked: Vec<Revocation> = revoked
            .iter()
            .map(|serial| Revocation::new(serial.clone(), this_update))
            .collect();
        let options = CrlOptions {
            number: None,
            this_update: Some(this_update),
            next_update: Some(next_update),
        };
        self.crl_of(&revoked, &options)
    }

    /// Issues a CRL with custom options and a separate revocation time for each certificate.
    ///
    /// # Errors
    ///
    /// Returns [`AuthorityError::Dates`] if the dates are in the wrong order,
    /// [`AuthorityError::Date`] if a date is outside the years 0 to 9999, and
    /// [`AuthorityError::Crypto`] if the crypto provider fails.
    #[doc(hidden)]
    pub fn crl_of(
        &self,
        revoked: &[Revocation],
        options: &CrlOptions,
    ) -> Result<String, AuthorityError> {
        let this_update = options.this_update.unwrap_or_else(|| self.clock.now());
        let next_update = options
            .next_update
            .unwrap_or_else(|| after(this_update, CRL_LIFE));
        let number = options.number.unwrap_or_else(|| this_update.as_secs());
        let (this_update, next_update) = dates(this_update, next_update)?;
        let revoked_certs = revoked
            .iter()
            .map(|entry| {
                Ok(RevokedCertParams {
                    serial_number: SerialNumber::from_slice(entry.serial.as_bytes()),
                    revocation_time: date(entry.time)?,
                    reason_code: None,
                    invalidity_date: None,
                })
            })
            .collect::<Result<_, AuthorityError>>()?;
        let list = CertificateRevocationListParams {
            this_update,
            next_update,
            crl_number: SerialNumber::from_slice(&number.to_be_bytes()),
            issuing_distribution_point: None,
            revoked_certs,
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        Ok(list.signed_by(&self.issuer)?.pem()?)
    }
}
