//! When the disk fails or the database panics, all waiting callers get the error and nothing more
//! is written.

use futures_util::FutureExt as _;
use openraft::storage::{RaftLogReader as _, RaftLogStorage as _};
use quicraft_examples::kv::types::Vote;
use quicraft_examples::kv::{Store, StoreError, StoreOptions};
use tempfile::TempDir;

use super::disk::Disk;
use super::{append, append_durably, apply, entry, folder, store_on};

fn typed(error: &std::io::Error) -> &StoreError {
    error.get_ref().unwrap().downcast_ref().unwrap()
}

#[tokio::test]
async fn a_failed_commit_fails_all_pending_and_later_operations() {
    let disk = Disk::new();
    let (_folder, store) = store_on(disk.clone());
    let (mut one, mut machine) = store.group(1).unwrap();
    let (mut two, _) = store.group(2).unwrap();
    append_durably(&mut one, vec![entry(1, 1)]).await;

    disk.hold_syncs();
    let first = append(&mut one, vec![entry(1, 2)]).await;
    disk.sync_is_held().await;
    let second = append(&mut two, vec![entry(2, 1)]).await;
    disk.fail();
    disk.release_syncs();
    for waiting in [first, second] {
        let error = waiting.await.unwrap().unwrap_err();
        assert!(
            matches!(typed(&error), StoreError::Database { .. }),
            "{error}"
        );
    }
    // The store reports the failure, so that the node can stop.
    let failure = store.failed().await;
    assert!(matches!(failure, StoreError::Database { .. }), "{failure}");
    let error = two.save_vote(&Vote::new(1, 1)).await.unwrap_err();
    assert!(
        matches!(typed(&error), StoreError::Database { .. }),
        "{error}"
    );
    let error = apply(&mut machine, vec![entry(1, 1)]).await.unwrap_err();
    assert!(
        matches!(typed(&error), StoreError::Database { .. }),
        "{error}"
    );
    store.close().await.unwrap();
}

/// Opens a store with one entry in group 1 and no cache, so that every read goes to the disk.
async fn uncached() -> (TempDir, Disk, Store) {
    let disk = Disk::new();
    let (_folder, store) = store_on(disk.clone());
    let (mut log, _) = store.group(1).unwrap();
    append_durably(&mut log, vec![entry(1, 1)]).await;
    store.close().await.unwrap();
    let (parent, folder) = folder();
    let mut options = StoreOptions::default();
    options.cache_bytes = 0;
    let disk = disk.crash(0);
    let store = Store::open_on(folder, disk.clone(), options).unwrap();
    (parent, disk, store)
}

/// A node whose writer has died must not appear healthy.
#[tokio::test]
async fn a_panic_in_the_writer_fails_the_store() {
    let (_folder, disk, store) = uncached().await;
    let (mut log, _) = store.group(1).unwrap();
    disk.panic_once();
    let flushed = append(&mut log, vec![entry(1, 2)]).await;
    flushed.await.unwrap().unwrap_err();
    let error = log.save_vote(&Vote::new(1, 1)).await.unwrap_err();
    assert!(matches!(typed(&error), StoreError::Panicked), "{error}");
    let failure = store.failed().await;
    assert!(matches!(failure, StoreError::Panicked), "{failure}");
    store.close().await.unwrap();
}

#[tokio::test]
async fn a_panic_in_a_read_fails_the_store() {
    let (_folder, disk, store) = uncached().await;
    let (mut log, _) = store.group(1).unwrap();
    let mut reader = log.get_log_reader().await;
    disk.panic_once();
    let error = reader.try_get_log_entries(..).await.unwrap_err();
    assert!(matches!(typed(&error), StoreError::Panicked), "{error}");
    let failure = store.failed().await;
    assert!(matches!(failure, StoreError::Panicked), "{failure}");
    store.close().await.unwrap();
}

#[tokio::test]
async fn a_closed_store_refuses_writes() {
    let (_folder, store) = store_on(Disk::new());
    let (mut log, _) = store.group(1).unwrap();
    store.close().await.unwrap();
    store.close().await.unwrap();
    let error = log.save_vote(&Vote::new(1, 1)).await.unwrap_err();
    assert!(matches!(typed(&error), StoreError::Closed), "{error}");
    // A graceful close is not a failure.
    assert!(store.failed().now_or_never().is_none());
}

#[tokio::test]
async fn one_group_too_many_is_refused() {
    let (_folder, store) = store_on(Disk::new());
    let limit = quicraft_examples::kv::store::limits::GROUPS as u64;
    for group in 0..limit {
        store.group(group).unwrap();
    }
    let error = store.group(limit).unwrap_err();
    assert!(matches!(error, StoreError::TooManyGroups { group, .. } if group == limit));
    store.group(0).unwrap();
}
