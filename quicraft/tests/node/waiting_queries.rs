//! Queries that wait for their answer, on nodes with and without a replica.

use std::time::Duration;

use futures_util::future::join_all;
use quicraft::testing::TestCluster;
use quicraft::{ErrorKind, Node, NodeBuilder};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::{Counters, PATIENCE, assert_error, increment, leader, shard};

fn one_shard(node: NodeBuilder) -> NodeBuilder {
    let node = node.configure_manager(|config| config.rebalance_delay = Duration::from_millis(500));
    node.shards::<Counters>("counters", 1)
        .replicas("counters", 3)
        .queries::<Counters>()
}

/// Starts five nodes, and returns the IDs of a replica and of a node without one.
async fn five_nodes() -> (TestCluster, u64, u64) {
    let cluster = TestCluster::start(5, one_shard).await.unwrap();
    cluster.wait_until_balanced().await.unwrap();
    let replicas = shard(cluster.node(1), "").replicas();
    let outsider = (1..=5).find(|id| !replicas.contains(id)).unwrap();
    (cluster, replicas[0], outsider)
}

/// Waits in the background until the counter `name` exists.
fn wait(node: &Node, name: &str) -> JoinHandle<Result<u64, quicraft::Error>> {
    let (shard, name) = (shard(node, name), name.to_owned());
    tokio::spawn(async move { Ok(shard.wait_for_answer(name).await?.0) })
}

async fn answer(waiter: JoinHandle<Result<u64, quicraft::Error>>) -> u64 {
    // A query that is woken only by the end of a poll takes longer than this.
    timeout(PATIENCE / 2, waiter)
        .await
        .unwrap()
        .unwrap()
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_query_survives_a_failover_and_the_move_of_its_replica() {
    let (mut cluster, replica, outsider) = five_nodes().await;
    let node = cluster.node(outsider).clone();
    let [first, second, third] = ["a", "b", "c"].map(|name| wait(&node, name));
    increment(&node, "a").await;
    assert_eq!(answer(first).await, 1);

    let killed = leader(cluster.node(replica), "").await;
    cluster.kill(killed).await.unwrap();
    increment(&node, "b").await;
    assert_eq!(answer(second).await, 1);
    cluster.restart(killed).await.unwrap();

    #[expect(clippy::needless_collect, reason = "the waits must start now")]
    let local: Vec<_> = cluster.nodes().map(|node| wait(node, "c")).collect();
    node.set_replicas("counters", 1).await.unwrap();
    cluster.wait_until_balanced().await.unwrap();
    assert!(!third.is_finished());
    increment(&node, "c").await;
    assert_eq!(
        join_all(local.into_iter().chain([third]).map(answer)).await,
        [1; 6]
    );

    let stopped = wait(&node, "d");
    let large = wait(&node, &"e".repeat(5 << 10)).await.unwrap();
    assert_error(&large.unwrap_err(), ErrorKind::Rejected, "4096");
    cluster.shutdown().await.unwrap();
    let stopped = timeout(PATIENCE / 2, stopped).await.unwrap().unwrap();
    assert_eq!(stopped.unwrap_err().kind(), ErrorKind::Stopped);
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_query_that_requires_a_leader_fails_with_and_without_a_replica() {
    let (mut cluster, replica, outsider) = five_nodes().await;
    let waiters = [replica, outsider].map(|id| {
        let shard = shard(cluster.node(id), "a").require_leader();
        tokio::spawn(async move { shard.wait_for_answer("a".to_owned()).await })
    });
    // A request that starts later gives the queries time to begin their wait.
    increment(cluster.node(outsider), "b").await;

    cluster.partition([replica, outsider]);
    for waiter in waiters {
        let error = timeout(PATIENCE / 2, waiter).await.unwrap().unwrap();
        assert_error(&error.unwrap_err(), ErrorKind::Unavailable, "is cut off");
    }
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "measures idle traffic for two minutes"]
async fn thousand_waiting_queries_add_little_idle_traffic() {
    let (cluster, _, outsider) = five_nodes().await;
    let node = cluster.node(outsider);
    let total = || {
        node.transport()
            .status()
            .iter()
            .map(|it| it.sent_bytes + it.received_bytes)
            .sum::<u64>()
    };
    let traffic = async || {
        sleep(Duration::from_secs(5)).await;
        let before = total();
        sleep(Duration::from_secs(60)).await;
        total() - before
    };
    let idle = traffic().await;
    #[expect(clippy::needless_collect, reason = "the waits must start now")]
    let waiters: Vec<_> = (0..1_000).map(|_| wait(node, "a")).collect();
    let waiting = traffic().await;
    println!("{idle} bytes per minute when idle, and {waiting} with waiting queries");
    assert!(waiting < idle + idle / 10);
    increment(node, "a").await;
    assert_eq!(join_all(waiters.into_iter().map(answer)).await, [1; 1_000]);
    cluster.shutdown().await.unwrap();
}
