//! The trouble of one shard does not reach the other shards or the probes.

use quicraft::testing::TestCluster;
use quicraft::{ErrorKind, Node};

use crate::{Counters, counters, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn shard_that_has_failed_everywhere_leaves_the_nodes_in_service() {
    let cluster = TestCluster::start(3, |node| counters(node).queries::<Counters>());
    let mut cluster = cluster.await.unwrap();
    let shards = |node: &Node| node.shards::<Counters>("counters").unwrap();
    let (poisoned, healthy) = (
        shards(cluster.node(1)).get(0),
        shards(cluster.node(1)).get(1),
    );
    healthy.unwrap().propose("a".to_owned()).await.unwrap();
    let poisoning =
        tokio::spawn(async move { poisoned.unwrap().propose("poison".to_owned()).await });
    let failed = |cluster: &TestCluster| {
        cluster
            .nodes()
            .find(|it| !it.failed_shards().is_empty())
            .cloned()
    };
    eventually(|| failed(&cluster).is_some()).await;
    poisoning.abort();
    let is_in_service = |node: &Node| {
        let health = node.health();
        health.is_ready() && health.is_live() && !health.reasons.is_empty()
    };
    eventually(|| cluster.nodes().all(is_in_service)).await;
    for id in 1..=3 {
        cluster.restart(id).await.unwrap();
        eventually(|| cluster.nodes().all(is_in_service)).await;
    }
    let results = shards(&failed(&cluster).unwrap())
        .query_all("a".to_owned())
        .await;
    let results = results
        .into_iter()
        .map(|it| it.map(|it| it.0).map_err(|it| it.kind()));
    assert!(results.eq([Err(ErrorKind::ShardFailed), Ok(1)]));
    for id in 1..=3 {
        cluster.stop(id).await.unwrap();
    }
}
