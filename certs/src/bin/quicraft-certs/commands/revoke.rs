//! The `revoke` command, which revokes all certificates of a key or a node, and updates the CRL.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::Args;
use quicraft_certs::{NodeId, Serial};

use crate::authority::{AuthorityArgs, OpenAuthority};
use crate::commands::crl::ListArgs;
use crate::failure::Failure;
use crate::folder::folder_of;
use crate::found::{Found, Located};
use crate::pem::first_certificate;
use crate::record::Entry;
use crate::report::Report;
use crate::revocations::{Revoked, Subject};
use crate::values::node_id;

/// Revoke all certificates of a key or of a node, and regenerate crl.pem
///
/// A renewal keeps the key by default, so revoking an old certificate also revokes its renewals. To
/// keep a node running, first give it a new key with `renew --new-key`.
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
    /// Revoke all keys that this node has had so far
    #[arg(long, value_name = "N", value_parser = node_id)]
    id: Option<NodeId>,
    /// Revoke the key of the first certificate in this file
    #[arg(long, value_name = "FILE")]
    cert: Option<PathBuf>,
    /// Revoke the key of the certificate with this serial number, as `inspect` or openssl
    /// prints it
    #[arg(long, value_name = "HEX")]
    serial: Option<Serial>,
}

impl Revoke {
    pub(crate) fn run(self) -> Result<Report, Failure> {
        self.authority.run(|open, report| {
            let target = self.list.expect_target(open, report)?;
            let What { id, cert, serial } = &self.what;
            let revoked = if let Some(node) = id {
                revoke_node(node.get(), open)?
            } else if let Some(path) = cert {
                revoke_file(path, open, report)?
            } else if let Some(serial) = serial {
                revoke_serial(serial, open, report)?
            } else {
                return Err(Failure::usage("add --id, --cert or --serial"));
            };

            describe(&revoked, open, report);
            for warning in valid_at_other_cas(&revoked, id.map(NodeId::get), open) {
                report.warn(warning);
            }
            describe_limits(open, report);
            self.list.write(open, &target, report)?;
            Ok(())
        })
    }
}

fn revoke_node(node: u64, open: &mut OpenAuthority) -> Result<Revoked, Failure> {
    let revoked = open.revocations.revoke(&Subject::Node(node));
    if !revoked.certificates.is_empty() {
        return Ok(revoked);
    }
    let mut failure = Failure::new(
        "unknown_certificate",
        format!(
            "this CA has no record of a certificate for node {node}, so no CRL was written; a \
             certificate that the node already has is revoked when a later command reads it, or \
             now with --cert FILE"
        ),
    );
    for warning in valid_at_other_cas(&revoked, Some(node), open) {
        failure.append(&warning);
    }
    Err(failure)
}

/// Revokes the key of the first certificate in the file at `path`. Fails if this CA has neither
/// signed that certificate nor certified its key.
fn revoke_file(
    path: &Path,
    open: &mut OpenAuthority,
    report: &mut Report,
) -> Result<Revoked, Failure> {
    let (der, facts) = first_certificate(path)?;
    let found = Found::at(path, &open.authority);
    let in_file = found.own.clone();
    open.import_certificates(found);
    open.import_from_folders(&[folder_of(path)], report);

    let revoked = open
        .revocations
        .revoke(&Subject::Key(hex::encode(facts.key_hash)));
    if revoked.certificates.is_empty() {
        // Report an error if the reason is that another CA issued the certificate.
        let no_other_fix = "";
        open.issued(&der, path, no_other_fix)?;
    }
    for Located { entry, .. } in in_file {
        if open.record().revocation_of(&entry.key_hash).is_none() {
            report.warn(format!(
                "{} also contains {entry}, which has another key; to revoke that key, run \
                 `quicraft-certs revoke --serial {}`",
                path.display(),
                entry.serial
            ));
        }
    }
    Ok(revoked)
}

fn revoke_serial(
    serial: &Serial,
    open: &mut OpenAuthority,
    report: &mut Report,
) -> Result<Revoked, Failure> {
    let Some(entry) = open.record().find(&serial.to_string()).cloned() else {
        return Err(Failure::new(
            "unknown_certificate",
            format!(
                "this CA has no record of certificate {serial}; check the number with \
                 `quicraft-certs inspect`, or revoke the certificate itself with --cert FILE"
            ),
        ));
    };
    if entry.has_key() {
        return Ok(open.revocations.revoke(&Subject::Key(entry.key_hash)));
    }
    report.warn(format!(
        "the key of certificate {serial} is unknown, so other certificates for that key may still \
         be valid; revoke them with --cert FILE or --id N"
    ));
    Ok(Revoked {
        certificates: vec![entry],
        newly: 0,
    })
}

/// Reports the revoked certificates, and which valid certificates their nodes still have.
fn describe(revoked: &Revoked, open: &OpenAuthority, report: &mut Report) {
    let now = open.authority.now().as_secs();
    let mut expired = 0_usize;
    for entry in &revoked.certificates {
        if entry.has_key() && entry.not_after < now {
            expired += 1;
        } else {
            report.line(format!("revoked {}", entry.serial));
        }
    }
    if expired > 0 {
        report.line(format!(
            "revoked {expired} expired certificates, so that they cannot be renewed"
        ));
    }
    if revoked.newly == 0 {
        report.line("nothing new to revoke: already revoked");
    }

    let nodes: BTreeSet<u64> = revoked
        .certificates
        .iter()
        .filter(|entry| entry.has_key())
        .map(|entry| entry.node)
        .collect();
    for node in nodes {
        let valid = serials(
            open.record()
                .of_node(node)
                .filter(|entry| entry.is_valid(now)),
        );
        report.line(if valid.is_empty() {
            format!(
                "node {node} has no valid certificate left in the record; if it should keep running, \
                 give it a new key with `quicraft-certs node issue --overwrite`"
            )
        } else {
            format!(
                "node {node} keeps its certificates for other keys: {}",
                valid.join(", ")
            )
        });
    }
    report.field("serials", serials(revoked.certificates.iter()));
    report.field("newly_revoked", revoked.newly);
}

fn serials<'a>(entries: impl Iterator<Item = &'a Entry>) -> Vec<String> {
    entries.map(|entry| entry.serial.clone()).collect()
}

/// Returns a warning for each valid certificate that another CA has issued for a revoked key, or to
/// `node`.
fn valid_at_other_cas(revoked: &Revoked, node: Option<u64>, open: &OpenAuthority) -> Vec<String> {
    let keys: BTreeSet<&String> = revoked
        .certificates
        .iter()
        .map(|entry| &entry.key_hash)
        .collect();
    open.other_cas
        .valid(open.authority.now().as_secs())
        .filter(|other| {
            let is_of_node = node == Some(other.entry.node);
            is_of_node || keys.contains(&other.entry.key_hash)
        })
        .map(|Located { path, entry }| {
            format!(
                "{entry} in {} is from another CA and may still be valid; if nodes trust that CA, \
                 run `quicraft-certs revoke --serial {}` with it",
                path.display(),
                entry.serial
            )
        })
        .collect()
}

/// Reports that the revocation may have missed certificates that are not in the record. This is
/// always reported, because the CA's own files do not show whether they were restored from a
/// backup.
fn describe_limits(open: &OpenAuthority, report: &mut Report) {
    if open.record().lost_certificates {
        report.warn(
            "the CA's record has lost certificates, so this revocation may have missed some; pass \
             the nodes' directories and any older copies to `quicraft-certs crl --import`, or \
             replace the CA to be sure",
        );
    } else {
        report.line(
            "only recorded certificates are revoked; if the CA was restored from a backup, pass \
             the nodes' directories to `quicraft-certs crl --import`",
        );
    }
    report.line("if nodes trust several CAs, repeat this command with each CA");
}
