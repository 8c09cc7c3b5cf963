//! Deleted data leaves the files of every node.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use quicraft::manager::GroupAction;
use quicraft::testing::TestCluster;
use quicraft::{NodeBuilder, StateMachine};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{PATIENCE, eventually};

const SECRET: &str = "a customer's secret";

#[derive(Default, Serialize, Deserialize)]
struct Texts(BTreeSet<String>);

impl StateMachine for Texts {
    /// A text to add, or `None` to delete all texts.
    type Command = Option<String>;
    type Response = ();

    fn apply(&mut self, text: Option<String>) {
        match text {
            Some(text) => self.0.extend([text]),
            None => self.0.clear(),
        }
    }
}

fn holds_secret(path: &Path) -> bool {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flatten().any(|entry| holds_secret(&entry.path()));
    }
    fs::read(path).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(SECRET))
}

async fn assert_erased(cluster: TestCluster) {
    let texts = cluster.node(1).shards::<Texts>("texts").unwrap();
    let shard = texts.for_key("").with_timeout(PATIENCE);
    let directories = || cluster.nodes().map(|node| cluster.directory(node.id()));
    shard.propose(Some(SECRET.to_owned())).await.unwrap();
    eventually(|| directories().all(|directory| holds_secret(&directory))).await;
    shard.propose(None).await.unwrap();
    // The shards of a test cluster take no snapshot when they become idle.
    for node in cluster.nodes() {
        let texts = node.shards::<Texts>("texts").unwrap();
        let replica = texts.for_key("").with_timeout(PATIENCE);
        replica.read(|_| ()).await.unwrap();
        let group = node.manager().operations(shard.name()).unwrap();
        let deadline = Instant::now() + PATIENCE;
        group.act(GroupAction::Snapshot, deadline).await.unwrap();
    }
    eventually(|| !directories().any(|directory| holds_secret(&directory))).await;
    cluster.shutdown().await.unwrap();
}

fn texts(node: NodeBuilder) -> NodeBuilder {
    node.shards::<Texts>("texts", 1)
}

#[tokio::test]
async fn single_node_erases_deleted_data_within_seconds() {
    assert_erased(TestCluster::start(1, texts).await.unwrap()).await;
}

#[tokio::test]
async fn cluster_erases_deleted_data_after_the_retention_time() {
    let retention = Some(Duration::from_secs(1));
    let declare =
        move |node| texts(node).configure_manager(|config| config.log_retention_time = retention);
    let cluster = TestCluster::start(3, declare).await.unwrap();
    // The meta group takes a snapshot too, however few entries it has.
    let snapshot = cluster.directory(1).join("raft/snapshots/1.snapshot");
    eventually(|| snapshot.exists()).await;
    assert_erased(cluster).await;
}
