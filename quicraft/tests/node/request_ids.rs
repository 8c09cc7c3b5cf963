//! Commands that carry an ID from the application's own client.

use std::time::Duration;

use futures_util::future::try_join_all;
use quicraft::testing::TestCluster;
use quicraft::{Error, ErrorKind, Node, NodeBuilder, StateMachine};
use serde::{Deserialize, Serialize};

use crate::{PATIENCE, assert_error, cluster, count, counters, shard, transfer};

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

/// A counter whose release `RELEASE` pads its responses with as many hundred bytes.
#[derive(Default, Serialize, Deserialize)]
struct Receipts<const RELEASE: usize>(u64);

impl<const RELEASE: usize> StateMachine for Receipts<RELEASE> {
    type Command = ();
    type Response = String;

    fn apply(&mut self, (): ()) -> String {
        self.0 += 1;
        " ".repeat(100 * RELEASE)
    }
}

fn receipts<const RELEASE: usize>(node: NodeBuilder) -> NodeBuilder {
    let node = node.remember_requests(Duration::from_secs(3_600), 4_000);
    node.shards::<Receipts<RELEASE>>("receipts", 1)
        .release(RELEASE as u64)
}

#[tokio::test(flavor = "multi_thread")]
async fn releases_with_responses_of_different_sizes_refuse_the_same_ids() {
    for leader in [1, 2] {
        let mut cluster = TestCluster::start(2, receipts::<1>).await.unwrap();
        cluster.reconfigure(receipts::<2>);
        cluster.restart(2).await.unwrap();
        cluster.node(2).wait_until_ready(PATIENCE).await.unwrap();
        let old = cluster.node(1).shards::<Receipts<1>>("receipts").unwrap();
        let new = cluster.node(2).shards::<Receipts<2>>("receipts").unwrap();
        let old = old.for_key("");
        transfer(cluster.node(1), old.name(), leader).await;
        let mut accepted = 0_u64;
        let error = loop {
            match old.propose_once(accepted.to_le_bytes(), ()).await {
                Ok(_) => accepted += 1,
                Err(error) => break error,
            }
        };
        assert_error(&error, ErrorKind::Unavailable, "4000 bytes of request IDs");
        assert_eq!(old.read(|it| it.0).await.unwrap(), accepted);
        assert_eq!(new.for_key("").read(|it| it.0).await.unwrap(), accepted);
        cluster.shutdown().await.unwrap();
    }
}
