//! Tests that a partial snapshot survives a restart, and that only its valid prefix is reused.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use proptest::prelude::*;
use tokio::io::AsyncReadExt;
use tokio::task::JoinSet;
use tokio::time::{Duration, advance};

use super::resume_tests::{GROUP, TestIds, body, claim};
use super::*;
use crate::raft_limits::{PARTIAL_SNAPSHOT_AGE_MAX, SNAPSHOT_MARK_BYTES};

#[expect(clippy::cast_possible_truncation, reason = "only a few MiB")]
const MARK: usize = SNAPSHOT_MARK_BYTES as usize;
/// The length of the test snapshot in bytes. `CAME` is the number of bytes that have arrived when
/// the receiver stops, which is a little more than two checkpoint intervals.
const LENGTH: usize = 3 * MARK + 7;
const CAME: usize = 2 * MARK + 300_000;

type Keeper = Arc<SnapshotKeeper<TestIds, FileSnapshots>>;

/// Generates `length` bytes of test data in which no two checkpoint intervals have the same
/// content.
fn bytes(length: usize) -> Vec<u8> {
    (0..length)
        .map(|index| u8::try_from((index / 1_000 + index * 31) % 251).unwrap())
        .collect()
}

// --- Verifying a partial snapshot ---

proptest! {
    /// A crash may damage the data and the checkpoint hashes in any way. Verification always
    /// returns the longest intact prefix that ends at a valid checkpoint.
    #[test]
    fn only_the_verified_prefix_is_recovered(
        stored in 0..60_usize, marked in 0..7_usize, distance in 1..12_usize,
        zeros in 0..80_usize, wrong_mark in 0..9_usize,
    ) {
        let came = bytes(60);
        let marks = (1..=marked.min(60 / distance)).map(|mark| {
            let right = *blake3::hash(&came[..mark * distance]).as_bytes();
            if mark == wrong_mark { [0; 32] } else { right }
        });
        let marks: Vec<_> = marks.collect();
        let mut left = came[..stored].to_vec();
        left.iter_mut().skip(zeros).for_each(|byte| *byte = 0);

        let intact = left.iter().zip(&came).take_while(|(left, came)| left == came).count();
        let usable = marks.iter().take_while(|mark| **mark != [0; 32]).count();
        let expected = (intact / distance).min(usable) * distance;
        let verified = async {
            HashedPrefix::verify_each(&mut &left[..], &marks, distance as u64).await
        };
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let prefix = runtime.block_on(verified).unwrap();
        prop_assert_eq!(prefix.length(), expected as u64);
        prop_assert_eq!(prefix.hash(), blake3::hash(&came[..expected]));
    }
}

// --- Restarting the receiver ---

/// Simulates a node from one start until it stops. Calling `end` aborts the node's tasks, as a
/// crash would.
struct Run {
    keeper: Keeper,
    tasks: Arc<Mutex<JoinSet<()>>>,
}

impl Run {
    fn start(dir: &Path) -> Self {
        Self::with(FileSnapshots::new(dir))
    }

    fn with(io: FileSnapshots) -> Self {
        let tasks = Arc::new(Mutex::new(JoinSet::new()));
        let spawn: Spawn = {
            let tasks = Arc::clone(&tasks);
            Arc::new(move |task| drop(tasks.lock().unwrap().spawn(task)))
        };
        let keeper = SnapshotKeeper::new(GROUP, io, spawn);
        Self { keeper, tasks }
    }

    async fn end(self) {
        let mut tasks = std::mem::take(&mut *self.tasks.lock().unwrap());
        tasks.shutdown().await;
    }

    async fn offered(&self, claim: &Claim<TestIds>) -> Option<u64> {
        let offer = self.keeper.offer(claim.clone(), false).await.unwrap();
        offer.map(|offer| offer.offset)
    }

    /// Delivers `data` from `offset` to `end`, then interrupts the transfer.
    async fn broken(&self, claim: &Claim<TestIds>, data: &[u8], offset: usize, end: usize) {
        let begun = self.keeper.begin(claim.clone(), offset as u64).await;
        let error = begun.unwrap().receive(&mut &data[offset..end]).await;
        assert!(matches!(error, Err(ReceiveError::Short { .. })));
    }

    /// Delivers the rest of `data` and checks the complete snapshot.
    async fn whole(&self, claim: &Claim<TestIds>, data: &[u8], offset: usize) {
        let sent = body(data, offset).await;
        let begun = self.keeper.begin(claim.clone(), offset as u64).await;
        let mut file = begun.unwrap().receive(&mut &sent[..]).await.unwrap();
        let mut content = Vec::new();
        file.read_to_end(&mut content).await.unwrap();
        assert!(content == data, "{} bytes from {offset}", content.len());
    }

    /// Reports the snapshot as installed and waits until its files are removed.
    async fn installed(&self, dir: &Path) {
        self.keeper.installed();
        while parts(dir) > 0 || self.keeper.keeps().await {
            tokio::task::yield_now().await;
        }
    }
}

fn parts(dir: &Path) -> usize {
    fs::read_dir(dir).unwrap().count()
}

/// Returns the paths of the data file and the checkpoint file in `dir`. The directory must contain
/// exactly one partial snapshot.
fn files(dir: &Path) -> (PathBuf, PathBuf) {
    let listed = fs::read_dir(dir).unwrap();
    let mut paths: Vec<_> = listed.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    assert_eq!(paths.len(), 2);
    let bytes = paths.pop().unwrap();
    (bytes, paths.pop().unwrap())
}

/// Returns a directory that holds the first `CAME` bytes of a snapshot, as left by a node that
/// stopped during the transfer. Waits until the last background write has completed.
async fn left(claim: &Claim<TestIds>, data: &[u8]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let run = Run::start(dir.path());
    run.broken(claim, data, 0, CAME).await;
    assert_eq!(run.offered(claim).await, Some(CAME as u64));
    run.end().await;
    let (bytes, marks) = files(dir.path());
    let length = |path| fs::metadata(path).unwrap().len();
    while (length(&bytes), length(&marks)) != (CAME as u64, 3 * 32) {
        tokio::task::yield_now().await;
    }
    dir
}

/// Protocol rule R14: after the receiver restarts, a transfer resumes from the last checkpoint.
#[tokio::test]
async fn partial_snapshot_survives_a_restart() {
    let (data, claim) = (bytes(LENGTH), claim(1, 1, LENGTH as u64));
    let dir = left(&claim, &data).await;
    let run = Run::start(dir.path());
    assert_eq!(run.offered(&claim).await, Some(2 * MARK as u64));
    // The second incarnation also stops, one checkpoint later.
    run.broken(&claim, &data, 2 * MARK, 3 * MARK + 1).await;
    run.end().await;
    let run = Run::start(dir.path());
    let offset = run.offered(&claim).await.unwrap();
    assert!(offset >= 2 * MARK as u64, "{offset}");
    run.whole(&claim, &data, usize::try_from(offset).unwrap())
        .await;
    run.installed(dir.path()).await;
    assert_eq!(run.offered(&claim).await, None);
}

/// Protocol rule R14: if the receiver stops while it installs a snapshot, only the data after the
/// last checkpoint has to be sent again.
#[tokio::test]
async fn complete_snapshot_survives_a_restart_until_installed() {
    let (data, claim) = (bytes(LENGTH), claim(1, 1, LENGTH as u64));
    let dir = tempfile::tempdir().unwrap();
    let run = Run::start(dir.path());
    run.whole(&claim, &data, 0).await;
    assert_eq!(run.offered(&claim).await, None, "already completed");
    run.end().await;
    let run = Run::start(dir.path());
    assert_eq!(run.offered(&claim).await, Some(3 * MARK as u64));
    run.whole(&claim, &data, 3 * MARK).await;
    // Another transfer starts before the first is reported as installed.
    run.broken(&claim, &data, 0, CAME).await;
    run.keeper.installed();
    assert_eq!(run.offered(&claim).await, Some(CAME as u64));
    assert_eq!(parts(dir.path()), 2);
}

type Damage = fn(&Path, &Path);

fn cut(path: &Path, length: usize) {
    let file = fs::File::options().write(true).open(path).unwrap();
    file.set_len(length as u64).unwrap();
}

/// Zeroes a file from offset `from` and keeps its length, as a file system may do after a power
/// failure.
fn clear(path: &Path, from: usize) {
    let length = usize::try_from(fs::metadata(path).unwrap().len()).unwrap();
    cut(path, from);
    cut(path, length);
}

/// Protocol rule R14: however a crash damages the files, the receiver offers to resume only from
/// intact data, and the completed snapshot is correct.
#[tokio::test]
async fn data_damaged_by_a_crash_is_not_offered() {
    let (data, claim) = (bytes(LENGTH), claim(1, 1, LENGTH as u64));
    let damages: [(&str, Damage, usize); 12] = [
        ("nothing", |_, _| {}, 2 * MARK),
        (
            "bytes cut in the last mark",
            |bytes, _| cut(bytes, 2 * MARK - 1),
            MARK,
        ),
        (
            "bytes cut at the last mark",
            |bytes, _| cut(bytes, 2 * MARK),
            2 * MARK,
        ),
        ("no bytes", |bytes, _| cut(bytes, 0), 0),
        (
            "no file of bytes",
            |bytes, _| fs::remove_file(bytes).unwrap(),
            0,
        ),
        ("a tail of zeros", |bytes, _| clear(bytes, MARK + 5), MARK),
        ("only zeros", |bytes, _| clear(bytes, 0), 0),
        ("a mark cut", |_, marks| cut(marks, 3 * 32 - 1), MARK),
        ("a mark of zeros", |_, marks| clear(marks, 2 * 32), MARK),
        ("a label cut", |_, marks| cut(marks, 31), 0),
        ("marks of zeros", |_, marks| clear(marks, 0), 0),
        ("no marks", |_, marks| fs::remove_file(marks).unwrap(), 0),
    ];
    let whole = left(&claim, &data).await;
    for (name, damage, right) in damages {
        let dir = tempfile::tempdir().unwrap();
        for entry in fs::read_dir(whole.path()).unwrap() {
            let entry = entry.unwrap();
            fs::copy(entry.path(), dir.path().join(entry.file_name())).unwrap();
        }
        let (bytes, marks) = files(dir.path());
        damage(&bytes, &marks);
        let run = Run::start(dir.path());
        let offered = run.offered(&claim).await;
        assert_eq!(offered.unwrap_or(0), right as u64, "{name}");
        run.whole(&claim, &data, right).await;
        run.installed(dir.path()).await;
    }
}

/// Protocol rule R14: data from before a restart is reused only if the same snapshot is sent again
/// and the sender asks to resume.
#[tokio::test]
async fn leftover_data_is_removed_for_a_different_snapshot() {
    let (data, first) = (bytes(LENGTH), claim(1, 1, LENGTH as u64));
    let others = [claim(1, 2, LENGTH as u64), claim(1, 1, LENGTH as u64 + 1)];
    for other in others {
        let dir = left(&first, &data).await;
        let run = Run::start(dir.path());
        assert_eq!(run.offered(&other).await, None);
        assert_eq!(parts(dir.path()), 0);
        assert_eq!(run.offered(&first).await, None);
    }
    let dir = left(&first, &data).await;
    let run = Run::start(dir.path());
    assert_eq!(run.keeper.offer(first.clone(), true).await.unwrap(), None);
    assert_eq!(parts(dir.path()), 0, "discarded");

    let dir = left(&first, &data).await;
    let run = Run::start(dir.path());
    run.whole(&first, &data, 0).await;
    run.installed(dir.path()).await;
}

/// A partial snapshot is removed after a restart if the application has lowered its size limit
/// below the size of that snapshot.
#[tokio::test]
async fn leftover_data_over_a_lowered_size_limit_is_removed() {
    let (data, claim) = (bytes(LENGTH), claim(1, 1, LENGTH as u64));
    for (bytes_max, offered) in [(LENGTH, Some(2 * MARK as u64)), (LENGTH - 1, None)] {
        let dir = left(&claim, &data).await;
        let io = FileSnapshots::new(dir.path()).with_bytes_max(bytes_max as u64);
        assert_eq!(Run::with(io).offered(&claim).await, offered);
        assert_eq!(parts(dir.path()), if offered.is_some() { 2 } else { 0 });
    }
}

/// Protocol rule R14: a partial snapshot from before a restart is removed when it expires, even if
/// no request arrives for the group.
#[tokio::test(start_paused = true)]
async fn leftover_data_is_removed_when_it_expires() {
    let (data, claim) = (bytes(LENGTH), claim(1, 1, LENGTH as u64));
    let dir = left(&claim, &data).await;
    let run = Run::start(dir.path());
    // The paused clock does not advance until the task has found the files.
    tokio::time::sleep(PARTIAL_SNAPSHOT_AGE_MAX).await;
    assert_eq!(parts(dir.path()), 2);
    advance(Duration::from_millis(2)).await;
    while parts(dir.path()) > 0 || run.keeper.keeps().await {
        tokio::task::yield_now().await;
    }
    assert_eq!(run.offered(&claim).await, None);
}

/// Two receivers that use the same directory do not write to the same file. This case arises if two
/// nodes share a directory, or if a group restarts while its previous service is still stopping.
#[tokio::test]
async fn two_receivers_in_one_directory_do_not_share_files() {
    let (data, claim) = (bytes(LENGTH), claim(1, 1, LENGTH as u64));
    let dir = tempfile::tempdir().unwrap();
    let (first, second) = (Run::start(dir.path()), Run::start(dir.path()));
    first.broken(&claim, &data, 0, CAME).await;
    second.broken(&claim, &data, 0, MARK).await;
    assert_eq!(
        parts(dir.path()),
        2,
        "the second receiver's file is unlinked"
    );
    assert_eq!(Run::start(dir.path()).offered(&claim).await, None, "in use");
    second.whole(&claim, &data, MARK).await;
    first.whole(&claim, &data, CAME).await;
    first.installed(dir.path()).await;
}

#[tokio::test]
async fn remove_stale_removes_only_old_partial_snapshots() {
    let (data, claim) = (bytes(LENGTH), claim(1, 1, LENGTH as u64));
    let dir = left(&claim, &data).await;
    let io = FileSnapshots::new(dir.path());
    let others = ["snapshot-kept", "other.partial"].map(|name| dir.path().join(name));
    let (bytes, marks) = files(dir.path());
    for other in &others {
        fs::write(other, b"").unwrap();
    }
    let age = |path: &Path, age: Duration| {
        let file = fs::File::options().write(true).open(path).unwrap();
        let modified = file.metadata().unwrap().modified().unwrap();
        file.set_modified(modified - age).unwrap();
    };
    assert_eq!(io.remove_stale().unwrap(), 0, "all are fresh");
    for path in [&bytes, &marks, &others[0], &others[1]] {
        age(path, PARTIAL_SNAPSHOT_AGE_MAX + Duration::from_secs(1));
    }
    assert_eq!(io.remove_stale().unwrap(), 2);
    assert_eq!(files(dir.path()), (others[0].clone(), others[1].clone()));
}

/// When a group is removed from this node, `forget` deletes only the files of that group.
#[tokio::test]
async fn forget_removes_only_the_given_group() {
    let (data, claim) = (bytes(LENGTH), claim(1, 1, LENGTH as u64));
    let dir = left(&claim, &data).await;
    let io = FileSnapshots::new(dir.path());
    io.forget(GroupId::new(GROUP.get() + 1)).await.unwrap();
    assert_eq!(parts(dir.path()), 2);
    io.forget(GROUP).await.unwrap();
    assert_eq!(parts(dir.path()), 0);
    io.forget(GROUP).await.unwrap();
}
