//! Collects the certificates of a cluster's other CAs.
//!
//! During a rotation, two CAs may certify the same key or node, and each can revoke only its own
//! certificates. A revocation is never copied from one CA to another, because an operator may have
//! revoked all certificates of the old CA merely to retire it.

use std::collections::BTreeMap;
use std::path::Path;

use quicraft_certs::internal::CrlFacts;

use crate::folder::folder_of;
use crate::found::{Located, files_in};
use crate::record::Record;

/// The certificates that other CAs of the cluster are known to have issued, by serial number.
#[derive(Default)]
pub(crate) struct OtherCas(BTreeMap<String, Located>);

impl OtherCas {
    /// Reads the records of the cluster's other CAs from the directory that contains `own_path`,
    /// which is the path of this CA's record `own`. Saving a record is atomic, so reading needs no
    /// lock.
    pub(crate) fn next_to(own: &Record, own_path: &Path) -> Self {
        let mut others = Self::default();
        for path in files_in(folder_of(own_path), ".record.json").unwrap_or_default() {
            let Ok(record) = Record::read(&path) else {
                continue;
            };
            if !record.is_of_other_ca_than(own) {
                continue;
            }
            for entry in record.certificates {
                others.add(Located {
                    path: path.clone(),
                    entry,
                });
            }
        }
        others
    }

    /// Adds a certificate. If it is already known, it counts as revoked if either the old or the
    /// new entry is revoked.
    pub(crate) fn add(&mut self, mut certificate: Located) {
        let serial = certificate.entry.serial.clone();
        if let Some(known) = self.0.get(&serial) {
            certificate.entry.revoked = certificate.entry.revoked.or(known.entry.revoked);
        }
        self.0.insert(serial, certificate);
    }

    /// Marks the known certificates that `list` revokes.
    pub(crate) fn apply(&mut self, list: &CrlFacts) {
        for serial in &list.revoked {
            if let Some(known) = self.0.get_mut(&serial.to_string())
                && known.entry.revoked.is_none()
            {
                known.entry.revoked = Some(list.this_update);
            }
        }
    }

    /// Returns a revoked certificate for the key with the hash `key_hash`.
    pub(crate) fn revocation_of(&self, key_hash: &str) -> Option<&Located> {
        self.0
            .values()
            .find(|known| known.entry.revokes_key(key_hash))
    }

    /// Returns the certificates that are neither revoked nor expired at the Unix time `now`.
    pub(crate) fn valid(&self, now: u64) -> impl Iterator<Item = &Located> {
        self.0
            .values()
            .filter(move |known| known.entry.is_valid(now))
    }
}
