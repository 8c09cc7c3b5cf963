//! The `verify` command, which validates a certificate with the same code that nodes use.

use std::path::PathBuf;

use clap::Args;
use quicraft_certs::{
    CertificateDer, CertificateRefusal, ClusterName, NodeId, NodeIdentity, PeerCertificate,
    PeerRole, Trust, TrustLimits, WallClock, check, private_key_hash, read_private_key,
    read_public,
};

use crate::failure::Failure;
use crate::folder::{CA_FILE, CRL_FILE};
use crate::pem::{certificates, list_text, untrusted};
use crate::refusal::in_words;
use crate::report::Report;
use crate::values::{cluster_name, node_id};

/// Check whether nodes would accept a certificate as both client and server. Exits with 1 if they
/// would refuse it
#[derive(Debug, Args)]
pub(crate) struct Verify {
    /// The certificate, followed by any intermediates
    #[arg(long, value_name = "FILE")]
    cert: PathBuf,
    /// The trusted CAs. Pass either a PEM file, or a directory that contains ca.crt and optionally
    /// crl.pem
    #[arg(long, value_name = "PATH")]
    ca: PathBuf,
    /// The CRL file [default: crl.pem in the --ca directory, if it exists]
    #[arg(long, value_name = "FILE")]
    crl: Option<PathBuf>,
    /// Also check that this key matches the certificate
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Also check that the certificate belongs to this cluster
    #[arg(long, value_name = "NAME", value_parser = cluster_name)]
    cluster: Option<ClusterName>,
    /// Also check that the certificate belongs to this node
    #[arg(long, value_name = "N", value_parser = node_id)]
    id: Option<NodeId>,
}

impl Verify {
    pub(crate) fn run(self) -> Result<Report, Failure> {
        let mut report = Report::done();
        let shown = self.cert.display().to_string();
        report.field("cert", shown.as_str());
        let chain = certificates(&self.cert)?;
        match self.validate(&chain, &mut report)? {
            Ok(identity) => {
                report.line(format!(
                    "{shown} is accepted: node {} of {}",
                    identity.node(),
                    identity.cluster()
                ));
                report.field("identity", identity.uri());
            }
            Err((rule, text)) => {
                report.mark_failed();
                report.line(format!("{shown} is refused: {text}"));
                report.field("rule", rule);
                report.field("refusal", text);
            }
        }
        Ok(report)
    }

    /// Validates a certificate chain. Returns `Ok(Ok(identity))` if the chain is accepted. If it is
    /// refused, returns `Ok(Err((reason, message)))`, where `reason` is a short label for the
    /// failed check and `message` suggests a fix.
    fn validate(
        &self,
        chain: &[CertificateDer<'static>],
        report: &mut Report,
    ) -> Result<Result<NodeIdentity, (&'static str, String)>, Failure> {
        let cluster = match (&self.cluster, PeerCertificate::from_chain(chain)) {
            (Some(cluster), _) => cluster.clone(),
            (None, Ok(certificate)) => certificate.identity().cluster().clone(),
            (None, Err(refusal)) => return Ok(Err(in_words(&refusal))),
        };
        let trust = self.trust(cluster, report)?;
        let now = WallClock::system().now();
        let verdict = match chain {
            [own, above @ ..] => check(PeerRole::Acceptor, own, above, &trust, now),
            [] => Err(CertificateRefusal::NoCertificate),
        };
        let identity = match verdict {
            Ok(identity) => identity,
            Err(refusal) => return Ok(Err(in_words(&refusal))),
        };
        if let Some(expected) = self.id
            && identity.node() != expected
        {
            let text = format!("it belongs to node {}, not {expected}", identity.node());
            return Ok(Err(("wrong_node", text)));
        }
        if let Some(key) = &self.key {
            let name = key.display().to_string();
            let hash = private_key_hash(&read_private_key(key)?, &name)?;
            if PeerCertificate::from_chain(chain)?.key_hash() != hash {
                return Ok(Err(("key_mismatch", format!("{name} is not its key"))));
            }
        }
        Ok(Ok(identity))
    }

    fn trust(&self, cluster: ClusterName, report: &mut Report) -> Result<Trust, Failure> {
        let (mut ca, mut crl) = (self.ca.clone(), self.crl.clone());
        if ca.is_dir() {
            crl = crl.or_else(|| Some(ca.join(CRL_FILE)).filter(|beside| beside.exists()));
            ca.push(CA_FILE);
        }
        let lists = crl.as_deref().map(list_text).transpose()?;
        report.field("crl", crl.as_ref().map(|path| path.display().to_string()));
        if crl.is_none() {
            report.line("revocation is not checked, because no CRL was given");
        }
        let (text, lists) = (read_public(&ca)?, lists.unwrap_or_default());
        Trust::from_pem(cluster, &text, &lists, TrustLimits::default()).map_err(|error| {
            let crl = crl.as_ref().filter(|_| error.is_of_crls());
            untrusted(crl.unwrap_or(&ca), &error)
        })
    }
}
