//! No request depends on whether another caller polls its future, or on that caller's runtime.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use quicraft::testing::TestCluster;
use quicraft::{Error, Node, NodeBuilder, Shard};
use tokio::runtime::Builder;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;

use crate::{Counters, PATIENCE, increment, shard, transfer};

type Request = BoxFuture<'static, Result<(), Error>>;

/// The kinds of request. Only the first five work on a node without a replica.
const KINDS: [fn(Shard<Counters>) -> Request; 8] = [
    |shard| async move { shard.propose("a".to_owned()).await.map(drop) }.boxed(),
    // This command fills the window.
    |shard| async move { shard.propose("x".repeat(200 << 10)).await.map(drop) }.boxed(),
    |shard| async move { shard.propose_once("id", "a".to_owned()).await.map(drop) }.boxed(),
    |shard| async move { shard.query("a".to_owned()).await.map(drop) }.boxed(),
    |shard| async move { shard.wait_for_answer("a".to_owned()).await.map(drop) }.boxed(),
    |shard| async move { shard.read(|_| ()).await }.boxed(),
    |shard| {
        async move {
            shard
                .read_local(shard.acknowledged_index(), |_| ())
                .await
                .map(drop)
        }
        .boxed()
    },
    |shard| async move { shard.wait_for(|state| state.0.get("a").map(drop)).await }.boxed(),
];

/// Starts four nodes that allow few requests. Returns the shard's leader, a follower, and the node
/// without a replica.
async fn cluster() -> (TestCluster, [Node; 3]) {
    let configure = |node: NodeBuilder| {
        node.shards::<Counters>("counters", 1)
            .replicas("counters", 3)
            .queries::<Counters>()
            .configure_manager(|config| (config.requests_max, config.balances_leaders) = (8, false))
    };
    let cluster = TestCluster::start(4, configure).await.unwrap();
    let shard = shard(cluster.node(1), "");
    let replicas = shard.replicas();
    transfer(cluster.node(1), shard.name(), replicas[0]).await;
    let outsider = (1..=4).find(|id| !replicas.contains(id)).unwrap();
    let nodes = [replicas[0], replicas[1], outsider].map(|id| cluster.node(id).clone());
    (cluster, nodes)
}

/// Polls `request` until it has waited `waits` times. Returns whether it is still pending.
async fn advance(request: &mut Request, mut waits: u32) -> bool {
    let polled = poll_fn(|context| {
        waits -= 1;
        match request.poll_unpin(context) {
            Poll::Pending if waits == 0 => Poll::Ready(true),
            polled => polled.map(|result| result.map(|()| false).unwrap()),
        }
    });
    polled.await
}

/// Two clients keep writing, so that reads often have to wait for the state.
#[tokio::test(flavor = "multi_thread")]
async fn every_request_finishes_while_others_are_stalled_at_each_of_their_waits() {
    let (cluster, nodes) = cluster().await;
    let writers = [(); 2].map(|()| {
        let leader = nodes[0].clone();
        tokio::spawn(async move { while increment(&leader, "a").await > 0 {} })
    });
    let mut stalled = Vec::new();
    for (node, kinds) in nodes.iter().zip([&KINDS[..], &KINDS, &KINDS[..5]]) {
        for (kind, start) in kinds.iter().enumerate() {
            for waits in 1.. {
                let mut request = start(shard(node, ""));
                if !advance(&mut request, waits).await {
                    break;
                }
                stalled.push(request);
                for other in kinds {
                    let result = timeout(PATIENCE / 2, other(shard(node, ""))).await;
                    let place = format!("node {}, kind {kind}, wait {waits}", node.id());
                    result.expect(&place).expect(&place);
                }
            }
        }
    }
    assert!(stalled.len() > 2 * KINDS.len());
    for writer in writers {
        writer.abort();
        assert!(writer.await.unwrap_err().is_cancelled());
    }
    drop(stalled);
    cluster.shutdown().await.unwrap();
}

/// The shard has no majority, and the requests would wait for a day.
#[tokio::test(flavor = "multi_thread")]
async fn every_request_ends_when_its_node_shuts_down() {
    let (mut cluster, [leader, follower, outsider]) = cluster().await;
    for node in [&follower, &outsider] {
        increment(node, "b").await;
    }
    let replicas = shard(&leader, "").replicas();
    drop(leader);
    for id in replicas.into_iter().filter(|&id| id != follower.id()) {
        cluster.kill(id).await.unwrap();
    }
    for (node, kinds) in [(outsider, &KINDS[..5]), (follower, &KINDS)] {
        let mut requests = JoinSet::new();
        for start in kinds {
            let mut request = start(shard(&node, "").with_timeout(Duration::MAX));
            if advance(&mut request, 1).await {
                requests.spawn(request);
            }
        }
        node.shutdown().await.unwrap();
        let results = timeout(PATIENCE / 2, requests.join_all()).await.unwrap();
        assert!(results.len() >= 5 && results.iter().all(Result::is_err));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn waiters_do_not_depend_on_the_runtime_of_the_first() {
    let (cluster, [leader, _, outsider]) = cluster().await;
    let wait = |name: &str| {
        let (shard, name) = (shard(&outsider, ""), name.to_owned());
        async move { shard.wait_for_answer(name).await.map(drop) }.boxed()
    };
    // After its first wait, a query is pending on the leader.
    let mut first = wait("first");
    let blocking = spawn_blocking(move || {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(advance(&mut first, 2))
    });
    assert!(blocking.await.unwrap());
    let mut second = wait("second");
    assert!(advance(&mut second, 2).await);
    increment(&leader, "second").await;
    timeout(PATIENCE / 2, second).await.unwrap().unwrap();
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn query_of_all_shards_ends_at_its_timeout() {
    let configure = |node: NodeBuilder| node.shards::<Counters>("c", 40).queries::<Counters>();
    let mut cluster = TestCluster::start(2, configure).await.unwrap();
    let shards = cluster.node(1).shards::<Counters>("c").unwrap();
    let results = shards.query_all_within("a".to_owned(), PATIENCE).await;
    assert!(results.len() == 40 && results.iter().all(Result::is_ok));
    cluster.kill(2).await.unwrap();
    let results = shards.query_all_within("a".to_owned(), Duration::from_millis(200));
    let results = timeout(Duration::from_secs(9), results).await.unwrap();
    let is_unavailable = |it: &Error| it.kind() == quicraft::ErrorKind::Unavailable;
    let failed = results
        .iter()
        .filter(|it| it.as_ref().is_err_and(is_unavailable));
    assert_eq!(failed.count(), 40);
    cluster.kill(1).await.unwrap();
}
