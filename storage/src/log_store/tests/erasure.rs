//! Tests that removed entries leave the files in time, and at a bounded cost.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use openraft::entry::RaftEntry as _;
use openraft::storage::{RaftLogReader as _, RaftLogStorage as _, RaftLogStorageExt as _};
use openraft::testing::log_id;
use openraft::type_config::alias::EntryOf;
use quicraft_transport::GroupId;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::super::limits::{ERASURE_BYTES_PER_SECOND, ERASURE_DELAY_MAX, ERASURE_DELAY_MIN};
use super::super::simulation::{self, Disk};
use super::super::{GroupLog, LogStore, LogStoreOptions};
use super::model::segments;
use super::wakeups::Types;
use crate::disk::simulated::{Crash, Simulated};

const SECRET: &str = "a tenant's secret";
const MOMENT: Duration = Duration::from_millis(10);
const KIB: usize = 1 << 10;

/// A store whose writer runs in simulated time.
struct Running {
    disk: Arc<Simulated>,
    store: LogStore,
    _writer: AbortOnDropHandle<()>,
}

impl Running {
    fn on(disk: Simulated) -> Self {
        let disk = Arc::new(disk);
        let options = LogStoreOptions {
            segment_bytes: 1 << 20,
            ..LogStoreOptions::default()
        };
        let files: Arc<dyn Disk> = Arc::<Simulated>::clone(&disk);
        let (store, mut writer) = simulation::open(&files, options).unwrap();
        let writer = tokio::spawn(async move {
            while poll_fn(|cx| writer.poll_batch(cx)).await.is_some() {
                writer.write().unwrap();
            }
        });
        Self {
            disk,
            store,
            _writer: AbortOnDropHandle::new(writer),
        }
    }

    fn holds(&self, text: &str) -> bool {
        self.disk.names().unwrap().iter().any(|name| {
            let file = self.disk.open(name).unwrap();
            let mut bytes = vec![0; usize::try_from(file.size().unwrap()).unwrap()];
            file.read(0, &mut bytes).unwrap();
            String::from_utf8_lossy(&bytes).contains(text)
        })
    }

    /// Asserts that the secret is erased after exactly `delay`.
    async fn erases_after(&self, delay: Duration) {
        sleep(delay - MOMENT).await;
        assert!(self.holds(SECRET));
        sleep(2 * MOMENT).await;
        assert!(!self.holds(SECRET));
    }
}

/// Appends `texts` to a new log.
async fn log_of(store: &LogStore, group: u64, texts: &[&str]) -> GroupLog<Types> {
    let mut log = store.group(GroupId::new(group)).unwrap();
    for (index, &text) in (0..).zip(texts) {
        let entry = EntryOf::<Types>::new_normal(log_id::<Types>(1, 1, index), text.to_owned());
        log.blocking_append([entry]).await.unwrap();
    }
    log
}

async fn create_and_delete(store: &LogStore, group: u64, text: &str) {
    drop(log_of(store, group, &[text]).await);
    store.delete_group(GroupId::new(group)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn deleted_group_is_erased_without_a_write_and_the_store_then_stays_idle() {
    let running = Running::on(Simulated::default());
    let mut kept = log_of(&running.store, 1, &["kept"]).await;
    create_and_delete(&running.store, 2, SECRET).await;
    running.erases_after(ERASURE_DELAY_MIN).await;
    assert!(running.holds("kept"));
    let entries = kept.get_log_reader().await.try_get_log_entries(..).await;
    assert_eq!(entries.unwrap().len(), 1);

    let syncs = running.disk.syncs();
    sleep(2 * ERASURE_DELAY_MAX).await;
    assert_eq!(running.disk.syncs(), syncs);
}

#[tokio::test(start_paused = true)]
async fn purged_and_truncated_entries_are_erased() {
    let running = Running::on(Simulated::default());
    let first = log_id::<Types>(1, 1, 0);
    let mut purged = log_of(&running.store, 1, &[SECRET, "kept"]).await;
    purged.purge(first).await.unwrap();
    running.erases_after(ERASURE_DELAY_MIN).await;

    let mut truncated = log_of(&running.store, 2, &["kept", SECRET]).await;
    truncated.truncate_after(Some(first)).await.unwrap();
    running.erases_after(ERASURE_DELAY_MIN).await;
}

#[tokio::test(start_paused = true)]
async fn erasure_survives_a_crash() {
    let running = Running::on(Simulated::default());
    let _kept = log_of(&running.store, 1, &["kept"]).await;
    create_and_delete(&running.store, 2, SECRET).await;
    let restarted = Running::on(running.disk.crash(Crash::Power, 1));
    restarted.erases_after(ERASURE_DELAY_MIN).await;
    assert_eq!(restarted.store.groups(), [GroupId::new(1)]);
}

#[tokio::test(start_paused = true)]
async fn steady_deletions_copy_a_large_log_at_a_bounded_rate() {
    let running = Running::on(Simulated::default());
    let text = "x".repeat(64 * KIB);
    let _kept = log_of(&running.store, 1, &[text.as_str(); 64]).await;
    let delay = Duration::from_secs((4 << 20) / ERASURE_BYTES_PER_SECOND);
    let began = Instant::now();
    create_and_delete(&running.store, 2, SECRET).await;

    let mut oldest = segments(&running.disk).remove(0);
    let mut passes = 0;
    for group in 3..103 {
        sleep(Duration::from_secs(1)).await;
        create_and_delete(&running.store, group, "other").await;
        if began.elapsed() == delay + Duration::from_secs(1) {
            assert!(!running.holds(SECRET));
        }
        let mut names = segments(&running.disk);
        assert!(names.len() <= 7, "{names:?}");
        if names[0] != oldest {
            oldest = names.remove(0);
            passes += 1;
        }
    }
    assert!(!running.holds(SECRET));
    assert!((5..=100 / delay.as_secs()).contains(&passes), "{passes}");
}

#[tokio::test]
async fn writer_thread_wakes_up_for_an_erasure() {
    let directory = tempfile::tempdir().unwrap();
    let store = LogStore::open(&directory, LogStoreOptions::default()).unwrap();
    create_and_delete(&store, 1, SECRET).await;
    let deadline = Instant::now() + 12 * ERASURE_DELAY_MIN;
    while directory.path().join("0000000001.log").exists() {
        assert!(Instant::now() < deadline);
        sleep(10 * MOMENT).await;
    }
    store.close().await.unwrap();
}
