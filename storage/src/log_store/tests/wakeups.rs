//! Tests when the writer takes a batch from the queue, and how it notifies the callers.

use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::entry::RaftEntry as _;
use openraft::storage::{IOFlushed, RaftLogStorage as _, RaftLogStorageExt as _};
use openraft::testing::log_id;
use openraft::type_config::alias::EntryOf;
use quicraft_transport::GroupId;
use quicraft_transport::internal::task::yield_once;
use tokio::runtime::Builder;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::super::completions::Completions;
use super::super::limits::{COMMIT_RECORD_DELAY, QUEUE_OPERATIONS};
use super::super::queue::Done;
use super::super::simulation::{Disk, ManualWriter, open};
use super::super::{GroupLog, LogStore, LogStoreOptions};
use crate::disk::simulated::Simulated;

openraft::declare_raft_types!(pub(super) Types: D = String, R = ());

fn store() -> (LogStore, ManualWriter) {
    let disk: Arc<dyn Disk> = Arc::new(Simulated::default());
    open(&disk, LogStoreOptions::default()).unwrap()
}

fn log(store: &LogStore, group: u64) -> GroupLog<Types> {
    store.group(GroupId::new(group)).unwrap()
}

fn entry(index: u64) -> [EntryOf<Types>; 1] {
    [EntryOf::<Types>::new_blank(log_id::<Types>(1, 1, index))]
}

/// Waits until a batch is due, writes it, and returns the time waited.
async fn write(writer: &mut ManualWriter) -> Duration {
    let start = Instant::now();
    poll_fn(|context| writer.poll_batch(context)).await.unwrap();
    writer.write().unwrap();
    start.elapsed()
}

/// The groups append in successive turns of the runtime, as they do when their requests arrive in
/// one packet but take different numbers of steps.
#[tokio::test(start_paused = true)]
async fn appends_of_a_busy_node_share_one_sync() {
    let (store, mut writer) = store();
    for group in [10, 11] {
        let mut log = log(&store, group);
        log.append(entry(0), IOFlushed::noop()).await.unwrap();
    }
    write(&mut writer).await;
    tokio::spawn(async move { while write(&mut writer).await.is_zero() {} });
    let (before, mut appends) = (store.stats().syncs, JoinSet::new());
    for group in 0..6 {
        let mut log = log(&store, group);
        appends.spawn(async move {
            for _ in 0..group {
                yield_once().await;
            }
            log.blocking_append(entry(0)).await.unwrap();
        });
    }
    appends.join_all().await;
    assert_eq!(store.stats().syncs, before + 1);
}

#[tokio::test]
async fn lone_append_is_due_before_any_other_task_runs() {
    let (store, mut writer) = store();
    let mut log = log(&store, 1);
    for index in 0..3 {
        log.append(entry(index), IOFlushed::noop()).await.unwrap();
        let written = futures_util::FutureExt::now_or_never(write(&mut writer));
        assert!(written.is_some(), "entry {index}");
    }
}

#[tokio::test(start_paused = true)]
async fn committed_log_id_waits_for_another_write_unless_the_queue_fills() {
    let (store, mut writer) = store();
    let (mut log, committed) = (log(&store, 1), Some(log_id::<Types>(1, 1, 0)));
    for (records, expected) in [
        (QUEUE_OPERATIONS / 2, COMMIT_RECORD_DELAY),
        (QUEUE_OPERATIONS / 2 + 1, Duration::ZERO),
    ] {
        for _ in 0..records {
            log.save_committed(committed).await.unwrap();
        }
        assert_eq!(write(&mut writer).await, expected, "{records} records");
    }
}

#[test]
fn record_is_written_when_its_runtime_shuts_down() {
    let (store, mut writer) = store();
    let mut log = log(&store, 1);
    let runtime = Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(log.save_committed(None)).unwrap();
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    assert!(writer.poll_batch(&mut context).is_pending());
    drop(runtime);
    assert!(writer.poll_batch(&mut context).is_ready());
}

#[test]
fn callbacks_run_in_order_and_survive_their_runtime() {
    let (completions, order) = (Completions::default(), Arc::new(Mutex::new(Vec::new())));
    let callbacks = |numbers: [u8; 2]| {
        let callback = |number| {
            let order = Arc::clone(&order);
            Done::new(move |result| order.lock().unwrap().push(result.map(|()| number).unwrap()))
        };
        numbers.map(callback).into_iter()
    };
    let runtime = Builder::new_current_thread().build().unwrap();
    completions.complete(callbacks([1, 2]), Some(runtime.handle().clone()));
    assert!(order.lock().unwrap().is_empty());
    completions.complete(callbacks([3, 4]), None);
    completions.complete(callbacks([5, 6]), Some(runtime.handle().clone()));
    drop(runtime);
    assert_eq!(*order.lock().unwrap(), [1, 2, 3, 4, 5, 6]);
}
