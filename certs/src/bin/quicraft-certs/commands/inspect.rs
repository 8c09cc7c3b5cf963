//! The `inspect` command, which prints the certificates, signing requests and CRLs in a file.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::slice;

use clap::Args;
use quicraft_certs::internal::{CrlFacts, pem_text};
use quicraft_certs::{CertificateDer, CertificateRequest, PeerCertificate, WallClock};
use rustls_pki_types::CertificateRevocationListDer;
use rustls_pki_types::pem::SectionKind;
use serde_json::{Value, json};

use crate::date::{date, distance};
use crate::failure::Failure;
use crate::pem::{facts, is_private_key, sections};
use crate::report::Report;

/// Print the certificates, signing requests and CRLs in a file. Use `verify` to check whether a
/// certificate is valid
#[derive(Debug, Args)]
pub(crate) struct Inspect {
    /// The PEM file to inspect
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

impl Inspect {
    pub(crate) fn run(self) -> Result<Report, Failure> {
        let mut report = Report::done();
        let now = WallClock::system().now().as_secs();
        let mut entries: Vec<Value> = Vec::new();
        for (kind, der) in sections(&self.file)? {
            if !entries.is_empty() {
                report.line("");
            }
            entries.push(match kind {
                SectionKind::Certificate => {
                    certificate(&CertificateDer::from(der), &self.file, now, &mut report)?
                }
                SectionKind::Crl => list(&der, &self.file, now, &mut report)?,
                SectionKind::Csr => request(&der, &self.file, &mut report)?,
                kind if is_private_key(kind) => {
                    report.line("private key: not shown; see `quicraft-certs fingerprint`");
                    json!({"kind": "private key"})
                }
                _ => {
                    report.line("unsupported PEM section");
                    json!({"kind": "other"})
                }
            });
        }
        report.field("file", self.file.display().to_string());
        report.field("entries", entries);
        Ok(report)
    }
}

/// Formats an optional value, using `none` if it is absent.
fn or_none(value: Option<impl Display>) -> String {
    value.map_or_else(|| "none".to_owned(), |value| value.to_string())
}

fn joined(names: &[String]) -> String {
    if names.is_empty() {
        "none".to_owned()
    } else {
        names.join(", ")
    }
}

fn when(time: u64, now: u64) -> String {
    format!("{} ({})", date(time), distance(now, time))
}

fn certificate(
    der: &CertificateDer<'static>,
    path: &Path,
    now: u64,
    report: &mut Report,
) -> Result<Value, Failure> {
    let facts = facts(der, path)?;
    let identity = PeerCertificate::from_chain(slice::from_ref(der))
        .map(|certificate| certificate.identity().clone());
    report.line(match (&facts.authority, &identity) {
        (Some(_), _) => "CA certificate".to_owned(),
        (None, Ok(own)) => format!("certificate of node {} of {}", own.node(), own.cluster()),
        (None, Err(refusal)) => format!("not a node certificate: {refusal}"),
    });

    let authority = match &facts.authority {
        Some(ca) => format!(
            "yes, path length {}, constrained to {}",
            or_none(ca.path_length),
            joined(&ca.permitted_dns)
        ),
        None => "no".to_owned(),
    };
    let key_hash = hex::encode(facts.key_hash);
    let fingerprint = hex::encode(facts.fingerprint);
    report.show("subject", &facts.subject);
    report.show("issuer", &facts.issuer);
    report.show("serial", &facts.serial);
    report.show("not before", when(facts.not_before, now));
    report.show("not after", when(facts.not_after, now));
    report.show("URI names", joined(&facts.uris));
    report.show("DNS names", joined(&facts.dns_names));
    report.show("usages", joined(&facts.usages));
    report.show("CA", authority);
    report.show("key", &facts.key_kind);
    report.show("key hash", &key_hash);
    report.show("SHA-256", &fingerprint);

    let ca = facts.authority;
    Ok(json!({
        "kind": if ca.is_some() { "authority" } else { "certificate" },
        "identity": identity.ok().map(|identity| identity.uri()),
        "subject": facts.subject,
        "issuer": facts.issuer,
        "self_issued": facts.self_issued,
        "serial": facts.serial.to_string(),
        "not_before": date(facts.not_before),
        "not_after": date(facts.not_after),
        "uris": facts.uris,
        "dns_names": facts.dns_names,
        "usages": facts.usages,
        "path_length": ca.as_ref().and_then(|ca| ca.path_length),
        "permitted_dns": ca.map(|ca| ca.permitted_dns),
        "key": facts.key_kind,
        "key_hash": key_hash,
        "sha256": fingerprint,
    }))
}

fn list(der: &[u8], path: &Path, now: u64, report: &mut Report) -> Result<Value, Failure> {
    let facts = CrlFacts::read(&CertificateRevocationListDer::from(der)).map_err(|refusal| {
        let text = format!("a CRL in {}: {refusal}", path.display());
        Failure::new(refusal.label(), text)
    })?;
    let next_update = facts.next_update;
    let revoked: Vec<String> = facts.revoked.iter().map(ToString::to_string).collect();
    report.line("CRL");
    report.show("issuer", &facts.issuer);
    report.show("number", or_none(facts.number));
    report.show("this update", when(facts.this_update, now));
    report.show(
        "next update",
        or_none(next_update.map(|time| when(time, now))),
    );
    report.show("revoked", joined(&revoked));
    Ok(json!({
        "kind": "crl",
        "issuer": facts.issuer,
        "number": facts.number,
        "this_update": date(facts.this_update),
        "next_update": next_update.map(date),
        "revoked": revoked,
    }))
}

fn request(der: &[u8], path: &Path, report: &mut Report) -> Result<Value, Failure> {
    let text = pem_text("CERTIFICATE REQUEST", der);
    let request = CertificateRequest::from_pem(text.as_bytes())
        .map_err(|error| Failure::new("bad_request", format!("{}: {error}", path.display())))?;
    let claimed = request.claimed().map(ToString::to_string);
    let key_hash = hex::encode(request.key_hash());
    report.line("signing request with a valid self-signature");
    report.show("claims", claimed.as_deref().unwrap_or("no identity"));
    report.show("key hash", &key_hash);
    Ok(json!({"kind": "request", "claimed": claimed, "key_hash": key_hash}))
}
