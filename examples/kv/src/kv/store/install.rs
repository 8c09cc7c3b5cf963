//! Installs a snapshot that was received from the leader.
//!
//! The snapshot's rows are loaded as a new generation, which is a separate version of the group's
//! data that readers do not see yet. A single transaction then switches the group to that
//! generation, so a crash leaves either the old state or the new state.
//!
//! Before loading, the received file is copied into the snapshot directory and fully validated, so
//! nothing is loaded from a corrupt file. If this node later becomes the leader, it sends that copy
//! to followers. The copy is synced before the switch, so a node that has purged its log always has
//! a snapshot to send.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek as _, Write};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::mpsc;

use super::error::StoreError;
use super::group::cluster;
use super::inner::{NO_PAYLOAD, blocking};
use super::limits::INSTALL_BYTES;
use super::machine::GroupMachine;
use super::operation::Operation;
use super::schema::{Machine, MachineState};
use super::snapshot::{Header, ReadError, SnapshotReader};
use super::sweep::Garbage;
use crate::kv::types::SnapshotMeta;

/// The number of batches to read ahead of the batch being written.
const READ_AHEAD: usize = 1;

/// Rows of a snapshot that are written to the database together.
#[derive(Default)]
struct Batch {
    rows: Vec<(Bytes, Bytes)>,
    /// The total size of the keys and values.
    bytes: usize,
}

impl GroupMachine {
    /// Replaces the group's state with the contents of `snapshot`.
    pub(super) async fn install(
        &self,
        meta: &SnapshotMeta,
        snapshot: tokio::fs::File,
    ) -> Result<(), StoreError> {
        let source = snapshot.into_std().await;
        let store = Arc::clone(&self.store);
        let group = Arc::clone(&self.group);
        let wanted = meta.clone();
        let (header, file) = blocking(move || {
            store.keep_snapshot(&group, |part| copy(group.id, &wanted, source, part))
        })
        .await?;

        let generation = self.group.new_generation();
        if let Err(error) = self.load(file, generation).await {
            let garbage = Garbage {
                group: self.group.id,
                generation,
            };
            self.store.remove_later(&self.group, garbage);
            return Err(error);
        }
        let machine = Machine {
            state: MachineState {
                applied: header.applied,
                digest: header.digest,
                generation,
            },
            membership: header.membership,
        };
        let store = Arc::clone(&self.store);
        let id = self.group.id;
        let cluster = blocking(move || cluster(&store.read()?, id, generation)).await?;
        self.store
            .call(&self.group, NO_PAYLOAD, |done| Operation::Switch {
                machine,
                done,
            })
            .await?;
        if let Some(cluster) = cluster {
            self.group.cluster.install(cluster);
        }
        Ok(())
    }

    /// Loads the rows of the snapshot `file` into the database as a new version of the group's
    /// data. `generation` is the number that identifies the new version.
    ///
    /// A separate thread reads the file while the writer thread stores the rows, so only a few
    /// batches are in memory at a time.
    async fn load(&self, file: File, generation: u64) -> Result<(), StoreError> {
        let (sender, mut batches) = mpsc::channel(READ_AHEAD);
        let id = self.group.id;
        let reading = tokio::spawn(blocking(move || read_batches(id, file, &sender)));
        while let Some(Batch { rows, bytes }) = batches.recv().await {
            self.store
                .call(&self.group, bytes, |done| Operation::Load {
                    generation,
                    rows,
                    done,
                })
                .await?;
        }
        reading.await.unwrap_or_else(|error| Err(error.into()))
    }
}

/// Copies the snapshot file `source` to the temporary path `part`, and returns its header. Fails if
/// the snapshot is corrupt, or does not match `group` and `meta`.
fn copy(
    group: u64,
    meta: &SnapshotMeta,
    mut source: File,
    part: &Path,
) -> Result<Header, StoreError> {
    source.rewind().map_err(StoreError::file("read", part))?;
    let target = File::create(part).map_err(StoreError::file("create", part))?;
    let target = BufWriter::with_capacity(INSTALL_BYTES, target);
    let copying = Copying {
        from: BufReader::with_capacity(INSTALL_BYTES, source),
        to: target,
    };
    let refused = |error: ReadError| StoreError::Snapshot {
        group,
        reason: error.to_string(),
    };
    let mut reader = SnapshotReader::open(copying).map_err(refused)?;
    let header = reader.header.clone();
    if header.group != group {
        let reason = format!("it belongs to group {}", header.group);
        return Err(StoreError::Snapshot { group, reason });
    }
    if header.meta() != *meta {
        let reason = format!("it contains {}, but {meta} was announced", header.meta());
        return Err(StoreError::Snapshot { group, reason });
    }
    // Reading the rows both copies and verifies them.
    while reader.next_row().map_err(refused)?.is_some() {}
    reader
        .into_input()
        .to
        .into_inner()
        .map_err(io::IntoInnerError::into_error)
        .and_then(|file| file.sync_all())
        .map_err(StoreError::file("write", part))?;
    Ok(header)
}

/// A reader that writes everything it reads to a second file.
struct Copying {
    from: BufReader<File>,
    to: BufWriter<File>,
}

impl Read for Copying {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.from.read(buffer)?;
        self.to
            .write_all(buffer.get(..length).unwrap_or_default())?;
        Ok(length)
    }
}

fn read_batches(group: u64, file: File, sender: &mpsc::Sender<Batch>) -> Result<(), StoreError> {
    let refused = |error: ReadError| StoreError::Snapshot {
        group,
        reason: error.to_string(),
    };
    let file = BufReader::with_capacity(INSTALL_BYTES, file);
    let mut reader = SnapshotReader::open(file).map_err(refused)?;
    let mut batch = Batch::default();
    while let Some((key, value)) = reader.next_row().map_err(refused)? {
        batch.bytes += key.len() + value.len();
        batch.rows.push((Bytes::from(key), Bytes::from(value)));
        if batch.bytes >= INSTALL_BYTES {
            if sender.blocking_send(batch).is_err() {
                // The loader has stopped, and reports its own error.
                return Ok(());
            }
            batch = Batch::default();
        }
    }
    // As above, a closed channel means that the loader has stopped.
    drop(sender.blocking_send(batch));
    Ok(())
}
