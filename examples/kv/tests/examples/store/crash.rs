//! A crash at any moment loses nothing that was acknowledged, and reapplying the log restores the
//! same state.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::storage::{
    RaftLogReader as _, RaftLogStorage as _, RaftSnapshotBuilder as _, RaftStateMachine as _,
};
use quicraft_drills::copy::copy;
use quicraft_examples::kv::types::Vote;
use quicraft_examples::kv::{Layout, Store, StoreOptions};
use tempfile::TempDir;
use tokio::sync::{RwLock, watch};
use tokio::time::timeout;

use super::disk::Disk;
use super::{append_durably, apply, entry, key, log_id, open_folder, store_on};

const GROUPS: u64 = 4;
/// The number of acknowledged appends after which the power fails.
const APPENDS: u64 = 120;

#[derive(Debug, Clone, Copy, Default)]
struct Acknowledged {
    index: u64,
    purged: u64,
    term: u64,
}

/// The progress that the store has acknowledged as durable, by group.
type Promises = Arc<Mutex<BTreeMap<u64, Acknowledged>>>;

async fn run_group(
    store: Store,
    group: u64,
    promises: Promises,
    total: Arc<watch::Sender<u64>>,
    stop: Arc<AtomicBool>,
    steps: Arc<RwLock<()>>,
) {
    let (mut log, mut machine) = store.group(group).unwrap();
    let mut index = 0;
    while !stop.load(Ordering::Relaxed) {
        let _step = steps.read().await;
        let count = 1 + index % 3;
        let entries: Vec<_> = (index + 1..=index + count)
            .map(|i| entry(group, i))
            .collect();
        append_durably(&mut log, entries.clone()).await;
        index += count;
        promises.lock().unwrap().entry(group).or_default().index = index;
        apply(&mut machine, entries).await.unwrap();
        if index % 5 == 0 {
            log.save_vote(&Vote::new(index, 1)).await.unwrap();
            promises.lock().unwrap().entry(group).or_default().term = index;
        }
        if index > 30 && index % 4 == 0 {
            // A purge is always preceded by a snapshot.
            let mut builder = machine.get_snapshot_builder().await;
            drop(builder.build_snapshot().await.unwrap());
            promises.lock().unwrap().entry(group).or_default().purged = index - 10;
            log.purge(log_id(index - 10)).await.unwrap();
        }
        total.send_modify(|total| *total += 1);
    }
}

/// Opens a store with its database on `disk` and a tiny memtable, so that write-behind starts
/// almost immediately.
fn open(path: &Path, disk: Disk) -> Store {
    let folder = open_folder(path, Layout::LogsInFiles);
    let mut options = StoreOptions::default();
    options.memtable_bytes = 1_000;
    Store::open_on(folder, disk, options).unwrap()
}

/// The state after a power failure: the database's disk and the rest of the data directory.
struct Left {
    promised: BTreeMap<u64, Acknowledged>,
    disk: Disk,
    folder: TempDir,
}

/// Runs all groups until the power fails.
async fn run_until_the_power_fails(seed: u64) -> Left {
    let (disk, running) = (Disk::new(), tempfile::tempdir().unwrap());
    let store = open(running.path(), disk.clone());
    let steps = Arc::new(RwLock::new(()));
    let promises = Promises::default();
    let (total, mut reached) = watch::channel(0);
    let (total, stop) = (Arc::new(total), Arc::new(AtomicBool::new(false)));
    let tasks: Vec<_> = (1..=GROUPS)
        .map(|group| {
            let (promises, total, stop) =
                (Arc::clone(&promises), Arc::clone(&total), Arc::clone(&stop));
            let (store, steps) = (store.clone(), Arc::clone(&steps));
            tokio::spawn(run_group(store, group, promises, total, stop, steps))
        })
        .collect();
    let enough = reached.wait_for(|&total| total >= APPENDS + seed % 17);
    timeout(Duration::from_secs(60), enough)
        .await
        .unwrap()
        .unwrap();
    // Log files cannot be copied in the middle of a step. A write-behind may still be running.
    let no_step = steps.write().await;
    // Read the acknowledgements before copying the disk, so that the copy includes all of them.
    let promised = promises.lock().unwrap().clone();
    let crashed = disk.crash(seed);
    let folder = copied(running.path());
    drop(no_step);
    stop.store(true, Ordering::Relaxed);
    for task in tasks {
        timeout(Duration::from_secs(60), task)
            .await
            .unwrap()
            .unwrap();
    }
    store.close().await.unwrap();
    Left {
        promised,
        disk: crashed,
        folder,
    }
}

/// Copies a data directory to the subdirectory `data` of a new temporary directory.
fn copied(from: &Path) -> TempDir {
    let parent = tempfile::tempdir().unwrap();
    copy(from, &parent.path().join("data")).unwrap();
    parent
}

/// Builds the expected state after all entries up to `index`, in a store that never crashed.
async fn reference(group: u64, index: u64) -> (Store, tempfile::TempDir) {
    let (folder, store) = store_on(Disk::new());
    let (_, mut machine) = store.group(group).unwrap();
    apply(&mut machine, (1..=index).map(|i| entry(group, i)).collect())
        .await
        .unwrap();
    (store, folder)
}

async fn check_group(store: &Store, group: u64, promised: Acknowledged) {
    let (mut log, mut machine) = store.group(group).unwrap();
    let state = log.get_log_state().await.unwrap();
    let last = state.last_log_id.map_or(0, |last| last.index);
    let purged = state.last_purged_log_id.map_or(0, |purged| purged.index);
    assert!(
        last >= promised.index,
        "group {group}: {last} of {}",
        promised.index
    );
    assert!(purged <= last);

    let mut reader = log.get_log_reader().await;
    let read = reader.try_get_log_entries(purged + 1..).await.unwrap();
    let wanted: Vec<_> = (purged + 1..=last)
        .map(|index| entry(group, index))
        .collect();
    assert_eq!(read, wanted, "group {group}: nothing torn, no hole");
    let vote = reader.read_vote().await.unwrap();
    assert!(
        vote.map_or(0, |vote| vote.leader_id.term) >= promised.term,
        "group {group}: the vote"
    );

    let applied = store
        .state(group)
        .unwrap()
        .applied
        .map_or(0, |applied| applied.index);
    assert!(
        applied >= purged,
        "group {group}: purged to {purged}, applied to {applied}"
    );
    assert!(
        applied <= last,
        "group {group}: applied to {applied}, the log ends at {last}"
    );
    let again = reader.try_get_log_entries(applied + 1..).await.unwrap();
    apply(&mut machine, again).await.unwrap();
    let (same, _folder) = reference(group, last).await;
    assert_eq!(
        store.state(group).unwrap().digest,
        same.state(group).unwrap().digest
    );
    for index in 0..7 {
        let wanted = same.get(group, key(index)).await.unwrap();
        assert_eq!(
            store.get(group, key(index)).await.unwrap(),
            wanted,
            "group {group}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_acknowledged_is_lost_at_a_crash() {
    for seed in 0..16 {
        let left = run_until_the_power_fails(seed).await;
        // A second crash right after recovery changes nothing.
        let mut disk = left.disk;
        for again in 0..2 {
            let folder = copied(&left.folder.path().join("data"));
            let store = open(&folder.path().join("data"), disk.clone());
            for (&group, &promised) in &left.promised {
                check_group(&store, group, promised).await;
            }
            disk = disk.crash(seed + 1 + again);
        }
    }
}
