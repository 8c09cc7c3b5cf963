//! Runs openraft's test suite for log storage implementations.
//!
//! The suite sleeps for a second after each purge, in case a store purges in the background. This
//! store hides purged entries immediately, so the tests skip those sleeps with a paused clock.

use std::sync::Arc;

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft_memstore::{MemStateMachine, TypeConfig, new_mem_store};
use quicraft_transport::GroupId;
use tempfile::TempDir;

use super::super::{GroupLog, LogStore, LogStoreOptions};

struct Builder(LogStoreOptions);

impl StoreBuilder<TypeConfig, GroupLog<TypeConfig>, Arc<MemStateMachine>, TempDir> for Builder {
    async fn build(
        &self,
    ) -> Result<(TempDir, GroupLog<TypeConfig>, Arc<MemStateMachine>), StorageError<TypeConfig>>
    {
        let folder = tempfile::tempdir().unwrap();
        let store = LogStore::open(folder.path(), self.0).unwrap();
        let log = store.group(GroupId::new(7)).unwrap();
        let (_, machine) = new_mem_store();
        Ok((folder, log, machine))
    }
}

#[tokio::test(start_paused = true)]
async fn passes_the_openraft_suite() {
    Suite::test_all(Builder(LogStoreOptions::default()))
        .await
        .unwrap();
}

/// Without a cache, every entry is read from disk.
#[tokio::test(start_paused = true)]
async fn passes_the_openraft_suite_without_a_cache() {
    let options = LogStoreOptions {
        cache_bytes: 0,
        ..LogStoreOptions::default()
    };
    Suite::test_all(Builder(options)).await.unwrap();
}
