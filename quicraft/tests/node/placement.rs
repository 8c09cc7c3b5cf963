//! Leaders and replicas stay away from nodes that cannot serve them.

use std::sync::mpsc;
use std::time::Duration;

use quicraft::testing::TestCluster;
use quicraft::{ErrorKind, NodeBuilder};
use tokio::sync::oneshot;
use tokio::task::block_in_place;

use crate::{Counters, assert_error, counters, eventually, increment, leader, shard};

// The stuck state blocks a worker.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn leader_whose_state_is_stuck_resigns() {
    let impatient =
        |node| counters(node).configure_manager(|it| it.health_grace = Duration::from_secs(1));
    let cluster = TestCluster::start(3, impatient).await.unwrap();
    let stuck = leader(cluster.node(1), "a").await;
    let (own, other) = (shard(cluster.node(stuck), "a"), cluster.node(stuck % 3 + 1));
    let ((release, released), (hold, held)) = (mpsc::channel::<()>(), oneshot::channel());
    let reading = tokio::spawn(async move {
        let blocked = own.read(move |_| block_in_place(|| (hold.send(()), released.recv())));
        blocked.await.map(drop)
    });
    held.await.unwrap();
    assert_eq!(increment(other, "a").await, 1);
    assert_ne!(leader(other, "a").await, stuck);
    drop(release);
    reading.await.unwrap().unwrap();
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_is_listed_until_it_is_cancelled() {
    let cluster = crate::cluster(3).await;
    let node = cluster.node(1);
    node.drain(2).await.unwrap();
    assert_error(
        &node.drain(3).await.unwrap_err(),
        ErrorKind::Rejected,
        "would leave 3 groups",
    );
    let drain = node.operations().unwrap().pop().unwrap();
    assert_eq!(
        (drain.intent.to_string(), drain.outcome),
        ("drain node 2".to_owned(), None)
    );
    node.cancel_operation(drain.id).await.unwrap();
    node.drain(3).await.unwrap();
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn new_shards_go_to_nodes_that_are_running() {
    let mut cluster = crate::cluster(5).await;
    cluster.reconfigure(|node| counters(node).shards::<Counters>("more", 5));
    for id in 1..=3 {
        cluster.restart(id).await.unwrap();
    }
    cluster.node(1).set_replicas("more", 3).await.unwrap();
    for id in 4..=5 {
        cluster.kill(id).await.unwrap();
    }
    cluster.node(1).create_shards("more").await.unwrap();
    let state = cluster.node(1).manager().cluster_state().unwrap();
    let created = state.groups.iter().filter(|it| it.0.family() == "more");
    assert_eq!(
        created.filter(|it| it.1.voters == [1, 2, 3].into()).count(),
        5
    );
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_another_number_of_shards_is_not_ready_and_receives_none() {
    let with = |count| {
        move |node: NodeBuilder| {
            let node = node.configure_manager(|it| it.rebalance_delay = Duration::ZERO);
            node.shards::<Counters>("counters", count)
                .replicas("counters", 3)
        }
    };
    let mut cluster = TestCluster::start(3, with(4)).await.unwrap();
    cluster.reconfigure(with(5));
    let misfit = cluster.add_node().await.unwrap();
    let health = || cluster.node(misfit).health();
    eventually(|| health().to_string().contains("shards")).await;
    assert!(!health().is_ready());
    cluster.reconfigure(with(4));
    let fit = cluster.add_node().await.unwrap();
    let held = |id| {
        let state = cluster.node(1).manager().cluster_state().unwrap();
        state
            .groups_of(id)
            .filter(|it| it.0.shard().is_some())
            .count()
    };
    eventually(|| (held(misfit), held(fit)) == (0, 3)).await;
    cluster.node(1).remove_node(misfit).await.unwrap();
    cluster.stop(misfit).await.unwrap();
    cluster.shutdown().await.unwrap();
}
