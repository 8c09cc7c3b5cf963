//! Verifies backups, including the hash that each of the store's snapshots ends with.
//!
//! The backup's own checksums cannot show that a snapshot was already damaged on the node's disk,
//! or that it belongs to another application.

use std::io;
use std::path::Path;

use quicraft_manager::backup::{
    BackupFile, BackupKind, BackupProgress, BackupSummary, FORMAT_VERSION,
};

use super::TaskError;
use crate::kv::store::{DamageFlag, SnapshotCheck};

/// Returns a function that checks each snapshot in a backup.
pub(super) fn snapshots() -> impl FnMut(BackupProgress<'_>, &[u8]) -> io::Result<()> {
    let (damage, mut check) = (DamageFlag::default(), None);
    move |progress, chunk| {
        // An export has no snapshot of a group whose log is complete.
        let length = progress.group.snapshot_bytes;
        if progress.bytes == 0 {
            check = (length > 0).then(|| SnapshotCheck::new(length, damage.clone()));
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

/// Opens and verifies a backup file.
pub(super) async fn open(path: &Path) -> Result<BackupFile, TaskError> {
    let opened = BackupFile::open(path, snapshots()).await;
    opened.map_err(|source| TaskError::File {
        path: path.to_owned(),
        source,
    })
}

/// Runs `kv verify`.
pub(super) async fn verify(path: &Path) -> Result<(), TaskError> {
    let file = open(path).await?;
    println!(
        "{:<12}  {:>12}  {:>14}",
        "GROUP", "LAST ENTRY", "SNAPSHOT BYTES"
    );
    for group in &file.summary().groups {
        let (name, bytes) = (group.name.to_string(), group.snapshot_bytes);
        let last = group.last_index.map(|index| index.to_string());
        println!("{name:<12}  {:>12}  {bytes:>14}", last.unwrap_or_default());
    }
    println!("{} is intact: {}", path.display(), describe(file.summary()));
    Ok(())
}

/// Describes a backup in one line.
pub(super) fn describe(summary: &BackupSummary) -> String {
    let header = &summary.header;
    let kind = match header.kind {
        BackupKind::Export => format!("export of node {}", header.node),
        _ => format!("backup {:016x}", header.id),
    };
    let began = header
        .began
        .map(|time| format!(", begun at Unix time {time}"));
    format!(
        "{kind} of cluster {} ({:032x}), {} groups, {} bytes, format {FORMAT_VERSION}{}",
        header.cluster.escape_debug(),
        header.uid,
        summary.groups.len(),
        summary.bytes,
        began.unwrap_or_default()
    )
}
