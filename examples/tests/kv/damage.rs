//! Lost or damaged files are detected. The store then refuses to work, or rebuilds the file.

use std::fs;
use std::path::Path;

use quicraft_examples::kv::{DataFolder, Layout, Store, StoreError, StoreOptions};
use quicraft_manager::log_store::LogStoreError;
use tempfile::TempDir;

use crate::entries::{CLUSTER, append, apply, put};

const GROUP: u64 = 5;
const VALUE: &str = "balance=1000";

/// Opens a store without a database cache, so that every read goes to the file.
fn open(path: &Path) -> Result<Store, StoreError> {
    let folder = DataFolder::open_up_to(path, CLUSTER, 1, Layout::LogsInFiles).unwrap();
    let mut options = StoreOptions::default();
    options.cache_bytes = 0;
    Store::open(folder, options)
}

/// Returns the data directory of a stopped node that has stored [`VALUE`].
async fn stopped() -> TempDir {
    let data = tempfile::tempdir().unwrap();
    let store = open(data.path()).unwrap();
    let (mut log, mut machine) = store.group(GROUP).unwrap();
    let entries = vec![put(1, "account", VALUE)];
    let flushed = append(&mut log, entries.clone()).await;
    flushed.await.unwrap().unwrap();
    apply(&mut machine, entries).await.unwrap();
    store.close().await.unwrap();
    data
}

#[tokio::test]
async fn a_store_whose_logs_were_deleted_is_refused_at_every_start() {
    let data = stopped().await;
    fs::remove_dir_all(data.path().join("logs")).unwrap();
    for _ in 0..2 {
        let error = open(data.path()).unwrap_err();
        assert!(
            matches!(error, StoreError::Log(LogStoreError::MissingLog { .. })),
            "{error}"
        );
    }
}

#[tokio::test]
async fn a_store_whose_database_was_deleted_is_refused() {
    let data = stopped().await;
    fs::remove_file(data.path().join("kv.redb")).unwrap();
    let error = open(data.path()).unwrap_err();
    assert!(
        matches!(error, StoreError::DatabaseMissing { .. }),
        "{error}"
    );
}

#[test]
fn a_first_start_that_died_before_it_created_the_logs_can_be_repeated() {
    let data = tempfile::tempdir().unwrap();
    drop(DataFolder::open_up_to(data.path(), CLUSTER, 1, Layout::LogsInFiles).unwrap());
    fs::write(data.path().join("kv.redb"), "").unwrap();
    open(data.path()).unwrap();
}
