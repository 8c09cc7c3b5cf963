//! Tests the simulated disk with openraft's storage suite and with power losses.

use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::{AsyncRuntime, Oneshot as _};
use openraft::storage::{IOFlushed, RaftLogReader as _, RaftLogStorage as _};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::testing::log_id;
use openraft::type_config::alias::EntryOf;
use openraft::{RaftTypeConfig, SnapshotMeta, StorageError, Vote};
use quicraft_nemesis::disk::{Disk, Power, SyncTime};
use quicraft_nemesis::kv::{KvMachine, KvTypes};
use tokio::time::{Instant, sleep};

type Channel = <<KvTypes as RaftTypeConfig>::AsyncRuntime as AsyncRuntime>::Oneshot;

const MS: Duration = Duration::from_millis(1);

fn power(sync: Duration) -> Power {
    let sync = SyncTime {
        min: sync,
        max: sync,
    };
    Power::new(1, sync, || {})
}

/// Builds a fresh disk and state machine for each test in the suite.
struct Fresh(Duration);

impl StoreBuilder<KvTypes, Disk<KvTypes>, KvMachine<KvTypes>> for Fresh {
    async fn build(
        &self,
    ) -> Result<((), Disk<KvTypes>, KvMachine<KvTypes>), StorageError<KvTypes>> {
        let disk = Disk::new(power(self.0));
        Ok(((), disk.clone(), KvMachine::new(disk)))
    }
}

#[tokio::test(start_paused = true)]
async fn the_disk_passes_the_suite() {
    Suite::test_all(Fresh(Duration::ZERO)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_disk_passes_the_suite_when_it_is_slow() {
    Suite::test_all(Fresh(50 * MS)).await.unwrap();
}

fn entry(index: u64) -> EntryOf<KvTypes> {
    openraft::entry::RaftEntry::new_blank(log_id::<KvTypes>(1, 1, index))
}

/// Appends entries and returns whether the disk acknowledged their sync.
async fn append(disk: &mut Disk<KvTypes>, indexes: std::ops::RangeInclusive<u64>) -> bool {
    let (notify, synced) = Channel::channel();
    let entries = indexes.map(entry).collect::<Vec<_>>();
    let appended = disk.append(entries, IOFlushed::signal(notify)).await;
    appended.is_ok() && matches!(synced.await, Ok(Ok(())))
}

async fn indexes(disk: &mut Disk<KvTypes>) -> Vec<u64> {
    let entries = disk.try_get_log_entries(0..100).await.unwrap();
    entries.iter().map(|entry| entry.log_id.index).collect()
}

#[tokio::test(start_paused = true)]
async fn power_loss_keeps_acknowledged_writes_and_a_prefix_of_the_rest() {
    let mut disk = Disk::new(power(10 * MS));
    assert!(append(&mut disk, 1..=3).await);
    // A write is acknowledged only once it is synced, which takes 10 ms.
    let begin = Instant::now();
    disk.save_vote(&Vote::new(1, 1)).await.unwrap();
    assert!(begin.elapsed() >= 10 * MS);

    let mut clone = disk.clone();
    let late = tokio::spawn(async move { append(&mut clone, 4..=6).await });
    sleep(5 * MS).await;
    assert_eq!(disk.unsynced(), 3);
    disk.power().fail();
    assert!(
        !late.await.unwrap(),
        "an unsynced write must not be acknowledged"
    );

    let mut two = disk.powered(power(MS), 2);
    assert_eq!(indexes(&mut two).await, [1, 2, 3, 4, 5]);
    assert_eq!(two.read_vote().await.unwrap(), Some(Vote::new(1, 1)));
    let mut none = two.powered(power(MS), 0);
    assert_eq!(
        indexes(&mut none).await,
        [1, 2, 3, 4, 5],
        "writes that survived one power loss must survive the next"
    );
    // Leftover tasks of the previous incarnation can no longer change the disk.
    assert!(!append(&mut disk, 7..=7).await);
    assert_eq!(indexes(&mut none).await, [1, 2, 3, 4, 5]);
}

/// Returns the purged index and the changed entries from a view of the disk.
fn seen(disk: &Disk<KvTypes>) -> (Option<u64>, Option<(u64, Vec<u64>)>) {
    let view = disk.view();
    let changed = view.changed.map(|(from, entries)| {
        let entries = entries.iter().map(|entry| entry.log_id.index);
        (from, entries.collect())
    });
    (view.purged.map(|id| id.index), changed)
}

/// A gap in the log is a violation, so a purge between two views must not look like one.
#[tokio::test(start_paused = true)]
async fn view_has_no_gap_after_a_purge() {
    let mut disk = Disk::<KvTypes>::new(power(Duration::ZERO));
    assert!(append(&mut disk, 0..=2).await);
    assert_eq!(seen(&disk), (None, Some((0, vec![0, 1, 2]))));
    assert!(append(&mut disk, 3..=9).await);
    disk.purge(log_id::<KvTypes>(1, 1, 6)).await.unwrap();
    assert_eq!(seen(&disk), (Some(6), Some((7, vec![7, 8, 9]))));
    assert_eq!(seen(&disk), (Some(6), None));
}

/// openraft can append after an installed snapshot before it purges the entries that the snapshot
/// replaces.
#[tokio::test(start_paused = true)]
async fn view_has_no_gap_between_snapshot_install_and_purge() {
    let mut disk = Disk::<KvTypes>::new(power(Duration::ZERO));
    assert!(append(&mut disk, 0..=2).await);
    let meta = SnapshotMeta {
        last_log_id: Some(log_id::<KvTypes>(1, 1, 6)),
        last_membership: Default::default(),
    };
    disk.save_snapshot(meta, Bytes::new()).await.unwrap();
    assert!(append(&mut disk, 7..=8).await);
    assert_eq!(seen(&disk), (Some(6), Some((7, vec![7, 8]))));
}

/// openraft saves the committed log ID before it applies entries, but its metrics report it later.
#[tokio::test(start_paused = true)]
async fn view_includes_the_committed_log_id() {
    let mut disk = Disk::<KvTypes>::new(power(Duration::ZERO));
    assert_eq!(disk.view().committed, None);
    let committed = Some(log_id::<KvTypes>(1, 1, 1));
    disk.save_committed(committed).await.unwrap();
    assert_eq!(disk.view().committed, committed);
}

#[tokio::test(start_paused = true)]
async fn power_fails_at_the_scheduled_crash_point() {
    for points in 0..4 {
        let disk = Disk::new(power(Duration::ZERO));
        disk.power().fail_after(points);
        let mut writing = disk.clone();
        let done = append(&mut writing, 1..=2).await;
        assert!(!done || points > 3, "point {points}");
        assert!(!disk.power().is_on());
        // Before the first entry, between the two, after both.
        assert_eq!(disk.unsynced(), usize::try_from(points.min(2)).unwrap());
    }
}
