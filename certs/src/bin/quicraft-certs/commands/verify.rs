//! The `verify` command, which validates a certificate with the same code that nodes use.

use std::path::PathBuf;

use clap::Args;
use quicraft_certs::internal::{private_key_hash, read_private_key, read_public};
use quicraft_certs::{
    CertificateDer, CertificateRefusal, ClusterName, NodeId, NodeIdentity, PeerCertificate,
    PeerRole, Trust, TrustLimits, WallClock, check,
};
use zeroize::Zeroizing;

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
    /// The CRL file [default: crl.pem next to the trusted CAs, if it exists]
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

/// Whether nodes would accept a certificate.
enum Verdict {
    Accepted(NodeIdentity),
    Refused {
        /// A short, stable label for the check that failed.
        rule: &'static str,
        /// A description of the problem.
        text: String,
    },
}

impl Verdict {
    fn refused(refusal: &CertificateRefusal) -> Self {
        Self::Refused {
            rule: refusal.label(),
            text: in_words(refusal),
        }
    }
}

impl Verify {
    pub(crate) fn run(self) -> Result<Report, Failure> {
        let mut report = Report::done();
        let shown = self.cert.display().to_string();
        report.field("cert", shown.as_str());
        let chain = certificates(&self.cert)?;
        match self.validate(&chain, &mut report)? {
            Verdict::Accepted(identity) => {
                report.line(format!(
                    "{shown} is accepted: node {} of {}",
                    identity.node(),
                    identity.cluster()
                ));
                report.field("identity", identity.uri());
            }
            Verdict::Refused { rule, text } => {
                report.mark_failed();
                report.line(format!("{shown} is refused: {text}"));
                report.field("rule", rule);
                report.field("refusal", text);
            }
        }
        Ok(report)
    }

    /// Validates a certificate chain. Fails only if one of the other inputs cannot be used.
    fn validate(
        &self,
        chain: &[CertificateDer<'static>],
        report: &mut Report,
    ) -> Result<Verdict, Failure> {
        let cluster = match &self.cluster {
            Some(cluster) => cluster.clone(),
            None => match PeerCertificate::from_chain(chain) {
                Ok(certificate) => certificate.identity().cluster().clone(),
                Err(refusal) => return Ok(Verdict::refused(&refusal)),
            },
        };
        let trust = self.trust(cluster, report)?;

        let now = WallClock::system().now();
        let Some((own, intermediates)) = chain.split_first() else {
            return Ok(Verdict::refused(&CertificateRefusal::NoCertificate));
        };
        let identity = match check(PeerRole::Acceptor, own, intermediates, &trust, now) {
            Ok(identity) => identity,
            Err(refusal) => return Ok(Verdict::refused(&refusal)),
        };

        if let Some(expected) = self.id
            && identity.node() != expected
        {
            return Ok(Verdict::Refused {
                rule: "wrong_node",
                text: format!("it belongs to node {}, not {expected}", identity.node()),
            });
        }
        if let Some(key) = &self.key {
            let name = key.display().to_string();
            let hash = private_key_hash(&read_private_key(key)?, &name)?;
            if PeerCertificate::from_chain(chain)?.key_hash() != hash {
                return Ok(Verdict::Refused {
                    rule: "key_mismatch",
                    text: format!("{name} is not its key"),
                });
            }
        }
        Ok(Verdict::Accepted(identity))
    }

    fn trust(&self, cluster: ClusterName, report: &mut Report) -> Result<Trust, Failure> {
        let mut ca = self.ca.clone();
        if ca.is_dir() {
            ca.push(CA_FILE);
        }
        let default_crl = ca.with_file_name(CRL_FILE);
        let mut crl = self.crl.clone();
        if crl.is_none() && default_crl.exists() {
            crl = Some(default_crl);
        }

        let crl_text = match &crl {
            Some(path) => list_text(path)?,
            None => Zeroizing::default(),
        };
        report.field("crl", crl.as_ref().map(|path| path.display().to_string()));
        if crl.is_none() {
            report.line("revocation is not checked, because no CRL was given");
        }

        let ca_text = read_public(&ca)?;
        Trust::from_pem(cluster, &ca_text, &crl_text, TrustLimits::default()).map_err(|error| {
            match &crl {
                Some(crl) if error.is_of_crls() => untrusted(crl, &error),
                _ => untrusted(&ca, &error),
            }
        })
    }
}
