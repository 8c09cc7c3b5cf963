//! Tests the state machine together with its snapshots, across failures, crashes and restarts.

use std::io::{Read, Write};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::{FutureExt as _, stream};
use openraft::entry::RaftEntry;
use openraft::storage::{RaftLogStorage as _, RaftLogStorageExt as _, RaftSnapshotBuilder as _};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::testing::log_id;
use quicraft_transport::openraft_010::{SnapshotIo as _, SnapshotSink as _};
use tempfile::TempDir;
use tokio::io::AsyncReadExt as _;

use super::*;
use crate::disk::simulated::{Crash, Simulated};
use crate::disk_space::DiskSpace;
use crate::log_store::{GroupLog, LogStoreError, LogStoreOptions};
use crate::runner::Runner;
use crate::snapshot::SnapshotDirectory;
use crate::{DiskWatch, Storage};

openraft::declare_raft_types!(Types: D = String, R = u64);

const GROUP: GroupId = GroupId::new(7);

/// The concatenation of all commands.
#[derive(Default)]
struct Text(String);

impl State for Text {
    type Command = String;
    type Response = u64;

    fn apply(&mut self, _: u64, command: String) -> io::Result<u64> {
        self.0.push_str(&command);
        assert!(command != "panic", "a bad command");
        Ok(self.0.len() as u64)
    }

    fn checkpoint(&self) -> io::Result<Checkpoint> {
        let text = self.0.clone();
        Ok(Box::new(move |output: &mut dyn Write| {
            assert!(!text.ends_with('!'), "a bad state");
            output.write_all(text.as_bytes())
        }))
    }

    fn restore(&mut self, input: &mut dyn Read) -> io::Result<()> {
        self.0 = io::read_to_string(input)?;
        Ok(())
    }

    fn digest(&self) -> io::Result<Option<Digest>> {
        static HAS_FAILED: AtomicBool = AtomicBool::new(false);
        if self.0 == "fails once" && !HAS_FAILED.swap(true, Ordering::Relaxed) {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        Ok(Some(Digest::of_stream(self.checkpoint()?)))
    }
}

struct Group {
    log: GroupLog<Types>,
    machine: Machine<Types, Text>,
}

impl Group {
    async fn open(storage: &Storage) -> Result<Self, StorageError> {
        let (log, machine) = storage.group(GROUP, Text::default()).await?;
        Ok(Self { log, machine })
    }

    async fn apply(&mut self, command: &str) -> io::Result<()> {
        let index = self.log.get_log_state().await?.last_log_id.next_index();
        let entry = || RaftEntry::new_normal(log_id::<Types>(1, 1, index), command.to_owned());
        self.log.blocking_append([entry()]).await.unwrap();
        let entries = stream::iter([Ok((entry(), None))]);
        self.machine.apply(entries).await
    }

    /// Builds a snapshot, and returns its last index.
    async fn snapshot(&mut self) -> Option<u64> {
        let built = self.machine.build_snapshot().await.unwrap();
        built.meta.last_log_id.index()
    }

    async fn text(&self) -> String {
        self.machine.read(|text| text.0.clone()).await.unwrap()
    }
}

fn open(directory: &Path) -> Storage {
    Storage::open(directory, LogStoreOptions::default()).unwrap()
}

/// Returns a closed storage whose group has the snapshot "ab" and a purged log.
async fn stored() -> TempDir {
    let directory = TempDir::new().unwrap();
    let storage = open(directory.path());
    let mut group = Group::open(&storage).await.unwrap();
    group.apply("a").await.unwrap();
    group.apply("b").await.unwrap();
    assert_eq!(group.snapshot().await, Some(1));
    group.log.purge(log_id::<Types>(1, 1, 1)).await.unwrap();
    storage.close().await.unwrap();
    directory
}

fn snapshot_files(directory: &TempDir) -> Vec<String> {
    let mut names = crate::disk::Disk::names(&directory.path().join("snapshots")).unwrap();
    names.retain(|name| name != "lock");
    names
}

#[tokio::test]
async fn state_and_position_are_restored_after_a_restart() {
    let directory = stored().await;
    let mut group = Group::open(&open(directory.path())).await.unwrap();
    assert_eq!(group.text().await, "ab");
    let (applied, _) = group.machine.applied_state().await.unwrap();
    assert_eq!(applied.index(), Some(1));
    assert_eq!(group.machine.snapshot_bytes(), 2);
}

#[tokio::test]
async fn missing_or_damaged_files_are_refused() {
    type Damage = fn(&Path);
    let damages: [(&str, Damage); 2] = [
        ("is missing or outdated", |file| {
            std::fs::remove_file(file).unwrap();
        }),
        ("wrong checksum", |file| {
            let mut bytes = std::fs::read(file).unwrap();
            bytes[12] ^= 1;
            std::fs::write(file, bytes).unwrap();
        }),
    ];
    for (expected, damage) in damages {
        let directory = stored().await;
        damage(&directory.path().join("snapshots/7.snapshot"));
        let opened = Group::open(&open(directory.path())).await;
        let message = opened.err().unwrap().in_full();
        assert!(message.contains(expected), "{message}");
        assert!(message.contains("replace this node"), "{message}");
    }
    let directory = stored().await;
    std::fs::remove_dir_all(directory.path().join("log")).unwrap();
    let error = Storage::open(&directory, LogStoreOptions::default()).unwrap_err();
    let is_missing = matches!(error, StorageError::Log(LogStoreError::MissingLog { .. }));
    assert!(is_missing, "{error}");
}

#[tokio::test]
async fn half_applied_state_is_neither_read_nor_saved() {
    let directory = stored().await;
    let mut group = Group::open(&open(directory.path())).await.unwrap();
    let error = group.apply("panic").await.unwrap_err();
    assert!(!error.to_string().contains("a bad"), "{error}");
    let message = Redacted::reveal(&error);
    assert!(message.contains("entry 2: it panicked: a bad"), "{message}");
    assert!(group.machine.failed().now_or_never().is_some());
    group.machine.read(|_| ()).await.unwrap_err();
    group.apply("c").await.unwrap_err();
    assert_eq!(group.snapshot().await, None);
}

#[tokio::test]
async fn failed_snapshot_is_reported_and_does_not_stop_the_group() {
    let directory = stored().await;
    let mut group = Group::open(&open(directory.path())).await.unwrap();
    group.apply("!").await.unwrap();
    assert_eq!(group.snapshot().await, None);
    let error = group.machine.snapshot_error().unwrap();
    assert!(!error.in_full().contains("a bad state"), "{error:?}");
    let message = Redacted::reveal(&error);
    assert!(message.contains("a bad state"), "{message}");
    assert_eq!(snapshot_files(&directory), ["7.snapshot"]);
    group.apply("c").await.unwrap();
    assert_eq!(group.snapshot().await, Some(3));
    assert!(group.machine.snapshot_error().is_none());
}

#[tokio::test]
async fn unreadable_snapshot_is_rebuilt_from_memory() {
    async fn read(machine: &mut Machine<Types, Text>) -> io::Result<String> {
        let current = machine.get_current_snapshot().await.unwrap().unwrap();
        let (_, mut input) = machine.snapshots().open(current.snapshot).await?;
        let mut text = String::new();
        input.read_to_string(&mut text).await.map(|_| text)
    }
    // The offsets are in the header, the data and the trailer. `None` deletes the file.
    for offset in [Some(0), Some(12), Some(20), None] {
        let directory = stored().await;
        let mut group = Group::open(&open(directory.path())).await.unwrap();
        group.apply("c").await.unwrap();
        let file = directory.path().join("snapshots/7.snapshot");
        let mut bytes = std::fs::read(&file).unwrap();
        std::fs::remove_file(&file).unwrap();
        if let Some(offset) = offset {
            bytes[offset] ^= 1;
            std::fs::write(&file, bytes).unwrap();
        }
        let message = read(&mut group.machine).await.unwrap_err().to_string();
        assert!(message.contains("building a new snapshot"), "{message}");
        assert!(!message.contains("replace this node"), "{message}");
        drop(group.machine.0.rebuild_turn.lock().await);
        assert_eq!(read(&mut group.machine).await.unwrap(), "abc");
    }
}

#[cfg(unix)]
#[tokio::test]
async fn lost_snapshot_is_written_again_although_nothing_reads_it() {
    type Damage = fn(&Path) -> io::Result<()>;
    let damages: [Damage; 3] = [
        |file| std::fs::remove_file(file),
        |file| std::fs::write(file, ""),
        |file| std::fs::remove_dir_all(file.parent().unwrap()),
    ];
    for damage in damages {
        let directory = stored().await;
        let storage = open(directory.path());
        let group = Group::open(&storage).await.unwrap();
        assert!(!group.machine.has_lost_snapshot().await);
        damage(&directory.path().join("snapshots/7.snapshot")).unwrap();
        assert!(group.machine.has_lost_snapshot().await);

        storage.log().disk().restart_checks().run();
        drop(group.machine.0.rebuild_turn.lock().await);
        storage.close().await.unwrap();
        let reopened = Group::open(&open(directory.path())).await.unwrap();
        assert_eq!(reopened.text().await, "ab");
    }
}

#[tokio::test]
async fn loss_of_a_snapshot_is_not_hidden_by_an_attempt_to_replace_it() {
    let directory = stored().await;
    let storage = open(directory.path());
    let mut group = Group::open(&storage).await.unwrap();
    group.apply("!").await.unwrap();
    std::fs::remove_file(directory.path().join("snapshots/7.snapshot")).unwrap();
    let turn = group.machine.0.snapshot_turn.lock().await;
    let (is_lost, ()) = tokio::join!(group.machine.has_lost_snapshot(), async {
        tokio::task::yield_now().await;
        drop(turn);
    });
    assert!(is_lost);

    assert_eq!(group.snapshot().await, None);
    let message = group.machine.snapshot_error().unwrap().to_string();
    assert!(message.contains("a restart needs"), "{message}");
    let checks = storage.log().disk().restart_checks();
    checks.run();
    let [(Some(GROUP), lost)] = &checks.losses()[..] else {
        panic!("{checks:?}");
    };
    assert!(lost.path.ends_with("7.snapshot"));
}

#[tokio::test]
async fn snapshot_of_a_deleted_group_does_not_count_as_lost() {
    let directory = stored().await;
    let storage = open(directory.path());
    let Group { log, machine } = Group::open(&storage).await.unwrap();
    drop(log);
    storage.delete_group(GROUP).await.unwrap();
    assert!(!machine.has_lost_snapshot().await);
}

#[tokio::test]
async fn state_is_measured_without_writing_a_snapshot() {
    let directory = stored().await;
    let mut group = Group::open(&open(directory.path())).await.unwrap();
    group.apply("c").await.unwrap();
    assert!(group.machine.fits_in(3).await);
    assert!(!group.machine.fits_in(2).await);
    assert_eq!(group.machine.snapshot_bytes(), 2);
}

#[tokio::test]
async fn snapshot_needs_room_for_its_own_size_and_not_for_the_previous_size() {
    let watch = DiskWatch::measured_by("disk", || Ok(DiskSpace::new(100, 100)));
    let disk = Arc::new(Simulated::default());
    let directory = Arc::new(SnapshotDirectory::new(
        disk,
        watch,
        Runner::BlockingPool(Arc::default()),
        None,
    ));
    let mut machine = Machine::<Types, _>::new(GROUP, Text::default(), directory.group(GROUP));
    for (previous, size, fits) in [(1_000, 100, true), (10, 101, false)] {
        *lock(&machine.0.snapshot_bytes) = Some(previous);
        machine.0.applied.write().await.state.0 = "x".repeat(size);
        machine.build_snapshot().await.unwrap();
        let error = machine.snapshot_error().map(|error| error.in_full());
        assert_eq!(
            error.map(|message| message.contains("no room")),
            (!fits).then_some(true)
        );
    }
}

#[tokio::test]
async fn late_snapshot_does_not_revive_a_deleted_group() {
    let directory = stored().await;
    let storage = open(directory.path());
    let Group { log, mut machine } = Group::open(&storage).await.unwrap();
    drop(log);
    storage.delete_group(GROUP).await.unwrap();
    machine.build_snapshot().await.unwrap();
    assert_eq!(snapshot_files(&directory), [""; 0]);
    assert_eq!(Group::open(&storage).await.unwrap().text().await, "");
}

#[tokio::test]
async fn restart_removes_temporary_files_and_finishes_a_deletion() {
    let directory = stored().await;
    let storage = open(directory.path());
    storage.log().delete_group(GROUP).await.unwrap();
    storage.close().await.unwrap();
    std::fs::write(directory.path().join("snapshots/8-0.tmp"), "partial").unwrap();
    open(directory.path());
    assert_eq!(snapshot_files(&directory), [""; 0]);
}

#[tokio::test]
async fn received_snapshot_is_kept_only_if_it_loads() {
    let source = stored().await;
    let mut leader = Group::open(&open(source.path())).await.unwrap();
    let current = leader.machine.get_current_snapshot().await;
    let Snapshot { meta, snapshot } = current.unwrap().unwrap();
    let (_, mut input) = leader.machine.snapshots().open(snapshot).await.unwrap();
    let mut sent = Vec::new();
    input.read_to_end(&mut sent).await.unwrap();
    for (bytes, loads) in [(&sent[..], true), (b"not UTF-8: \xff", false)] {
        let directory = TempDir::new().unwrap();
        let mut follower = Group::open(&open(directory.path())).await.unwrap();
        let snapshots = follower.machine.snapshots();
        let mut sink = snapshots.receive(bytes.len() as u64).await.unwrap();
        sink.write(bytes).await.unwrap();
        let data = sink.finish().await.unwrap();
        let installed = follower.machine.install_snapshot(&meta, data).await;
        assert_eq!(installed.is_ok(), loads);
        assert_eq!(snapshot_files(&directory).len(), usize::from(loads));
        let text = follower.machine.read(|text| text.0.clone()).await.ok();
        assert_eq!(text.as_deref(), loads.then_some("ab"));
    }
}

/// A snapshot that was reported as built must survive, because the log is then purged.
#[tokio::test]
async fn power_failure_at_any_step_leaves_the_old_or_the_new_snapshot() {
    let directory = TempDir::new().unwrap();
    let log = open(directory.path()).log().clone();
    let on = |disk| Storage::simulated(log.clone(), disk, || async {}.boxed()).unwrap();
    let mut outcomes = std::collections::BTreeSet::new();
    for step in 1..=8 {
        let disk = Arc::new(Simulated::default());
        let mut group = Group::open(&on(Arc::clone(&disk) as _)).await.unwrap();
        group.apply("a").await.unwrap();
        group.snapshot().await.unwrap();
        group.apply("b").await.unwrap();
        disk.fail_at(step);
        let is_built = group.snapshot().await.is_some();
        drop(group);
        for seed in 0..20 {
            let storage = on(Arc::new(disk.crash(Crash::Power, seed)));
            let text = Group::open(&storage).await.unwrap().text().await;
            outcomes.insert((is_built, text));
        }
    }
    let expected = [(false, "a"), (false, "ab"), (true, "ab")];
    let expected = expected.map(|(is_built, text)| (is_built, text.to_owned()));
    assert_eq!(outcomes, expected.into());
}

struct Builder(LogStoreOptions);

type Built = (TempDir, GroupLog<Types>, Machine<Types, Text>);

impl StoreBuilder<Types, GroupLog<Types>, Machine<Types, Text>, TempDir> for Builder {
    async fn build(&self) -> Result<Built, openraft::StorageError<Types>> {
        let directory = TempDir::new().unwrap();
        let storage = Storage::open(directory.path(), self.0).unwrap();
        let Group { log, machine } = Group::open(&storage).await.unwrap();
        Ok((directory, log, machine))
    }
}

/// Without a cache, every entry is read from disk. The suite sleeps after each purge, in case a
/// store purges in the background. Ours does not, so a paused clock skips those sleeps.
#[tokio::test(start_paused = true)]
async fn passes_the_openraft_suite_with_and_without_a_cache() {
    let (cached, mut uncached) = (LogStoreOptions::default(), LogStoreOptions::default());
    uncached.cache_bytes = 0;
    for options in [cached, uncached] {
        Suite::test_all(Builder(options)).await.unwrap();
    }
}

/// Requests a digest after entry 1, applies `entries` in one batch, and returns the digest. An
/// empty string stands for a blank entry.
async fn digest_of(entries: &[&str]) -> (u64, Result<u64, String>) {
    let directory = TempDir::new().unwrap();
    let mut machine = Group::open(&open(directory.path())).await.unwrap().machine;
    let entries = (0..).zip(entries).map(|(index, &command)| {
        let id = log_id::<Types>(1, 1, index);
        let entry = match command {
            "" => RaftEntry::new_blank(id),
            _ => RaftEntry::new_normal(id, command.to_owned()),
        };
        Ok((entry, None))
    });
    let entries: Vec<_> = entries.collect();
    assert!(machine.digests().request(1));
    machine.apply(stream::iter(entries)).await.unwrap();
    let TakenDigest { index, value, .. } = machine.digests().taken().await.unwrap();
    (
        index,
        value
            .map(Option::unwrap)
            .map_err(|error| Redacted::reveal(&error)),
    )
}

#[tokio::test]
async fn digest_is_taken_at_the_first_blank_entry_after_the_requested_index() {
    let (index, digest) = digest_of(&["a", "", "b", "", "c", ""]).await;
    assert_eq!(digest_of(&["ab", "", ""]).await, (2, digest.clone()));
    assert_eq!(index, 3);
    assert_ne!(digest_of(&["b", "a", ""]).await.1, digest);
    let error = digest_of(&["a", "!", "", "b!"]).await.1.unwrap_err();
    assert!(error.contains("a bad state"), "{error}");
}

#[tokio::test]
async fn snapshot_of_a_suspect_state_cannot_be_read() {
    let directory = stored().await;
    let mut machine = Group::open(&open(directory.path())).await.unwrap().machine;
    for is_suspect in [true, false] {
        machine.digests().set_suspect(is_suspect);
        let current = machine.get_current_snapshot().await.unwrap().unwrap();
        let opened = machine.snapshots().open(current.snapshot).await;
        assert_eq!(opened.is_err(), is_suspect);
    }
}

#[tokio::test]
async fn snapshot_that_is_being_read_fails_once_its_state_is_suspect() {
    let directory = stored().await;
    let mut machine = Group::open(&open(directory.path())).await.unwrap().machine;
    let current = machine.get_current_snapshot().await.unwrap().unwrap();
    let (_, mut source) = machine.snapshots().open(current.snapshot).await.unwrap();
    machine.digests().set_suspect(true);
    let copied = tokio::io::copy(&mut source, &mut tokio::io::sink()).await;
    assert!(copied.unwrap_err().to_string().contains("must be rebuilt"));
}

#[tokio::test]
async fn digest_that_fails_once_is_computed_again_at_the_entry_that_has_been_reached() {
    let (index, digest) = digest_of(&["fails", " once", "", "!?"]).await;
    assert_eq!(index, 3);
    assert_eq!(digest, digest_of(&["fails once", "!?", ""]).await.1);
}
