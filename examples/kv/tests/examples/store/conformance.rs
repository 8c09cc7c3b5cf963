//! Runs openraft's storage test suite against the store, on disk and in memory.

use std::thread;

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use quicraft_examples::kv::store::{GroupLog, GroupMachine};
use quicraft_examples::kv::{Layout, Store, StoreOptions, TypeConfig};
use redb::backends::InMemoryBackend;
use tempfile::TempDir;
use tokio::runtime;

use super::{append_durably, apply, entry, open_folder, store_on};

/// The location of the store's data. This is one type, so that the suite is compiled once.
#[derive(Debug)]
enum Medium {
    Disk,
    /// The store also has adjacent groups, whose rows the tested group must not see.
    Memory,
}

impl StoreBuilder<TypeConfig, GroupLog, GroupMachine, (TempDir, Store)> for Medium {
    async fn build(
        &self,
    ) -> Result<((TempDir, Store), GroupLog, GroupMachine), StorageError<TypeConfig>> {
        let (directory, store) = match *self {
            Self::Disk => {
                let directory = tempfile::tempdir().unwrap();
                let folder = open_folder(directory.path(), Layout::LogsInFiles);
                (
                    directory,
                    Store::open(folder, StoreOptions::default()).unwrap(),
                )
            }
            Self::Memory => with_adjacent_groups().await,
        };
        let (log, machine) = store.group(7).unwrap();
        Ok(((directory, store), log, machine))
    }
}

async fn with_adjacent_groups() -> (TempDir, Store) {
    let (directory, store) = store_on(InMemoryBackend::new());
    for group in [6, 8] {
        let (mut log, mut machine) = store.group(group).unwrap();
        let entries: Vec<_> = (0..20).map(|index| entry(group, index)).collect();
        append_durably(&mut log, entries.clone()).await;
        apply(&mut machine, entries).await.unwrap();
    }
    (directory, store)
}

/// The suite mostly waits, so the media are tested concurrently. A panic names the medium's thread.
#[test]
fn the_suite_passes_on_every_medium() {
    let media = [Medium::Disk, Medium::Memory];
    thread::scope(|scope| {
        for medium in media {
            let named = thread::Builder::new().name(format!("{medium:?}"));
            let run = || {
                let runtime = runtime::Builder::new_current_thread().enable_all().build();
                runtime.unwrap().block_on(Suite::test_all(medium)).unwrap();
            };
            named.spawn_scoped(scope, run).unwrap();
        }
    });
}
