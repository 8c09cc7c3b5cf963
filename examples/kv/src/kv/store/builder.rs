//! Builds a snapshot by copying a group's data from one read transaction into a file.
//!
//! The transaction sees a consistent state and holds no lock, so the group keeps applying entries.
//! redb cannot reuse the pages that the transaction sees. A long build therefore makes the database
//! file grow, but does not slow the database down.

use std::fs::File;
use std::io::{self, BufWriter};
use std::path::Path;
use std::sync::Arc;

use openraft::storage::{RaftSnapshotBuilder, Snapshot};

use super::descriptors::with_descriptors;
use super::error::StoreError;
use super::group::Group;
use super::inner::{Inner, blocking};
use super::machine::GroupSnapshot;
use super::schema::{DATA, META, Machine, data_end, data_key, user_key};
use super::snapshot::{Header, SnapshotWriter, WriteError};
use crate::kv::types::TypeConfig;

/// The size of the file's write buffer. Rows are small, and large writes are more efficient.
const BUFFER: usize = 256 * 1024;

/// Builds snapshots of one group.
#[derive(Debug)]
pub struct GroupSnapshotBuilder {
    store: Arc<Inner>,
    group: Arc<Group>,
}

impl GroupSnapshotBuilder {
    pub(super) const fn new(store: Arc<Inner>, group: Arc<Group>) -> Self {
        Self { store, group }
    }
}

impl RaftSnapshotBuilder<TypeConfig> for GroupSnapshotBuilder {
    type SnapshotData = tokio::fs::File;

    async fn build_snapshot(&mut self) -> Result<GroupSnapshot, io::Error> {
        self.group.growth.snapshot_begins();
        let _permit = self
            .store
            .builds
            .acquire()
            .await
            .map_err(|_| StoreError::Closed)?;
        let fatal = |error| self.store.fatal(error);
        // The snapshot reads only the database, so flush the applied entries to it first.
        self.store.flush(&self.group).await.map_err(fatal)?;
        let attempt = || {
            let store = Arc::clone(&self.store);
            let group = Arc::clone(&self.group);
            blocking(move || build_file(&store, &group))
        };
        let (header, file) = with_descriptors(attempt).await.map_err(fatal)?;
        // The log is purged next. Sync the applied entries to the database first, so that recovery
        // from a crash does not have to reinstall the snapshot.
        self.store.sync(&self.group).await.map_err(fatal)?;
        Ok(Snapshot {
            meta: header.meta(),
            snapshot: tokio::fs::File::from_std(file),
        })
    }
}

/// Writes the group's snapshot file, and returns it together with its header.
fn build_file(store: &Inner, group: &Group) -> Result<(Header, File), StoreError> {
    store.keep_snapshot(group, |temporary_path| {
        match write(store, group.id, temporary_path) {
            Ok(header) => Ok(header),
            Err(WriteError::Io(error)) => Err(StoreError::of_file("write", temporary_path, error)),
            Err(WriteError::Store(error)) => Err(error),
        }
    })
}

fn write(store: &Inner, group: u64, part: &Path) -> Result<Header, WriteError> {
    let tx = store.read_whole()?;
    let meta = tx
        .open_table(META)
        .map_err(StoreError::database("open the records"))?;
    let Machine { state, membership } = Machine::read(&meta, group)?;
    let header = Header {
        group,
        applied: state.applied,
        membership,
        digest: state.digest,
    };

    let file = BufWriter::with_capacity(BUFFER, File::create(part)?);
    let mut writer = SnapshotWriter::create(file, &header)?;
    let data = tx
        .open_table(DATA)
        .map_err(StoreError::database("open the data"))?;
    let start = data_key(group, state.generation, &[]);
    let end = data_end(group, Some(state.generation));
    let rows = data.range(start.as_slice()..end.as_slice());
    for row in rows.map_err(StoreError::database("read the data"))? {
        let (key, value) = row.map_err(StoreError::database("read the data"))?;
        writer.row(user_key(key.value()), value.value())?;
    }
    let file = writer
        .finish()?
        .into_inner()
        .map_err(io::IntoInnerError::into_error)?;
    file.sync_all()?;
    Ok(header)
}
