//! Lost or damaged files are detected. The store then refuses to work, or rebuilds the file.

use std::fs;
use std::path::{Path, PathBuf};

use futures_util::{FutureExt as _, TryStreamExt as _};
use openraft::storage::{
    RaftLogStorage as _, RaftSnapshotBuilder as _, RaftStateMachine as _, StorageHelper,
};
use quicraft_examples::kv::received::CheckedSnapshots;
use quicraft_examples::kv::store::{GroupMachine, check_snapshot};
use quicraft_examples::kv::{Layout, Store, StoreError, StoreOptions};
use quicraft_manager::log_store::LogStoreError;
use quicraft_transport::openraft_010::{FileSnapshots, SnapshotIo as _};
use tempfile::TempDir;
use tokio::io::AsyncReadExt as _;

use super::{append_durably, apply, log_id, open_folder, put};
use crate::support::wait_until_unlocked;

const GROUP: u64 = 5;
const VALUE: &str = "balance=1000";

/// Opens a store without a database cache, so that every read goes to the file.
fn open(path: &Path) -> Result<Store, StoreError> {
    let folder = open_folder(path, Layout::LogsInFiles);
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
    append_durably(&mut log, entries.clone()).await;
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
    drop(open_folder(data.path(), Layout::LogsInFiles));
    fs::write(data.path().join("kv.redb"), "").unwrap();
    open(data.path()).unwrap();
}

/// Flips one bit in every copy of [`VALUE`] in a file.
fn flip(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    let is_value = |&at: &usize| bytes[at..].starts_with(VALUE.as_bytes());
    let places: Vec<_> = (0..bytes.len()).filter(is_value).collect();
    assert!(!places.is_empty());
    for at in places {
        bytes[at + 8] ^= 8;
    }
    fs::write(path, bytes).unwrap();
}

fn truncate(path: &Path) {
    let bytes = fs::read(path).unwrap();
    fs::write(path, &bytes[..bytes.len() / 2]).unwrap();
}

fn zero(path: &Path) {
    fs::write(path, vec![0; fs::read(path).unwrap().len()]).unwrap();
}

#[tokio::test]
async fn a_database_that_was_damaged_while_stopped_is_refused_at_every_start() {
    for damage in [flip, truncate, zero] {
        let data = stopped().await;
        damage(&data.path().join("kv.redb"));
        for _ in 0..2 {
            let error = open(data.path()).unwrap_err();
            assert!(
                matches!(error, StoreError::DatabaseDamaged { .. }),
                "{error:?}"
            );
            assert!(error.to_string().contains("kv.redb"), "{error}");
            // The log store unlocks its directory only some time after a failed start.
            wait_until_unlocked(&data.path().join("logs/lock"));
        }
    }
}

#[tokio::test]
async fn a_value_that_is_damaged_while_running_is_neither_served_nor_copied() {
    for is_snapshot in [false, true] {
        let data = stopped().await;
        let store = open(data.path()).unwrap();
        let (_log, mut machine) = store.group(GROUP).unwrap();
        flip(&data.path().join("kv.redb"));
        if is_snapshot {
            let mut builder = machine.get_snapshot_builder().await;
            builder.build_snapshot().await.unwrap_err();
        } else {
            store.get(GROUP, "account".into()).await.unwrap_err();
        }
        let error = store.failed().now_or_never().unwrap();
        assert!(
            matches!(error, StoreError::DatabaseDamaged { .. }),
            "{error}"
        );
    }
}

/// Builds a snapshot and returns the path of its file.
async fn build(machine: &mut GroupMachine, data: &Path) -> PathBuf {
    let mut builder = machine.get_snapshot_builder().await;
    builder.build_snapshot().await.unwrap();
    let mut files = fs::read_dir(data.join("snapshots")).unwrap();
    files.next().unwrap().unwrap().path()
}

/// Reads the current snapshot as a transfer does that resumes after `resumed` bytes.
async fn send(machine: &mut GroupMachine, data: &Path, resumed: u64) -> Vec<u8> {
    let snapshots = CheckedSnapshots::new(FileSnapshots::new(data)).for_machine(machine);
    let current = machine.get_current_snapshot().await.unwrap().unwrap();
    let (length, mut source) = snapshots.open(current.snapshot).await.unwrap();
    let mut bytes = Vec::new();
    let mut prefix = (&mut source).take(resumed);
    prefix.read_to_end(&mut bytes).await.unwrap();
    let mut chunks = snapshots.chunks(source, length - resumed);
    while let Some(chunk) = chunks.try_next().await.unwrap() {
        bytes.extend_from_slice(&chunk);
    }
    bytes
}

#[tokio::test]
async fn a_snapshot_is_rebuilt_only_after_a_transfer_finds_it_damaged() {
    let data = stopped().await;
    let store = open(data.path()).unwrap();
    let (_log, mut machine) = store.group(GROUP).unwrap();
    let path = build(&mut machine, data.path()).await;
    let whole = fs::read(&path).unwrap();
    for resumed in [0, 10] {
        for damage in [flip, truncate, zero] {
            damage(&path);
            assert_ne!(send(&mut machine, data.path(), resumed).await, whole);
            assert_eq!(send(&mut machine, data.path(), resumed).await, whole);
        }
    }
    fs::remove_file(&path).unwrap();
    assert_eq!(send(&mut machine, data.path(), 0).await, whole);

    // A rebuilt snapshot would contain this entry.
    apply(&mut machine, vec![put(2, "later", "value")])
        .await
        .unwrap();
    for resumed in [10, 0, 0] {
        assert_eq!(send(&mut machine, data.path(), resumed).await, whole);
    }
    assert!(store.failed().now_or_never().is_none());
}

#[tokio::test]
async fn a_snapshot_that_was_damaged_while_stopped_is_rebuilt_at_the_start() {
    let data = stopped().await;
    let store = open(data.path()).unwrap();
    let (mut log, mut machine) = store.group(GROUP).unwrap();
    let path = build(&mut machine, data.path()).await;
    log.purge(log_id(1)).await.unwrap();
    store.close().await.unwrap();
    drop((store, log, machine));

    flip(&path);
    let store = open(data.path()).unwrap();
    let (mut log, mut machine) = store.group(GROUP).unwrap();
    let mut storage = StorageHelper::new(&mut log, &mut machine).with_id(1);
    storage.get_initial_state().await.unwrap();
    check_snapshot(&fs::File::open(&path).unwrap()).unwrap();
}
