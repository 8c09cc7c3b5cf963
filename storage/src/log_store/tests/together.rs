//! Tests that many groups in one store share syncs, memory and segments.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::sync::mpsc;

use super::super::LogStoreError;
use super::super::format::{HEAD_BYTES, HEADER_BYTES, Kind};
use super::super::ledger::Ledger;
use super::super::limits::CACHED_ENTRY_OVERHEAD;
use super::super::options::LogStoreOptions;
use super::super::queue::{Done, Message, Queued};
use super::super::shared::{Shared, lock};
use super::super::writer::Writer;
use super::model::{INDEX_BYTES, open, queued, read, segments, small};
use crate::disk::Disk as _;
use crate::disk::simulated::Simulated;

/// Builds an append of `count` entries of 50 bytes each.
fn append(shared: &Shared, group: u64, first: u64, count: u64, append: u64) -> Queued {
    let entries = first..first + count;
    let entries = entries.map(|index| (Kind::Entry, index, vec![7; 50].into()));
    queued(shared, group, append, entries.collect())
}

#[test]
fn all_groups_that_wait_share_one_sync() {
    let disk = Arc::new(Simulated::default());
    let (ledger, shared) = open(&disk, small(1 << 20)).unwrap();
    let (sender, receiver) = mpsc::channel(100);
    let (results, ends) = std::sync::mpsc::channel();
    for group in 1..=16 {
        let mut queued = append(&shared, group, 0, 4, group);
        let results = results.clone();
        let at = Arc::clone(&disk);
        queued.done = Done::new(move |result| results.send((result.is_ok(), at.syncs())).unwrap());
        sender.try_send(Message::Work(queued)).unwrap();
    }
    drop(sender);
    let before = disk.syncs();
    let writer = Writer::new(ledger, receiver, mpsc::channel(1).1);
    writer.run();
    let ends: Vec<_> = ends.try_iter().collect();
    assert_eq!(ends, vec![(true, before + 1); 16]);
}

#[test]
fn raising_the_watermark_needs_no_sync() {
    let disk = Arc::new(Simulated::default());
    let (mut ledger, shared) = open(&disk, small(1 << 20)).unwrap();
    let before = disk.syncs();
    for index in 0..10 {
        let work = append(&shared, 1, index, 1, index + 1);
        ledger.write(&[work]).unwrap();
        ledger.raise_watermark().unwrap();
    }
    assert_eq!(disk.syncs(), before + 10);
}

/// A node may leave and rejoin its groups any number of times without leaking memory.
#[test]
fn nothing_of_a_deleted_group_stays_in_memory() {
    let disk = Arc::new(Simulated::default());
    let (mut ledger, shared) = open(&disk, LogStoreOptions::default()).unwrap();
    let appended = append(&shared, 1, 0, 10, 1);
    let group = Arc::clone(&appended.group);
    for record in &appended.records {
        let tail = &mut lock(&group.state).tail;
        tail.apply(record, appended.append, &shared.held);
    }
    ledger.write(&[appended]).unwrap();
    let deleted = queued(&shared, 1, 0, vec![(Kind::Delete, 0, Bytes::new())]);
    ledger.write(&[deleted]).unwrap();
    assert_eq!(Arc::strong_count(&group), 1);
}

/// Nothing is acknowledged after a failed sync, even if the disk would accept later writes.
#[test]
fn a_store_that_failed_writes_nothing_more() {
    let disk = Arc::new(Simulated::default());
    let (ledger, shared) = open(&disk, small(1 << 20)).unwrap();
    let (sender, receiver) = mpsc::channel(5_000);
    let (results, ends) = std::sync::mpsc::channel();
    // Queue more operations than fit in one batch.
    for mark in 1..=4_100 {
        let mut queued = append(&shared, 1, mark - 1, 1, mark);
        let results = results.clone();
        queued.done = Done::new(move |result| results.send(result).unwrap());
        sender.try_send(Message::Work(queued)).unwrap();
    }
    drop(sender);
    // The write succeeds and its sync fails.
    disk.fail_at(2);
    let writer = Writer::new(ledger, receiver, mpsc::channel(1).1);
    writer.run();
    let ends: Vec<_> = ends.try_iter().collect();
    assert_eq!(ends.len(), 4_100);
    for end in ends {
        let error = end.unwrap_err().to_string();
        assert!(error.contains("cannot sync"), "{error}");
    }
    assert!(shared.failure.get().is_some());
}

/// A caller that queues work after the stop message gets an error instead of waiting forever.
#[tokio::test]
async fn work_queued_after_stop_is_refused() {
    let disk = Arc::new(Simulated::default());
    let (ledger, shared) = open(&disk, small(1 << 20)).unwrap();
    let (sender, receiver) = mpsc::channel(2);
    let place = sender.reserve().await.unwrap();
    sender.send(Message::Stop).await.unwrap();
    let writer = Writer::new(ledger, receiver, mpsc::channel(1).1);
    let writer = std::thread::spawn(move || writer.run());
    sender.closed().await;
    let (results, ends) = std::sync::mpsc::channel();
    let mut queued = append(&shared, 1, 0, 1, 1);
    queued.done = Done::new(move |result| results.send(result).unwrap());
    place.send(Message::Work(queued));
    let refused = ends.recv().unwrap().unwrap_err();
    assert!(matches!(refused, LogStoreError::Closed), "{refused}");
    writer.join().unwrap();
}

/// A sync is slower when the file has grown, so most writes should fit in preallocated space.
#[test]
fn the_file_grows_once_for_many_writes() {
    let disk = Arc::new(Simulated::default());
    // 1/64 of the segment is 1 KiB, which holds 12 of these records.
    let (mut ledger, shared) = open(&disk, small(64 << 10)).unwrap();
    let mut sizes = BTreeSet::new();
    for index in 0..50 {
        let work = append(&shared, 1, index, 1, index + 1);
        ledger.write(&[work]).unwrap();
        let file = disk.open("0000000001.log").unwrap();
        sizes.insert(file.size().unwrap());
    }
    assert_eq!(sizes.len(), 4, "{sizes:?}");
    assert_eq!(read(&disk).unwrap().len(), 1);
}

fn carry(ledger: &mut Ledger) {
    while ledger.is_carrying() {
        ledger.write(&[]).unwrap();
    }
}

#[test]
fn idle_group_is_copied_forward_and_old_segments_are_deleted() {
    let disk = Arc::new(Simulated::default());
    let (mut ledger, shared) = open(&disk, small(2_000)).unwrap();
    let vote = (Kind::Vote, 0, Bytes::from_static(b"vote"));
    let idle = [
        append(&shared, 1, 0, 3, 1),
        queued(&shared, 1, 0, vec![vote]),
    ];
    ledger.write(&idle).unwrap();
    drop(idle);
    let idle = read(&disk).unwrap();
    for round in 0..200 {
        let entries = append(&shared, 2, round * 4, 4, round + 2);
        let purge = (Kind::Purge, round * 4 + 2, Bytes::from_static(b"id"));
        let purge = queued(&shared, 2, 0, vec![purge]);
        ledger.write(&[entries, purge]).unwrap();
        carry(&mut ledger);
        let files = segments(&disk).len();
        assert!(files <= 5, "round {round}: {files} segments");
    }
    let found = read(&disk).unwrap();
    assert_eq!(found[&1], idle[&1]);
    assert!(segments(&disk)[0].as_str() > "0000000010.log");
}

#[test]
fn damaged_entry_found_during_compaction_fails_the_write() {
    let disk = Arc::new(Simulated::default());
    let (mut ledger, shared) = open(&disk, small(2_000)).unwrap();
    ledger.write(&[append(&shared, 1, 0, 1, 1)]).unwrap();
    let first = "0000000001.log";
    disk.damage(first, HEADER_BYTES + HEAD_BYTES, 1);
    let written = (0..200).try_for_each(|round| {
        let entries = append(&shared, 2, round * 4, 4, round + 2);
        let purge = (Kind::Purge, round * 4 + 2, Bytes::from_static(b"id"));
        ledger.write(&[entries, queued(&shared, 2, 0, vec![purge])])
    });
    let error = written.unwrap_err();
    assert!(
        matches!(&error, LogStoreError::Damaged { path, .. } if *path == disk.path(first)),
        "{error}"
    );
}

/// Caches and writes an append the way a group's storage does.
fn hold(shared: &Shared, ledger: &mut Ledger, group: u64, first: u64, mark: u64) {
    let queued = append(shared, group, first, 1, mark);
    let state = &queued.group.state;
    let mut state = state.lock().unwrap();
    for record in &queued.records {
        state.tail.apply(record, mark, &shared.held);
    }
    drop(state);
    ledger.write(&[queued]).unwrap();
}

#[test]
fn cache_evicts_oldest_entries_above_its_limit() {
    let disk = Arc::new(Simulated::default());
    // The cache holds two entries.
    let (mut ledger, shared) = open(&disk, small(1 << 20)).unwrap();
    let is_held = |group: u64, index| {
        let group = shared.group(group.into()).unwrap();
        let state = group.state.lock().unwrap();
        state.tail.get(index).is_some()
    };
    hold(&shared, &mut ledger, 1, 0, 1);
    hold(&shared, &mut ledger, 2, 0, 2);
    assert!(is_held(1, 0) && is_held(2, 0));
    // The oldest entry is evicted first, regardless of its group.
    hold(&shared, &mut ledger, 2, 1, 3);
    assert!(!is_held(1, 0) && is_held(2, 0) && is_held(2, 1));
    hold(&shared, &mut ledger, 1, 1, 4);
    assert!(is_held(1, 1) && !is_held(2, 0) && is_held(2, 1));
    let held = shared.held.load(Ordering::Relaxed);
    assert_eq!(held + INDEX_BYTES, small(0).cache_bytes);
}

#[test]
fn index_takes_up_to_half_of_the_cache_until_it_is_purged() {
    let disk = Arc::new(Simulated::default());
    let (mut ledger, shared) = open(&disk, small(1 << 20)).unwrap();
    let cached = || shared.held.load(Ordering::Relaxed) / (50 + CACHED_ENTRY_OVERHEAD);
    for index in 0..100 {
        hold(&shared, &mut ledger, 1, index, index + 1);
    }
    assert_eq!(cached(), 1);
    let purge = queued(&shared, 1, 0, vec![(Kind::Purge, 98, Bytes::new())]);
    ledger.write(&[purge]).unwrap();
    hold(&shared, &mut ledger, 1, 100, 101);
    assert_eq!(cached(), 2);
}

#[test]
fn read_stops_at_the_byte_limit() {
    let disk = Arc::new(Simulated::default());
    let (mut ledger, shared) = open(&disk, small(1 << 20)).unwrap();
    for index in 0..4 {
        hold(&shared, &mut ledger, 1, index, index + 1);
    }
    // Each entry has 50 bytes, and the first two are only on disk.
    let group = shared.group(1.into()).unwrap();
    for (limit, count) in [(0, 1), (99, 1), (100, 2), (149, 2), (150, 3), (200, 4)] {
        let found = group.find(&shared, &(0..9), limit).unwrap();
        assert_eq!(found.len(), count, "{limit}");
        for one in found {
            assert_eq!(one.load(group.id).unwrap(), vec![7; 50]);
        }
    }
}
