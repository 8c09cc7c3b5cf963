//! Tests that the simulated storage loses what a crash may lose, and nothing else.

use std::ops::RangeInclusive;
use std::time::Duration;

use openraft::async_runtime::{AsyncRuntime, Oneshot as _};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage as _};
use openraft::testing::log_id;
use openraft::{RaftTypeConfig, Vote};
use quicraft_manager::log_store::LogStoreOptions;
use quicraft_nemesis::disk::{
    FileDamage, GroupDisk, Image, ObservedLog, Power, Storage, SyncTime, Tail,
};
use quicraft_nemesis::kv::{KvTypes, payload_hash};
use quicraft_transport::GroupId;
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use tokio::time::{Instant, sleep, timeout};

type Channel = <<KvTypes as RaftTypeConfig>::AsyncRuntime as AsyncRuntime>::Oneshot;
type Log = ObservedLog<KvTypes>;

const GROUP: GroupId = GroupId::new(2);
const SYNC: Duration = Duration::from_millis(10);

fn power() -> Power {
    Power::new(
        1,
        SyncTime {
            min: SYNC,
            max: SYNC,
        },
        || {},
    )
}

async fn open(image: &Image) -> (Storage, GroupDisk, Log) {
    let storage = Storage::open(image, power(), LogStoreOptions::default()).unwrap();
    let (disk, log) = (storage.disk(GROUP), storage.log(GROUP).unwrap());
    let log = Log::open(log, disk.clone(), payload_hash::<KvTypes>).await;
    (storage, disk, log.unwrap())
}

/// Appends entries and returns whether the store acknowledged their sync.
async fn append(log: &mut Log, indexes: RangeInclusive<u64>) -> bool {
    let (notify, synced) = Channel::channel();
    let entries = indexes.map(|index| RaftEntry::new_blank(log_id::<KvTypes>(1, 1, index)));
    let appended = log.append(entries, IOFlushed::signal(notify)).await;
    // A store without power never responds.
    appended.is_ok() && matches!(timeout(2 * SYNC, synced).await, Ok(Ok(Ok(()))))
}

/// Crashes while entries 4 to 6 wait for their sync, and returns the last index after a restart.
async fn last_index_after_crash(tail: Tail, seed: u64) -> u64 {
    let (storage, _, mut log) = open(&Image::default()).await;
    assert!(append(&mut log, 0..=3).await);
    let begin = Instant::now();
    log.save_vote(&Vote::new(1, 1)).await.unwrap();
    assert!(begin.elapsed() >= SYNC);
    let late = tokio::spawn(async move { append(&mut log, 4..=6).await });
    sleep(SYNC / 2).await;
    let image = storage.crash(tail, seed);
    assert!(!late.await.unwrap(), "an unsynced write was acknowledged");
    let (_, disk, _) = open(&image).await;
    assert_eq!(disk.view().vote, Some(Vote::new(1, 1)));
    disk.last_index().unwrap()
}

#[tokio::test(start_paused = true)]
async fn crash_keeps_acknowledged_writes_and_some_of_the_rest() {
    assert_eq!(last_index_after_crash(Tail::Kept, 0).await, 6);
    assert_eq!(last_index_after_crash(Tail::Lost, 0).await, 3);
    let mut torn = Vec::new();
    for seed in 0..40 {
        torn.push(last_index_after_crash(Tail::Torn, seed).await);
    }
    assert_eq!((torn.iter().min(), torn.iter().max()), (Some(&3), Some(&6)));
}

#[tokio::test(start_paused = true)]
async fn power_fails_at_the_scheduled_crash_point() {
    let mut outcomes = Vec::new();
    for points in 0..8 {
        let (storage, _, mut log) = open(&Image::default()).await;
        storage.power.fail_after(points);
        let is_acknowledged = append(&mut log, 0..=1).await;
        let (_, disk, _) = open(&storage.crash(Tail::Lost, 0)).await;
        assert!(!is_acknowledged || disk.last_index() == Some(1), "{points}");
        outcomes.push(is_acknowledged);
    }
    assert!(outcomes.is_sorted() && !outcomes[0] && outcomes[7]);
}

#[tokio::test(start_paused = true)]
async fn store_refuses_deleted_files() {
    for damage in [FileDamage::AllDeleted, FileDamage::NewestDeleted] {
        let (storage, _, mut log) = open(&Image::default()).await;
        assert!(append(&mut log, 0..=3).await);
        let image = storage.crash(Tail::Kept, 0);
        image.damage(damage, &mut SmallRng::seed_from_u64(0));
        let refused = Storage::open(&image, power(), LogStoreOptions::default());
        assert!(refused.unwrap_err().to_string().contains("is missing"));
    }
}

/// Returns the purged index and the changed entries from a view of the disk.
fn seen(disk: &GroupDisk) -> (Option<u64>, Option<(u64, Vec<u64>)>) {
    let view = disk.view();
    let changed = view.changed.map(|(from, entries)| {
        let entries = entries.iter().map(|(id, _)| id.index);
        (from, entries.collect())
    });
    (view.purged.map(|id| id.index), changed)
}

/// A gap in the log is a violation, so a purge between two views must not look like one.
#[tokio::test(start_paused = true)]
async fn view_has_no_gap_after_a_purge() {
    let (_storage, disk, mut log) = open(&Image::default()).await;
    assert!(append(&mut log, 0..=2).await);
    assert_eq!(seen(&disk), (None, Some((0, vec![0, 1, 2]))));
    assert!(append(&mut log, 3..=9).await);
    log.purge(log_id::<KvTypes>(1, 1, 6)).await.unwrap();
    assert_eq!(seen(&disk), (Some(6), Some((7, vec![7, 8, 9]))));
    assert_eq!(seen(&disk), (Some(6), None));
}

/// openraft saves the committed log ID before it applies entries, but its metrics report it later.
#[tokio::test(start_paused = true)]
async fn view_includes_the_committed_log_id() {
    let (_storage, disk, mut log) = open(&Image::default()).await;
    assert_eq!(disk.view().committed, None);
    let committed = Some(log_id::<KvTypes>(1, 1, 1));
    log.save_committed(committed).await.unwrap();
    assert_eq!(disk.view().committed, committed);
}
