//! When the disk fails or the database panics, all waiting callers get the error and nothing more
//! is written.

use futures_util::FutureExt as _;
use quicraft_examples::kv::{Store, StoreError, StoreOptions};
use tempfile::TempDir;

use super::disk::Disk;
use super::{apply, entry, folder, store_on};

fn typed(error: &std::io::Error) -> &StoreError {
    error.get_ref().unwrap().downcast_ref().unwrap()
}

#[tokio::test]
async fn a_failed_commit_fails_all_pending_and_later_operations() {
    let disk = Disk::new();
    let (_folder, store) = store_on(disk.clone());
    let (_, mut machine) = store.group(3).unwrap();
    let erase = |group| {
        let store = store.clone();
        tokio::spawn(async move { store.erase(group).await })
    };

    disk.hold_syncs();
    let first = erase(1);
    disk.sync_is_held().await;
    let second = erase(2);
    disk.fail();
    disk.release_syncs();
    for waiting in [first, second] {
        let error = waiting.await.unwrap().unwrap_err();
        assert!(matches!(error, StoreError::Database { .. }), "{error}");
    }
    // The store reports the failure, so that the node can stop.
    let failure = store.failed().await;
    assert!(matches!(failure, StoreError::Database { .. }), "{failure}");
    let error = apply(&mut machine, vec![entry(3, 1)]).await.unwrap_err();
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
    let (_, mut machine) = store.group(1).unwrap();
    apply(&mut machine, vec![entry(1, 1)]).await.unwrap();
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
    let (_, mut machine) = store.group(1).unwrap();
    disk.panic_once();
    store.erase(1).await.unwrap_err();
    let failure = store.failed().await;
    assert!(matches!(failure, StoreError::Panicked), "{failure}");
    let error = apply(&mut machine, vec![entry(1, 2)]).await.unwrap_err();
    assert!(matches!(typed(&error), StoreError::Panicked), "{error}");
    store.close().await.unwrap();
}

#[tokio::test]
async fn a_closed_store_refuses_writes() {
    let (_folder, store) = store_on(Disk::new());
    let (_, mut machine) = store.group(1).unwrap();
    store.close().await.unwrap();
    store.close().await.unwrap();
    let error = apply(&mut machine, vec![entry(1, 1)]).await.unwrap_err();
    assert!(matches!(typed(&error), StoreError::Closed), "{error}");
    // A graceful close is not a failure.
    assert!(store.failed().now_or_never().is_none());
}

#[tokio::test]
async fn a_graceful_close_leaves_nothing_to_reapply() {
    let disk = Disk::new();
    let (_folder, store) = store_on(disk.clone());
    let (_, mut machine) = store.group(1).unwrap();
    apply(&mut machine, vec![entry(1, 1)]).await.unwrap();
    let state = store.state(1).unwrap();
    store.close().await.unwrap();
    for seed in 0..8 {
        let (_folder, store) = store_on(disk.crash(seed));
        assert_eq!(store.state(1).unwrap(), state);
    }
}

#[tokio::test]
async fn one_group_too_many_is_refused() {
    let (_folder, store) = store_on(Disk::new());
    let limit = quicraft_examples::kv::store::limits::GROUPS as u64;
    for group in 0..limit {
        store.state(group).unwrap();
    }
    let error = store.group(limit).unwrap_err();
    assert!(matches!(error, StoreError::TooManyGroups { group, .. } if group == limit));
    store.group(0).unwrap();
}
