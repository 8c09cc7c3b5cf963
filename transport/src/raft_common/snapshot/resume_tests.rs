//! Tests which data is kept after a transfer is interrupted, which leader may resume the transfer,
//! and when the data expires.

use std::io::Cursor;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use proptest::prelude::*;
use tokio::io::{AsyncWriteExt, DuplexStream};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{Duration, Instant, advance};

use super::tests::{bytes, joined};
use super::*;
use crate::raft_common::node_ids::NodeIds;
use crate::raft_common::openraft_version::RaftTypes;
use crate::raft_limits::{PARTIAL_SNAPSHOT_AGE_MAX, SNAPSHOT_CHUNK_BYTES, SNAPSHOT_CLAIMS_MAX};

const MS: Duration = Duration::from_millis(1);
const CHUNK: usize = SNAPSHOT_CHUNK_BYTES;
/// The timeout for reading from a snapshot source. It never expires, because no source in these
/// tests blocks.
const LIMIT: Duration = Duration::from_secs(1);

pub(super) const GROUP: GroupId = GroupId::new(7);

/// A `RaftTypes` implementation for tests, in which a vote is just a term and a log ID is just an
/// index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TestIds;

impl RaftTypes for TestIds {
    type NodeId = u64;
    type Vote = u64;
    type Leader = u64;
    type LogId = u64;

    const SNAPSHOT_OFFER: u16 = 7;
    const SNAPSHOT: u16 = 9;

    fn is_leader(_: &u64) -> bool {
        true
    }

    fn certificate_id(vote: &u64, _: &NodeIds<u64>) -> u64 {
        *vote
    }

    fn leader(vote: &u64) -> u64 {
        *vote
    }

    fn is_later(_: &u64, _: &u64) -> bool {
        false
    }
}

/// Describes a snapshot of `length` bytes that ends at log index `index` and is sent by the leader
/// of `term`.
pub(super) fn claim(term: u64, index: u64, length: u64) -> Claim<TestIds> {
    Claim {
        leader: term,
        last_log_id: Some(index),
        length,
    }
}

pub(super) fn keeper<I: SnapshotIo>(io: I) -> Arc<SnapshotKeeper<TestIds, I>> {
    SnapshotKeeper::new(GROUP, io, Arc::new(|task| drop(tokio::spawn(task))))
}

// --- Resumption rules ---

proptest! {
    /// Protocol rule R14: a transfer can resume only if it sends the same snapshot, starts exactly
    /// where the stored data ends, and comes from the same leader or a later one.
    #[test]
    fn transfer_resumes_only_from_matching_stored_data(
        terms in (1..4_u64, 1..4_u64), indexes in (1..3_u64, 1..3_u64),
        lengths in (8..10_u64, 8..10_u64), stored in 0..4_u64, offset in 0..4_u64,
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let (kept, claim) = (
            claim(terms.0, indexes.0, lengths.0),
            claim(terms.1, indexes.1, lengths.1),
        );
        let data = bytes(usize::try_from(stored).unwrap());
        let same = indexes.0 == indexes.1 && lengths.0 == lengths.1;
        let outranked = terms.1 < terms.0;
        let (head, offer) = runtime.block_on(async {
            let keeper = keeper(Disk::new());
            broken(&keeper, kept.clone(), 0, &data).await;
            let head = keeper.begin(claim.clone(), offset).await.map(drop);
            let keeper = self::keeper(Disk::new());
            broken(&keeper, kept, 0, &data).await;
            (head, keeper.offer(claim, false).await)
        });
        prop_assert_eq!(matches!(head, Err(ReceiveError::Outranked)), outranked);
        let goes_on = same && offset == stored || offset == 0;
        prop_assert_eq!(head.is_ok(), !outranked && goes_on);
        prop_assert_eq!(matches!(head, Err(ReceiveError::NotKept { .. })), !outranked && !goes_on);

        prop_assert_eq!(matches!(offer, Err(ReceiveError::Outranked)), outranked);
        if let Ok(offer) = offer {
            let offered = (same && stored > 0).then_some(stored);
            prop_assert_eq!(offer.map(|offer| offer.offset), offered);
        }
    }
}

// --- Storage tasks ---

/// An in-memory snapshot store for tests. A test can block its writes and can check how many of its
/// sinks exist.
#[derive(Clone)]
struct Disk {
    /// Each write needs one permit. Closing the semaphore unblocks all writes.
    writes: Arc<Semaphore>,
    sinks: Arc<AtomicUsize>,
    /// A fault to inject into the next write.
    fault: Arc<Mutex<Option<Fault>>>,
}

#[derive(Clone, Copy)]
enum Fault {
    Error,
    Panic,
}

impl Disk {
    fn new() -> Self {
        let disk = Self::blocked();
        disk.go();
        disk
    }

    fn blocked() -> Self {
        Self {
            writes: Arc::new(Semaphore::new(0)),
            sinks: Arc::default(),
            fault: Arc::default(),
        }
    }

    fn go(&self) {
        self.writes.close();
    }

    fn sinks(&self) -> usize {
        self.sinks.load(Ordering::Relaxed)
    }
}

struct DiskSink {
    disk: Disk,
    bytes: Vec<u8>,
}

impl Drop for DiskSink {
    fn drop(&mut self) {
        self.disk.sinks.fetch_sub(1, Ordering::Relaxed);
    }
}

impl SnapshotIo for Disk {
    type Data = Vec<u8>;
    type Source = Cursor<Vec<u8>>;
    type Sink = DiskSink;

    async fn open(&self, data: Vec<u8>) -> io::Result<(u64, Cursor<Vec<u8>>)> {
        Ok((data.len() as u64, Cursor::new(data)))
    }

    async fn receive(&self, _: u64) -> io::Result<DiskSink> {
        self.sinks.fetch_add(1, Ordering::Relaxed);
        Ok(DiskSink {
            disk: self.clone(),
            bytes: Vec::new(),
        })
    }
}

impl SnapshotSink for DiskSink {
    type Data = Vec<u8>;

    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let (first, second) = bytes.split_at(bytes.len() / 2);
        self.bytes.extend_from_slice(first);
        // A write that is cancelled here would have stored only half of its bytes.
        if let Ok(permit) = self.disk.writes.acquire().await {
            permit.forget();
        }
        let fault = self.disk.fault.lock().unwrap().take();
        match fault {
            None => self.bytes.extend_from_slice(second),
            Some(Fault::Error) => return Err(io::ErrorKind::StorageFull.into()),
            Some(Fault::Panic) => panic!("the disk is on fire"),
        }
        Ok(())
    }

    async fn finish(mut self) -> io::Result<Vec<u8>> {
        Ok(std::mem::take(&mut self.bytes))
    }
}

type TestKeeper = Arc<SnapshotKeeper<TestIds, Disk>>;
type Received = Result<Vec<u8>, ReceiveError>;

/// Returns the bytes that a sender transmits when it resumes at `offset`: the rest of `data`,
/// followed by the hash of all of `data`.
pub(super) async fn body(data: &[u8], offset: usize) -> Vec<u8> {
    let mut source = data;
    let hashed = hash_prefix(&mut source, offset as u64, LIMIT).await;
    let prefix = hashed.unwrap().unwrap();
    let chunks = ReadChunks::new(source, u64::MAX);
    let chunks = HashedChunks::after(prefix, chunks, data.len() as u64);
    joined(chunks).await.unwrap()
}

/// Starts a transfer. Returns a stream into which the test writes the snapshot data, and the task
/// that receives the data.
async fn start(
    keeper: &TestKeeper,
    claim: Claim<TestIds>,
    offset: u64,
) -> (DuplexStream, JoinHandle<Received>) {
    let receiving = keeper.begin(claim, offset).await.unwrap();
    let (sender, mut body) = tokio::io::duplex(CHUNK);
    let task = tokio::spawn(async move { receiving.receive(&mut body).await });
    (sender, task)
}

/// Delivers part of a snapshot, then interrupts the transfer.
async fn broken(keeper: &TestKeeper, claim: Claim<TestIds>, offset: u64, bytes: &[u8]) {
    let receiving = keeper.begin(claim, offset).await.unwrap();
    let error = receiving.receive(&mut &bytes[..]).await.unwrap_err();
    assert!(matches!(error, ReceiveError::Short { .. }), "{error}");
}

async fn offered(keeper: &TestKeeper, claim: &Claim<TestIds>) -> Option<Offer> {
    keeper.offer(claim.clone(), false).await.unwrap()
}

/// Protocol rule R14: a transfer may be interrupted at any offset and any number of times. The
/// receiver always reports correctly how much data it has, and the final snapshot is intact.
#[tokio::test(start_paused = true)]
async fn snapshot_resumes_where_it_was_interrupted() {
    let data = bytes(3 * CHUNK + 7);
    let claim = claim(1, 1, data.len() as u64);
    let all = data.len();
    let cuts = [
        vec![1],
        vec![CHUNK - 1, CHUNK, CHUNK + 1],
        vec![10, 10, 2 * CHUNK],
        // Interrupt just before the hash, and in the middle of it.
        vec![all, all + 5],
    ];
    for cuts in cuts {
        let keeper = keeper(Disk::new());
        let mut offset = 0;
        for cut in cuts {
            let sent = body(&data, offset).await;
            broken(&keeper, claim.clone(), offset as u64, &sent[..cut - offset]).await;
            let offer = offered(&keeper, &claim).await.unwrap();
            offset = cut.min(all);
            assert_eq!(offer.offset, offset as u64);
            assert_eq!(offer.hash, blake3::hash(&data[..offset]));
        }
        let sent = body(&data, offset).await;
        assert_eq!(sent.len(), data.len() - offset + 32);
        let receiving = keeper.begin(claim.clone(), offset as u64).await.unwrap();
        assert_eq!(receiving.receive(&mut &sent[..]).await.unwrap(), data);
        assert_eq!(offered(&keeper, &claim).await, None, "already completed");
    }
}

/// If the link fails during a write, the write completes and its data is kept.
#[tokio::test(start_paused = true)]
async fn a_write_outlives_its_transfer() {
    let disk = Disk::blocked();
    let keeper = keeper(disk.clone());
    let data = bytes(2 * CHUNK);
    let claim = claim(1, 1, data.len() as u64);
    let (mut sender, transfer) = start(&keeper, claim.clone(), 0).await;
    sender.write_all(&data[..CHUNK + 5]).await.unwrap();
    tokio::time::sleep(MS).await;
    transfer.abort();
    assert!(transfer.await.unwrap_err().is_cancelled());
    let asking = tokio::spawn({
        let (keeper, claim) = (Arc::clone(&keeper), claim.clone());
        async move { offered(&keeper, &claim).await }
    });
    tokio::time::sleep(MS).await;
    assert!(!asking.is_finished(), "the write is still in progress");
    disk.go();
    // Bytes that were read but do not fill a chunk yet are kept too.
    let offer = asking.await.unwrap().unwrap();
    assert_eq!(offer.offset, CHUNK as u64 + 5);
    assert_eq!(offer.hash, blake3::hash(&data[..CHUNK + 5]));
}

/// Protocol rule R14: the receiver discards a partial snapshot when a request for a different
/// snapshot arrives.
#[tokio::test(start_paused = true)]
async fn different_snapshot_replaces_the_partial_data() {
    let data = bytes(100);
    for by_offer in [true, false] {
        for other in [claim(1, 2, 100), claim(1, 1, 101)] {
            let disk = Disk::new();
            let keeper = keeper(disk.clone());
            let first = claim(1, 1, 100);
            broken(&keeper, first.clone(), 0, &data[..40]).await;
            assert_eq!(disk.sinks(), 1);
            if by_offer {
                assert_eq!(offered(&keeper, &other).await, None);
                assert_eq!(disk.sinks(), 0);
            } else {
                broken(&keeper, other.clone(), 0, &data[..3]).await;
                assert_eq!(disk.sinks(), 1);
                assert_eq!(offered(&keeper, &other).await.unwrap().offset, 3);
            }
            assert_eq!(offered(&keeper, &first).await, None);
        }
    }
}

/// Protocol rule R14: the receiver discards a partial snapshot when the sender asks it to. A sender
/// does so if the stored data differs from its own snapshot.
#[tokio::test(start_paused = true)]
async fn discard_request_removes_the_partial_data() {
    let disk = Disk::new();
    let keeper = keeper(disk.clone());
    let (data, claim) = (bytes(100), claim(1, 1, 100));
    broken(&keeper, claim.clone(), 0, &data[..40]).await;
    assert_eq!(keeper.offer(claim.clone(), true).await.unwrap(), None);
    assert_eq!(disk.sinks(), 0);
    assert_eq!(offered(&keeper, &claim).await, None);
}

/// Protocol rule R14: a partial snapshot is freed when it expires, even if no further request
/// arrives. Asking how much data is stored restarts the expiry timer, because the sender then needs
/// time to hash that much of its own snapshot.
#[tokio::test(start_paused = true)]
async fn partial_data_is_freed_when_it_expires() {
    let disk = Disk::new();
    let keeper = keeper(disk.clone());
    let (data, claim) = (bytes(100), claim(1, 1, 100));
    broken(&keeper, claim.clone(), 0, &data[..40]).await;
    // Make sure that the keeper has processed the end of the transfer.
    assert!(offered(&keeper, &claim).await.is_some());
    for _ in 0..2 {
        advance(PARTIAL_SNAPSHOT_AGE_MAX).await;
        assert_eq!(offered(&keeper, &claim).await.unwrap().offset, 40);
        assert_eq!(disk.sinks(), 1);
    }
    advance(PARTIAL_SNAPSHOT_AGE_MAX + MS).await;
    while disk.sinks() > 0 {
        tokio::task::yield_now().await;
    }
    // Nothing is left, so the next transfer must start from the beginning.
    assert!(!keeper.keeps().await);
    assert_eq!(offered(&keeper, &claim).await, None);
    let error = keeper.begin(claim.clone(), 40).await.map(drop).unwrap_err();
    assert!(matches!(error, ReceiveError::NotKept { offset: 40 }));
    let receiving = keeper.begin(claim, 0).await.unwrap();
    let sent = body(&data, 0).await;
    assert_eq!(receiving.receive(&mut &sent[..]).await.unwrap(), data);
}

/// A slow transfer does not expire.
#[tokio::test(start_paused = true)]
async fn transfer_in_progress_never_expires() {
    let keeper = keeper(Disk::new());
    let data = bytes(100);
    let claim = claim(1, 1, 100);
    let (mut sender, transfer) = start(&keeper, claim, 0).await;
    let sent = body(&data, 0).await;
    for part in sent.chunks(50) {
        tokio::time::sleep(PARTIAL_SNAPSHOT_AGE_MAX + MS).await;
        sender.write_all(part).await.unwrap();
    }
    assert_eq!(transfer.await.unwrap().unwrap(), data);
}

/// Protocol rule R14: a transfer can resume only at exactly the offset where the stored data ends.
#[tokio::test(start_paused = true)]
async fn transfer_from_the_wrong_offset_is_refused_and_changes_nothing() {
    let keeper = keeper(Disk::new());
    let (data, first) = (bytes(100), claim(1, 1, 100));
    broken(&keeper, first.clone(), 0, &data[..40]).await;
    for (wrong, offset) in [
        (first.clone(), 39),
        (first.clone(), 41),
        (first.clone(), 100),
        (claim(1, 2, 100), 40),
        (claim(1, 1, 101), 40),
    ] {
        let error = keeper.begin(wrong, offset).await.map(drop).unwrap_err();
        assert!(matches!(error, ReceiveError::NotKept { .. }), "{error}");
    }
    assert_eq!(offered(&keeper, &first).await.unwrap().offset, 40);
    // Starting from 0 is always allowed, and replaces the stored data.
    broken(&keeper, first.clone(), 0, &data[..3]).await;
    assert_eq!(offered(&keeper, &first).await.unwrap().offset, 3);
}

/// Protocol rule R14: the hash at the end of a resumed transfer also covers the data from the
/// earlier attempt, so corrupt data is never installed.
#[tokio::test(start_paused = true)]
async fn final_hash_covers_the_stored_prefix() {
    let disk = Disk::new();
    let keeper = keeper(disk.clone());
    let claim = claim(1, 1, 100);
    let ours = bytes(100);
    let mut theirs = ours.clone();
    theirs[7] ^= 1;
    broken(&keeper, claim.clone(), 0, &theirs[..40]).await;
    // A sender that skipped the comparison resumes with its own data.
    let sent = body(&ours, 40).await;
    let receiving = keeper.begin(claim.clone(), 40).await.unwrap();
    let error = receiving.receive(&mut &sent[..]).await.unwrap_err();
    assert!(
        matches!(error, ReceiveError::WrongHash { length: 100 }),
        "{error}"
    );
    assert_eq!(disk.sinks(), 0);
    assert_eq!(offered(&keeper, &claim).await, None, "it begins at 0 again");
}

/// Protocol rule R14: if a second transfer starts while the first is still running, the second
/// replaces the first and can continue from the data that is already stored.
#[tokio::test(start_paused = true)]
async fn a_newer_transfer_takes_over() {
    for asks_first in [true, false] {
        let keeper = keeper(Disk::new());
        let data = bytes(2 * CHUNK + 9);
        let claim = claim(1, 1, data.len() as u64);
        let (mut old, stopped) = start(&keeper, claim.clone(), 0).await;
        old.write_all(&data[..CHUNK]).await.unwrap();
        old.write_all(&data[CHUNK..CHUNK + 5]).await.unwrap();
        let offset = if asks_first {
            let offer = offered(&keeper, &claim).await.unwrap();
            assert_eq!(offer.offset, CHUNK as u64);
            offer.offset
        } else {
            0
        };
        let (mut new, transfer) = start(&keeper, claim.clone(), offset).await;
        let error = stopped.await.unwrap().unwrap_err();
        assert!(matches!(error, ReceiveError::Superseded), "{error}");
        // The old transfer no longer accepts data.
        assert!(old.write_all(&[0; CHUNK]).await.is_err());
        let sent = body(&data, usize::try_from(offset).unwrap()).await;
        new.write_all(&sent).await.unwrap();
        assert_eq!(transfer.await.unwrap().unwrap(), data);
    }
}

/// A transfer that never stops sending data cannot block the next snapshot request, however slow
/// the disk is.
#[tokio::test(start_paused = true)]
async fn endless_transfer_is_superseded_by_an_offer_request() {
    let disk = Disk::blocked();
    let keeper = keeper(disk.clone());
    let claim = claim(1, 1, u64::MAX);
    let receiving = keeper.begin(claim.clone(), 0).await.unwrap();
    let mut endless = tokio::io::repeat(7);
    let transfer = tokio::spawn(async move { receiving.receive(&mut endless).await });
    let writing = async {
        loop {
            disk.writes.add_permits(1);
            tokio::time::sleep(MS).await;
        }
    };
    let offer = tokio::select! {
        () = writing => unreachable!("it never ends"),
        offer = tokio::time::timeout(100 * MS, offered(&keeper, &claim)) => offer.unwrap(),
    };
    assert!(offer.unwrap().offset > 0);
    let error = transfer.await.unwrap().unwrap_err();
    assert!(matches!(error, ReceiveError::Superseded), "{error}");
}

/// Protocol rule R14: a leader from an earlier term can neither take over the transfer of a later
/// leader nor discard the data of that transfer.
#[tokio::test(start_paused = true)]
async fn an_earlier_leader_does_not_disturb_a_later_one() {
    let keeper = keeper(Disk::new());
    let data = bytes(CHUNK + 9);
    let later = claim(5, 1, data.len() as u64);
    let (mut sender, transfer) = start(&keeper, later.clone(), 0).await;
    sender.write_all(&data[..40]).await.unwrap();
    for earlier in [claim(4, 1, later.length), claim(4, 2, 7)] {
        for discard in [true, false] {
            let error = keeper.offer(earlier.clone(), discard).await.unwrap_err();
            assert!(matches!(error, ReceiveError::Outranked), "{error}");
        }
        for offset in [0, 40] {
            let error = keeper
                .begin(earlier.clone(), offset)
                .await
                .map(drop)
                .unwrap_err();
            assert!(matches!(error, ReceiveError::Outranked), "{error}");
        }
    }
    let sent = body(&data, 0).await;
    sender.write_all(&sent[40..]).await.unwrap();
    assert_eq!(transfer.await.unwrap().unwrap(), data);
}

/// Protocol rule R14: a new leader can resume a transfer that the previous leader started. Requests
/// from the previous leader are then refused.
#[tokio::test(start_paused = true)]
async fn later_leader_resumes_the_same_snapshot() {
    let keeper = keeper(Disk::new());
    let data = bytes(100);
    let (earlier, later) = (claim(4, 1, 100), claim(5, 1, 100));
    broken(&keeper, earlier.clone(), 0, &data[..40]).await;
    assert_eq!(offered(&keeper, &later).await.unwrap().offset, 40);
    let error = keeper.offer(earlier.clone(), false).await.unwrap_err();
    assert!(matches!(error, ReceiveError::Outranked), "{error}");
    let receiving = keeper.begin(later, 40).await.unwrap();
    let sent = body(&data, 40).await;
    assert_eq!(receiving.receive(&mut &sent[..]).await.unwrap(), data);
    // Nothing is stored any more, so the earlier leader is no longer refused.
    assert_eq!(offered(&keeper, &earlier).await, None);
}

#[tokio::test(start_paused = true)]
async fn disk_failure_discards_partial_data_but_allows_the_next_transfer() {
    for fault in [Fault::Error, Fault::Panic] {
        let disk = Disk::new();
        let keeper = keeper(disk.clone());
        let (data, claim) = (bytes(100), claim(1, 1, 100));
        *disk.fault.lock().unwrap() = Some(fault);
        let sent = body(&data, 0).await;
        let receiving = keeper.begin(claim.clone(), 0).await.unwrap();
        let error = receiving.receive(&mut &sent[..]).await.unwrap_err();
        assert!(
            match fault {
                Fault::Error => matches!(error, ReceiveError::Store(_)),
                Fault::Panic => matches!(error, ReceiveError::Panicked),
            },
            "{error}"
        );
        assert_eq!(disk.sinks(), 0);
        assert_eq!(offered(&keeper, &claim).await, None);
        let receiving = keeper.begin(claim, 0).await.unwrap();
        assert_eq!(receiving.receive(&mut &sent[..]).await.unwrap(), data);
    }
}

/// While the disk is blocked, at most `SNAPSHOT_CLAIMS_MAX` requests may wait for it.
#[tokio::test(start_paused = true)]
async fn claims_are_limited_at_the_limit_and_one_past_it() {
    let disk = Disk::blocked();
    let keeper = keeper(disk.clone());
    let claim = claim(1, 1, 100);
    let (mut sender, transfer) = start(&keeper, claim.clone(), 0).await;
    sender.write_all(&bytes(100)).await.unwrap();
    tokio::time::sleep(MS).await;
    let asking: Vec<_> = (0..SNAPSHOT_CLAIMS_MAX)
        .map(|_| {
            let (keeper, claim) = (Arc::clone(&keeper), claim.clone());
            tokio::spawn(async move { keeper.offer(claim, false).await })
        })
        .collect();
    tokio::time::sleep(MS).await;
    let error = keeper.offer(claim.clone(), false).await.unwrap_err();
    assert!(matches!(error, ReceiveError::Busy), "{error}");
    let error = keeper.begin(claim, 0).await.map(drop).unwrap_err();
    assert!(matches!(error, ReceiveError::Busy), "{error}");
    disk.go();
    for asked in asking {
        assert_eq!(asked.await.unwrap().unwrap().unwrap().offset, 100);
    }
    let error = transfer.await.unwrap().unwrap_err();
    assert!(matches!(error, ReceiveError::Superseded), "{error}");
}

#[tokio::test(start_paused = true)]
async fn dropping_the_keeper_frees_the_partial_data_promptly() {
    let disk = Disk::new();
    let keeper = keeper(disk.clone());
    broken(&keeper, claim(1, 1, 100), 0, &bytes(40)).await;
    assert_eq!(disk.sinks(), 1);
    let dropped = Instant::now();
    drop(keeper);
    while disk.sinks() > 0 {
        tokio::time::sleep(MS).await;
    }
    assert!(dropped.elapsed() <= 2 * MS, "{:?}", dropped.elapsed());
}

/// A node that repeatedly joins and leaves groups must not leak tasks.
#[tokio::test(start_paused = true)]
async fn expiry_task_ends_when_nothing_is_stored() {
    let ended = async || {
        let (began, now) = (Instant::now(), tokio::runtime::Handle::current());
        while now.metrics().num_alive_tasks() > 0 {
            tokio::time::sleep(MS).await;
        }
        began.elapsed()
    };
    let keeper = keeper(Disk::new());
    let (data, whole) = (bytes(100), claim(1, 1, 100));
    let receiving = keeper.begin(whole, 0).await.unwrap();
    let sent = body(&data, 0).await;
    assert_eq!(receiving.receive(&mut &sent[..]).await.unwrap(), data);
    keeper.installed();
    assert!(ended().await <= 2 * MS);

    broken(&keeper, claim(1, 2, 100), 0, &data[..40]).await;
    drop(keeper);
    assert!(ended().await <= 2 * MS);
}

#[tokio::test]
async fn a_prefix_is_read_and_hashed_and_a_short_source_is_an_error() {
    let data = bytes(2 * CHUNK + 3);
    for length in [0, 1, CHUNK, CHUNK + 1, data.len()] {
        let mut source = &data[..];
        let hashed = hash_prefix(&mut source, length as u64, LIMIT).await;
        let prefix = hashed.unwrap().unwrap();
        assert_eq!(prefix.hash(), blake3::hash(&data[..length]));
        assert_eq!(source.len(), data.len() - length, "only the prefix is read");
        let sent = body(&data, length).await;
        assert_eq!(sent[..data.len() - length], data[length..]);
        assert_eq!(sent[data.len() - length..], *blake3::hash(&data).as_bytes());
    }
    let error = hash_prefix(&mut &data[..], data.len() as u64 + 1, LIMIT).await;
    assert_eq!(
        error.unwrap().err().map(|error| error.kind()),
        Some(io::ErrorKind::UnexpectedEof)
    );
}
