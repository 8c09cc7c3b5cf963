//! The record of the certificates that a CA has issued and revoked. It is stored next to the CA's
//! key.
//!
//! Without the record, certificates could not be revoked by node ID, and a new CRL would omit
//! earlier revocations.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use fs4::FileExt;
use quicraft_certs::internal::{Audience, CrlFacts, Overwrite, StagedFiles};
use quicraft_certs::{Authority, PeerCertificate, Serial};
use serde::{Deserialize, Serialize};

use crate::failure::Failure;

/// The version of the record format that this program writes. Records with a higher version are
/// refused. Optional fields need no new version, so that older programs can still issue CRLs.
const VERSION: u32 = 1;

/// The certificates that a CA has issued and revoked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    version: u32,
    cluster: String,
    /// The SHA-256 hash of the CA's public key. It is checked so that no other CA can use this
    /// record.
    authority: String,
    /// The number of the newest CRL, or 0 if none has been issued.
    pub(crate) crl_number: u64,
    pub(crate) certificates: Vec<Entry>,
    /// The time of the latest revocation of each node that was revoked by its ID.
    #[serde(default)]
    pub(crate) revoked_nodes: BTreeMap<u64, u64>,
    /// Whether this record is known to have been incomplete: the CA has signed a certificate or a
    /// CRL that was missing from it.
    #[serde(default)]
    pub(crate) lost_certificates: bool,
}

/// A certificate that the CA has issued or revoked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) serial: String,
    /// The ID of the node that owns the certificate, or 0 if the entry was imported from a CRL and
    /// only the serial number is known.
    pub(crate) node: u64,
    /// The start of the validity period. All times in the record are Unix timestamps.
    pub(crate) not_before: u64,
    pub(crate) not_after: u64,
    pub(crate) key_hash: String,
    pub(crate) revoked: Option<u64>,
}

impl Entry {
    /// Returns whether the certificate's key is known. An entry that was imported from a CRL has
    /// only a serial number.
    pub(crate) const fn has_key(&self) -> bool {
        !self.key_hash.is_empty()
    }

    /// Returns whether the certificate is neither revoked nor expired at the time `now`.
    pub(crate) const fn is_valid(&self, now: u64) -> bool {
        self.revoked.is_none() && self.not_after >= now
    }

    /// Returns whether this is a revoked certificate for the key with the hash `key_hash`.
    pub(crate) fn revokes_key(&self, key_hash: &str) -> bool {
        self.revoked.is_some() && self.key_hash == key_hash
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "certificate {} of node {}", self.serial, self.node)
    }
}

impl From<&PeerCertificate> for Entry {
    fn from(certificate: &PeerCertificate) -> Self {
        Self {
            serial: certificate.serial().to_string(),
            node: certificate.identity().node().get(),
            not_before: certificate.not_before(),
            not_after: certificate.not_after(),
            key_hash: hex::encode(certificate.key_hash()),
            revoked: None,
        }
    }
}

impl Record {
    /// Returns the default path of a CA's record of issued certificates, given the path of its key.
    ///
    /// The record is placed next to the key, so that the two files are stored and backed up
    /// together. A `.key` or `.pem` extension is replaced with `.record.json`. Any other extension
    /// is kept, so that keys such as `ca.2025` and `ca.2026` get separate records.
    pub(crate) fn beside(key: &Path) -> PathBuf {
        if key
            .extension()
            .is_some_and(|extension| extension == "key" || extension == "pem")
        {
            return key.with_extension("record.json");
        }
        let mut name = key.file_name().unwrap_or_default().to_owned();
        name.push(".record.json");
        key.with_file_name(name)
    }

    /// Creates an empty record.
    pub(crate) fn new(authority: &Authority) -> Self {
        Self {
            version: VERSION,
            cluster: authority.cluster().to_string(),
            authority: hex::encode(authority.key_hash()),
            crl_number: 0,
            certificates: Vec::new(),
            revoked_nodes: BTreeMap::new(),
            lost_certificates: false,
        }
    }

    /// Reads a CA's record, and returns it together with a lock file. Other commands cannot use the
    /// record until the lock file is dropped.
    pub(crate) fn open(path: &Path, authority: &Authority) -> Result<(Self, File), Failure> {
        if !path.exists() {
            return Err(Failure::at(
                "no_record",
                path,
                "is missing, so the issued and revoked certificates are unknown; restore it from \
                 a backup, pass its path with --record, or create a new record from crl.pem with \
                 `quicraft-certs ca adopt`",
            ));
        }
        let lock = lock(path)?;
        let mut record = Self::read(path)?;
        if record.authority != hex::encode(authority.key_hash()) {
            let what = format!(
                "is the record of another CA of cluster {}; pass the correct record with --record",
                record.cluster
            );
            return Err(Failure::at("bad_record", path, what));
        }
        // Versions up to 0.1.5 do not set `lost_certificates`, so infer it from entries without a
        // key, which were imported from a CRL.
        if record.certificates.iter().any(|entry| !entry.has_key()) {
            record.lost_certificates = true;
        }
        Ok((record, lock))
    }

    /// Reads the record of any CA, without locking it.
    pub(crate) fn read(path: &Path) -> Result<Self, Failure> {
        let text = fs::read(path)
            .map_err(|error| Failure::at("read", path, format!("cannot be read: {error}")))?;
        let bad = |what: String| Failure::at("bad_record", path, what);
        let record: Self = serde_json::from_slice(&text)
            .map_err(|error| bad(format!("is damaged ({error}); restore it from a backup")))?;
        if record.version > VERSION {
            return Err(bad(format!(
                "was written by a newer quicraft-certs (record version {}, but this build \
                 supports up to {VERSION}); use the newer quicraft-certs",
                record.version
            )));
        }
        Ok(record)
    }

    /// Returns whether this record belongs to the same cluster as `own`, but to another CA.
    pub(crate) fn is_of_other_ca_than(&self, own: &Self) -> bool {
        self.cluster == own.cluster && self.authority != own.authority
    }

    pub(crate) fn find(&self, serial: &str) -> Option<&Entry> {
        self.certificates
            .iter()
            .find(|entry| entry.serial == serial)
    }

    pub(crate) fn of_node(&self, node: u64) -> impl Iterator<Item = &Entry> {
        self.certificates
            .iter()
            .filter(move |entry| entry.node == node)
    }

    /// Returns a revoked certificate for the key with the hash `key_hash`.
    pub(crate) fn revocation_of(&self, key_hash: &str) -> Option<&Entry> {
        self.certificates
            .iter()
            .find(|entry| entry.revokes_key(key_hash))
    }

    /// Adds the revocations in the CRL `list` that are missing from this record, and returns how
    /// many were added. Also raises the record's CRL number to the number of that CRL.
    pub(crate) fn take_over(&mut self, list: &CrlFacts) -> usize {
        let number = list.number.unwrap_or(0);
        if number > self.crl_number {
            self.lost_certificates = true;
            self.crl_number = number;
        }

        let mut unknown: BTreeSet<String> = list.revoked.iter().map(Serial::to_string).collect();
        let mut added = 0;
        for entry in &mut self.certificates {
            let is_listed = unknown.remove(&entry.serial);
            if is_listed && entry.revoked.is_none() {
                entry.revoked = Some(list.this_update);
                added += 1;
            }
        }
        for serial in unknown {
            self.certificates.push(Entry {
                serial,
                node: 0,
                not_before: 0,
                not_after: 0,
                key_hash: String::new(),
                revoked: Some(list.this_update),
            });
            added += 1;
        }

        if added > 0 {
            self.lost_certificates = true;
        }
        added
    }

    pub(crate) fn to_text(&self) -> Result<String, Failure> {
        serde_json::to_string_pretty(self)
            .map(|text| text + "\n")
            .map_err(|error| {
                Failure::new("write", format!("failed to serialize the record: {error}"))
            })
    }

    /// Writes this record to a new file at `path`. The write is atomic, because an incomplete
    /// record would cause the next CRL to omit revocations.
    pub(crate) fn start(&self, path: &Path) -> Result<(), Failure> {
        let mut files = StagedFiles::new(Overwrite::Never);
        files.add(path, &self.to_text()?, Audience::Owner)?;
        // Lock only after staging, which creates the lock file's directory if needed.
        let _lock = lock(path)?;
        Ok(files.commit()?)
    }

    /// Replaces the record file at `path` and syncs it. The caller must hold the record's lock.
    pub(crate) fn save(&self, path: &Path) -> Result<(), Failure> {
        let mut files = StagedFiles::new(Overwrite::Replace);
        files.add(path, &self.to_text()?, Audience::Owner)?;
        Ok(files.commit()?)
    }
}

/// Locks a record so that other commands cannot use it, and returns the lock file. The lock is on a
/// separate file, because the record file is replaced each time it is saved.
fn lock(record: &Path) -> Result<File, Failure> {
    let path = record.with_extension("lock");
    let failed =
        |error: io::Error| Failure::at("write", &path, format!("cannot be locked: {error}"));
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .open(&path)
        .map_err(failed)?;
    match FileExt::try_lock(&file) {
        Ok(()) => Ok(file),
        Err(fs4::TryLockError::WouldBlock) => Err(Failure::new(
            "busy",
            "another quicraft-certs process is using this CA; try again when it has finished",
        )),
        Err(fs4::TryLockError::Error(error)) => Err(failed(error)),
    }
}
