//! Tests of `kv`'s store, and helpers that build stores and entries for them.

mod behind;
mod conformance;
mod crash;
mod damage;
mod disk;
mod failing;
mod folder;
mod meta;
mod moving;
mod snapshots;

use std::path::Path;

use bytes::Bytes;
use futures_util::stream;
use openraft::EntryPayload;
use openraft::storage::{IOFlushed, RaftLogStorage as _, RaftStateMachine as _};
use openraft::testing::log_id as openraft_log_id;
use openraft::type_config::TypeConfigExt as _;
use openraft::type_config::alias::OneshotReceiverOf;
use quicraft_examples::kv::store::{GroupLog, GroupMachine};
use quicraft_examples::kv::types::{Entry, LogId};
use quicraft_examples::kv::{Command, DataFolder, Layout, Store, StoreOptions, TypeConfig};
use redb::StorageBackend;
use tempfile::TempDir;

use crate::support::{CLUSTER, wait_until_unlocked};

/// Opens the data directory of node 1. A new directory gets the given layout.
fn open_folder(path: &Path, layout: Layout) -> DataFolder {
    wait_until_unlocked(&path.join("lock"));
    DataFolder::open_up_to(path, CLUSTER, 1, layout).unwrap()
}

/// Creates a data directory, which is deleted with the guard.
fn folder() -> (TempDir, DataFolder) {
    let parent = tempfile::tempdir().unwrap();
    let folder = open_folder(&parent.path().join("data"), Layout::LogsInFiles);
    (parent, folder)
}

/// Opens a store on `backend`. The directory holds only logs and snapshots, and is deleted with the guard.
fn store_on(backend: impl StorageBackend) -> (TempDir, Store) {
    let (parent, folder) = folder();
    let store = Store::open_on(folder, backend, StoreOptions::default()).unwrap();
    (parent, store)
}

fn log_id(index: u64) -> LogId {
    openraft_log_id::<TypeConfig>(1, 1, index)
}

fn key(index: u64) -> Bytes {
    // Keys repeat, so that some puts overwrite.
    Bytes::from(format!("key-{}", index % 7))
}

/// Returns a value that names its group and index.
fn value(group: u64, index: u64) -> Bytes {
    Bytes::from(format!("group {group}, index {index}"))
}

/// Builds an entry. One in ten is blank, one in ten is a delete, and the rest are puts.
fn entry(group: u64, index: u64) -> Entry {
    let payload = match index % 10 {
        3 => EntryPayload::Blank,
        6 => EntryPayload::Normal(Command::delete(key(index))),
        _ => EntryPayload::Normal(Command::put(key(index), value(group, index))),
    };
    Entry {
        log_id: log_id(index),
        payload,
    }
}

fn put(index: u64, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Entry {
    let payload = EntryPayload::Normal(Command::put(key, value));
    Entry {
        log_id: log_id(index),
        payload,
    }
}

/// Appends entries and returns a receiver that completes when they are durable.
async fn append(
    log: &mut GroupLog,
    entries: Vec<Entry>,
) -> OneshotReceiverOf<TypeConfig, std::io::Result<()>> {
    let (sender, flushed) = TypeConfig::oneshot();
    log.append(entries, IOFlushed::signal(sender))
        .await
        .unwrap();
    flushed
}

/// Appends entries and waits until they are durable.
async fn append_durably(log: &mut GroupLog, entries: Vec<Entry>) {
    append(log, entries).await.await.unwrap().unwrap();
}

async fn apply(machine: &mut GroupMachine, entries: Vec<Entry>) -> std::io::Result<()> {
    machine
        .apply(stream::iter(
            entries.into_iter().map(|entry| Ok((entry, None))),
        ))
        .await
}
