//! Snapshots limit the log, and deleting data releases disk space.

use std::collections::BTreeMap;
use std::fs;

use quicraft::testing::TestCluster;
use quicraft::{ErrorKind, Node, NodeBuilder, Shard, StateMachine};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::{PATIENCE, assert_error, eventually, snapshot};

#[derive(Default, Serialize, Deserialize)]
struct Text(String);

#[derive(Serialize, Deserialize)]
enum Change {
    Append(usize),
    Truncate(usize),
}

impl StateMachine for Text {
    type Command = Change;
    type Response = ();

    fn apply(&mut self, change: Change) {
        match change {
            Change::Append(bytes) => self.0.push_str(&"x".repeat(bytes)),
            Change::Truncate(bytes) => self.0.truncate(bytes),
        }
    }

    fn frees_space(change: &Change) -> bool {
        matches!(change, Change::Truncate(_))
    }
}

fn text(node: NodeBuilder) -> NodeBuilder {
    node.shards::<Text>("text", 1)
}

fn shard(cluster: &TestCluster) -> Shard<Text> {
    let shards = cluster.node(1).shards::<Text>("text").unwrap();
    shards.for_key("").with_timeout(PATIENCE)
}

/// Returns a cluster whose snapshot holds `bytes` bytes.
async fn filled(bytes: usize) -> TestCluster {
    let cluster = TestCluster::start(1, text).await.unwrap();
    shard(&cluster)
        .propose(Change::Append(bytes))
        .await
        .unwrap();
    snapshot(cluster.node(1)).await;
    cluster
}

async fn wait_for_snapshot_below(cluster: &TestCluster, bytes: u64) {
    let file = cluster.directory(1).join("raft/snapshots/2.snapshot");
    eventually(|| fs::metadata(&file).unwrap().len() < bytes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_shrinks_after_a_small_command_deletes_most_of_the_state() {
    let cluster = filled(1 << 20).await;
    shard(&cluster).propose(Change::Truncate(10)).await.unwrap();
    wait_for_snapshot_below(&cluster, 1_000).await;
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn low_disk_accepts_a_delete_and_releases_even_a_little_space() {
    let mut cluster = filled(100_000).await;
    cluster.reconfigure(|node| {
        text(node).configure_manager(|config| config.disk_reserve_bytes = Some(u64::MAX))
    });
    cluster.restart(1).await.unwrap();
    let (manager, shard) = (cluster.node(1).manager(), shard(&cluster));
    let mut events = manager.events();
    shard.read(|_| ()).await.unwrap();
    while manager.check_space(shard.name()).is_ok() {
        drop(timeout(PATIENCE, events.recv()).await.unwrap());
    }
    let error = shard.propose(Change::Append(1)).await.unwrap_err();
    assert_error(&error, ErrorKind::Unavailable, "low on disk space");
    shard.propose(Change::Truncate(90_000)).await.unwrap();
    wait_for_snapshot_below(&cluster, 91_000).await;
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_take_their_snapshots_at_different_entries() {
    let cluster = TestCluster::start(3, text).await.unwrap();
    let shard = shard(&cluster);
    let covered = |node: &Node| {
        let replica = node.manager().operations(shard.name()).unwrap();
        replica.status().snapshot_index.unwrap_or(0)
    };
    // Returns the index of each replica's first snapshot after the entry at `index`, in order.
    let next_snapshots = async |index: u64| {
        let mut found = BTreeMap::new();
        while found.len() < 3 {
            shard.propose(Change::Append(0)).await.unwrap();
            for node in cluster.nodes().filter(|node| covered(node) > index) {
                found.entry(node.id()).or_insert_with(|| covered(node));
            }
        }
        let mut indexes: Vec<_> = found.into_values().collect();
        indexes.sort_unstable();
        indexes
    };

    // A state of this size is saved after about 600 commands.
    shard.propose(Change::Append(100_000)).await.unwrap();
    next_snapshots(shard.acknowledged_index()).await;
    let indexes = next_snapshots(shard.acknowledged_index()).await;
    assert!(
        indexes.is_sorted_by(|earlier, later| earlier + 50 < *later),
        "{indexes:?}"
    );

    // No replica keeps the head start of the large state.
    shard.propose(Change::Truncate(0)).await.unwrap();
    next_snapshots(shard.acknowledged_index()).await;
    let start = shard.acknowledged_index();
    let indexes = next_snapshots(start).await;
    assert!(indexes[2] < start + 300, "{start}, {indexes:?}");
    cluster.shutdown().await.unwrap();
}
