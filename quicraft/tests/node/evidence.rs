//! Steps that cannot be undone, and the nodes that keep the cluster from taking them.

use std::fs;

use quicraft::testing::TestCluster;
use quicraft::{ErrorKind, NodeBuilder, StateMachine};
use serde::{Deserialize, Serialize};

use crate::{
    Counters, assert_error, count, counters, diagnosis_when, eventually, increment, shard,
    snapshot, warns_of,
};

/// A state that cannot read the snapshots of [`Counters`].
#[derive(Default, Serialize, Deserialize)]
struct Incompatible(u64);

impl StateMachine for Incompatible {
    type Command = String;
    type Response = u64;

    fn apply(&mut self, _: String) -> u64 {
        self.0
    }
}

fn incompatible(node: NodeBuilder) -> NodeBuilder {
    node.shards::<Incompatible>("counters", 2)
}

fn with_more(node: NodeBuilder, shards: u32) -> NodeBuilder {
    counters(node).shards::<Counters>("more", shards)
}

/// Stops all nodes, and starts them with `configure`.
async fn restart_all(
    cluster: &mut TestCluster,
    configure: impl Fn(NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
) {
    let ids: Vec<_> = cluster.nodes().map(quicraft::Node::id).collect();
    for &id in &ids {
        cluster.stop(id).await.unwrap();
    }
    cluster.reconfigure(configure);
    for id in ids {
        cluster.restart(id).await.unwrap();
    }
}

/// Waits until the release history of the node `id` has a line that starts with `start`.
async fn recorded(cluster: &TestCluster, id: u64, start: &str) {
    let path = cluster.directory(id).join("incarnation/release-history");
    let has_line = |text: String| text.lines().any(|line| line.starts_with(start));
    eventually(|| fs::read_to_string(&path).is_ok_and(has_line)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn releases_that_cannot_load_a_shard_can_be_rolled_back() {
    let first = |node| counters(node).release(1);
    let mut cluster = TestCluster::start(3, first).await.unwrap();
    increment(cluster.node(1), "a").await;
    snapshot(cluster.node(1)).await;

    // The failure in release 2 does not excuse the same failure in release 3.
    for release in [2, 3] {
        restart_all(&mut cluster, move |node| {
            incompatible(node).release(release)
        })
        .await;
        for node in cluster.nodes() {
            node.failed().await;
        }
        let error = cluster.node(2).activate_release().await.unwrap_err();
        assert_error(&error, ErrorKind::Rejected, "node 1 is not ready");
        assert_error(&error, ErrorKind::Rejected, "has failed");
    }

    restart_all(&mut cluster, first).await;
    assert_eq!(count(cluster.node(3), "a").await, 1);
    let fixed = cluster.upgrade(|node| counters(node).release(2));
    fixed.await.unwrap();
    assert_eq!(cluster.node(1).activate_release().await.unwrap(), 2);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn shard_that_was_already_broken_does_not_block_the_next_release() {
    let first = |node| counters(node).release(1);
    let mut cluster = TestCluster::start(1, first).await.unwrap();
    let poisoned = shard(cluster.node(1), "poison");
    poisoned.propose("poison".to_owned()).await.unwrap_err();
    recorded(&cluster, 1, "failed").await;

    cluster.kill(1).await.unwrap();
    cluster.reconfigure(|node| counters(node).release(2));
    cluster.restart(1).await.unwrap();
    cluster.node(1).failed().await;
    eventually(|| cluster.node(1).active_release() == 2).await;
    cluster.kill(1).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_are_created_only_once_all_nodes_declare_them_alike() {
    let mut cluster = crate::cluster(2).await;
    cluster.reconfigure(|node| with_more(node, 2));
    cluster.restart(1).await.unwrap();
    let error = cluster.node(1).create_shards("more").await.unwrap_err();
    assert_error(&error, ErrorKind::Rejected, "node 2");
    assert_error(&error, ErrorKind::Rejected, "does not declare them");

    cluster.reconfigure(|node| with_more(node, 3));
    cluster.restart(2).await.unwrap();
    let error = cluster.node(1).create_shards("more").await.unwrap_err();
    assert_error(&error, ErrorKind::Rejected, "it declares 3 of them");

    cluster.restart(1).await.unwrap();
    cluster.node(1).create_shards("more").await.unwrap();
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_are_not_retired_while_a_node_may_declare_them() {
    let mut cluster = TestCluster::start(3, |node| with_more(node, 1))
        .await
        .unwrap();
    cluster.reconfigure(counters);
    for id in [1, 2] {
        cluster.restart(id).await.unwrap();
    }
    let error = cluster.node(1).retire_shards("more").await.unwrap_err();
    assert_error(&error, ErrorKind::Rejected, "node 3");
    assert_error(&error, ErrorKind::Rejected, "it still declares them");

    cluster.stop(3).await.unwrap();
    let error = cluster.node(1).retire_shards("more").await.unwrap_err();
    assert_error(&error, ErrorKind::Rejected, "may still declare them");
    let is_unused = |diagnosis: &_| warns_of(diagnosis, "no longer declares");
    let diagnosis = diagnosis_when(cluster.node(1), is_unused).await;
    assert!(!format!("{diagnosis:?}").contains("shards retire"));

    cluster.restart(3).await.unwrap();
    assert_eq!(cluster.node(1).retire_shards("more").await.unwrap(), 1);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_node_does_not_keep_shards_that_the_active_release_has_dropped() {
    let first = |node| with_more(node, 1).release(1);
    let mut cluster = TestCluster::start(3, first).await.unwrap();
    recorded(&cluster, 1, "declared more").await;
    let second = cluster.upgrade(|node| counters(node).release(2));
    second.await.unwrap();

    cluster.kill(3).await.unwrap();
    assert_eq!(cluster.node(1).retire_shards("more").await.unwrap(), 1);
    cluster.node(1).remove_node(3).await.unwrap();
    cluster.shutdown().await.unwrap();
}
