//! Issuing node certificates.

use std::slice;
use std::time::Duration;

use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType, SerialNumber,
};
use rustls_pki_types::{CertificateDer, DnsName, UnixTime};
use x509_parser::prelude::{SubjectPublicKeyInfo, X509Certificate};
use zeroize::Zeroizing;

use super::request::read_key;
use super::{
    Authority, AuthorityError, CLOCK_SKEW, CertificateRequest, IssuedNode, NodeCertificate, before,
    dates, random_serial,
};
use crate::facts::CertificateFacts;
use crate::internal::{after, malformed, parse_der};
use crate::{CertificateRefusal, ClusterName, NodeId, NodeIdentity, PeerCertificate};

/// The default validity period of a node's certificate: 90 days. The period is short so that
/// renewal becomes a routine task.
const NODE_LIFE: Duration = Duration::from_secs(90 * 24 * 60 * 60);

/// Options for issuing a node certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct IssueOptions {
    /// The time when the certificate becomes valid. Defaults to 5 minutes ago.
    pub not_before: Option<UnixTime>,
    /// The last second in which the certificate is valid. Defaults to 90 days from now, but
    /// [`Authority::reissue`] keeps the lifetime of the old certificate.
    pub not_after: Option<UnixTime>,
    /// Additional DNS names for use by other tools. They must be within the cluster's domain and
    /// must not be wildcards. Empty by default.
    pub extra_dns: Vec<String>,
}

impl Authority {
    /// Generates a P-256 key for a node and issues a certificate for it. The certificate is valid
    /// from 5 minutes ago until 90 days from now.
    ///
    /// # Errors
    ///
    /// See [`Authority::issue_with`].
    pub fn issue(&self, node: NodeId) -> Result<IssuedNode, AuthorityError> {
        self.issue_with(node, &IssueOptions::default())
    }

    /// Generates a key for a node and issues a certificate for it with custom options.
    ///
    /// # Errors
    ///
    /// Returns an [`AuthorityError`] if a date or name in `options` is invalid, or if the crypto
    /// provider fails.
    pub fn issue_with(
        &self,
        node: NodeId,
        options: &IssueOptions,
    ) -> Result<IssuedNode, AuthorityError> {
        let key = KeyPair::generate()?;
        Ok(IssuedNode {
            certificate: self.certify(node, options, &key)?,
            key_pem: Zeroizing::new(key.serialize_pem()),
            clock: self.clock.clone(),
        })
    }

    /// Issues a certificate for `node` from a signing request. Only the request's public key is
    /// used.
    ///
    /// # Errors
    ///
    /// See [`Authority::issue_with`].
    pub fn sign(
        &self,
        node: NodeId,
        request: &CertificateRequest,
        options: &IssueOptions,
    ) -> Result<NodeCertificate, AuthorityError> {
        self.certify(node, options, &request.key)
    }

    /// Renews a certificate that this authority issued. The new certificate has the same node ID
    /// and key as the old certificate. Its dates and additional DNS names come from `options`, and
    /// it keeps the old certificate's lifetime by default.
    ///
    /// This method does not check whether the old certificate has expired, is not valid yet or is
    /// revoked.
    ///
    /// # Errors
    ///
    /// Returns [`AuthorityError::BadRequest`] if this authority does not support the certificate's
    /// key type, such as RSA. See also [`Authority::issued`] and [`Authority::issue_with`].
    pub fn reissue(
        &self,
        certificate: &CertificateDer<'_>,
        options: &IssueOptions,
    ) -> Result<NodeCertificate, AuthorityError> {
        let node = self.issued(certificate)?.node();
        let parsed: X509Certificate<'_> = parse_der(certificate).map_err(malformed)?;
        let lifetime = CertificateFacts::of(&parsed, certificate).lifetime();
        let mut options = options.clone();
        if options.not_after.is_none() {
            let start = options.not_before.unwrap_or_else(|| self.clock.now());
            options.not_after = Some(after(start, lifetime));
        }
        self.certify(node, &options, &read_key(parsed.public_key().raw)?)
    }

    /// Verifies that this authority issued a certificate, and returns the node identity in it. The
    /// validity period and revocation status are not checked.
    ///
    /// # Errors
    ///
    /// Returns [`AuthorityError::NotIssuedHere`] if this authority did not sign the certificate,
    /// and [`AuthorityError::NotANode`] if it is not a node certificate.
    pub fn issued(&self, certificate: &CertificateDer<'_>) -> Result<NodeIdentity, AuthorityError> {
        let own_key_der = self.issuer.key().subject_public_key_info();
        let own_key: SubjectPublicKeyInfo<'_> = parse_der(&own_key_der).map_err(malformed)?;
        let parsed: X509Certificate<'_> = parse_der(certificate).map_err(malformed)?;
        parsed
            .verify_signature(Some(&own_key))
            .map_err(|_| AuthorityError::NotIssuedHere)?;

        let identity = PeerCertificate::from_chain(slice::from_ref(certificate))?
            .identity()
            .clone();
        if identity.cluster() != &self.cluster {
            let found = identity.cluster().clone();
            return Err(CertificateRefusal::WrongCluster { found }.into());
        }
        Ok(identity)
    }

    /// Issues a certificate for `node` that contains the public key `key`. The authority fills in
    /// all other fields itself.
    fn certify(
        &self,
        node: NodeId,
        options: &IssueOptions,
        key: &impl PublicKeyData,
    ) -> Result<NodeCertificate, AuthorityError> {
        let now = self.clock.now();
        let first = options
            .not_before
            .unwrap_or_else(|| before(now, CLOCK_SKEW));
        let last = options.not_after.unwrap_or_else(|| after(now, NODE_LIFE));

        // Set every relevant field explicitly. rcgen's default validity is from 1975 to 4096.
        let mut params = node_params(&NodeIdentity::new(self.cluster.clone(), node))?;
        params.serial_number = Some(SerialNumber::from_slice(&random_serial()));
        (params.not_before, params.not_after) = dates(first, last)?;
        for name in &options.extra_dns {
            expect_within(name, &self.cluster)?;
            let name = SanType::DnsName(name.as_str().try_into()?);
            params.subject_alt_names.push(name);
        }
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        params.use_authority_key_identifier_extension = true;

        let certificate = params.signed_by(key, &self.issuer)?;
        Ok(NodeCertificate {
            certificate: PeerCertificate::from_chain(slice::from_ref(certificate.der()))?,
            certificate_pem: format!("{}{}", certificate.pem(), self.chain_pem),
            root_pem: self.root_pem.clone(),
        })
    }
}

/// Returns certificate parameters that contain the node's common name, URI and DNS name. Both
/// signing requests and certificates are built from these parameters.
pub(super) fn node_params(identity: &NodeIdentity) -> Result<CertificateParams, AuthorityError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    let name = format!("node-{}", identity.node());
    params.distinguished_name.push(DnType::CommonName, name);
    params.subject_alt_names = vec![
        SanType::URI(identity.uri().try_into()?),
        SanType::DnsName(identity.dns_name().try_into()?),
    ];
    Ok(params)
}

/// Checks that `name` is a valid DNS name within the cluster's domain. Wildcard names are refused.
fn expect_within(name: &str, cluster: &ClusterName) -> Result<(), AuthorityError> {
    let within = name
        .strip_suffix(cluster.as_str())
        .is_some_and(|prefix| prefix.is_empty() || prefix.ends_with('.'));
    if !within || DnsName::try_from(name).is_err() {
        return Err(AuthorityError::Name {
            name: name.to_owned(),
            cluster: cluster.clone(),
        });
    }
    Ok(())
}
