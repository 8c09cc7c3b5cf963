//! Entries are applied in memory and written to the database later, invisibly to readers.

use std::path::Path;

use futures_util::{FutureExt as _, poll, stream};
use openraft::storage::{RaftSnapshotBuilder as _, RaftStateMachine as _};
use quicraft_examples::kv::store::limits::APPLY_INLINE_BYTES;
use quicraft_examples::kv::{Layout, Store, StoreOptions};
use tempfile::TempDir;

use super::disk::Disk;
use super::{apply, log_id, open_folder, put};

const VALUE: usize = 1_000;
const KEYS: u64 = 10;
/// Enough writes to trigger three write-behind rounds.
const WRITES: u64 = 50;
/// Enough keys to need several write-behind rounds.
const MANY: u64 = 20_000;

fn open(path: &Path) -> Store {
    let folder = open_folder(path, Layout::LogsInFiles);
    let mut options = StoreOptions::default();
    options.memtable_bytes = 16 * VALUE;
    Store::open(folder, options).unwrap()
}

/// Opens a store whose database is on a simulated disk.
fn open_on(disk: &Disk) -> (TempDir, Store) {
    open_with(disk, StoreOptions::default().memtable_bytes)
}

fn open_with(disk: &Disk, memtable_bytes: usize) -> (TempDir, Store) {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("data");
    let folder = open_folder(&path, Layout::LogsInFiles);
    let mut options = StoreOptions::default();
    options.memtable_bytes = memtable_bytes;
    let store = Store::open_on(folder, disk.clone(), options).unwrap();
    (parent, store)
}

fn value(index: u64) -> Vec<u8> {
    vec![u8::try_from(index).unwrap(); VALUE]
}

/// Asserts that each key has its latest value after write number `last`.
async fn assert_read(store: &Store, last: u64) {
    for index in last.saturating_sub(KEYS - 1)..=last {
        let key = format!("key-{}", index % KEYS);
        let read = store.get(1, key.into()).await.unwrap();
        assert!(read.unwrap() == value(index), "write {index} of {last}");
    }
}

#[tokio::test]
async fn reads_see_the_newest_value_in_memory_or_in_the_database() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("data");
    let store = open(&path);
    let (_, mut machine) = store.group(1).unwrap();
    for index in 0..WRITES {
        let key = format!("key-{}", index % KEYS);
        let entry = put(index, key, value(index));
        apply(&mut machine, vec![entry]).await.unwrap();
        assert_read(&store, index).await;
    }
    assert!(store.stats().synced_commits >= 2, "{:?}", store.stats());
    let state = store.state(1).unwrap();
    drop(machine);
    store.close().await.unwrap();
    drop(store);

    let store = open(&path);
    assert_eq!(store.state(1).unwrap(), state);
    assert_read(&store, WRITES - 1).await;
    store.close().await.unwrap();
}

#[tokio::test]
async fn a_snapshot_includes_all_applied_entries() {
    let parent = tempfile::tempdir().unwrap();
    let store = open(&parent.path().join("data"));
    let (_, mut machine) = store.group(1).unwrap();
    for index in 0..3 {
        let entry = put(index, "key", format!("value {index}"));
        apply(&mut machine, vec![entry]).await.unwrap();
    }
    let mut builder = machine.get_snapshot_builder().await;
    let built = builder.build_snapshot().await.unwrap();
    assert_eq!(built.meta.last_log_id, Some(log_id(2)));

    let other = open(&parent.path().join("other"));
    let (_, mut restored) = other.group(1).unwrap();
    let installed = restored.install_snapshot(&built.meta, built.snapshot).await;
    installed.unwrap();
    assert_eq!(other.state(1).unwrap(), store.state(1).unwrap());
    let read = other.get(1, "key".into()).await.unwrap();
    assert_eq!(read.unwrap(), "value 2");
    other.close().await.unwrap();
    store.close().await.unwrap();
}

/// Entries are written in several parts, and a power failure keeps all of them or none.
#[tokio::test(flavor = "multi_thread")]
async fn a_crash_leaves_no_partial_write_behind() {
    let disk = Disk::new();
    // The memtable fills repeatedly, each time with more than one part's worth of rows.
    let (_parent, store) = open_with(&disk, 500_000);
    let (_, mut machine) = store.group(1).unwrap();
    let entries = (1..=MANY).map(|i| put(i, format!("{i}"), "value"));
    let entries = entries.collect();
    let applying = tokio::spawn(async move { apply(&mut machine, entries).await });
    let mut crashes = 0;
    while !applying.is_finished() {
        applied_in(disk.crash(crashes)).await;
        crashes += 1;
    }
    applying.await.unwrap().unwrap();
    store.close().await.unwrap();
    assert_eq!(applied_in(disk.crash(0)).await, MANY);
}

/// Returns the applied index of a database whose entries each wrote a distinct key. Asserts that it
/// has exactly the keys up to that index.
async fn applied_in(disk: Disk) -> u64 {
    let (_parent, store) = open_on(&disk);
    let applied = store.state(1).unwrap().applied;
    let applied = applied.map_or(0, |applied| applied.index);
    for index in (1..=MANY).step_by(97).chain([applied, applied + 1]) {
        let read = store.get(1, format!("{index}").into()).await.unwrap();
        let is_applied = (1..=applied).contains(&index);
        assert_eq!(read.is_some(), is_applied, "entry {index} of {applied}");
    }
    store.close().await.unwrap();
    applied
}

/// The flush before the snapshot needs no sync. The flush that allows the log to be purged does.
#[tokio::test]
async fn a_snapshot_syncs_the_database_once() {
    let disk = Disk::new();
    let (_parent, store) = open_on(&disk);
    let (_, mut machine) = store.group(1).unwrap();
    apply(&mut machine, vec![put(1, "key", "value")])
        .await
        .unwrap();
    let before = disk.syncs();
    let mut builder = machine.get_snapshot_builder().await;
    builder.build_snapshot().await.unwrap();
    assert_eq!(disk.syncs() - before, 1);
    store.close().await.unwrap();
}

#[tokio::test]
async fn small_entry_is_applied_without_the_writer_thread_until_the_store_closes() {
    let disk = Disk::new();
    let (_parent, store) = open_on(&disk);
    let (_, mut machine) = store.group(1).unwrap();
    let mut apply = |index| {
        let entries = stream::iter([Ok((put(index, "key", "value"), None))]);
        machine.apply(entries).now_or_never()
    };
    disk.hold_syncs();
    let mut erased = Box::pin(store.erase(2));
    assert!(poll!(&mut erased).is_pending());
    disk.sync_is_held().await;
    let applied = apply(1);
    disk.release_syncs();
    assert!(matches!(applied, Some(Ok(()))));
    erased.await.unwrap();
    store.close().await.unwrap();
    assert!(matches!(apply(2), Some(Err(_))));
}

/// If an entry were counted after the snapshot that contains it, it would make another snapshot
/// due. With a small `--snapshot-every`, that snapshot would be no newer, and the group would wait
/// for it forever.
#[tokio::test]
async fn an_entry_is_counted_before_a_snapshot_can_include_it() {
    let disk = Disk::new();
    let (_parent, store) = open_on(&disk);
    let (_, mut machine) = store.group(1).unwrap();
    let growth = store.growth(1).unwrap();
    let is_due = || growth.snapshot_due(1).now_or_never().is_some();
    let mut builder = machine.get_snapshot_builder().await;

    // Keep the writer busy with another group, so that `apply` does not return before the snapshot
    // is built.
    disk.hold_syncs();
    let mut erased = Box::pin(store.erase(2));
    assert!(poll!(&mut erased).is_pending());
    disk.sync_is_held().await;
    let large = "v".repeat(APPLY_INLINE_BYTES);
    let mut applied = Box::pin(apply(&mut machine, vec![put(1, "key", large)]));
    assert!(poll!(&mut applied).is_pending());
    assert!(is_due());
    disk.release_syncs();
    let built = builder.build_snapshot().await.unwrap();
    assert_eq!(built.meta.last_log_id, Some(log_id(1)));
    applied.await.unwrap();
    assert!(!is_due(), "the snapshot has everything");
    erased.await.unwrap();
    store.close().await.unwrap();
}
