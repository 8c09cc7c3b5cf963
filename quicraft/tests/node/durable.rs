//! States that continue from their own files after a restart.

use std::fs;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use quicraft::testing::TestCluster;
use quicraft::{
    Bookmark, Digest, DurableStateMachine, ErrorKind, Node, Shard, StreamingStateMachine,
};
use tokio::time::timeout;

use crate::{PATIENCE, assert_error, leader_of, purge_logs};

/// A sum in a file that each commit replaces.
#[derive(Default)]
struct Sum {
    path: PathBuf,
    sum: u64,
    bookmarks: Vec<Vec<u8>>,
    /// The number of commands, commits and snapshots that this instance has received.
    applied: u64,
    commits: u64,
    loads: u64,
    /// The number of checkpoints in the whole cluster.
    checkpoints: Arc<AtomicU64>,
}

impl StreamingStateMachine for Sum {
    type Command = u64;
    type Response = u64;
    type Checkpoint = u64;

    fn create(_: &Path) -> io::Result<Self> {
        Ok(Self::default())
    }

    fn apply(&mut self, amount: u64) -> io::Result<u64> {
        self.applied += 1;
        self.sum += amount;
        Ok(self.sum)
    }

    fn digest(&self) -> io::Result<Option<Digest>> {
        Digest::of(&self.sum).map(Some)
    }

    fn checkpoint(&self) -> io::Result<u64> {
        self.checkpoints.fetch_add(1, Ordering::Relaxed);
        Ok(self.sum)
    }

    fn save(sum: u64, output: &mut dyn Write) -> io::Result<()> {
        write!(output, "{sum}")
    }

    fn load(&mut self, input: &mut dyn Read) -> io::Result<()> {
        self.loads += 1;
        self.sum = io::read_to_string(input)?.parse().unwrap();
        Ok(())
    }
}

impl DurableStateMachine for Sum {
    type Settings = Arc<AtomicU64>;

    fn open(directory: &Path, checkpoints: &Arc<AtomicU64>) -> io::Result<Self> {
        let (path, checkpoints) = (directory.join("sum"), Arc::clone(checkpoints));
        let (sum, bookmarks) = match fs::read(&path) {
            Ok(bytes) => {
                bincode::decode_from_slice(&bytes, bincode::config::standard())
                    .map_err(io::Error::other)?
                    .0
            }
            Err(_) => (0, Vec::new()),
        };
        Ok(Self {
            path,
            sum,
            bookmarks,
            checkpoints,
            ..Self::default()
        })
    }

    fn bookmarks(&self) -> io::Result<Vec<Vec<u8>>> {
        Ok(self.bookmarks.clone())
    }

    fn commit(&mut self, bookmark: &Bookmark) -> io::Result<()> {
        self.commits += 1;
        if bookmark.replaces_earlier() {
            self.bookmarks.clear();
        }
        self.bookmarks.push(bookmark.bytes().to_vec());
        let bytes =
            bincode::encode_to_vec((self.sum, &self.bookmarks), bincode::config::standard());
        fs::write(&self.path, bytes.unwrap())
    }

    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }
}

async fn start(nodes: u64) -> TestCluster {
    let checkpoints = Arc::default();
    let declare = move |node: quicraft::NodeBuilder| {
        node.durable_shards::<Sum>("sum", 1, Arc::clone(&checkpoints))
    };
    TestCluster::start(nodes, declare).await.unwrap()
}

fn shard(node: &Node) -> Shard<Sum> {
    let shards = node.shards("sum").unwrap();
    shards.for_key("").with_timeout(PATIENCE)
}

async fn add(node: &Node, count: u64) {
    let shard = shard(node);
    try_join_all((0..count).map(|_| shard.propose(1)))
        .await
        .unwrap();
}

/// Returns the sum, and the commands and snapshots that the node has needed since it started.
async fn progress(node: &Node) -> (u64, u64, u64) {
    let shard = shard(node);
    shard
        .read(|state| (state.sum, state.applied, state.loads))
        .await
        .unwrap()
}

fn file(cluster: &TestCluster, id: u64) -> PathBuf {
    cluster.directory(id).join("state/2.durable/sum")
}

#[tokio::test(flavor = "multi_thread")]
async fn state_continues_from_its_files_and_takes_a_snapshot_only_for_a_new_node() {
    let mut cluster = start(1).await;
    assert_eq!(
        shard(cluster.node(1)).propose_once("id", 7).await.unwrap(),
        7
    );
    add(cluster.node(1), 500).await;
    let commits = shard(cluster.node(1)).read(|it| it.commits).await.unwrap();
    assert!(commits < 250, "{commits} commits for 500 commands");
    purge_logs(&cluster, shard, 0).await;
    cluster.kill(1).await.unwrap();
    cluster.restart(1).await.unwrap();
    let first = shard(cluster.node(1));
    assert_eq!(first.propose_once("id", 7).await.unwrap(), 7);
    assert_eq!(progress(cluster.node(1)).await, (507, 0, 0));
    let checkpoints = || first.read(|it| it.checkpoints.load(Ordering::Relaxed));
    assert_eq!(checkpoints().await.unwrap(), 0);

    cluster.add_node().await.unwrap();
    assert_eq!(progress(cluster.node(2)).await, (507, 0, 1));
    assert_eq!(checkpoints().await.unwrap(), 1);
    cluster.restart(2).await.unwrap();
    assert_eq!(
        shard(cluster.node(2)).propose_once("id", 7).await.unwrap(),
        7
    );
    assert_eq!(progress(cluster.node(2)).await, (507, 0, 0));
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn state_survives_the_deletion_of_the_storage_id() {
    let mut cluster = start(1).await;
    add(cluster.node(1), 5).await;
    purge_logs(&cluster, shard, 0).await;
    let id = cluster.directory(1).join("raft/snapshots/id");
    fs::remove_file(&id).unwrap();
    cluster.restart(1).await.unwrap();
    assert_eq!(progress(cluster.node(1)).await, (5, 0, 0));

    fs::remove_file(&id).unwrap();
    crate::eventually(|| id.exists()).await;
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn files_that_do_not_match_the_log_are_rebuilt() {
    let mut cluster = start(3).await;
    let (first, path) = (cluster.node(1).clone(), file(&cluster, 3));
    add(&first, 5).await;
    progress(cluster.node(3)).await;
    cluster.stop(3).await.unwrap();
    let older = fs::read(&path).unwrap();
    // While the log is complete, it is replayed.
    fs::remove_dir_all(path.parent().unwrap()).unwrap();
    cluster.restart(3).await.unwrap();
    assert_eq!(progress(cluster.node(3)).await, (5, 5, 0));

    add(&first, 5).await;
    let foreign = shard(&first).read(|it| fs::read(&it.path).unwrap()).await;
    for contents in [older, foreign.unwrap()] {
        purge_logs(&cluster, shard, 0).await;
        cluster.stop(3).await.unwrap();
        fs::write(&path, contents).unwrap();
        cluster.restart(3).await.unwrap();
        assert_eq!(progress(cluster.node(3)).await, (10, 0, 1));
    }
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn majority_that_has_lost_its_files_copies_them_from_the_last_replica() {
    let mut cluster = start(3).await;
    add(cluster.node(1), 5).await;
    purge_logs(&cluster, shard, 0).await;
    for id in [2, 3] {
        cluster.kill(id).await.unwrap();
        fs::remove_dir_all(cluster.directory(id).join("state")).unwrap();
    }
    cluster.restart(2).await.unwrap();
    assert_eq!(shard(cluster.node(2)).propose(1).await.unwrap(), 6);
    // This copy is ahead of the node's log.
    cluster.restart(3).await.unwrap();
    assert_eq!(progress(cluster.node(3)).await, (6, 0, 1));
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn copied_state_replaces_log_entries_that_were_never_committed() {
    let mut cluster = start(3).await;
    let old = leader_of(cluster.node(1), &shard(cluster.node(1))).await;
    add(cluster.node(old), 5).await;
    purge_logs(&cluster, shard, 0).await;
    cluster.partition([old]);
    let cut_off = shard(cluster.node(old)).with_timeout(Duration::from_millis(300));
    let results = join_all((0..50).map(|_| cut_off.propose(100))).await;
    assert!(results.iter().all(Result::is_err));
    cluster.kill(old).await.unwrap();
    cluster.heal();
    add(cluster.node(old % 3 + 1), 1).await;
    fs::remove_dir_all(cluster.directory(old).join("state")).unwrap();
    cluster.restart(old).await.unwrap();
    assert_eq!(shard(cluster.node(old)).propose(1).await.unwrap(), 7);
    assert_eq!(progress(cluster.node(old)).await.0, 7);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn only_copy_is_kept_if_it_does_not_match_the_log() {
    let mut cluster = start(1).await;
    let path = file(&cluster, 1);
    add(cluster.node(1), 5).await;
    let older = shard(cluster.node(1))
        .read(|it| fs::read(&it.path).unwrap())
        .await
        .unwrap();
    add(cluster.node(1), 5).await;
    purge_logs(&cluster, shard, 0).await;
    cluster.stop(1).await.unwrap();
    let current = fs::read(&path).unwrap();
    fs::write(&path, &older).unwrap();
    cluster.restart(1).await.unwrap();
    let error = timeout(PATIENCE, cluster.node(1).failed()).await.unwrap();
    assert_error(
        &error,
        ErrorKind::Storage,
        "are older than the start of the log",
    );
    assert_eq!(fs::read(&path).unwrap(), older);

    fs::write(&path, current).unwrap();
    cluster.restart(1).await.unwrap();
    assert_eq!(progress(cluster.node(1)).await, (10, 0, 0));
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn streaming_state_becomes_durable_and_survives_a_restore_and_a_recovery() {
    let cluster = TestCluster::start(1, |node| node.shards::<Sum>("sum", 1)).await;
    let (mut cluster, directory) = (cluster.unwrap(), tempfile::tempdir().unwrap());
    let backup = directory.path().join("backup");
    add(cluster.node(1), 3).await;
    purge_logs(&cluster, shard, 0).await;
    cluster.reconfigure(|node| node.durable_shards::<Sum>("sum", 1, Arc::default()));
    cluster.restart(1).await.unwrap();
    assert_eq!(progress(cluster.node(1)).await, (3, 0, 1));
    assert!(!cluster.directory(1).join("state/2").exists());

    add(cluster.node(1), 1).await;
    cluster.node(1).backup(&backup).await.unwrap();
    add(cluster.node(1), 100).await;
    cluster.stop(1).await.unwrap();
    // The files of the old cluster stay, and are ahead of the backup.
    for part in ["raft", "incarnation"] {
        fs::remove_dir_all(cluster.directory(1).join(part)).unwrap();
    }
    cluster.builder(1).restore(&backup).await.unwrap();
    cluster.restart(1).await.unwrap();
    assert_eq!(shard(cluster.node(1)).propose(1).await.unwrap(), 5);

    cluster.add_node().await.unwrap();
    add(cluster.node(1), 1).await;
    progress(cluster.node(2)).await;
    for id in [1, 2] {
        cluster.kill(id).await.unwrap();
    }
    cluster.builder(2).export(&backup).await.unwrap();
    cluster
        .builder(1)
        .recover(&[backup], |_| true)
        .await
        .unwrap();
    fs::remove_dir_all(cluster.directory(2)).unwrap();
    for id in [1, 2] {
        cluster.restart(id).await.unwrap();
    }
    cluster.node(1).wait_until_ready(PATIENCE).await.unwrap();
    assert_eq!(shard(cluster.node(1)).propose(1).await.unwrap(), 7);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn files_that_are_ahead_of_the_log_are_rebuilt() {
    let mut cluster = start(1).await;
    add(cluster.node(1), 5).await;
    cluster.stop(1).await.unwrap();
    let log = fs::read_dir(cluster.directory(1).join("raft/log")).unwrap();
    let paths = log.map(|entry| entry.unwrap().path());
    let older: Vec<_> = paths.map(|it| (fs::read(&it).unwrap(), it)).collect();
    cluster.restart(1).await.unwrap();
    add(cluster.node(1), 20).await;
    cluster.stop(1).await.unwrap();
    fs::remove_dir_all(cluster.directory(1).join("raft/log")).unwrap();
    fs::create_dir(cluster.directory(1).join("raft/log")).unwrap();
    for (bytes, path) in older {
        fs::write(path, bytes).unwrap();
    }
    cluster.restart(1).await.unwrap();
    assert_eq!(progress(cluster.node(1)).await, (5, 5, 0));
    cluster.shutdown().await.unwrap();
}
