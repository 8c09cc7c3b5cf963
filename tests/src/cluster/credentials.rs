//! Issues, renews and revokes the nodes' certificates.
//!
//! All keys are Ed25519, because ECDSA signatures vary in length and would make datagram sizes
//! differ between two runs of a seed. Every run uses the same CA, which provides no security.

use std::time::Duration;

use quicraft_certs::internal::NodeRequest;
use quicraft_certs::{
    Authority, CertificateRequest, CredentialPem, CredentialSettings, Credentials, IssueOptions,
    NodeCertificate, NodeIdentity, Serial, WallClock,
};
use rustls::pki_types::UnixTime;

use super::{Application, Cluster, node_id};

/// The name of every cluster, which the CA certificate determines.
pub const CLUSTER_NAME: &str = "nemesis.example";
/// The CA certificate of the cluster, valid from 2026 to 2125.
const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----
MIIBfTCCAS+gAwIBAgIHTmVtZXNpczAFBgMrZXAwLzEYMBYGA1UECgwPbmVtZXNp
cy5leGFtcGxlMRMwEQYDVQQDDApOZW1lc2lzIENBMCAXDTI2MDEwMTAwMDAwMFoY
DzIxMjUxMjMxMjM1OTU5WjAvMRgwFgYDVQQKDA9uZW1lc2lzLmV4YW1wbGUxEzAR
BgNVBAMMCk5lbWVzaXMgQ0EwKjAFBgMrZXADIQDQZawwMaAv1L0hQImR+4suFjIv
6GuEZdq4fFjpBEnqBaNoMGYwEgYDVR0TAQH/BAgwBgEB/wIBATAOBgNVHQ8BAf8E
BAMCAQYwIQYDVR0eAQH/BBcwFaATMBGCD25lbWVzaXMuZXhhbXBsZTAdBgNVHQ4E
FgQUsV+68PZuZ1RlnShIPZjRFtboVfAwBQYDK2VwA0EACBknWI1G16OgYiah++TY
jI8rmsRwLhMCgGrbuV5tqwLPIIYwsfSIFId/1cuyshggOn+1V6JsPP0drINq3SI6
DA==
-----END CERTIFICATE-----
";
const KEY: &str = "-----BEGIN PRIVATE KEY-----
MC4CAQAwBQYDK2VwBCIEIByHX1hycZPKMUgPT7X+XYk7yrYcX3/x043O2N84OPmy
-----END PRIVATE KEY-----
";

/// The default lifetime of certificates and CRLs.
const LIFE: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// The time by which certificates are backdated, to tolerate clocks that are behind.
const BEFORE: Duration = Duration::from_secs(5 * 60);

/// A node's certificate and private key.
#[derive(Debug)]
pub(super) struct Issued {
    certificate: NodeCertificate,
    key: String,
}

/// Issues node certificates using the reference clock.
#[derive(Debug)]
pub(super) struct Issuer {
    authority: Authority,
    clock: WallClock,
    keys: u64,
    revoked: Vec<Serial>,
}

impl Issuer {
    pub(super) fn new(clock: &WallClock) -> Self {
        let authority = Authority::from_pem(CERTIFICATE, KEY)
            .unwrap_or_else(|error| panic!("cannot load the CA: {error}"));
        Self {
            authority,
            clock: clock.clone(),
            keys: 0,
            revoked: Vec::new(),
        }
    }

    /// Issues a certificate with a new key, valid for `valid` or for the default lifetime.
    pub(super) fn issue(&mut self, node: u64, valid: Option<Duration>) -> Issued {
        self.keys += 1;
        // An Ed25519 key in PKCS#8. Decimal digits are valid base64, so each number gives another
        // key.
        let key = format!(
            "-----BEGIN PRIVATE KEY-----\nMC4CAQAwBQYDK2VwBCIEIA{:042}\n-----END PRIVATE KEY-----\n",
            self.keys
        );

        let now = self.clock.now().as_secs();
        let at = |seconds| Some(UnixTime::since_unix_epoch(Duration::from_secs(seconds)));
        let mut options = IssueOptions::default();
        options.not_before = at(now - BEFORE.as_secs());
        options.not_after = at(now + valid.unwrap_or(LIFE).as_secs());

        let identity = NodeIdentity::new(self.authority.cluster().clone(), node_id(node));
        let certificate = NodeRequest::with_key(&identity, &key)
            .and_then(|request| CertificateRequest::from_pem(request.request_pem().as_bytes()))
            .and_then(|request| self.authority.sign(node_id(node), &request, &options))
            .unwrap_or_else(|error| panic!("node {node}: {error}"));
        Issued { certificate, key }
    }

    /// Builds a node's credentials from its certificate, the CA and the CRL. Returns `None` if any
    /// of them is invalid according to `clock`.
    pub(super) fn credentials(&self, issued: &Issued, clock: &WallClock) -> Option<Credentials> {
        let mut settings = CredentialSettings::default();
        settings.clock = clock.clone();
        let crl = self.crl();
        let pem = CredentialPem::new(
            self.authority.root_pem().as_bytes(),
            issued.certificate.certificate_pem().as_bytes(),
            issued.key.as_bytes(),
        );
        Credentials::from_pem(&pem.with_crl(crl.as_bytes()), &settings).ok()
    }

    fn crl(&self) -> String {
        if self.revoked.is_empty() {
            return String::new();
        }
        let now = self.clock.now();
        let next = UnixTime::since_unix_epoch(Duration::from_secs(now.as_secs()) + LIFE);
        self.authority
            .crl_with(&self.revoked, now, next)
            .unwrap_or_else(|error| panic!("cannot issue a CRL: {error}"))
    }
}

impl<A: Application> Cluster<A> {
    /// Gives a node a new certificate and key, valid for `valid` or for the default lifetime.
    pub fn renew(&mut self, id: u64, valid: Option<Duration>) {
        let issued = self.issuer.issue(id, valid);
        if let Some(host) = self.hosts.get_mut(&id) {
            host.issued = issued;
        }
        self.load_credentials(|node| node == id);
    }

    /// Revokes a node's certificate and distributes the new CRL.
    pub fn revoke(&mut self, id: u64) {
        if let Some(host) = self.hosts.get(&id) {
            self.issuer
                .revoked
                .push(host.issued.certificate.serial().clone());
            self.load_credentials(|_| true);
        }
    }

    /// Loads the current certificate and CRL on each selected node, unless the node's own clock
    /// makes them appear invalid.
    fn load_credentials(&mut self, is_selected: impl Fn(u64) -> bool) {
        for (&id, host) in self.hosts.iter().filter(|(id, _)| is_selected(**id)) {
            if let Some(credentials) = self.issuer.credentials(&host.issued, &self.clocks.of(id))
                && let Err(error) = host.credentials.replace(credentials)
            {
                panic!("node {id}: {error}");
            }
        }
    }
}
