//! An incarnation is one run of a node, from start to stop. This module provides its boot ID, its
//! epoch, and the state that is kept across restarts.
//!
//! This module only manages the files. The `admission` module interprets boot IDs and epochs.

mod error;
mod file;
mod kept_files;
#[cfg(any(feature = "openraft-010", feature = "openraft-09-network"))]
mod known_logs;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quicraft_identity::NodeId;
use quicraft_identity::internal::{create_private_all, ignore_in_git};

pub use self::error::IncarnationError;
use self::error::io_error;
use self::file::{if_exists, parse, read, replace, replace_privately};
pub(crate) use self::kept_files::KeptFiles;
#[cfg(any(feature = "openraft-010", feature = "openraft-09-network"))]
pub(crate) use self::known_logs::KnownLogs;
use crate::admission::Lineage;
use crate::chance;
use crate::folder_lock::{FolderLock, INCARNATION};

const EPOCH_FILE: &str = "epoch";
pub(crate) const LINEAGE_FILE: &str = "lineage";
/// The file that holds the times at which this node and its peers were last restored.
pub(crate) const RESTORES_FILE: &str = "restore-times";
const SECRET_FILE: &str = "reset.key";
const UID_FILE: &str = "cluster.uid";

/// One lifetime of a node, from start to stop. Peers use it to distinguish a restart from a
/// duplicate or an outdated copy of the node.
///
/// A persisted incarnation holds a lock on its directory until it is dropped or its transport is
/// [shut down](crate::Transport::shutdown). If the transport is dropped without a shutdown, the
/// lock is held until the last [`TransportHandle`](crate::TransportHandle), [`Peer`](crate::Peer)
/// or [`Registration`](crate::Registration) is dropped.
#[derive(Debug)]
pub struct Incarnation {
    boot: u128,
    epoch: u64,
    secret: [u8; 32],
    cluster_uid: u128,
    /// The history of this node's and its peers' incarnations, as of startup. This field is never
    /// updated, because the transport works on its own copy.
    pub(crate) lineage: Lineage,
    files: Option<Arc<KeptFiles>>,
    /// The directory lock, held for as long as this incarnation owns the directory.
    lock: Option<FolderLock>,
}

impl Incarnation {
    /// Creates an incarnation that stores nothing on disk. It has epoch 0 and fresh random keys.
    ///
    /// Peers can then detect a crash of this node only through their idle timeout, and cannot tell
    /// which of two incarnations is newer. This is intended for tests and for applications without
    /// a disk.
    pub fn unordered() -> Self {
        Self {
            boot: chance::random(),
            epoch: 0,
            secret: chance::random(),
            cluster_uid: 0,
            lineage: Lineage::default(),
            files: None,
            lock: None,
        }
    }

    /// Starts the next incarnation of the node that keeps its data in `directory`. This locks the
    /// directory, increments the stored epoch and syncs the epoch to disk. The new epoch is
    /// therefore durable before any socket is bound.
    ///
    /// The directory is created if necessary, and a new directory starts at epoch 1. Do not lose
    /// the directory or replace it with an older copy. Peers remember the last incarnation that
    /// they saw, and refuse the node with `STALE_INCARNATION` if its directory has no record of
    /// that incarnation. The refusals continue until the peers are told to
    /// [forget](crate::TransportHandle::forget_peer) the node. An application that handles lost disks
    /// itself can set [`admit_lost_disks`](crate::TransportConfig::admit_lost_disks).
    ///
    /// # Errors
    ///
    /// Returns [`IncarnationError`] on failure. The epoch on disk is unchanged unless one of the
    /// final writes failed.
    pub fn persisted(directory: &Path) -> Result<Self, IncarnationError> {
        let stopped = StoppedIncarnation::open(directory)?;
        let Some(epoch) = stopped.epoch.checked_add(1) else {
            return Err(IncarnationError::Malformed {
                path: directory.join(EPOCH_FILE),
                found: stopped.epoch.to_string(),
                expected: "an epoch below 2^64 - 1",
            });
        };
        let secret = read_or_make_secret(&directory.join(SECRET_FILE))?;
        let boot = chance::random();

        let files = KeptFiles::new(stopped.directory);
        // Reading a file through `files` allows it to be restored later.
        for name in [SECRET_FILE, UID_FILE] {
            files.read(name)?;
        }
        let mut lineage = read_lineage(&directory.join(LINEAGE_FILE))?.next(epoch, boot);
        lineage.read_restores(&files.read(RESTORES_FILE)?.unwrap_or_default());

        // Write the epoch before the lineage. In the opposite order, after a crash between the
        // writes, an older release could reuse this epoch with a boot ID that differs from the
        // stored one.
        files.replace(EPOCH_FILE, &format!("{epoch}\n"))?;
        files.replace(LINEAGE_FILE, &lineage.text())?;
        Ok(Self {
            boot,
            lineage,
            epoch,
            secret,
            cluster_uid: stopped.cluster_uid,
            files: Some(Arc::new(files)),
            lock: Some(stopped.lock),
        })
    }

    /// Returns the boot ID, a random value chosen for each incarnation.
    pub const fn boot(&self) -> u128 {
        self.boot
    }

    /// Returns the number of times the node has started, or 0 if the incarnation is not persisted.
    pub const fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns the unique ID chosen when the cluster was bootstrapped, or 0 if none is stored yet.
    pub const fn cluster_uid(&self) -> u128 {
        self.cluster_uid
    }

    /// Stores the cluster's unique ID. For a persisted incarnation, this blocks until the ID is
    /// synced to disk.
    ///
    /// # Errors
    ///
    /// Returns [`IncarnationError::Malformed`] if a different ID is already stored on disk, `Io` if
    /// the ID cannot be written, or `ShutDown` if the transport has been shut down. An incarnation
    /// that is not persisted never fails, and replaces any previous ID.
    #[doc(hidden)]
    pub fn set_cluster_uid(&mut self, uid: u128) -> Result<(), IncarnationError> {
        if self.cluster_uid == uid {
            return Ok(());
        }

        if let Some(files) = self.files()? {
            if self.cluster_uid != 0 {
                return Err(IncarnationError::Malformed {
                    path: files.directory().join(UID_FILE),
                    found: format!("{:032x}", self.cluster_uid),
                    expected: "the uid of the cluster that this node is told to join",
                });
            }
            files.replace(UID_FILE, &format!("{uid:032x}\n"))?;
        }
        self.cluster_uid = uid;
        Ok(())
    }

    /// Returns the files in the data directory, or `None` if the incarnation is not persisted.
    pub(crate) fn files(&self) -> Result<Option<Arc<KeptFiles>>, IncarnationError> {
        let Some(files) = &self.files else {
            return Ok(None);
        };
        if self.lock.is_none() {
            return Err(IncarnationError::ShutDown(files.directory().to_owned()));
        }
        Ok(Some(Arc::clone(files)))
    }

    /// Unlocks the directory so that the next incarnation can use it.
    pub(crate) fn release(&mut self) {
        self.lock = None;
    }

    /// Derives a key for `purpose` that is the same for every incarnation using this directory.
    pub(crate) fn key(&self, purpose: &'static str) -> [u8; 32] {
        blake3::derive_key(purpose, &self.secret)
    }
}

/// The data directory of a node that is not running, for offline maintenance.
///
/// The directory is locked until this value is dropped. Unlike [`Incarnation::persisted`], opening
/// it does not count as a start of the node. All methods block on disk I/O.
#[derive(Debug)]
pub struct StoppedIncarnation {
    epoch: u64,
    cluster_uid: u128,
    directory: PathBuf,
    lock: FolderLock,
}

impl StoppedIncarnation {
    /// Locks a node's data `directory`, which is created if necessary.
    ///
    /// # Errors
    ///
    /// Returns [`IncarnationError::Locked`] if the node is running, and `Io` or `Malformed` if the
    /// directory cannot be read.
    pub fn open(directory: &Path) -> Result<Self, IncarnationError> {
        if create_private_all(directory).map_err(io_error("create", directory))? {
            ignore_in_git(directory);
        }
        let lock = FolderLock::take(directory, INCARNATION)
            .map_err(io_error("lock", directory))?
            .ok_or_else(|| IncarnationError::Locked(directory.to_path_buf()))?;

        let epoch = parse(&directory.join(EPOCH_FILE), "a decimal epoch", |text| {
            text.parse().ok()
        })?;
        let cluster_uid = parse(&directory.join(UID_FILE), "32 hexadecimal digits", |text| {
            u128::from_str_radix(text, 16).ok()
        })?;

        Ok(Self {
            epoch: epoch.unwrap_or(0),
            cluster_uid: cluster_uid.unwrap_or(0),
            directory: directory.to_path_buf(),
            lock,
        })
    }

    /// Returns the epoch of the node's latest incarnation, or 0 if the directory is new.
    pub const fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns the stored cluster ID, or 0 if there is none.
    pub const fn cluster_uid(&self) -> u128 {
        self.cluster_uid
    }

    /// Returns whether the node was in the state [`Behind`](crate::RestoreState::Behind) when it stopped.
    ///
    /// # Errors
    ///
    /// Returns [`IncarnationError::Io`] if the directory cannot be read.
    pub fn is_behind(&self) -> Result<bool, IncarnationError> {
        Ok(read_lineage(&self.directory.join(LINEAGE_FILE))?.behind)
    }

    /// Returns the epoch of the last incarnation of `peer` that the node admitted, or `None` if the
    /// node has no record of that peer.
    ///
    /// # Errors
    ///
    /// Returns [`IncarnationError::Io`] if the directory cannot be read.
    pub fn last_epoch_of(&self, peer: NodeId) -> Result<Option<u64>, IncarnationError> {
        Ok(read_lineage(&self.directory.join(LINEAGE_FILE))?.last_epoch(peer))
    }

    /// Moves the node to the cluster `uid`. Its former peers then refuse it with `WRONG_CLUSTER`.
    ///
    /// The node forgets the incarnations of those peers, because the new cluster may give their IDs
    /// to nodes with new directories. A new directory gets epoch 1, because it is no longer unused.
    ///
    /// # Errors
    ///
    /// Returns [`IncarnationError::Io`] if a file cannot be written. It is safe to call again.
    pub fn change_cluster(&mut self, uid: u128) -> Result<(), IncarnationError> {
        let epoch = self.epoch.max(1);
        self.keep(UID_FILE, &format!("{uid:032x}\n"))?;
        self.keep(EPOCH_FILE, &format!("{epoch}\n"))?;
        self.epoch = epoch;
        self.cluster_uid = uid;

        self.remove(RESTORES_FILE)?;
        self.remove(LINEAGE_FILE)
    }

    /// Reads a file, like [`TransportHandle::kept`](crate::TransportHandle::kept).
    ///
    /// # Errors
    ///
    /// Returns [`IncarnationError::Io`] if the file cannot be read.
    pub fn kept(&self, file: &str) -> Result<Option<String>, IncarnationError> {
        read(&self.directory.join(file))
    }

    /// Stores a file atomically, like [`TransportHandle::keep`](crate::TransportHandle::keep).
    ///
    /// # Errors
    ///
    /// Returns [`IncarnationError::Io`] if the file cannot be written.
    pub fn keep(&self, file: &str, text: &str) -> Result<(), IncarnationError> {
        replace(&self.directory.join(file), text)
    }

    /// Removes a file if it exists. The removal is durable once another file has been stored.
    ///
    /// # Errors
    ///
    /// Returns [`IncarnationError::Io`] if the file cannot be removed.
    pub fn remove(&self, file: &str) -> Result<(), IncarnationError> {
        let path = self.directory.join(file);
        if_exists(fs::remove_file(&path), "remove", &path)?;
        Ok(())
    }
}

/// Reads the stored history of incarnations. A missing or damaged file yields an empty history.
/// A peer then refuses this node only if it has missed a restore that the [`RESTORES_FILE`] records.
fn read_lineage(path: &Path) -> Result<Lineage, IncarnationError> {
    let Some(bytes) = if_exists(fs::read(path), "read", path)? else {
        return Ok(Lineage::default());
    };
    let Some(lineage) = Lineage::parse(&String::from_utf8_lossy(&bytes)) else {
        let path = path.display();
        tracing::warn!(target: "quicraft::link", %path, "replacing a damaged list of incarnations");
        return Ok(Lineage::default());
    };
    Ok(lineage)
}

fn read_or_make_secret(path: &Path) -> Result<[u8; 32], IncarnationError> {
    let stored = parse(path, "64 hexadecimal digits", |text| {
        blake3::Hash::from_hex(text).ok()
    })?;
    if let Some(secret) = stored {
        return Ok(*secret.as_bytes());
    }

    let secret: [u8; 32] = chance::random();
    replace_privately(path, &format!("{}\n", blake3::Hash::from_bytes(secret)))?;
    Ok(secret)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restart_increments_the_epoch_changes_the_boot_and_keeps_the_keys() {
        let directory = tempfile::tempdir().unwrap();
        let first = Incarnation::persisted(directory.path()).unwrap();
        let (boot, key) = (first.boot(), first.key("a"));
        assert_eq!(first.epoch(), 1);
        drop(first);
        let second = Incarnation::persisted(directory.path()).unwrap();
        assert_eq!(second.epoch(), 2);
        assert_ne!(second.boot(), boot);
        assert_eq!(second.key("a"), key);
        assert_ne!(second.key("b"), key);
    }

    #[test]
    fn locked_directory_is_refused_and_left_unchanged() {
        let directory = tempfile::tempdir().unwrap();
        let held = Incarnation::persisted(directory.path()).unwrap();
        let error = Incarnation::persisted(directory.path()).unwrap_err();
        assert!(matches!(error, IncarnationError::Locked(_)));
        let message = error.to_string();
        assert!(message.starts_with("this process itself uses"), "{message}");
        drop(held);
        assert_eq!(Incarnation::persisted(directory.path()).unwrap().epoch(), 2);
    }

    #[test]
    fn malformed_epoch_file_is_reported_and_left_unchanged() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join(EPOCH_FILE), "seven").unwrap();
        let error = Incarnation::persisted(directory.path()).unwrap_err();
        assert!(matches!(&error, IncarnationError::Malformed { found, .. } if found == "seven"));
        assert_eq!(
            fs::read_to_string(directory.path().join(EPOCH_FILE)).unwrap(),
            "seven"
        );
    }

    #[test]
    fn epoch_overflow_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join(EPOCH_FILE), u64::MAX.to_string()).unwrap();
        assert!(Incarnation::persisted(directory.path()).is_err());
    }

    #[test]
    fn cluster_uid_is_persisted_and_cannot_be_changed() {
        let directory = tempfile::tempdir().unwrap();
        let mut run = Incarnation::persisted(directory.path()).unwrap();
        assert_eq!(run.cluster_uid(), 0);
        run.set_cluster_uid(5).unwrap();
        assert!(run.set_cluster_uid(6).is_err());
        drop(run);
        assert_eq!(
            Incarnation::persisted(directory.path())
                .unwrap()
                .cluster_uid(),
            5
        );
    }

    #[cfg(unix)]
    #[test]
    fn secret_is_readable_only_by_its_owner() {
        use std::os::unix::fs::PermissionsExt;
        let directory = tempfile::tempdir().unwrap();
        let run = Incarnation::persisted(directory.path()).unwrap();
        let mode = fs::metadata(directory.path().join(SECRET_FILE))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
        drop(run);
    }
}
