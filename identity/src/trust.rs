//! The trusted CAs, their CRLs and the limits on certificate chains.

use std::cmp::Reverse;
use std::fmt;
use std::time::Duration;

use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, TrustAnchor, UnixTime};
use thiserror::Error;
use x509_parser::prelude::{GeneralName, X509Certificate};

use crate::ClusterName;
use crate::crl::{CrlDue, CrlStage, CrlStaleness, CrlSummary, RevocationList};
use crate::der::{Period, parse_der};
use crate::pem_reader::read_pem;
use crate::refusal::excerpt;

/// Limits on the certificate chains that a [`Trust`] accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TrustLimits {
    /// The maximum number of intermediates between a node's certificate and a trusted CA.
    ///
    /// Defaults to [`TrustLimits::MAX_INTERMEDIATES`]. Greater values are refused when credentials
    /// are loaded.
    ///
    /// A path length constraint in the trusted CA's own certificate has no effect, because webpki
    /// ignores it. Use this setting to limit the length of chains instead.
    pub max_intermediates: usize,
    /// How long after a CRL's `nextUpdate` time new handshakes are still accepted.
    ///
    /// Defaults to 24 hours. If zero, new handshakes are refused as soon as the CRL is stale.
    pub crl_grace: Duration,
}

impl TrustLimits {
    /// The largest allowed value of [`TrustLimits::max_intermediates`]. webpki cannot verify a
    /// chain with more than 6 intermediates.
    pub const MAX_INTERMEDIATES: usize = 6;
}

impl Default for TrustLimits {
    fn default() -> Self {
        Self {
            max_intermediates: Self::MAX_INTERMEDIATES,
            // A day leaves time to repair the job that fetches the CRL, even if it fails at night.
            crl_grace: Duration::from_secs(24 * 60 * 60),
        }
    }
}

/// The trust configuration for validating peers: trusted CAs, their CRLs, the local cluster name
/// and chain limits.
///
/// # Revocation
///
/// If there are no CRLs, revocation is not checked. If there is at least one, **every** CA in a
/// path needs one, including the trusted CA. A chain with an issuer that has no CRL is refused with
/// [`CertificateRefusal::UnknownRevocationStatus`](crate::CertificateRefusal). If a CA has several
/// CRLs, the newest is used. CRLs are matched to CAs by name, so loading fails if a CRL's issuer
/// name matches two trusted CAs with different keys.
///
/// # Usages
///
/// A node's certificate needs both extended key usages, `serverAuth` and `clientAuth`. An
/// intermediate may omit the extension, as most do. If the extension is present, it must contain
/// both usages.
///
/// # Validity of trusted CAs
///
/// Unlike most path verifiers, this type does not trust a CA outside its validity period. Such a CA
/// may remain in the bundle.
pub struct Trust {
    cluster: ClusterName,
    pub(crate) anchors: Vec<TrustAnchor<'static>>,
    /// The validity period of each trusted CA, in the same order as `anchors`.
    periods: Vec<Period>,
    /// The newest CRL for each combination of CA and distribution point. Older CRLs are discarded,
    /// because webpki uses the first CRL that matches.
    pub(crate) lists: Vec<RevocationList>,
    limits: TrustLimits,
}

impl Trust {
    /// Parses trusted CAs and their CRLs from PEM data.
    ///
    /// If `crls` is empty, revocation is not checked.
    ///
    /// # Errors
    ///
    /// Returns an [`InvalidTrust`] that identifies the invalid entry and the problem. One invalid
    /// entry fails the whole bundle, because a silently dropped CA would go unnoticed until the
    /// next rotation.
    pub fn from_pem(
        cluster: ClusterName,
        ca: &[u8],
        crls: &[u8],
        limits: TrustLimits,
    ) -> Result<Self, InvalidTrust> {
        if limits.max_intermediates > TrustLimits::MAX_INTERMEDIATES {
            return Err(InvalidTrust::MaxIntermediates {
                value: limits.max_intermediates,
            });
        }

        let authorities: Vec<CertificateDer<'_>> =
            read_pem(ca).map_err(|error| InvalidTrust::CaPem {
                detail: error.to_string(),
            })?;
        let mut anchors = Vec::new();
        let mut periods = Vec::new();
        for (entry, der) in (1..).zip(&authorities) {
            let (anchor, period) =
                read_authority(der).map_err(|fault| InvalidTrust::Authority { entry, fault })?;
            anchors.push(anchor);
            periods.push(period);
        }
        if anchors.is_empty() {
            return Err(InvalidTrust::NoAuthority);
        }

        let crl_ders: Vec<CertificateRevocationListDer<'_>> =
            read_pem(crls).map_err(|error| InvalidTrust::CrlPem {
                detail: error.to_string(),
            })?;
        if crl_ders.is_empty() && !crls.is_empty() {
            return Err(InvalidTrust::NoCrl);
        }
        let mut lists = Vec::new();
        for (entry, der) in (1..).zip(&crl_ders) {
            let list = RevocationList::parse(der).map_err(|error| InvalidTrust::Crl {
                entry,
                detail: error.to_string(),
            })?;
            lists.push(list);
        }

        let trust = Self {
            cluster,
            anchors,
            periods,
            lists: newest_of_each(lists),
            limits,
        };
        trust.refuse_ambiguous_lists()?;
        Ok(trust)
    }

    fn refuse_ambiguous_lists(&self) -> Result<(), InvalidTrust> {
        for list in &self.lists {
            let mut named = self
                .anchors
                .iter()
                .filter(|anchor| anchor.subject.as_ref() == list.issuer());
            let Some(first) = named.next() else { continue };
            if named.any(|other| other.subject_public_key_info != first.subject_public_key_info) {
                return Err(InvalidTrust::AmbiguousCrl {
                    issuer: list.issuer_text.clone(),
                });
            }
        }
        Ok(())
    }

    /// Returns the local cluster name. Certificates of other clusters are refused.
    pub const fn cluster(&self) -> &ClusterName {
        &self.cluster
    }

    /// Returns the limits on certificate chains.
    pub const fn limits(&self) -> TrustLimits {
        self.limits
    }

    /// Returns the number of trusted CAs.
    #[doc(hidden)]
    pub fn authorities(&self) -> usize {
        self.anchors.len()
    }

    /// Returns the number of trusted CAs that have expired by the time `now`.
    ///
    /// Validate established links again when this number changes. Watching the peers' certificates
    /// is not enough, because a certificate does not show when its CA expires.
    #[doc(hidden)]
    pub fn authorities_ended(&self, now: UnixTime) -> usize {
        self.periods
            .iter()
            .filter(|period| now > period.not_after)
            .count()
    }

    /// Returns the validity period of the trusted CA `anchor`. If the CA has been renewed with the
    /// same name and key, this is the period that ends last.
    pub(crate) fn period_of(&self, anchor: &TrustAnchor<'_>) -> Option<Period> {
        self.anchors
            .iter()
            .zip(&self.periods)
            .filter(|(known, _)| is_same_authority(known, anchor))
            .map(|(_, &period)| period)
            .max_by_key(|period| period.not_after)
    }

    /// Returns the number of CRLs in use. Zero means that revocation is not checked.
    #[doc(hidden)]
    pub fn crls(&self) -> usize {
        self.lists.len()
    }

    /// Returns a summary of each CRL in use, the newest first.
    #[doc(hidden)]
    pub fn crl_summaries(&self) -> impl Iterator<Item = CrlSummary> {
        self.lists.iter().map(|list| list.summary)
    }

    /// Returns details of the most overdue CRL, or `None` if no CRL is overdue.
    #[doc(hidden)]
    pub fn crl_staleness(&self, now: UnixTime) -> Option<CrlStaleness> {
        let due = self.crl_due(now)?;
        if due.stage < CrlStage::Stale {
            return None;
        }
        Some(CrlStaleness {
            issuer: due.issuer,
            next_update: due.next_update,
            overdue: Duration::from_secs(now.as_secs().saturating_sub(due.next_update)),
            refusing: due.stage == CrlStage::Refusing,
        })
    }

    /// Returns the Unix timestamp at which the first CRL is due for an update, or `None` if there
    /// are no CRLs.
    #[doc(hidden)]
    pub fn crl_next_update(&self) -> Option<u64> {
        self.lists
            .iter()
            .map(|list| list.next_update.as_secs())
            .min()
    }

    /// Returns the expiry status of the CRL that is due for an update first, or `None` if there are
    /// no CRLs.
    #[doc(hidden)]
    pub fn crl_due(&self, now: UnixTime) -> Option<CrlDue> {
        let first = self.lists.iter().min_by_key(|list| list.next_update)?;
        Some(first.due(self.limits.crl_grace, now))
    }

    /// Checks that the trusted CA `anchor` is within its validity period at the time `now`.
    ///
    /// A CA that was renewed with the same name and key may appear in the bundle twice. In that
    /// case, only one of its certificates has to be valid.
    pub(crate) fn check_dates_of(
        &self,
        anchor: &TrustAnchor<'_>,
        now: UnixTime,
    ) -> Result<(), webpki::Error> {
        debug_assert_eq!(
            self.anchors.len(),
            self.periods.len(),
            "each CA has one period"
        );

        let mut verdict = Err(webpki::Error::UnknownIssuer);
        for (known, period) in self.anchors.iter().zip(&self.periods) {
            if !is_same_authority(known, anchor) {
                continue;
            }
            verdict = if now < period.not_before {
                Err(webpki::Error::CertNotValidYet {
                    time: now,
                    not_before: period.not_before,
                })
            } else if now > period.not_after {
                Err(webpki::Error::CertExpired {
                    time: now,
                    not_after: period.not_after,
                })
            } else {
                return Ok(());
            };
        }
        verdict
    }

    /// Fails if the newest CRL of the CA named `issuer` is overdue by more than the grace period.
    pub(crate) fn check_list_of(&self, issuer: &[u8], now: UnixTime) -> Result<(), webpki::Error> {
        let past = self
            .lists
            .iter()
            .find(|list| list.issuer() == issuer && list.is_past(self.limits.crl_grace, now));
        match past {
            Some(list) => Err(webpki::Error::CrlExpired {
                time: now,
                next_update: list.next_update,
            }),
            None => Ok(()),
        }
    }
}

impl fmt::Debug for Trust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trust")
            .field("cluster", &self.cluster.as_str())
            .field("authorities", &self.anchors.len())
            .field("crls", &self.lists.len())
            .field("limits", &self.limits)
            .finish()
    }
}

fn is_same_authority(one: &TrustAnchor<'_>, other: &TrustAnchor<'_>) -> bool {
    one.subject == other.subject && one.subject_public_key_info == other.subject_public_key_info
}

/// Returns only the newest CRL for each combination of CA and distribution point.
///
/// Operators may append each new CRL to the same file. The older CRLs in that file must not be
/// used, and must not be reported as overdue.
fn newest_of_each(mut lists: Vec<RevocationList>) -> Vec<RevocationList> {
    // The CRL number breaks ties between CRLs that were issued within the same second.
    lists.sort_by_key(|list| Reverse((list.this_update, list.number)));
    let mut newest: Vec<RevocationList> = Vec::new();
    for list in lists {
        if !newest.iter().any(|newer| newer.replaces(&list)) {
            newest.push(list);
        }
    }
    newest
}

/// Parses and validates the certificate of a trusted CA, and returns its trust anchor and validity
/// period. The checks are needed because webpki accepts any trust anchor without checking it.
fn read_authority(
    der: &CertificateDer<'_>,
) -> Result<(TrustAnchor<'static>, Period), AuthorityFault> {
    fn malformed(detail: impl fmt::Display) -> AuthorityFault {
        AuthorityFault::Malformed {
            detail: detail.to_string(),
        }
    }

    let anchor = webpki::anchor_from_trusted_cert(der).map_err(malformed)?;
    let certificate: X509Certificate<'_> = parse_der(der).map_err(malformed)?;
    let subject = excerpt(&certificate.subject().to_string());
    if !certificate.is_ca() {
        return Err(AuthorityFault::NotAnAuthority { subject });
    }
    let key_usage = certificate.key_usage().map_err(malformed)?;
    if key_usage.is_some_and(|usage| !usage.value.key_cert_sign()) {
        return Err(AuthorityFault::MayNotSign { subject });
    }

    if let Some(constraints) = certificate.name_constraints().map_err(malformed)? {
        let permitted = constraints.value.permitted_subtrees.iter().flatten();
        let excluded = constraints.value.excluded_subtrees.iter().flatten();
        for subtree in permitted.chain(excluded) {
            match subtree.base {
                GeneralName::URI(_) => return Err(AuthorityFault::UriConstraint { subject }),
                GeneralName::DirectoryName(_) => {
                    return Err(AuthorityFault::DirectoryConstraint { subject });
                }
                GeneralName::Invalid(_, _) => {
                    return Err(malformed("a name constraint is unreadable"));
                }
                _ => {}
            }
        }
    }
    Ok((anchor.to_owned(), Period::of(&certificate)))
}

/// The reason a CA bundle or its CRLs cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum InvalidTrust {
    /// The CA bundle contains no certificate.
    #[error("the CA bundle contains no PEM certificate; add at least one CA")]
    NoAuthority,
    /// The CA bundle is not valid PEM.
    #[error("the CA bundle is not valid PEM: {detail}")]
    CaPem {
        /// A description of the problem.
        detail: String,
    },
    /// An entry in the CA bundle is not a usable CA.
    #[error("entry {entry} of the CA bundle: {fault}")]
    Authority {
        /// The position of the entry, starting at 1.
        entry: usize,
        /// The problem with the entry.
        #[source]
        fault: AuthorityFault,
    },
    /// The CRL data is not empty, but contains no PEM CRL.
    #[error(
        "the CRL input contains no PEM CRL (BEGIN X509 CRL); convert another format with openssl, \
         or omit it if revocation is not used"
    )]
    NoCrl,
    /// The CRL data is not valid PEM.
    #[error("the CRL input is not valid PEM: {detail}")]
    CrlPem {
        /// A description of the problem.
        detail: String,
    },
    /// One of the supplied CRLs cannot be used.
    #[error("entry {entry} of the CRL input is not a usable CRL: {detail}")]
    Crl {
        /// The position of the entry, starting at 1.
        entry: usize,
        /// A description of the problem.
        detail: String,
    },
    /// A CRL's issuer name matches two trusted CAs with different keys, so it is unclear which CA
    /// the CRL belongs to.
    #[error(
        "two trusted CAs are named {issuer} with different keys, so a CRL with that issuer name \
         is ambiguous; give every CA a unique name"
    )]
    AmbiguousCrl {
        /// The shared name, quoted and escaped.
        issuer: String,
    },
    /// [`TrustLimits::max_intermediates`] is greater than [`TrustLimits::MAX_INTERMEDIATES`].
    #[error(
        "max_intermediates is {value}, but the maximum is {}",
        TrustLimits::MAX_INTERMEDIATES
    )]
    MaxIntermediates {
        /// The configured value.
        value: usize,
    },
}

impl InvalidTrust {
    /// Returns whether the error concerns the CRLs, rather than the CA bundle or the limits.
    #[doc(hidden)]
    pub const fn is_of_crls(&self) -> bool {
        matches!(self, Self::NoCrl | Self::CrlPem { .. } | Self::Crl { .. })
    }
}

/// The reason a certificate cannot be used as a trusted CA.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum AuthorityFault {
    /// The certificate cannot be parsed.
    #[error("it is malformed: {detail}")]
    Malformed {
        /// A description of the problem.
        detail: String,
    },
    /// The certificate is not a CA certificate. For example, it may belong to a node.
    #[error("{subject} is not a CA (basic constraints); put only CA certificates in the bundle")]
    NotAnAuthority {
        /// The certificate's subject, quoted and escaped.
        subject: String,
    },
    /// The certificate's key usage does not permit signing certificates.
    #[error("{subject} may not sign certificates (key usage)")]
    MayNotSign {
        /// The certificate's subject, quoted and escaped.
        subject: String,
    },
    /// The CA has a name constraint on URIs. webpki would refuse every certificate chain that leads
    /// to such a CA.
    #[error(
        "{subject} has a name constraint on URIs, so every certificate that it issues would be \
         refused"
    )]
    UriConstraint {
        /// The certificate's subject, quoted and escaped.
        subject: String,
    },
    /// The CA has a name constraint on directory names (subjects). webpki cannot evaluate such
    /// constraints, so it would refuse every certificate chain that leads to this CA.
    #[error(
        "{subject} has a name constraint on directory names, so every certificate that it issues \
         would be refused; reissue the CA without the constraint, or trust one of its \
         intermediates instead"
    )]
    DirectoryConstraint {
        /// The certificate's subject, quoted and escaped.
        subject: String,
    },
}
