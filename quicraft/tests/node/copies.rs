//! Copies of a large state happen only when necessary, finish, and leave no files behind.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex};

use futures_util::future::try_join_all;
use quicraft::manager::health::CopyStage;
use quicraft::testing::TestCluster;
use quicraft::{Bookmark, DurableStateMachine, Node, NodeBuilder, Shard, StreamingStateMachine};

use crate::{PATIENCE, eventually, purge_logs, snapshot};

const STATE_BYTES: u64 = 4 << 20;

/// Counts and delays the saves and loads of the whole cluster.
#[derive(Default)]
struct Probe {
    saves: AtomicU64,
    loads: AtomicU64,
    /// The bytes that the state has in addition to [`STATE_BYTES`].
    growth: AtomicU64,
    blocked: Mutex<Option<CopyStage>>,
    changed: Condvar,
}

impl Probe {
    fn block(&self, stage: Option<CopyStage>) {
        *self.blocked.lock().unwrap() = stage;
        self.changed.notify_all();
    }

    fn pass(&self, stage: CopyStage) {
        let blocked = self.blocked.lock().unwrap();
        drop(
            self.changed
                .wait_timeout_while(blocked, PATIENCE, |blocked| *blocked == Some(stage)),
        );
    }

    fn state_bytes(&self) -> u64 {
        STATE_BYTES + self.growth.load(Ordering::Relaxed)
    }

    fn counts(&self) -> [u64; 2] {
        [&self.saves, &self.loads].map(|counter| counter.load(Ordering::Relaxed))
    }
}

/// A state that only takes up space.
struct Ballast {
    file: File,
    path: PathBuf,
    bookmarks: Vec<Vec<u8>>,
    probe: Arc<Probe>,
}

impl StreamingStateMachine for Ballast {
    type Command = ();
    type Response = ();
    type Checkpoint = Arc<Probe>;

    fn apply(&mut self, (): ()) -> io::Result<()> {
        self.file.set_len(self.probe.state_bytes())
    }

    fn checkpoint(&self) -> io::Result<Arc<Probe>> {
        Ok(Arc::clone(&self.probe))
    }

    fn save(probe: Arc<Probe>, output: &mut dyn Write) -> io::Result<()> {
        probe.saves.fetch_add(1, Ordering::Relaxed);
        let block = vec![0; 1 << 20];
        (0..probe.state_bytes() >> 20).try_for_each(|_| output.write_all(&block))?;
        probe.pass(CopyStage::Saving);
        Ok(())
    }

    fn load(&mut self, _: &mut dyn Read) -> io::Result<()> {
        self.probe.loads.fetch_add(1, Ordering::Relaxed);
        self.probe.pass(CopyStage::Loading);
        Ok(())
    }
}

impl DurableStateMachine for Ballast {
    type Settings = Arc<Probe>;

    fn open(directory: &Path, probe: &Arc<Probe>) -> io::Result<Self> {
        let file = File::create(directory.join("ballast"))?;
        file.set_len(STATE_BYTES)?;
        let (path, probe) = (directory.join("bookmarks"), Arc::clone(probe));
        let decode = |bytes: Vec<u8>| {
            bincode::decode_from_slice(&bytes, bincode::config::standard())
                .unwrap()
                .0
        };
        let bookmarks = fs::read(&path).map(decode).unwrap_or_default();
        Ok(Self {
            file,
            path,
            bookmarks,
            probe,
        })
    }

    fn bookmarks(&self) -> io::Result<Vec<Vec<u8>>> {
        Ok(self.bookmarks.clone())
    }

    fn commit(&mut self, bookmark: &Bookmark) -> io::Result<()> {
        if bookmark.replaces_earlier() {
            self.bookmarks.clear();
        }
        self.bookmarks.push(bookmark.bytes().to_vec());
        let bytes = bincode::encode_to_vec(&self.bookmarks, bincode::config::standard());
        fs::write(&self.path, bytes.unwrap())
    }

    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Declares a node that keeps `retained` bytes of old entries, and none for a lagging follower.
fn declare(node: NodeBuilder, probe: &Arc<Probe>, retained: u64) -> NodeBuilder {
    node.durable_shards::<Ballast>("ballast", 1, Arc::clone(probe))
        .snapshot_after_bytes(1_024)
        .configure_manager(|config| {
            config.log_retention_bytes = retained;
            (config.log_bytes_max, config.catch_up_bytes_max) = (1_024, 0);
        })
}

async fn start(retained: u64) -> (TestCluster, Arc<Probe>) {
    let probe = Arc::<Probe>::default();
    let shared = Arc::clone(&probe);
    let cluster = TestCluster::start(3, move |node| declare(node, &shared, retained));
    (cluster.await.unwrap(), probe)
}

fn shard(node: &Node) -> Shard<Ballast> {
    node.shards("ballast")
        .unwrap()
        .for_key("")
        .with_timeout(PATIENCE)
}

/// Writes enough commands for several syncs.
async fn write(node: &Node) {
    let shard = shard(node);
    for _ in 0..10 {
        try_join_all((0..50).map(|_| shard.propose(())))
            .await
            .unwrap();
    }
}

/// Commits one command, and makes every node other than `except` sync its state and drop its log.
/// Unlike [`write`], this cannot leave a slow follower behind the log, which would cause a copy.
async fn write_and_purge(cluster: &TestCluster, except: u64) {
    shard(cluster.node(1)).propose(()).await.unwrap();
    purge_logs(cluster, shard, except).await;
}

async fn files_are_deleted(cluster: &TestCluster) {
    let exists = |node: &Node| {
        cluster
            .directory(node.id())
            .join("raft/snapshots/2.snapshot")
            .exists()
    };
    eventually(|| !cluster.nodes().any(exists)).await;
}

/// Writes until every node has synced its state after the entry at `index`.
async fn write_past(cluster: &TestCluster, index: u64) {
    let operations = |node: &Node| node.manager().operations(shard(node).name()).unwrap();
    let has_synced = |node: &Node| operations(node).status().snapshot_index > Some(index);
    while !cluster.nodes().all(has_synced) {
        write(cluster.node(1)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_was_down_catches_up_from_the_retained_log() {
    let (mut cluster, probe) = start(u64::MAX).await;
    cluster.stop(3).await.unwrap();
    write_past(&cluster, 1_500).await;
    cluster.restart(3).await.unwrap();
    shard(cluster.node(3)).read(|_| ()).await.unwrap();
    assert_eq!(probe.counts(), [0, 0]);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_copy_reports_its_progress_and_holds_the_log_even_if_a_backup_replaces_its_snapshot() {
    let (mut cluster, probe) = start(0).await;
    let first = cluster.node(1).clone();
    shard(cluster.node(3)).read(|_| ()).await.unwrap();
    cluster.stop(3).await.unwrap();
    write(&first).await;
    purge_logs(&cluster, shard, 0).await;
    let leader = cluster
        .node(crate::leader_of(&first, &shard(&first)).await)
        .clone();
    probe.block(Some(CopyStage::Saving));
    let is_in = |stage| {
        first
            .manager()
            .copies()
            .iter()
            .any(|(_, it)| it.stage == stage && it.total >= STATE_BYTES)
    };
    let (restarted, ()) = tokio::join!(cluster.restart(3), async {
        eventually(|| is_in(CopyStage::Saving)).await;
        probe.block(Some(CopyStage::Loading));
        eventually(|| is_in(CopyStage::Loading)).await;
        write(&first).await;
        snapshot(&leader).await;
        write(&first).await;
        probe.block(None);
    });
    restarted.unwrap();
    shard(cluster.node(3)).read(|_| ()).await.unwrap();
    assert_eq!(probe.counts(), [2, 1]);
    files_are_deleted(&cluster).await;
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_files_and_a_backup_each_cause_one_save_whose_file_is_deleted() {
    let (mut cluster, probe) = start(0).await;
    write_and_purge(&cluster, 0).await;
    cluster.stop(3).await.unwrap();
    fs::remove_dir_all(cluster.directory(3).join("state")).unwrap();
    cluster.restart(3).await.unwrap();
    shard(cluster.node(3)).read(|_| ()).await.unwrap();
    files_are_deleted(&cluster).await;
    snapshot(cluster.node(2)).await;
    files_are_deleted(&cluster).await;
    assert_eq!(probe.counts(), [2, 1]);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn new_node_gets_a_copy_although_the_log_is_complete() {
    let (mut cluster, probe) = start(u64::MAX).await;
    write_past(&cluster, 100).await;
    let added = cluster.add_node().await.unwrap();
    shard(cluster.node(added)).read(|_| ()).await.unwrap();
    assert_eq!(probe.counts(), [1, 1]);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_files_are_rebuilt_from_the_log_only_until_the_first_upgrade() {
    let (mut cluster, probe) = start(u64::MAX).await;
    write(cluster.node(1)).await;
    for release in [0, 1] {
        let shared = Arc::clone(&probe);
        let upgrade =
            cluster.upgrade(move |node| declare(node, &shared, u64::MAX).release(release));
        upgrade.await.unwrap();
        cluster.stop(3).await.unwrap();
        fs::remove_dir_all(cluster.directory(3).join("state")).unwrap();
        cluster.restart(3).await.unwrap();
        shard(cluster.node(3)).read(|_| ()).await.unwrap();
        assert_eq!(probe.counts(), [release; 2]);
    }
    cluster.shutdown().await.unwrap();
}

/// The state is a sparse file that is larger than the free space.
#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
async fn copy_that_does_not_fit_is_announced_and_refused_until_it_fits() {
    use quicraft::manager::health::{DiskWatch, Reason};

    let (mut cluster, probe) = start(0).await;
    let (first, disk) = (
        cluster.node(1).clone(),
        DiskWatch::new(cluster.directory(1)),
    );
    disk.update(None).await.unwrap();
    let free = disk.level().unwrap().free;
    probe.growth.store(2 * free, Ordering::Relaxed);
    write_and_purge(&cluster, 0).await;
    let missing = || {
        first.health().reasons.iter().find_map(|it| match it {
            Reason::NoRoomForCopy { missing, .. } => Some(*missing),
            _ => None,
        })
    };
    eventually(|| missing() > Some(free / 2)).await;
    let health = first.health();
    assert!(health.is_ready(), "{health}");
    assert_eq!(probe.counts(), [0, 0]);
    let rebuilt = first.rebuild_replica(shard(&first).name(), 1).await;
    let error = format!("{:#}", rebuilt.unwrap_err());
    assert!(error.contains("MiB more for the copy"), "{error}");

    let error = format!("{:#}", cluster.add_node().await.unwrap_err());
    assert!(error.contains("MiB more for a copy"), "{error}");
    assert_eq!(probe.counts(), [1, 0], "the leader measures its state");
    assert!(first.snapshot_errors().is_empty());

    probe.growth.store(0, Ordering::Relaxed);
    write_and_purge(&cluster, 4).await;
    eventually(|| missing().is_none() && probe.counts() == [2, 1]).await;
    cluster.shutdown().await.unwrap();
}
