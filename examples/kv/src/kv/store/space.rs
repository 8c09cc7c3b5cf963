//! Schedules a group's snapshots so that they release disk space and never fill the disk, and
//! compacts the database.
//!
//! A snapshot lets the node delete the previous snapshot and the log, but first needs room for a
//! copy of the group's data. If the disk lacks that room, the snapshot is postponed, because a
//! failed snapshot would stop the node.

use std::path::Path;
use std::sync::Arc;

use openraft::LogIdOptionExt as _;
use quicraft_manager::health::{DiskWatch, LogSizes, SpaceClaim};
use quicraft_manager::log_store::LogStore;
use redb::Database;
use tokio::time::{Instant, sleep};

use super::Store;
use super::error::StoreError;
use super::group::Group;
use super::growth::ROW_BYTES;
use super::inner::{Inner, blocking};
use super::limits::{COMPACTION_BYTES_MIN, COMPACTION_RATIO, MEASURE_PAUSE_FACTOR, SPACE_PAUSE};
use super::memtable::MemTables;
use super::schema::{DATA, data_end, data_key, user_key};
use super::snapshot::SnapshotFile;
use crate::kv::lock::lock;
use crate::kv::types::TypeConfig;

/// The size of a group's data at one point in its log.
#[derive(Clone, Copy)]
struct Measurement {
    /// The index after the last applied entry.
    applied_end: u64,
    bytes: u64,
}

impl Store {
    /// Waits until `group` should build a snapshot and the disk has room for it. Hold the returned
    /// claim until the snapshot is built. Only one task may wait for each group.
    ///
    /// [`Growth::snapshot_due`](super::Growth::snapshot_due) describes `entries` and when a
    /// snapshot is due. While the disk is low on space, a snapshot is also due if it would release
    /// some space.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the store has failed or is closed.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn snapshot_due(&self, group: u64, entries: u64) -> Result<SpaceClaim, StoreError> {
        let due = self.wait_for_room(&self.inner.group(group)?, entries).await;
        // Without snapshots the log would grow without bound, so the node must stop.
        due.inspect_err(|error| self.inner.failure.note(error))
    }

    async fn wait_for_room(
        &self,
        group: &Arc<Group>,
        entries: u64,
    ) -> Result<SpaceClaim, StoreError> {
        let disk = self.disk();
        let mut measured: Option<Measurement> = None;
        let mut has_warned = false;
        loop {
            tokio::select! {
                () = group.growth.snapshot_due(entries) => {}
                () = disk.wait_until_low() => {}
            }
            let began = Instant::now();
            let uncovered = group.uncovered();
            if uncovered.is_empty() {
                // Reset the count of deleted bytes, because the latest snapshot already reflects
                // every delete.
                group.growth.snapshot_begins();
                sleep(SPACE_PAUSE).await;
                continue;
            }
            if !disk.is_low()
                && let Some(claim) = disk.claim(group.growth.data_bytes_max()).await
            {
                return Ok(claim);
            }
            // Measure the real size of the data. It may be much smaller than `data_bytes_max`,
            // which includes overwritten values.
            let bytes = match measured {
                Some(last) if last.applied_end == uncovered.end => last.bytes,
                _ => self.data_bytes(group).await?,
            };
            measured = Some(Measurement {
                applied_end: uncovered.end,
                bytes,
            });
            if group.growth.is_worthwhile(entries, bytes) {
                if let Some(claim) = disk.claim(bytes).await {
                    return Ok(claim);
                }
                if !has_warned {
                    has_warned = true;
                    tracing::warn!(
                        target: "quicraft::kv", group = group.id, bytes,
                        "a snapshot is waiting for disk space; delete keys or enlarge the disk"
                    );
                }
            }
            let measure_pause = began.elapsed() * MEASURE_PAUSE_FACTOR;
            sleep(SPACE_PAUSE.max(measure_pause)).await;
        }
    }

    /// Returns the size in bytes of the rows that a snapshot of `group` would hold. This reads all
    /// of the group's data.
    async fn data_bytes(&self, group: &Arc<Group>) -> Result<u64, StoreError> {
        let _permit = self
            .inner
            .builds
            .acquire()
            .await
            .map_err(|_| StoreError::Closed)?;
        self.inner.flush(group).await?;
        let store = Arc::clone(&self.inner);
        let group = Arc::clone(group);
        blocking(move || measure(&store, &group)).await
    }
}

fn measure(store: &Inner, group: &Group) -> Result<u64, StoreError> {
    let data = store
        .read()?
        .open_table(DATA)
        .map_err(StoreError::database("open the data"))?;
    let generation = group.state().generation;
    let start = data_key(group.id, generation, &[]);
    let end = data_end(group.id, Some(generation));
    let rows = data.range(start.as_slice()..end.as_slice());
    let mut bytes = 0;
    for row in rows.map_err(StoreError::database("read the data"))? {
        let (key, value) = row.map_err(StoreError::database("read the data"))?;
        let length = user_key(key.value()).len() + value.value().len();
        bytes += length as u64 + ROW_BYTES;
    }
    Ok(bytes)
}

/// Creates a buffer of `limit` bytes for applied rows, which counts against the space of `disk`.
pub(super) fn memtables_on(disk: &DiskWatch, limit: usize) -> Arc<MemTables> {
    let memtables = Arc::new(MemTables::new(limit));
    let buffer = Arc::downgrade(&memtables);
    disk.add_buffer(move || buffer.upgrade().map_or(0, |buffer| buffer.disk_bytes()));
    memtables
}

/// Shrinks the database file at `path` if most of it is unused. redb can do that only while nothing
/// else uses the database.
///
/// The `snapshots` and the `logs` together hold all data, so their total size is an upper bound on
/// the size of the data, and the database does not have to be read.
pub(super) fn compact<'a>(
    db: &mut Database,
    path: &Path,
    snapshots: impl Iterator<Item = &'a SnapshotFile>,
    logs: &LogStore,
) -> Result<(), StoreError> {
    let mut data: u64 = snapshots.map(|snapshot| size(&snapshot.path)).sum();
    for group in logs.groups() {
        data += logs.group::<TypeConfig>(group)?.sizes().bytes(0..u64::MAX);
    }
    let before = size(path);
    let is_mostly_unused = before > data.saturating_mul(COMPACTION_RATIO);
    if is_mostly_unused && before > COMPACTION_BYTES_MIN {
        db.compact()
            .map_err(StoreError::database("compact the database"))?;
        let after = size(path);
        tracing::info!(target: "quicraft::kv", before, after, "compacted the database");
    }
    Ok(())
}

/// Returns the size of a file in bytes, or 0 if it is unknown.
fn size(file: impl AsRef<Path>) -> u64 {
    std::fs::metadata(file).map_or(0, |file| file.len())
}

impl Group {
    /// Returns the indexes of the applied entries that the latest snapshot does not cover.
    fn uncovered(&self) -> std::ops::Range<u64> {
        let covered = lock(&self.snapshot)
            .as_ref()
            .and_then(|snapshot| snapshot.meta.last_log_id);
        covered.next_index()..self.state().applied.next_index()
    }

    /// Records in `growth` the sizes of the snapshot and the applied entries that are on disk when
    /// the group opens.
    pub(super) fn count_stored(&self, log: &dyn LogSizes) {
        let snapshot = lock(&self.snapshot)
            .as_ref()
            .map(|snapshot| snapshot.path.clone());
        let log = log.bytes(self.uncovered());
        self.growth.opened(snapshot.map_or(0, size), log);
    }
}
