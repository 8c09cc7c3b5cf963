//! The `revoke` command, which revokes one certificate or all certificates of a node, and updates
//! the CRL.

use std::path::{Path, PathBuf};

use clap::Args;
use quicraft_certs::{NodeId, PeerCertificate, Serial};

use crate::authority::{AuthorityArgs, OpenAuthority};
use crate::commands::crl::ListArgs;
use crate::failure::Failure;
use crate::pem::first_certificate;
use crate::record::Entry;
use crate::report::Report;
use crate::values::node_id;

/// Revoke one certificate or all certificates of a node, and regenerate crl.pem
#[derive(Debug, Args)]
pub(crate) struct Revoke {
    #[command(flatten)]
    what: What,
    #[command(flatten)]
    authority: AuthorityArgs,
    #[command(flatten)]
    list: ListArgs,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct What {
    /// Revoke all unexpired certificates of this node
    #[arg(long, value_name = "N", value_parser = node_id)]
    id: Option<NodeId>,
    /// Revoke the certificate in this file
    #[arg(long, value_name = "FILE")]
    cert: Option<PathBuf>,
    /// Revoke the certificate with this serial number, as printed by `inspect` or openssl
    #[arg(long, value_name = "HEX")]
    serial: Option<Serial>,
}

impl Revoke {
    pub(crate) fn run(self) -> Result<Report, Failure> {
        let mut report = Report::done();
        let mut open = self.authority.open()?;
        let target = self.list.expect_target(&mut open, &mut report)?;
        let What { id, cert, serial } = &self.what;
        let serials = match (id, cert, serial) {
            (Some(node), ..) => of_node(*node, &open)?,
            (_, Some(path), _) => vec![of_file(path, &mut open)?],
            (.., Some(serial)) => vec![of_serial(serial, &open)?],
            (None, None, None) => Vec::new(),
        };
        let now = open.authority.now().as_secs();
        let mut newly = 0_usize;
        for entry in &mut open.record.certificates {
            if serials.contains(&entry.serial) && entry.revoked.is_none() {
                entry.revoked = Some(now);
                newly += 1;
            }
        }
        for serial in &serials {
            report.line(format!("revoked {serial}"));
        }
        if newly == 0 {
            report.line("nothing new to revoke: already revoked");
        }
        report.field("serials", serials);
        report.field("newly_revoked", newly);
        self.list.write(&mut open, &target, &mut report)?;
        Ok(report)
    }
}

/// Returns the serial numbers of all unexpired certificates of a node.
fn of_node(node: NodeId, open: &OpenAuthority) -> Result<Vec<String>, Failure> {
    let now = open.authority.now().as_secs();
    let entries = open.record.certificates.iter();
    let known: Vec<&Entry> = entries.filter(|entry| entry.node == node.get()).collect();
    let valid = known.iter().filter(|entry| entry.not_after >= now);
    let serials: Vec<String> = valid.map(|entry| entry.serial.clone()).collect();
    if !serials.is_empty() {
        return Ok(serials);
    }
    let text = if known.is_empty() {
        format!(
            "this CA has no record of a certificate for node {node}; revoke the certificate itself \
             with --cert FILE"
        )
    } else {
        format!("all certificates of node {node} have expired; there is nothing to revoke")
    };
    Err(Failure::new("unknown_certificate", text))
}

/// Returns the serial number of the certificate in the file at `path`. Fails if this CA did not
/// sign the certificate. If the CA's record does not list the certificate yet, it is added.
fn of_file(path: &Path, open: &mut OpenAuthority) -> Result<String, Failure> {
    let (der, facts) = first_certificate(path)?;
    open.issued(&der, path, "")?;
    if open.record.find(&facts.serial).is_none() {
        let certificate = PeerCertificate::from_chain(&[der])?;
        open.record.certificates.push(Entry::from(&certificate));
    }
    Ok(facts.serial.to_string())
}

fn of_serial(serial: &Serial, open: &OpenAuthority) -> Result<String, Failure> {
    if open.record.find(serial).is_some() {
        return Ok(serial.to_string());
    }
    Err(Failure::new(
        "unknown_certificate",
        format!(
            "this CA has no record of certificate {serial}; check the number with `quicraft-certs \
             inspect`, or revoke the certificate itself with --cert FILE"
        ),
    ))
}
