//! Commands that carry an ID from the application's own client.

use std::time::Duration;

use futures_util::future::try_join_all;
use quicraft::testing::TestCluster;
use quicraft::{Error, ErrorKind, Node};

use crate::{assert_error, cluster, count, counters, shard};

async fn once(node: &Node, id: &str) -> Result<u64, Error> {
    shard(node, "a").propose_once(id, "a".to_owned()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn id_is_applied_once_on_any_node_and_after_a_restart() {
    let mut cluster = cluster(3).await;
    for (id, expected) in [("first", 1), ("second", 2)] {
        let everywhere = try_join_all(cluster.nodes().map(|node| once(node, id)));
        assert_eq!(everywhere.await.unwrap(), [expected; 3]);
    }
    // Node 1 replays its log, and the others load a snapshot.
    cluster.kill(1).await.unwrap();
    for id in 1..=3 {
        cluster.restart(id).await.unwrap();
    }
    assert_eq!(once(cluster.node(2), "first").await.unwrap(), 1);
    assert_eq!(count(cluster.node(1), "a").await, 2);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn full_table_refuses_new_ids_until_old_ones_expire() {
    let retention = Duration::from_secs(60 * 60);
    let limited = move |node| counters(node).remember_requests(retention, 200);
    let cluster = TestCluster::start(1, limited).await.unwrap();
    let node = cluster.node(1);
    assert_eq!(once(node, "first").await.unwrap(), 1);
    assert_eq!(once(node, "second").await.unwrap(), 2);
    let error = once(node, "third").await.unwrap_err();
    assert_error(&error, ErrorKind::Unavailable, "200 bytes of request IDs");
    assert_eq!(once(node, "first").await.unwrap(), 1);
    cluster.advance_time(retention).await;
    assert_eq!(once(node, "third").await.unwrap(), 3);
    assert_eq!(once(node, "first").await.unwrap(), 4);
    cluster.shutdown().await.unwrap();
}
