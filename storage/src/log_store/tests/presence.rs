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
    let presence = Presence::new(anchor, folder, Arc::clone(shared));
    (root, store, presence)
}

fn rename(root: &Path, from: &str, to: &str) {
    fs::rename(root.join(from), root.join(to)).unwrap();
}

#[test]
fn second_check_fails_after_the_files_were_deleted_or_replaced() {
    let losses: [Change; 6] = [
        |root| fs::remove_dir_all(root.join("parent")).unwrap(),
        |root| fs::remove_file(root.join(SEGMENT)).unwrap(),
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
        let entries = (0..1_000).map(|it| RaftEntry::new_blank(id(1_000 * index + it)));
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
