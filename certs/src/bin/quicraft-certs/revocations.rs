//! Decides which certificates are revoked, and explains what a command changed or cannot know.
//!
//! An operator revokes a key or a node, but a CRL lists serial numbers. Two rules determine which
//! serial numbers to list. They also apply to a certificate that is recorded after the revocation:
//!
//! - If one certificate for a key is revoked, all certificates for that key are revoked.
//! - If a node is revoked, all certificates that were issued to it until then are revoked.
//!
//! This module reads no files, and all its times are Unix timestamps.

use std::collections::BTreeSet;

use quicraft_certs::internal::CrlFacts;

use crate::date::CLOCK_SKEW;
use crate::found::Located;
use crate::record::{Entry, Record};

/// A CA's record, together with what the current command has changed in it.
pub(crate) struct Revocations {
    pub(crate) record: Record,
    now: u64,
    /// The serial numbers of the certificates that are not revoked automatically, although another
    /// certificate for the same key is revoked. See [`possibly_in_use`].
    spared: BTreeSet<String>,
    /// The serial numbers that this command has revoked because of an earlier revocation.
    implied: BTreeSet<String>,
    /// The certificates that this command has found to be missing from the record.
    recovered: Vec<Located>,
}

/// The key or node that a command revokes.
pub(crate) enum Subject {
    /// All keys of the node with this ID.
    Node(u64),
    /// The key with this hash.
    Key(String),
}

/// The result of revoking a [`Subject`].
pub(crate) struct Revoked {
    /// All recorded certificates for the subject's keys.
    pub(crate) certificates: Vec<Entry>,
    /// How many of the certificates were not revoked before this command.
    pub(crate) newly: usize,
}

impl Revocations {
    pub(crate) fn new(record: Record, now: u64) -> Self {
        let mut revocations = Self {
            spared: possibly_in_use(&record.certificates, now),
            record,
            now,
            implied: BTreeSet::new(),
            recovered: Vec::new(),
        };
        revocations.extend_to_keys();
        revocations
    }

    /// Imports the revocations in one of the CA's CRLs, and returns how many were missing.
    pub(crate) fn import_list(&mut self, list: &CrlFacts) -> usize {
        let imported = self.record.take_over(list);
        self.extend_to_keys();
        imported
    }

    /// Records certificates that the CA has signed, and applies earlier revocations to them.
    pub(crate) fn import_certificates(&mut self, found: Vec<Located>) {
        for mut certificate in found {
            let entry = &mut certificate.entry;
            let recorded = self
                .record
                .certificates
                .iter_mut()
                .find(|known| known.serial == entry.serial);
            if let Some(known) = recorded {
                // Replace the entry but keep its revocation time. If the entry was imported from a
                // CRL, it has only the serial number.
                entry.revoked = known.revoked;
                *known = certificate.entry;
                continue;
            }

            // A certificate is backdated by `CLOCK_SKEW` when it is issued.
            let issued = entry.not_before.saturating_add(CLOCK_SKEW);
            let node_revoked = self.record.revoked_nodes.get(&entry.node);
            if node_revoked.is_some_and(|time| issued <= *time) {
                entry.revoked = Some(self.now);
                self.implied.insert(entry.serial.clone());
            }
            self.record.lost_certificates = true;
            self.record.certificates.push(entry.clone());
            self.recovered.push(certificate);
        }
        self.extend_to_keys();
    }

    /// Revokes every certificate for the keys of `subject`. Expired certificates are included,
    /// because they could still be renewed.
    pub(crate) fn revoke(&mut self, subject: &Subject) -> Revoked {
        let keys: BTreeSet<String> = match subject {
            Subject::Key(key_hash) => BTreeSet::from([key_hash.clone()]),
            Subject::Node(node) => {
                let time = self.record.revoked_nodes.entry(*node).or_default();
                *time = self.now.max(*time);
                self.record
                    .of_node(*node)
                    .map(|entry| entry.key_hash.clone())
                    .collect()
            }
        };

        let mut revoked = Revoked {
            certificates: Vec::new(),
            newly: 0,
        };
        for entry in &mut self.record.certificates {
            if !keys.contains(&entry.key_hash) {
                continue;
            }
            let was_implied = self.implied.remove(&entry.serial);
            if was_implied || entry.revoked.is_none() {
                revoked.newly += 1;
            }
            if entry.revoked.is_none() {
                entry.revoked = Some(self.now);
            }
            revoked.certificates.push(entry.clone());
        }
        revoked
    }

    /// Revokes the certificates that share their key with a revoked certificate.
    fn extend_to_keys(&mut self) {
        let keys = revoked_keys(&self.record.certificates);
        for entry in &mut self.record.certificates {
            if entry.revoked.is_some() {
                continue;
            }
            if keys.contains(&entry.key_hash) && !self.spared.contains(&entry.serial) {
                entry.revoked = Some(self.now);
                self.implied.insert(entry.serial.clone());
            }
        }
    }

    /// Describes what this command has changed in the record without being asked to. `wrote_crl` is
    /// whether the command has written a CRL that includes those changes.
    pub(crate) fn changes(&self, wrote_crl: bool) -> Vec<String> {
        let mut changes = Vec::new();
        let advice = if wrote_crl {
            ""
        } else {
            "; nodes accept it until you run `quicraft-certs refresh` or distribute a new CRL"
        };
        for entry in &self.record.certificates {
            if self.implied.contains(&entry.serial) && entry.not_after >= self.now {
                changes.push(format!(
                    "revoked {entry}, because its key or its node was revoked earlier{advice}"
                ));
            }
        }
        for Located { path, entry } in &self.recovered {
            let recorded = self.record.find(&entry.serial);
            let is_valid = recorded.is_some_and(|recorded| recorded.is_valid(self.now));
            if !is_valid {
                continue;
            }
            let mut change = format!("recorded {entry} from {}", path.display());
            if self.has_revocation(entry.node) {
                change += &format!(
                    "; it stays valid, but the node has had a revocation that may have been meant \
                     to include it; if so, run `quicraft-certs revoke --serial {}`",
                    entry.serial
                );
            } else {
                change += ", because it was missing from the CA's record";
            }
            changes.push(change);
        }
        changes
    }

    /// Returns the valid certificates whose key has a revoked certificate too.
    pub(crate) fn spared(&self) -> impl Iterator<Item = &Entry> {
        self.record
            .certificates
            .iter()
            .filter(|entry| entry.revoked.is_none() && self.spared.contains(&entry.serial))
    }

    /// Returns whether `node` may have a revoked key that the record does not know.
    pub(crate) fn may_lack_revoked_key(&self, node: u64) -> bool {
        let has_unknown_key = self
            .record
            .certificates
            .iter()
            .any(|entry| !entry.has_key());
        let is_node_revoked = self.record.revoked_nodes.contains_key(&node);
        has_unknown_key || (self.record.lost_certificates && is_node_revoked)
    }

    fn has_revocation(&self, node: u64) -> bool {
        self.record.revoked_nodes.contains_key(&node)
            || self
                .record
                .of_node(node)
                .any(|entry| entry.revoked.is_some())
    }
}

/// Returns the hashes of the keys that have a revoked certificate.
fn revoked_keys(entries: &[Entry]) -> BTreeSet<String> {
    entries
        .iter()
        .filter(|entry| entry.revoked.is_some() && entry.has_key())
        .map(|entry| entry.key_hash.clone())
        .collect()
}

/// Returns the serial numbers of the valid certificates whose key is revoked, and whose node has
/// not received another key since.
///
/// Only versions up to 0.1.5 leave such certificates in a record, because they revoke one serial
/// number at a time. Operators have used that to retire an old certificate after renewing it with
/// the same key. The renewed certificates are spared, because otherwise the first daily `refresh`
/// would revoke them and stop a healthy cluster.
fn possibly_in_use(entries: &[Entry], now: u64) -> BTreeSet<String> {
    let keys = revoked_keys(entries);
    let mut nodes_with_new_key = BTreeSet::new();
    let mut serials = BTreeSet::new();
    let mut valid: Vec<&Entry> = entries.iter().filter(|entry| entry.is_valid(now)).collect();
    // The sort is stable, so certificates from the same second stay in the order of their issue.
    valid.sort_by_key(|entry| entry.not_before);
    for entry in valid.into_iter().rev() {
        if !keys.contains(&entry.key_hash) {
            nodes_with_new_key.insert(entry.node);
        } else if !nodes_with_new_key.contains(&entry.node) {
            serials.insert(entry.serial.clone());
        }
    }
    serials
}
