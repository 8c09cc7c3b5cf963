//! Logs move from the database into files intact when the store opens.

use std::fs;
use std::path::Path;

use openraft::storage::{RaftLogReader as _, RaftLogStorage as _, RaftStateMachine as _};
use quicraft_examples::kv::types::Vote;
use quicraft_examples::kv::{DataFolder, FolderError, Layout, Store, StoreOptions};
use redb::{Database, ReadableDatabase as _, TableDefinition};
use serde::Serialize;

use super::{append_durably, apply, entry, log_id, open_folder};
use crate::support::{CLUSTER, wait_until_unlocked};

const GROUPS: u64 = 3;
const LAST: u64 = 700;
const PURGED: u64 = 40;

const LOG: TableDefinition<'_, (u64, u64), &[u8]> = TableDefinition::new("log");
const META: TableDefinition<'_, (u64, u8), &[u8]> = TableDefinition::new("meta");

fn encoded(record: &impl Serialize) -> Vec<u8> {
    bincode::serde::encode_to_vec(record, bincode::config::standard()).unwrap()
}

fn open(path: &Path) -> Store {
    let folder = open_folder(path, Layout::LogsInFiles);
    Store::open(folder, StoreOptions::default()).unwrap()
}

/// Creates a data directory in the layout of version 0.1.0.
async fn former(path: &Path) {
    let store = open(path);
    for group in 1..=GROUPS {
        let (_, mut machine) = store.group(group).unwrap();
        let entries = (0..=LAST).map(|index| entry(group, index)).collect();
        apply(&mut machine, entries).await.unwrap();
    }
    store.close().await.unwrap();
    drop(store);
    wait_until_unlocked(&path.join("lock"));

    let db = Database::open(path.join("kv.redb")).unwrap();
    let tx = db.begin_write().unwrap();
    let mut log = tx.open_table(LOG).unwrap();
    let mut meta = tx.open_table(META).unwrap();
    for group in 1..=GROUPS {
        // Some purged entries have not been deleted yet.
        for index in PURGED - 5..=LAST {
            let bytes = encoded(&entry(group, index));
            log.insert((group, index), &*bytes).unwrap();
        }
        let vote = encoded(&Vote::new(7 + group, 1));
        meta.insert((group, 1), &*vote).unwrap();
        meta.insert((group, 2), &*encoded(&log_id(PURGED))).unwrap();
    }
    // Add a group that has a vote but no entries.
    let vote = encoded(&Vote::new(3, 2));
    meta.insert((GROUPS + 1, 1), &*vote).unwrap();
    drop((log, meta));
    tx.commit().unwrap();

    let stamp = format!("format = 1\ncluster = \"{CLUSTER}\"\nnode = 1\n");
    fs::write(path.join("identity.toml"), stamp).unwrap();
}

async fn assert_whole(store: &Store) {
    for group in 1..=GROUPS {
        let (mut log, mut machine) = store.group(group).unwrap();
        let state = log.get_log_state().await.unwrap();
        assert_eq!(state.last_purged_log_id, Some(log_id(PURGED)));
        assert_eq!(state.last_log_id, Some(log_id(LAST)));
        let mut reader = log.get_log_reader().await;
        let vote = reader.read_vote().await.unwrap();
        assert_eq!(vote, Some(Vote::new(7 + group, 1)));
        let read = reader.try_get_log_entries(..).await.unwrap();
        let wanted: Vec<_> = (PURGED + 1..=LAST)
            .map(|index| entry(group, index))
            .collect();
        assert_eq!(read, wanted);
        let (applied, _) = machine.applied_state().await.unwrap();
        assert_eq!(applied, Some(log_id(LAST)));
    }
    let (mut log, _) = store.group(GROUPS + 1).unwrap();
    let mut reader = log.get_log_reader().await;
    assert_eq!(reader.read_vote().await.unwrap(), Some(Vote::new(3, 2)));
}

#[tokio::test]
async fn logs_are_moved_intact_when_the_store_opens() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("data");
    former(&path).await;

    // Files left by an interrupted attempt must not get in the way.
    fs::write(path.join("logs/0000000001.log"), "half").unwrap();
    for _ in 0..2 {
        let store = open(&path);
        assert_whole(&store).await;
        store.close().await.unwrap();
    }
    wait_until_unlocked(&path.join("lock"));
    let db = Database::open(path.join("kv.redb")).unwrap();
    let old_log = db.begin_read().unwrap().open_table(LOG).map(drop);
    assert!(old_log.is_err(), "the old logs are still in the database");

    // Version 0.1.0 opens a directory this way, and must not mistake it for one with empty
    // logs.
    let error = DataFolder::open_up_to(&path, CLUSTER, 1, Layout::LogsInDatabase).unwrap_err();
    assert!(
        matches!(error, FolderError::Format { found: 2, .. }),
        "{error}"
    );
}

#[tokio::test]
async fn an_erased_group_starts_empty() {
    let parent = tempfile::tempdir().unwrap();
    let store = open(&parent.path().join("data"));
    let (mut log, mut machine) = store.group(1).unwrap();
    let entries: Vec<_> = (0..10).map(|index| entry(1, index)).collect();
    append_durably(&mut log, entries.clone()).await;
    apply(&mut machine, entries).await.unwrap();
    // Erasing fails while the log is still open.
    store.erase(1).await.unwrap_err();
    drop((log, machine));
    store.erase(1).await.unwrap();
    let (mut log, mut machine) = store.group(1).unwrap();
    assert_eq!(log.get_log_state().await.unwrap().last_log_id, None);
    assert_eq!(machine.applied_state().await.unwrap().0, None);
}
