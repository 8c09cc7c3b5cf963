//! Validates a peer's certificate, for both outgoing and incoming connections. Checks that depend
//! on the peer's node ID are made later, after the TLS handshake.

use std::cell::Cell;
use std::fmt;

use rustls_pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime};
use webpki::{
    CertRevocationList, EndEntityCert, Error, ExpirationPolicy, ExtendedKeyUsageValidator,
    KeyPurposeId, KeyPurposeIdIter, KeyUsage, RequiredEkuNotFoundContext, RevocationCheckDepth,
    RevocationOptionsBuilder, UnknownStatusPolicy, VerifiedPath,
};
use x509_parser::prelude::{GeneralName, X509Certificate};
use x509_parser::public_key::PublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

use crate::crypto::provider;
use crate::der::{Period, parse_der};
use crate::refusal::{Usage, excerpt, malformed};
use crate::trust::{Trust, TrustLimits};
use crate::{CertificateRefusal, NodeIdentity};

/// The maximum number of certificates that a peer may present.
///
/// The limit allows for the peer's own certificate, the largest configurable number of
/// intermediates, and the trusted CA, which some tools also send. A longer chain is refused before
/// it is parsed, so that a peer cannot cause an unbounded amount of work.
pub const MAX_PRESENTED: usize = TrustLimits::MAX_INTERMEDIATES + 2;

/// The `serverAuth` OID (1.3.6.1.5.5.7.3.1), DER-encoded without tag and length.
const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
/// The `clientAuth` OID (1.3.6.1.5.5.7.3.2), DER-encoded without tag and length.
const CLIENT_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];

/// The role of the peer whose certificate is being checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum PeerRole {
    /// The peer initiated the connection and presents a TLS client certificate.
    Dialer,
    /// The peer accepted the connection and presents a TLS server certificate.
    Acceptor,
}

impl PeerRole {
    /// Returns the two extended key usages that a node's certificate must permit, starting with the
    /// usage that this role needs. Every certificate needs both usages, because either node of a
    /// pair may initiate the connection.
    const fn usages(self) -> [Usage; 2] {
        match self {
            Self::Dialer => [Usage::ClientAuth, Usage::ServerAuth],
            Self::Acceptor => [Usage::ServerAuth, Usage::ClientAuth],
        }
    }
}

impl fmt::Display for PeerRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Dialer => "dialer",
            Self::Acceptor => "acceptor",
        })
    }
}

/// Validates a certificate chain and returns the identity of the node it belongs to.
///
/// The checks run in this order, and the first failure is returned:
///
/// 1. The number of certificates is within the limit.
/// 2. The certificate is well formed and within its validity period.
/// 3. It permits both extended key usages.
/// 4. It has a valid path to a trusted CA. This covers signatures, validity periods, constraints,
///    revocation, the number of intermediates and the age of the CRLs.
/// 5. Its key is one that TLS accepts.
/// 6. It has exactly one URI name, which is a well-formed node identity.
/// 7. The identity belongs to the local cluster.
///
/// DNS names, including wildcards, are allowed but play no part in authentication.
///
/// This function does not verify that the peer holds the private key; TLS does that afterwards.
/// Callers must therefore not change any state based on this result alone.
///
/// # Errors
///
/// Returns a [`CertificateRefusal`] with the exact reason. Do not send it to the peer; use
/// [`CertificateRefusal::coarse`] for that.
pub fn check(
    role: PeerRole,
    end_entity: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    trust: &Trust,
    now: UnixTime,
) -> Result<NodeIdentity, CertificateRefusal> {
    check_with(
        role,
        end_entity,
        intermediates,
        trust,
        now,
        OverdueCrl::Refuse,
    )
}

/// Validates the certificate chain of an established link again. Call this after time has passed or
/// the [`Trust`] has been replaced.
///
/// This performs the same checks as [`check()`], except that it accepts a CRL that is overdue for
/// an update. Certificates that such a CRL revokes are still refused.
///
/// # Errors
///
/// Returns a [`CertificateRefusal`] if the chain is no longer valid, in which case the caller must
/// close the link. An empty chain yields [`CertificateRefusal::NoCertificate`].
pub fn recheck(
    role: PeerRole,
    chain: &[CertificateDer<'_>],
    trust: &Trust,
    now: UnixTime,
) -> Result<NodeIdentity, CertificateRefusal> {
    let (end_entity, intermediates) = chain
        .split_first()
        .ok_or(CertificateRefusal::NoCertificate)?;
    check_with(
        role,
        end_entity,
        intermediates,
        trust,
        now,
        OverdueCrl::Accept,
    )
}

/// What to do with a chain if the CRL of one of its issuers is overdue by more than the grace
/// period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OverdueCrl {
    Refuse,
    Accept,
}

/// Validates a certificate chain and returns the node identity in it.
fn check_with(
    role: PeerRole,
    end_entity: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    trust: &Trust,
    now: UnixTime,
    overdue_crl: OverdueCrl,
) -> Result<NodeIdentity, CertificateRefusal> {
    let limit = trust.limits().max_intermediates;
    if intermediates.len() >= MAX_PRESENTED {
        return Err(CertificateRefusal::TooManyIntermediates { limit });
    }
    let certificate = EndEntityCert::try_from(end_entity)?;
    for usage in role.usages() {
        check_leaf_usage(&certificate, usage, now)?;
    }
    check_path(&certificate, intermediates, trust, now, overdue_crl)?;
    check_key(&certificate)?;
    let identity = read_identity(end_entity, &certificate)?;
    if identity.cluster() != trust.cluster() {
        return Err(CertificateRefusal::WrongCluster {
            found: identity.cluster().clone(),
        });
    }
    Ok(identity)
}

/// Checks that the leaf certificate explicitly permits the extended key usage `usage`. No signature
/// is verified.
///
/// Neither of webpki's usage checks fits on its own. The default check accepts a certificate that
/// lists no extended key usages. The strict check also requires the usage on intermediates, where
/// most CAs omit it. This function therefore runs the strict check with no trust anchors, so that
/// only the leaf is examined. The error `UnknownIssuer` then means that the leaf passed.
fn check_leaf_usage(
    certificate: &EndEntityCert<'_>,
    usage: Usage,
    now: UnixTime,
) -> Result<(), CertificateRefusal> {
    let required = KeyUsage::required(match usage {
        Usage::ServerAuth => SERVER_AUTH,
        Usage::ClientAuth => CLIENT_AUTH,
    });
    let anchors = &[];
    let intermediates = &[];
    let revocation = None;
    let verify_path = None;
    let verified = certificate.verify_for_usage(
        algorithms(),
        anchors,
        intermediates,
        now,
        required,
        revocation,
        verify_path,
    );
    match verified {
        Err(Error::UnknownIssuer) => Ok(()),
        Err(Error::RequiredEkuNotFoundContext(_)) => {
            Err(CertificateRefusal::MissingUsage { usage })
        }
        Err(error) => Err(error.into()),
        Ok(_) => Err(CertificateRefusal::Other {
            detail: "a path was verified without a trusted CA".to_owned(),
        }),
    }
}

/// Builds and validates a path from the certificate to a trusted CA.
fn check_path(
    certificate: &EndEntityCert<'_>,
    intermediates: &[CertificateDer<'_>],
    trust: &Trust,
    now: UnixTime,
    overdue_crl: OverdueCrl,
) -> Result<(), CertificateRefusal> {
    let limit = trust.limits().max_intermediates;
    // webpki keeps searching after we reject a path and may end up reporting a different error, so
    // remember the real reason here.
    let too_long = Cell::new(false);
    let verify_path = |path: &VerifiedPath<'_>| {
        if path.intermediate_certificates().count() > limit {
            too_long.set(true);
            return Err(Error::MaximumPathDepthExceeded);
        }
        trust.check_dates_of(path.anchor(), now)?;
        if overdue_crl == OverdueCrl::Refuse {
            trust.check_list_of(path.end_entity().issuer(), now)?;
            for intermediate in path.intermediate_certificates() {
                trust.check_list_of(intermediate.issuer(), now)?;
            }
        }
        Ok(())
    };
    match search_paths(certificate, intermediates, trust, now, &verify_path) {
        Ok(()) => Ok(()),
        Err(Error::MaximumPathDepthExceeded) => {
            Err(CertificateRefusal::TooManyIntermediates { limit })
        }
        Err(Error::UnknownIssuer) if too_long.get() => {
            Err(CertificateRefusal::TooManyIntermediates { limit })
        }
        Err(Error::RequiredEkuNotFoundContext(context)) => Err(CertificateRefusal::MissingUsage {
            usage: if context.required == KeyUsage::required(SERVER_AUTH) {
                Usage::ServerAuth
            } else {
                Usage::ClientAuth
            },
        }),
        Err(error) => Err(error.into()),
    }
}

/// Passes each valid path from the certificate to a trusted CA to `verify_path`, until that function
/// accepts one.
fn search_paths(
    certificate: &EndEntityCert<'_>,
    intermediates: &[CertificateDer<'_>],
    trust: &Trust,
    now: UnixTime,
    verify_path: &dyn Fn(&VerifiedPath<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    let lists: Vec<&CertRevocationList<'_>> = trust.lists.iter().map(|list| &list.list).collect();
    // The builder fails if there are no CRLs, in which case revocation is not checked.
    let revocation = RevocationOptionsBuilder::new(&lists).ok().map(|options| {
        options
            .with_depth(RevocationCheckDepth::Chain)
            .with_status_policy(UnknownStatusPolicy::Deny)
            // webpki has no grace period, so `check_path` checks the age of the CRLs instead.
            .with_expiration_policy(ExpirationPolicy::Ignore)
            .build()
    });
    certificate.verify_for_usage(
        algorithms(),
        &trust.anchors,
        intermediates,
        now,
        NodeUsages,
        revocation,
        Some(verify_path),
    )?;
    Ok(())
}

/// The validity periods of the CAs that a node's certificate depends on.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Issuers {
    /// The intermediate CA that expires first, unless it outlasts the node's certificate.
    pub(crate) limiting: Option<Period>,
    /// The trusted CA, or `None` if the certificate has no valid path.
    pub(crate) trusted: Option<Period>,
}

impl Issuers {
    /// Returns a key by which the longest-lasting path is the greatest.
    fn lifespan(self) -> (Option<UnixTime>, Option<UnixTime>) {
        let trusted = self.trusted.map(|period| period.not_after);
        match self.limiting {
            Some(intermediate) => (trusted.min(Some(intermediate.not_after)), trusted),
            None => (trusted, trusted),
        }
    }
}

/// Returns the CAs of the path that stays valid longest. A certificate has several paths if a CA
/// was renewed or cross-signed, and a peer accepts any of them. `not_after` is the expiry of the first
/// certificate of `chain`.
pub(crate) fn issuers_of(
    chain: &[CertificateDer<'_>],
    not_after: UnixTime,
    trust: &Trust,
    now: UnixTime,
) -> Issuers {
    let best = Cell::new(Issuers::default());
    let consider = |path: &VerifiedPath<'_>| {
        trust.check_dates_of(path.anchor(), now)?;
        if path.intermediate_certificates().count() > trust.limits().max_intermediates {
            return Err(Error::MaximumPathDepthExceeded);
        }
        let issuers = Issuers {
            limiting: path
                .intermediate_certificates()
                .filter_map(|intermediate| Some(Period::of(&parse_der(&intermediate.der()).ok()?)))
                .filter(|period| period.not_after <= not_after)
                .min_by_key(|period| period.not_after),
            trusted: trust.period_of(path.anchor()),
        };
        if issuers.lifespan() > best.get().lifespan() {
            best.set(issuers);
        }
        // Reject the path, so that the search continues.
        Err(Error::UnknownIssuer)
    };
    if let Some((own, intermediates)) = chain.split_first()
        && let Ok(own) = EndEntityCert::try_from(own)
    {
        let _always_rejected = search_paths(&own, intermediates, trust, now, &consider);
    }
    best.get()
}

/// The minimum RSA key size in bits. This is the smallest size that the crypto provider verifies,
/// and most guidelines consider it adequate until 2030.
const RSA_BITS_MIN: usize = 2_048;

/// Checks that the certificate's public key has a supported type and is large enough. TLS would
/// refuse an unsuitable key too, but would only report a bad signature instead of the real reason.
fn check_key(certificate: &EndEntityCert<'_>) -> Result<(), CertificateRefusal> {
    /// The size of a DER header in the short form: a tag and one length byte.
    const SHORT_HEADER_BYTES: usize = 2;
    /// The bit of the first length byte that selects DER's long form. The other bits then give the
    /// number of length bytes that follow.
    const LONG_FORM: u8 = 0x80;

    let der = certificate.subject_public_key_info();
    let outer_header_bytes = match der.get(1) {
        Some(&length) if length & LONG_FORM != 0 => {
            SHORT_HEADER_BYTES + usize::from(length & !LONG_FORM)
        }
        _ => SHORT_HEADER_BYTES,
    };
    // The algorithm identifier follows the outer sequence's header and its own short header.
    let start = outer_header_bytes + SHORT_HEADER_BYTES;
    let known = algorithms().iter().any(|algorithm| {
        let identifier = algorithm.public_key_alg_id();
        let found = der.get(start..start + identifier.len());
        found == Some(&*identifier)
    });
    if !known {
        return Err(CertificateRefusal::WeakOrUnknownKey);
    }
    let key: SubjectPublicKeyInfo<'_> = parse_der(&der).map_err(malformed)?;
    match key.parsed().map_err(malformed)? {
        PublicKey::RSA(key) if key.key_size() < RSA_BITS_MIN => {
            Err(CertificateRefusal::WeakOrUnknownKey)
        }
        _ => Ok(()),
    }
}

/// Validates the extended key usages of each certificate in a path.
///
/// A certificate must either permit both `serverAuth` and `clientAuth`, or list no extended key
/// usages at all. An earlier check ensures that the leaf certificate lists both.
struct NodeUsages;

impl ExtendedKeyUsageValidator for NodeUsages {
    fn validate(&self, purposes: KeyPurposeIdIter<'_, '_>) -> Result<(), Error> {
        let present = purposes.collect::<Result<Vec<_>, _>>()?;
        if present.is_empty() {
            return Ok(());
        }

        for usage in [SERVER_AUTH, CLIENT_AUTH] {
            if !present.contains(&KeyPurposeId::new(usage)) {
                return Err(Error::RequiredEkuNotFoundContext(
                    RequiredEkuNotFoundContext {
                        required: KeyUsage::required(usage),
                        present: present.iter().map(KeyPurposeId::to_decoded_oid).collect(),
                    },
                ));
            }
        }
        Ok(())
    }
}

/// Extracts the node identity from a certificate without checking its issuer.
///
/// The URI is read with webpki, which also verifies the path. Using one parser for both steps
/// ensures that they interpret the certificate in the same way.
///
/// webpki skips unknown names and stops at the first malformed name, so all names are also
/// inspected with x509-parser. This second pass can refuse the certificate, but never supplies the
/// identity.
pub(crate) fn read_identity(
    der: &CertificateDer<'_>,
    certificate: &EndEntityCert<'_>,
) -> Result<NodeIdentity, CertificateRefusal> {
    // Count the URIs with both parsers, because webpki skips some of them.
    let x509_uris = check_names(der)?;
    let webpki_uris = certificate.valid_uri_names().count();
    let found = x509_uris.max(webpki_uris);
    if found == 0 {
        return Err(CertificateRefusal::NoUri);
    }
    if found > 1 {
        return Err(CertificateRefusal::ManyUris { found });
    }

    let Some(uri) = certificate.valid_uri_names().next() else {
        return Err(malformed("the URI name is not text"));
    };
    NodeIdentity::parse_uri(uri).map_err(|reason| CertificateRefusal::MalformedUri {
        found: excerpt(uri),
        reason,
    })
}

/// Returns the number of URIs among a certificate's subject alternative names, including malformed
/// URIs.
///
/// Refuses the certificate if its key usage permits signing certificates or CRLs, or if a subject
/// alternative name other than a URI cannot be parsed.
fn check_names(der: &CertificateDer<'_>) -> Result<usize, CertificateRefusal> {
    /// The context-specific tag of a URI in the subject alternative names.
    const URI_TAG: u32 = 6;

    let certificate: X509Certificate<'_> = parse_der(der).map_err(malformed)?;
    let key_usage = certificate.key_usage().map_err(malformed)?;
    if key_usage.is_some_and(|usage| usage.value.key_cert_sign() || usage.value.crl_sign()) {
        return Err(CertificateRefusal::LeafIsAuthority);
    }

    let Some(names) = certificate.subject_alternative_name().map_err(malformed)? else {
        return Ok(0);
    };
    let mut uris = 0;
    for name in &names.value.general_names {
        match name {
            GeneralName::URI(_) => uris += 1,
            GeneralName::Invalid(tag, _) if tag.0 == URI_TAG => uris += 1,
            GeneralName::Invalid(_, _) => {
                return Err(malformed("a subject alternative name is unreadable"));
            }
            _ => {}
        }
    }
    Ok(uris)
}

fn algorithms() -> &'static [&'static dyn SignatureVerificationAlgorithm] {
    provider().signature_verification_algorithms.all
}
