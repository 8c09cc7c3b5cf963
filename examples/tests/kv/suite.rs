//! Runs openraft's storage test suite against the store, on disk and in memory.

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use quicraft_examples::kv::store::{GroupLog, GroupMachine};
use quicraft_examples::kv::{DataFolder, Layout, Store, StoreOptions, TypeConfig};
use redb::backends::InMemoryBackend;
use tempfile::TempDir;

use crate::entries::{CLUSTER, append, apply, entry, folder, store_on};

struct OnFile;

impl StoreBuilder<TypeConfig, GroupLog, GroupMachine, (TempDir, Store)> for OnFile {
    async fn build(
        &self,
    ) -> Result<((TempDir, Store), GroupLog, GroupMachine), StorageError<TypeConfig>> {
        let (parent, folder) = folder();
        let store = Store::open(folder, StoreOptions::default()).unwrap();
        let (log, machine) = store.group(1).unwrap();
        Ok(((parent, store), log, machine))
    }
}

struct LogsInFiles;

impl StoreBuilder<TypeConfig, GroupLog, GroupMachine, (TempDir, Store)> for LogsInFiles {
    async fn build(
        &self,
    ) -> Result<((TempDir, Store), GroupLog, GroupMachine), StorageError<TypeConfig>> {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("data");
        let folder = DataFolder::open_up_to(&path, CLUSTER, 1, Layout::LogsInFiles).unwrap();
        let store = Store::open(folder, StoreOptions::default()).unwrap();
        let (log, machine) = store.group(1).unwrap();
        Ok(((parent, store), log, machine))
    }
}

/// Builds an in-memory store with adjacent groups, whose rows the tested group must not see.
struct InMemory;

impl StoreBuilder<TypeConfig, GroupLog, GroupMachine, (TempDir, Store)> for InMemory {
    async fn build(
        &self,
    ) -> Result<((TempDir, Store), GroupLog, GroupMachine), StorageError<TypeConfig>> {
        let (parent, store) = store_on(InMemoryBackend::new());
        for neighbour in [6, 8] {
            let (mut log, mut machine) = store.group(neighbour).unwrap();
            let entries: Vec<_> = (0..20).map(|index| entry(neighbour, index)).collect();
            append(&mut log, entries.clone())
                .await
                .await
                .unwrap()
                .unwrap();
            apply(&mut machine, entries).await.unwrap();
        }
        let (log, machine) = store.group(7).unwrap();
        Ok(((parent, store), log, machine))
    }
}

#[tokio::test]
async fn the_suite_passes_on_a_file() {
    Suite::test_all(OnFile).await.unwrap();
}

#[tokio::test]
async fn the_suite_passes_with_logs_in_files() {
    Suite::test_all(LogsInFiles).await.unwrap();
}

#[tokio::test]
async fn the_suite_passes_in_memory() {
    Suite::test_all(InMemory).await.unwrap();
}
