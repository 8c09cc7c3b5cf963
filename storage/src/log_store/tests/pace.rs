//! Prints the store's throughput. Run with `cargo test --release -p quicraft-manager --lib --
//! --nocapture log_store::tests::pace`.

use std::time::Duration;

use openraft::EntryPayload;
use openraft::entry::RaftEntry as _;
use openraft::storage::RaftLogStorageExt as _;
use openraft::testing::log_id;
use openraft::type_config::alias::EntryOf;
use openraft_memstore::{ClientRequest, TypeConfig};
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::super::{LogStore, LogStoreOptions};

const GROUPS: u64 = 16;
const ENTRIES: u64 = 4;

fn entry(index: u64) -> EntryOf<TypeConfig> {
    let request = ClientRequest {
        client: "Ada".to_owned(),
        serial: index,
        status: "x".repeat(100),
    };
    EntryOf::<TypeConfig>::new(
        log_id::<TypeConfig>(1, 1, index),
        EntryPayload::Normal(request),
    )
}

/// Measures throughput while 16 groups each repeatedly append 4 entries and wait until the entries
/// are durable. Returns commits per second and entries per second.
async fn measure(folder: TempDir) -> (f64, f64) {
    let store = LogStore::open(folder.path(), LogStoreOptions::default()).unwrap();
    let start = Instant::now();
    let mut groups = JoinSet::new();
    for group in 0..GROUPS {
        let mut log = store.group::<TypeConfig>(group.into()).unwrap();
        groups.spawn(async move {
            let mut next = 0;
            while start.elapsed() < Duration::from_secs(1) {
                let entries = (next..next + ENTRIES).map(entry);
                log.blocking_append(entries).await.unwrap();
                next += ENTRIES;
            }
            next
        });
    }
    let entries: u64 = groups.join_all().await.into_iter().sum();
    let entries = entries as f64 / start.elapsed().as_secs_f64();
    (entries / ENTRIES as f64, entries)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prints_commit_rate_and_time_per_entry() {
    let (commits, _) = measure(tempfile::tempdir().unwrap()).await;
    println!("{commits:.0} commits per second");
    // Syncs are free on a RAM disk, which exposes the remaining cost.
    if let Ok(memory) = tempfile::tempdir_in("/dev/shm") {
        let (_, entries) = measure(memory).await;
        println!("{:.1} us per entry without the disk", 1e6 / entries);
    }
}
