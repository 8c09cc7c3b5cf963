//! The trouble of one shard does not reach the other shards or the probes.

use std::panic::catch_unwind;

use quicraft::testing::TestCluster;
use quicraft::{ErrorKind, Node, Queryable, StateMachine};
use tokio::runtime::Handle;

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

/// A state whose query says whether it is quick, and returns whether it was allowed to block.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Blocking;

impl StateMachine for Blocking {
    type Command = ();
    type Response = ();

    fn apply(&mut self, (): ()) {}
}

impl Queryable for Blocking {
    type Query = bool;
    type Output = bool;

    fn query(&self, _: &bool) -> bool {
        // `block_on` panics on a thread that still runs a worker.
        catch_unwind(|| Handle::current().block_on(async {})).is_ok()
    }

    fn is_quick(is_quick: &bool) -> bool {
        *is_quick
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_quick_query_keeps_its_worker() {
    let cluster = TestCluster::start(1, |node| {
        node.shards::<Blocking>("blocking", 1).queries::<Blocking>()
    });
    let cluster = cluster.await.unwrap();
    let shards = cluster.node(1).shards::<Blocking>("blocking").unwrap();
    for is_quick in [false, true] {
        let shard = shards.get(0).unwrap();
        let may_block = tokio::spawn(async move { shard.query(is_quick).await });
        assert_eq!(may_block.await.unwrap().unwrap(), !is_quick);
    }
}
