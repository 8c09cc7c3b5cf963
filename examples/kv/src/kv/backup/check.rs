//! Verifies backups, including the hash that each of the store's snapshots ends with.
//!
//! The backup's own checksums cannot show that a snapshot was already damaged on the node's disk,
//! or that it belongs to another application.

use std::io;

use quicraft_manager::backup::BackupProgress;

use crate::kv::store::{DamageFlag, SnapshotCheck};

/// Returns a function that checks each snapshot in a backup.
pub(super) fn snapshots() -> impl FnMut(BackupProgress<'_>, &[u8]) -> io::Result<()> {
    let damage = DamageFlag::default();
    let mut check = None;
    move |progress, chunk| {
        // The length can be 0, because an export has no snapshot of a group whose log is complete.
        let length = progress.group.snapshot_bytes;
        if progress.bytes == 0 {
            check = if length > 0 {
                Some(SnapshotCheck::new(length, damage.clone()))
            } else {
                None
            };
        }
        if let Some(check) = &mut check {
            check.update(chunk);
        }
        if damage.take() {
            let error = "it was damaged on the node, or kv did not write it; take a new backup";
            return Err(io::Error::new(io::ErrorKind::InvalidData, error));
        }
        Ok(())
    }
}
