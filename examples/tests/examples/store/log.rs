//! Tests of the log: when entries are readable, read limits, and how groups share the disk.

use std::fmt::Debug;
use std::ops::RangeBounds;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{TryStreamExt as _, poll};
use openraft::storage::{RaftLogReader as _, RaftLogStorage as _};
use quicraft_examples::kv::store::GroupLog;
use quicraft_examples::kv::store::limits::{READ_BYTES, TAIL_BYTES};
use quicraft_examples::kv::types::Entry;
use tokio::time::timeout;

use super::disk::Disk;
use super::{append, append_durably, entry, log_id, put, store_on};
use crate::support::LONG;

async fn entries_in(
    log: &mut GroupLog,
    range: impl RangeBounds<u64> + Clone + Debug + Send,
) -> Vec<Entry> {
    let mut reader = log.get_log_reader().await;
    reader.try_get_log_entries(range).await.unwrap()
}

async fn indexes(log: &mut GroupLog) -> Vec<u64> {
    let entries = entries_in(log, ..).await;
    entries.iter().map(|entry| entry.log_id.index).collect()
}

#[tokio::test]
async fn an_entry_is_readable_before_it_is_durable() {
    let disk = Disk::new();
    let (_folder, store) = store_on(disk.clone());
    let (mut log, _) = store.group(1).unwrap();
    disk.hold_syncs();
    let flushed = append(&mut log, vec![entry(1, 1), entry(1, 2)]).await;
    disk.sync_is_held().await;
    assert_eq!(indexes(&mut log).await, [1, 2]);
    // A later truncation and append are visible too, although all three are still waiting for the
    // disk.
    let (mut same, _) = store.group(1).unwrap();
    let mut cut = Box::pin(same.truncate_after(Some(log_id(1))));
    assert!(
        poll!(&mut cut).is_pending(),
        "the truncation is not durable yet"
    );
    let again = append(&mut log, vec![put(2, "other", "value")]).await;
    let read = entries_in(&mut log, 2..3).await;
    assert_eq!(read, [put(2, "other", "value")]);
    disk.release_syncs();
    flushed.await.unwrap().unwrap();
    cut.await.unwrap();
    again.await.unwrap().unwrap();
    let read = entries_in(&mut log, 1..).await;
    assert_eq!(read, [entry(1, 1), put(2, "other", "value")]);

    store.close().await.unwrap();
    let (_folder, store) = store_on(disk.crash(0));
    let (mut log, _) = store.group(1).unwrap();
    let read = entries_in(&mut log, ..).await;
    assert_eq!(
        read,
        [entry(1, 1), put(2, "other", "value")],
        "the same entries are on disk"
    );
}

#[tokio::test]
async fn groups_do_not_see_each_others_truncation_and_purge() {
    let disk = Disk::new();
    let (_folder, store) = store_on(disk.clone());
    let mut logs = Vec::new();
    // Adjacent groups, including the lowest and highest possible IDs.
    for group in [0, 1, 2, u64::MAX] {
        let (mut log, _) = store.group(group).unwrap();
        let entries = (1..=9).map(|index| entry(group, index)).collect();
        append_durably(&mut log, entries).await;
        logs.push(log);
    }
    logs[1].truncate_after(Some(log_id(6))).await.unwrap();
    logs[1].purge(log_id(2)).await.unwrap();
    logs[3].truncate_after(None).await.unwrap();
    let check = async |logs: &mut [GroupLog]| {
        assert_eq!(indexes(&mut logs[0]).await, [1, 2, 3, 4, 5, 6, 7, 8, 9]);
        assert_eq!(indexes(&mut logs[1]).await, [3, 4, 5, 6]);
        assert_eq!(indexes(&mut logs[2]).await, [1, 2, 3, 4, 5, 6, 7, 8, 9]);
        assert_eq!(indexes(&mut logs[3]).await, [0; 0]);
    };
    check(&mut logs).await;
    store.close().await.unwrap();

    let (_folder, store) = store_on(disk.crash(0));
    let mut logs: Vec<_> = [0, 1, 2, u64::MAX]
        .map(|group| store.group(group).unwrap().0)
        .into();
    check(&mut logs).await;
    let state = logs[1].get_log_state().await.unwrap();
    assert_eq!(state.last_purged_log_id, Some(log_id(2)));
    assert_eq!(state.last_log_id, Some(log_id(6)));
}

#[tokio::test]
async fn appends_continue_after_a_purge_beyond_the_end_of_the_log() {
    let disk = Disk::new();
    let (_folder, store) = store_on(disk.clone());
    let (mut log, _) = store.group(1).unwrap();
    append_durably(&mut log, vec![entry(1, 1), entry(1, 2)]).await;
    log.purge(log_id(2000)).await.unwrap();
    append_durably(&mut log, vec![entry(1, 2001)]).await;
    assert_eq!(indexes(&mut log).await, [2001]);
    store.close().await.unwrap();
    let (_folder, store) = store_on(disk.crash(0));
    let (mut log, _) = store.group(1).unwrap();
    assert_eq!(indexes(&mut log).await, [2001]);
}

#[tokio::test]
async fn a_read_for_replication_is_limited_in_bytes_but_never_empty() {
    // Half the limit minus the entry overhead, so that two entries fit and three do not.
    let half = Bytes::from(vec![7; READ_BYTES / 2 - 64]);
    let whole = Bytes::from(vec![7; READ_BYTES + 1]);
    assert!(half.len() > TAIL_BYTES, "these come from the disk");
    let disk = Disk::new();
    let (_folder, store) = store_on(disk.clone());
    let (mut log, _) = store.group(1).unwrap();
    for index in 1..=4 {
        append_durably(&mut log, vec![put(index, "k", half.clone())]).await;
    }
    append_durably(&mut log, vec![put(5, "k", whole)]).await;
    let mut reader = log.get_log_reader().await;
    let read =
        async |reader: &mut <GroupLog as openraft::storage::RaftLogStorage<_>>::LogReader,
               start| {
            let entries = reader.limited_get_log_entries(start, 6).await.unwrap();
            entries
                .iter()
                .map(|entry| entry.log_id.index)
                .collect::<Vec<_>>()
        };
    assert_eq!(read(&mut reader, 1).await, [1, 2]);
    assert_eq!(read(&mut reader, 4).await, [4]);
    assert_eq!(
        read(&mut reader, 5).await,
        [5],
        "a single oversized entry is still returned"
    );
    // Entries that are still in memory have the same limits.
    disk.hold_syncs();
    let flushed = append(
        &mut log,
        (6..=9).map(|i| put(i, "k", half.clone())).collect(),
    )
    .await;
    let entries = reader.limited_get_log_entries(6, 10).await.unwrap();
    assert_eq!(entries.len(), 2);
    let entries: Vec<_> = reader
        .entries_stream(1..10)
        .await
        .try_collect()
        .await
        .unwrap();
    assert_eq!(entries.len(), 9, "a stream returns all entries");
    disk.release_syncs();
    flushed.await.unwrap().unwrap();
    let entries = reader.try_get_log_entries(1..10).await.unwrap();
    assert_eq!(entries.len(), 9, "an unlimited read returns all entries");
}

#[tokio::test]
async fn appends_of_many_groups_share_one_sync() {
    const GROUPS: u64 = 16;
    const APPENDS: u64 = 4;
    let disk = Disk::new();
    let (_folder, store) = store_on(disk.clone());
    let mut logs: Vec<_> = (1..=GROUPS)
        .map(|group| store.group(group).unwrap().0)
        .collect();
    let (syncs, commits) = (disk.syncs(), store.stats().synced_commits);

    // Hold the first append in its fsync, so that later appends queue up.
    disk.hold_syncs();
    let mut waiting = vec![append(&mut logs[0], vec![entry(1, 1)]).await];
    disk.sync_is_held().await;
    for (group, log) in (1..).zip(&mut logs) {
        for index in 2..2 + APPENDS {
            waiting.push(append(log, vec![entry(group, index)]).await);
        }
    }
    disk.release_syncs();
    let flushed = timeout(LONG, join_all(waiting)).await.unwrap();
    assert_eq!(flushed.len() as u64, 1 + GROUPS * APPENDS);
    for one in flushed {
        one.unwrap().unwrap();
    }

    let stats = store.stats();
    assert_eq!(stats.appends, 1 + GROUPS * APPENDS);
    assert_eq!(
        stats.synced_commits - commits,
        2,
        "one for the first, one for all others"
    );
    assert_eq!(disk.syncs() - syncs, 2, "a commit is one fsync");
    store.close().await.unwrap();
}
