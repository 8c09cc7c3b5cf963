//! The write-behind thread, which writes applied entries to the database in the background. The
//! main writer thread keeps processing operations in the meantime.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;

use redb::{Database, Durability};

use super::commits::commit;
use super::error::StoreError;
use super::failure::Failure;
use super::limits::{PART_BYTES, STAGE_BYTES};
use super::memtable::{Frozen, MemTables};
use super::operation::Queued;
use super::writer::complete_all;
use crate::kv::folder::DataFolder;

/// The state of the background thread that writes applied entries to the database.
pub(super) struct Behind {
    pub(super) db: Arc<Database>,
    pub(super) memtables: Arc<MemTables>,
    pub(super) failure: Arc<Failure>,
    /// Keeps the data directory locked. This field is declared last so that it is dropped last,
    /// because closing the database still writes to the directory.
    pub(super) _folder: Arc<DataFolder>,
}

impl Behind {
    /// Spawns a thread that writes all applied entries to the database. `flushes` holds the flush
    /// operations that are waiting for this write, and each of them receives its result.
    pub(super) fn start(
        self,
        durability: Durability,
        flushes: Vec<Queued>,
    ) -> io::Result<JoinHandle<Result<Durability, StoreError>>> {
        let applied = self.memtables.freeze();
        let write = move || {
            let written = catch_unwind(AssertUnwindSafe(|| self.put(&applied, durability)))
                .unwrap_or(Err(StoreError::Panicked));
            if let Err(error) = &written {
                self.failure.note(error);
            }
            self.memtables.frozen_is_stored();
            complete_all(flushes, &written);
            written.map(|()| durability)
        };
        std::thread::Builder::new()
            .name("kv-behind".to_owned())
            .spawn(write)
    }

    /// Writes the rows in `applied` to the database.
    ///
    /// The rows are split over several transactions, because redb writes pages twice if they do not
    /// fit in its cache. Only the last transaction of each stage is committed with `durability`, and
    /// it also stores the applied indexes of the stage's groups.
    fn put(&self, applied: &Frozen, durability: Durability) -> Result<(), StoreError> {
        let _partly = self.memtables.all_or_nothing();
        for stage in applied.stages(STAGE_BYTES) {
            let mut parts = stage.parts(PART_BYTES);
            let last = parts.pop().unwrap_or_default();
            for rows in parts {
                commit(&self.db, Durability::None, |tables| tables.put(&rows))?;
            }
            commit(&self.db, durability, |tables| {
                tables.put(&last)?;
                tables.record_machines(applied, stage.groups)?;
                self.memtables.set_stored_rows(tables.rows()?);
                Ok(())
            })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use openraft::EntryPayload;
    use openraft::storage::RaftStateMachine as _;
    use openraft::testing::log_id;
    use redb::ReadableTableMetadata as _;

    use super::super::schema::{DATA, META, Machine};
    use super::super::{Store, StoreOptions};
    use super::*;
    use crate::kv::folder::Layout;
    use crate::kv::types::{Command, Entry, TypeConfig};

    /// The number of keys that the test writes. It is large enough to cause several background
    /// writes, each split into several transactions.
    const KEYS: u64 = 40_000;

    #[tokio::test(flavor = "multi_thread")]
    async fn read_whole_never_sees_a_partial_write_behind() {
        let parent = tempfile::tempdir().unwrap();
        let (path, layout) = (parent.path().join("data"), Layout::LogsInFiles);
        let folder = DataFolder::open_up_to(&path, "test.example", 1, layout).unwrap();
        let options = StoreOptions {
            memtable_bytes: 1024 * 1024,
            ..StoreOptions::default()
        };
        let store = Store::open(folder, options).unwrap();
        let (_log, mut machine) = store.group(1).unwrap();
        let entry = |index: u64| Entry {
            log_id: log_id::<TypeConfig>(1, 1, index),
            payload: EntryPayload::Normal(Command::put(format!("key-{index}"), "value")),
        };
        let entries = (1..=KEYS).map(move |index| Ok((entry(index), None)));
        let applying = tokio::spawn(async move { machine.apply(stream::iter(entries)).await });
        let mut seen = 0;
        while !applying.is_finished() {
            let tx = store.inner.read_whole().unwrap();
            let applied = Machine::read(&tx.open_table(META).unwrap(), 1).unwrap();
            let applied = applied.state.applied.map_or(0, |applied| applied.index);
            assert_eq!(tx.open_table(DATA).unwrap().len().unwrap(), applied);
            seen = seen.max(applied);
        }
        applying.await.unwrap().unwrap();
        assert!(seen > 0, "no write happened during the reads");
        store.close().await.unwrap();
    }
}
