//! Logs move from the database into files intact, and only on request.

use std::fs;
use std::path::Path;

use openraft::storage::{RaftLogReader as _, RaftLogStorage as _, RaftStateMachine as _};
use quicraft_examples::kv::types::Vote;
use quicraft_examples::kv::{DataFolder, FolderError, Layout, Store, StoreOptions};

use super::{append_durably, apply, entry, log_id, open_folder};
use crate::support::CLUSTER;

const GROUPS: u64 = 3;
const LAST: u64 = 700;
const PURGED: u64 = 40;

fn open(path: &Path) -> Store {
    let folder = open_folder(path, Layout::LogsInFiles);
    Store::open(folder, StoreOptions::default()).unwrap()
}

/// Creates a data directory in the layout of version 0.1.0.
async fn former(path: &Path) {
    let folder = open_folder(path, Layout::LogsInDatabase);
    let store = Store::open(folder, StoreOptions::default()).unwrap();
    for group in 1..=GROUPS {
        let (mut log, mut machine) = store.group(group).unwrap();
        let entries: Vec<_> = (0..=LAST).map(|index| entry(group, index)).collect();
        append_durably(&mut log, entries.clone()).await;
        apply(&mut machine, entries).await.unwrap();
        log.save_vote(&Vote::new(7 + group, 1)).await.unwrap();
        log.purge(log_id(PURGED)).await.unwrap();
    }
    // Add a group that has a vote but no entries.
    let (mut log, _) = store.group(GROUPS + 1).unwrap();
    log.save_vote(&Vote::new(3, 2)).await.unwrap();
    store.close().await.unwrap();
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
async fn logs_are_moved_intact_and_only_on_request() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("data");
    former(&path).await;

    let store = open(&path);
    assert_eq!(store.layout(), Layout::LogsInDatabase);
    assert!(!store.folder().is_to_move_logs());
    store.folder().move_logs_at_next_start().unwrap();
    store.close().await.unwrap();
    drop(store);

    // Files left by an interrupted attempt must not get in the way.
    fs::create_dir(path.join("logs")).unwrap();
    fs::write(path.join("logs/0000000001.log"), "half").unwrap();
    let store = open(&path);
    assert!(store.folder().is_to_move_logs());
    assert_eq!(store.move_logs().await.unwrap(), 4);
    store.close().await.unwrap();
    drop(store);

    let store = open(&path);
    assert_eq!(store.layout(), Layout::LogsInFiles);
    assert!(!store.folder().is_to_move_logs());
    assert!(
        !path.join("move-logs").exists(),
        "the old logs were removed from the database"
    );
    assert_whole(&store).await;
    store.close().await.unwrap();
    drop(store);

    // Version 0.1.0 opens a directory this way, and must not mistake it for one with empty
    // logs.
    let error = DataFolder::open(&path, CLUSTER, 1).unwrap_err();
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
