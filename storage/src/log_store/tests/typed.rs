//! Tests the store the way an application uses it: with custom types, in a real directory.

use std::fmt;
use std::io;

use bytes::BytesMut;
use futures_util::FutureExt as _;
use openraft::EntryPayload;
use openraft::entry::RaftEntry as _;
use openraft::storage::{
    IOFlushed, RaftLogReader as _, RaftLogStorage as _, RaftLogStorageExt as _,
};
use openraft::testing::log_id;
use openraft::type_config::alias::{EntryOf, VoteOf};
use openraft::vote::RaftVote as _;
use quicraft_transport::{GroupId, TransportConfig};
use serde::{Deserialize, Serialize};

use super::super::codec::{decode_entry, encode_entry};
use super::super::format::{HEAD_BYTES, HEADER_BYTES};
use super::super::limits::APPEND_BYTES;
use super::super::{GroupLog, LogStore, LogStoreError, LogStoreOptions};

/// A command that decodes correctly only if it was encoded with field names, because `memo` is
/// omitted when it is `None`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Transfer {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    memo: Option<u64>,
    moves: Vec<(u64, u64)>,
    text: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    signature: Vec<u8>,
}

impl fmt::Display for Transfer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} moves", self.moves.len())
    }
}

openraft::declare_raft_types!(
    /// A type config with string node IDs.
    Named:
        D = Transfer,
        R = (),
        NodeId = String,
        Node = (),
);

const GROUP: GroupId = GroupId::new(7);

fn transfer(index: u64) -> EntryOf<Named> {
    with_text(index, String::new())
}

fn with_text(index: u64, text: String) -> EntryOf<Named> {
    let transfer = Transfer {
        memo: None,
        moves: vec![(5, 0)],
        text,
        signature: Vec::new(),
    };
    let id = log_id::<Named>(1, "ada".to_owned(), index);
    EntryOf::<Named>::new(id, EntryPayload::Normal(transfer))
}

/// Returns how many bytes an encoded entry needs in addition to its text. The result applies to
/// long texts, whose length prefix takes 5 bytes.
fn size_without_text() -> usize {
    let bytes = 1 << 16;
    let entry = with_text(1, "x".repeat(bytes));
    encode_entry::<Named>(&entry, &mut BytesMut::new())
        .unwrap()
        .len()
        - bytes
}

async fn indexes(log: &mut GroupLog<Named>) -> Vec<u64> {
    let mut reader = log.get_log_reader().await;
    let entries = reader.try_get_log_entries(..).await.unwrap();
    entries.iter().map(|entry| entry.log_id.index).collect()
}

fn source(error: &io::Error) -> &LogStoreError {
    error.get_ref().unwrap().downcast_ref().unwrap()
}

#[tokio::test]
async fn log_with_custom_types_survives_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path().join("a/b");
    let store = LogStore::open(&folder, LogStoreOptions::default()).unwrap();
    let mut log = store.group::<Named>(GROUP).unwrap();
    let vote =
        VoteOf::<Named>::from_leader_id(log_id::<Named>(3, "ada".to_owned(), 0).leader_id, true);
    log.save_vote(&vote).await.unwrap();
    log.blocking_append((0..10).map(transfer)).await.unwrap();
    let last = transfer(7).log_id;
    log.truncate_after(Some(last.clone())).await.unwrap();
    log.purge(transfer(2).log_id).await.unwrap();
    log.save_committed(Some(last.clone())).await.unwrap();
    drop(log);
    store.close().await.unwrap();

    let store = LogStore::open(&folder, LogStoreOptions::default()).unwrap();
    assert_eq!(store.groups(), [GROUP]);
    let mut log = store.group::<Named>(GROUP).unwrap();
    assert_eq!(indexes(&mut log).await, [3, 4, 5, 6, 7]);
    let state = log.get_log_state().await.unwrap();
    assert_eq!(state.last_log_id, Some(last.clone()));
    assert_eq!(state.last_purged_log_id, Some(transfer(2).log_id));
    assert_eq!(log.read_committed().await.unwrap(), Some(last));
    let mut reader = log.get_log_reader().await;
    assert_eq!(reader.read_vote().await.unwrap(), Some(vote));
    let entries = reader.limited_get_log_entries(5, 6).await.unwrap();
    assert_eq!(entries, [transfer(5)]);
    let from_purged = reader.limited_get_log_entries(2, 6).await.unwrap();
    assert_eq!(from_purged, []);
}

#[tokio::test]
async fn directory_and_group_have_one_user_at_a_time() {
    let folder = tempfile::tempdir().unwrap();
    let options = LogStoreOptions::default();
    let store = LogStore::open(folder.path(), options).unwrap();
    let error = LogStore::open(folder.path(), options).unwrap_err();
    assert!(error.to_string().contains("this same process"), "{error}");

    let log = store.group::<Named>(GROUP).unwrap();
    let in_use = |error| matches!(error, LogStoreError::GroupInUse { group: GROUP });
    assert!(in_use(store.group::<Named>(GROUP).unwrap_err()));
    assert!(in_use(store.delete_group(GROUP).await.unwrap_err()));
    drop(log);
    let mut log = store.group::<Named>(GROUP).unwrap();
    store.close().await.unwrap();
    LogStore::open(folder.path(), options).unwrap();
    let refused = log.append([transfer(0)], IOFlushed::noop()).await;
    let error = refused.unwrap_err();
    assert!(matches!(source(&error), LogStoreError::Closed), "{error}");
}

#[tokio::test]
async fn log_that_must_exist_is_not_created() {
    let parent = tempfile::tempdir().unwrap();
    let folder = parent.path().join("logs");
    let options = LogStoreOptions {
        must_exist: true,
        ..LogStoreOptions::default()
    };
    let assert_refused = || {
        let error = LogStore::open(&folder, options).unwrap_err();
        assert!(matches!(error, LogStoreError::MissingLog { .. }), "{error}");
    };
    assert_refused();
    std::fs::create_dir(&folder).unwrap();
    assert_refused();
    assert_refused();

    let store = LogStore::open(&folder, LogStoreOptions::default()).unwrap();
    store.close().await.unwrap();
    LogStore::open(&folder, options).unwrap();
}

#[tokio::test]
async fn damaged_entry_found_by_a_reader_fails_the_store() {
    let folder = tempfile::tempdir().unwrap();
    let store = LogStore::open(folder.path(), LogStoreOptions::default()).unwrap();
    let mut log = store.group::<Named>(GROUP).unwrap();
    log.blocking_append([transfer(0)]).await.unwrap();
    store.close().await.unwrap();

    // After a restart, the entry is not in the cache.
    let store = LogStore::open(folder.path(), LogStoreOptions::default()).unwrap();
    let path = folder.path().join("0000000001.log");
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[HEADER_BYTES + HEAD_BYTES] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    let mut reader = store.group::<Named>(GROUP).unwrap().get_log_reader().await;
    reader.try_get_log_entries(..).await.unwrap_err();

    let error = store.failed().now_or_never().unwrap();
    assert!(matches!(error, LogStoreError::Damaged { .. }), "{error}");
    let mut other = store.group::<Named>(8.into()).unwrap();
    other.blocking_append([transfer(0)]).await.unwrap_err();
}

#[tokio::test]
async fn deleted_group_stays_empty() {
    let folder = tempfile::tempdir().unwrap();
    let store = LogStore::open(folder.path(), LogStoreOptions::default()).unwrap();
    for id in [7, 8] {
        let mut log = store.group::<Named>(id.into()).unwrap();
        log.blocking_append([transfer(0)]).await.unwrap();
    }
    assert!(store.delete_group(GROUP).await.unwrap());
    assert!(!store.delete_group(GROUP).await.unwrap());
    assert_eq!(store.groups(), [8.into()]);
    assert!(indexes(&mut store.group(GROUP).unwrap()).await.is_empty());
    assert_eq!(store.groups(), [8.into()]);
}

#[tokio::test]
async fn out_of_order_and_oversized_entries_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let store = LogStore::open(folder.path(), LogStoreOptions::default()).unwrap();
    let mut log = store.group::<Named>(GROUP).unwrap();
    log.blocking_append([transfer(0)]).await.unwrap();
    for index in [0, 2] {
        let refused = log.append([transfer(index)], IOFlushed::noop()).await;
        let refused = refused.unwrap_err();
        assert!(
            matches!(source(&refused), LogStoreError::OutOfOrder { next: 1, .. }),
            "{refused}"
        );
    }
    log.entry_bytes_max = 1 << 20;
    let text = |bytes| "x".repeat(bytes);
    let rest = size_without_text();
    let past = with_text(1, text(log.entry_bytes_max - rest + 1));
    let refused = log.append([past], IOFlushed::noop()).await.unwrap_err();
    let bytes = log.entry_bytes_max + 1;
    assert!(
        matches!(source(&refused), LogStoreError::EntryTooLarge { bytes: it, .. } if *it == bytes),
        "{refused}"
    );
    let at = with_text(1, text(log.entry_bytes_max - rest));
    log.blocking_append([at]).await.unwrap();
    assert_eq!(indexes(&mut log).await, [0, 1]);
}

/// The entry exceeds the queue, a segment and the cache.
#[tokio::test]
async fn largest_entry_that_the_transport_replicates_by_default_survives_a_restart() {
    let bytes = TransportConfig::default().replicated_entry_bytes_max;
    let mut largest = with_text(0, "x".repeat(bytes));
    if let EntryPayload::Normal(transfer) = &mut largest.payload {
        transfer.signature = vec![1, 200];
    }
    let entries = [largest, transfer(1)];
    let directory = tempfile::tempdir().unwrap();
    let open = || LogStore::open(directory.path(), LogStoreOptions::default()).unwrap();

    let store = open();
    let mut log = store.group::<Named>(GROUP).unwrap();
    log.blocking_append(entries.clone()).await.unwrap();
    drop(log);
    store.close().await.unwrap();

    let mut log = open().group::<Named>(GROUP).unwrap();
    let mut reader = log.get_log_reader().await;
    assert!(reader.try_get_log_entries(..).await.unwrap() == entries);
}

/// Returns the number of parts that an append of entries with these `sizes` is split into.
async fn parts(sizes: &[usize]) -> u64 {
    let folder = tempfile::tempdir().unwrap();
    let store = LogStore::open(folder.path(), LogStoreOptions::default()).unwrap();
    let mut log = store.group::<Named>(GROUP).unwrap();
    let rest = size_without_text();
    let entries = (0..).zip(sizes);
    let entries = entries.map(|(index, size)| with_text(index, "x".repeat(size - rest)));
    log.blocking_append(entries).await.unwrap();
    assert_eq!(indexes(&mut log).await.len(), sizes.len());
    store.stats().appends
}

#[tokio::test]
async fn append_is_split_only_above_the_size_limit() {
    let (half, more) = (APPEND_BYTES / 2, APPEND_BYTES / 2 + 1);
    assert_eq!(parts(&[half, half]).await, 1);
    assert_eq!(parts(&[half, more]).await, 2);
    assert_eq!(parts(&[half, half, more, more, half]).await, 4);
    assert_eq!(parts(&[APPEND_BYTES + 1, half, half]).await, 2);
}

/// Later releases must be able to read these exact bytes, even if the wire format changes.
#[test]
fn entry_encoding_is_stable() {
    let blank = EntryOf::<Named>::new_blank(transfer(5).log_id);
    for (entry, expected) in [
        (
            transfer(5),
            "02060103616461050082a56d6f76657391920500a474657874a0",
        ),
        (
            blank,
            "0082a66c6f675f696482a96c65616465725f696482a47465726d01a76e6f64655f6964a3616461a5696e64657805a77061796c6f6164a5\
             426c616e6b",
        ),
    ] {
        let bytes = encode_entry::<Named>(&entry, &mut BytesMut::new()).unwrap();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, expected);
        assert_eq!(decode_entry::<Named>(&bytes).unwrap(), entry);
    }
}

/// A command with two fields that may not decode to the value that was encoded. `email` is a nested
/// `Option` that means unchanged, cleared or set. `timeout` is written as a `u128` but read as a
/// `u64`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Update {
    email: Option<Option<String>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "narrow")]
    timeout: Option<u128>,
}

fn narrow<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<u128>, D::Error> {
    Ok(Option::<u64>::deserialize(from)?.map(u128::from))
}

/// [`Update`] in the application's next release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct NextUpdate {
    #[serde(default)]
    phone: Option<String>,
    email: Option<Option<String>>,
    #[serde(default, deserialize_with = "narrow")]
    timeout: Option<u128>,
}

macro_rules! update_types {
    ($($config:ident $command:ident;)*) => {$(
        impl fmt::Display for $command {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("update")
            }
        }

        openraft::declare_raft_types!($config: D = $command, R = ());
    )*};
}

update_types! {
    Updates Update;
    NextUpdates NextUpdate;
}

/// Appends `update` to an empty log, and reads the log with the types of the next release.
async fn append_and_upgrade(update: Update) -> (io::Result<()>, Vec<EntryOf<NextUpdates>>) {
    let folder = tempfile::tempdir().unwrap();
    let store = LogStore::open(folder.path(), LogStoreOptions::default()).unwrap();
    let mut log = store.group::<Updates>(GROUP).unwrap();
    let entry = EntryOf::<Updates>::new_normal(log_id::<Updates>(1, 1, 0), update);
    let appended = log.append([entry], IOFlushed::noop()).await;
    drop(log);
    store.close().await.unwrap();

    let store = LogStore::open(folder.path(), LogStoreOptions::default()).unwrap();
    let mut log = store.group::<NextUpdates>(GROUP).unwrap();
    log.get_log_state().await.unwrap();
    let mut reader = log.get_log_reader().await;
    (appended, reader.try_get_log_entries(..).await.unwrap())
}

#[tokio::test]
async fn entry_in_any_named_encoding_is_read_after_a_field_is_added() {
    for (email, timeout) in [
        (Some(Some("a".to_owned())), None),
        (Some(None), None),
        (None, Some(30_000)),
    ] {
        let update = Update {
            email: email.clone(),
            timeout,
        };
        let (appended, entries) = append_and_upgrade(update).await;
        appended.unwrap();
        let next = NextUpdate {
            phone: None,
            email,
            timeout,
        };
        let id = log_id::<NextUpdates>(1, 1, 0);
        assert_eq!(entries, [EntryOf::<NextUpdates>::new_normal(id, next)]);
    }
}

#[tokio::test]
async fn entry_that_could_not_be_read_back_is_refused() {
    let (email, timeout) = (None, Some(u128::MAX));
    let (appended, entries) = append_and_upgrade(Update { email, timeout }).await;
    let error = appended.unwrap_err();
    assert!(
        matches!(source(&error), LogStoreError::Unwritable { .. }),
        "{error}"
    );
    assert!(entries.is_empty());
}
