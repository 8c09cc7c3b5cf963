//! Tests what an open store does when its files are deleted, replaced or moved.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::Arc;

use openraft::entry::RaftEntry;
use openraft::storage::{RaftLogStorage as _, RaftLogStorageExt as _};
use openraft::testing::log_id;
use tempfile::TempDir;

use super::super::limits::SEGMENT_BYTES_MIN;
use super::super::presence::Presence;
use super::super::{LogStore, LogStoreError, LogStoreOptions};
use crate::disk::Anchor;

openraft::declare_raft_types!(Types);

const LOG: &str = "parent/data/log";
const SEGMENT: &str = "parent/data/log/0000000001.log";

/// A change to the files below a directory.
type Change = fn(&Path);

/// Opens a store, and also returns checks of it that the test runs itself.
fn open() -> (TempDir, LogStore, Presence) {
    let root = TempDir::new().unwrap();
    let folder = root.path().join(LOG);
    let options = LogStoreOptions {
        segment_bytes: SEGMENT_BYTES_MIN,
        ..LogStoreOptions::default()
    };
    let store = LogStore::open(&folder, options).unwrap();
    let (anchor, shared) = (Anchor::open(&folder).unwrap(), &store.inner.shared);
    let presence = Presence::new(anchor, folder, Arc::clone(shared), store.disk().clone());
    (root, store, presence)
}

fn rename(root: &Path, from: &str, to: &str) {
    fs::rename(root.join(from), root.join(to)).unwrap();
}

#[test]
fn second_check_fails_after_the_files_were_deleted_or_replaced() {
    let losses: [Change; 6] = [
        |root| fs::remove_dir_all(root.join("parent")).unwrap(),
        |root| fs::remove_dir_all(root.join(LOG)).unwrap(),
        |root| {
            rename(root, SEGMENT, "original");
            fs::copy(root.join("original"), root.join(SEGMENT)).unwrap();
        },
        |root| {
            rename(root, "parent/data", "old");
            fs::create_dir(root.join("parent/data")).unwrap();
        },
        |root| {
            rename(root, LOG, "old");
            fs::create_dir(root.join(LOG)).unwrap();
            fs::copy(root.join("old/0000000001.log"), root.join(SEGMENT)).unwrap();
        },
        |root| {
            rename(root, "parent", "moved");
            fs::remove_dir_all(root.join("moved")).unwrap();
        },
    ];
    for (number, lose) in losses.into_iter().enumerate() {
        let (root, _store, mut presence) = open();
        lose(root.path());
        presence.check().unwrap();
        let checked = presence.check();
        let has_vanished = matches!(checked, Err(LogStoreError::Vanished { .. }));
        assert!(has_vanished, "loss {number}: {checked:?}");
    }
}

#[tokio::test]
async fn deleted_segments_are_written_again_and_keep_later_writes() {
    let (root, store, mut presence) = open();
    let mut log = store.group::<Types>(7.into()).unwrap();
    let id = |index| log_id::<Types>(1, 1, index);
    for round in 0..3 {
        let entries = (0..5_000).map(|index| RaftEntry::new_blank(id(5_000 * round + index)));
        log.blocking_append(entries).await.unwrap();
        if round == 1 {
            for file in fs::read_dir(root.path().join(LOG)).unwrap() {
                fs::remove_file(file.unwrap().path()).unwrap();
            }
            for _ in 0..3 {
                presence.check().unwrap();
            }
        }
    }
    drop(log);
    store.close().await.unwrap();
    let store = LogStore::open(root.path().join(LOG), LogStoreOptions::default()).unwrap();
    let mut log = store.group::<Types>(7.into()).unwrap();
    assert_eq!(
        log.get_log_state().await.unwrap().last_log_id,
        Some(id(14_999))
    );
}

/// Appends `count` blank entries from the index `first` on.
async fn append(store: &LogStore, first: u64, count: u64) {
    let mut log = store.group::<Types>(7.into()).unwrap();
    let blank = |index| RaftEntry::new_blank(log_id::<Types>(1, 1, index));
    log.blocking_append((first..first + count).map(blank))
        .await
        .unwrap();
}

/// Returns the problems that the periodic check finds with the first segment.
fn problems(root: &TempDir, store: &LogStore) -> Vec<String> {
    let checks = store.disk().restart_checks();
    checks.run();
    let losses = checks.losses().into_iter().map(|(_, lost)| lost);
    let of_segment = losses.filter(|lost| lost.path == root.path().join(SEGMENT));
    of_segment.map(|lost| lost.problem).collect()
}

#[tokio::test]
async fn shortened_segment_is_reported_even_after_later_writes_have_filled_it_up_again() {
    for later_entries in [0, 1, 500] {
        let (root, store, mut presence) = open();
        append(&store, 0, 100).await;
        assert_eq!(problems(&root, &store), [""; 0]);
        let segment = fs::File::options()
            .write(true)
            .open(root.path().join(SEGMENT));
        segment.unwrap().set_len(1_000).unwrap();
        append(&store, 100, later_entries).await;
        assert_eq!(
            problems(&root, &store),
            ["has been shortened or overwritten"]
        );
        for _ in 0..2 {
            presence.check().unwrap();
        }
    }
}

/// Not even the superuser can open this file of the kernel for writing.
#[cfg(target_os = "linux")]
#[test]
fn unwritable_file_is_reported_only_if_a_start_needs_it() {
    let (root, store, _) = open();
    let checks = store.disk().restart_checks();
    for (name, losses) in [("CACHEDIR.TAG", 0), ("holder", 1)] {
        let path = root.path().join(LOG).join(name);
        drop(fs::remove_file(&path));
        symlink("/proc/sys/kernel/ostype", path).unwrap();
        checks.run();
        assert_eq!(checks.losses().len(), losses, "{name}");
    }
}

#[tokio::test]
async fn deleted_segment_is_reported_until_it_can_be_written_again() {
    let (root, store, mut presence) = open();
    append(&store, 0, 100).await;
    let obstacle = root.path().join(format!("{SEGMENT}.new"));
    fs::create_dir(&obstacle).unwrap();
    fs::remove_file(root.path().join(SEGMENT)).unwrap();
    for _ in 0..4 {
        presence.check().unwrap();
    }
    assert!(problems(&root, &store)[0].contains("cannot be written again"));
    fs::remove_dir(&obstacle).unwrap();
    for _ in 0..3 {
        presence.check().unwrap();
    }
    assert_eq!(problems(&root, &store), [""; 0]);
    assert!(root.path().join(SEGMENT).exists());
}

#[tokio::test]
async fn segment_that_is_deleted_just_before_the_store_closes_is_written_again() {
    let (root, store, _) = open();
    append(&store, 0, 100).await;
    fs::remove_file(root.path().join(SEGMENT)).unwrap();
    store.close().await.unwrap();
    let store = LogStore::open(root.path().join(LOG), LogStoreOptions::default()).unwrap();
    let mut log = store.group::<Types>(7.into()).unwrap();
    let last = log.get_log_state().await.unwrap().last_log_id;
    assert_eq!(last, Some(log_id::<Types>(1, 1, 99)));
}

#[test]
fn renames_and_a_loss_that_is_undone_in_time_are_no_failure() {
    let steps: [Change; 6] = [
        |root| rename(root, "parent", "moved"),
        |root| symlink("moved", root.join("parent")).unwrap(),
        |root| fs::remove_file(root.join("parent")).unwrap(),
        |root| rename(root, "moved", "parent"),
        |root| rename(root, "parent/data", "data"),
        |root| rename(root, "data", "parent/data"),
    ];
    let (root, _store, mut presence) = open();
    for step in steps {
        step(root.path());
        for _ in 0..2 {
            presence.check().unwrap();
        }
    }
    for _ in 0..2 {
        for (from, to) in [(SEGMENT, "aside"), ("aside", SEGMENT)] {
            rename(root.path(), from, to);
            presence.check().unwrap();
        }
    }
}

#[tokio::test]
async fn store_whose_parent_is_renamed_keeps_starting_and_deleting_segments() {
    let (root, store, mut presence) = open();
    rename(root.path(), "parent", "moved");
    let mut log = store.group::<Types>(7.into()).unwrap();
    let id = |index| log_id::<Types>(1, 1, index);
    for index in 0..10 {
        let entries = (0..1_000).map(|offset| RaftEntry::new_blank(id(1_000 * index + offset)));
        log.blocking_append(entries).await.unwrap();
        log.purge(id(1_000 * index + 998)).await.unwrap();
        presence.check().unwrap();
    }
    store.disk().update(None).await.unwrap();
    store.close().await.unwrap();
    assert!(!root.path().join("parent").exists());
    let moved = root.path().join("moved/data/log");
    assert!(!moved.join("0000000001.log").exists());
    let store = LogStore::open(moved, LogStoreOptions::default()).unwrap();
    let bounds = store
        .group::<Types>(7.into())
        .unwrap()
        .get_log_state()
        .await;
    assert_eq!(bounds.unwrap().last_log_id, Some(id(9_999)));
}

#[tokio::test]
async fn idle_store_fails_when_its_directory_is_deleted() {
    let (root, store, _) = open();
    fs::remove_dir_all(root.path().join(LOG)).unwrap();
    let failed = tokio::time::timeout(std::time::Duration::from_secs(60), store.failed());
    let error = failed.await.unwrap().to_string();
    assert!(error.contains("deleted, replaced or unmounted"), "{error}");
    let mut log = store.group::<Types>(7.into()).unwrap();
    let entry = RaftEntry::new_blank(log_id::<Types>(1, 1, 0));
    log.blocking_append([entry]).await.unwrap_err();
}
