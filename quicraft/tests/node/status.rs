//! The status reports troubles that no request has run into yet.

use quicraft::admin::internal::diagnosis::Severity;
use quicraft::admin::internal::measure_load;
use tokio::time::Instant;

use crate::{PATIENCE, cluster, diagnosis_when, increment, shard, warns_of};

/// On a fast machine, the cluster forms before the nodes have probed each other.
#[tokio::test(flavor = "multi_thread")]
async fn new_test_cluster_is_ready_on_every_node() {
    let cluster = cluster(2).await;
    for node in cluster.nodes() {
        let health = node.health();
        assert!(health.is_ready(), "node {}: {health}", node.id());
    }
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn load_shows_the_shard_that_is_written() {
    let cluster = cluster(3).await;
    let node = cluster.node(1);
    let key = "x".repeat(10_000);
    increment(node, &key).await;
    let writing = async {
        loop {
            increment(node, &key).await;
        }
    };
    let loads = tokio::select! {
        loads = measure_load(node.manager(), Instant::now() + PATIENCE) => loads.unwrap(),
        () = writing => unreachable!(),
    };

    let written = shard(node, &key).name().clone();
    let (hot, others): (Vec<_>, _) = loads.iter().partition(|load| load.name == written);
    assert_eq!(others.len(), 2, "{loads:?}");
    assert!(hot[0].bytes > Some(10_000), "{loads:?}");
    for other in others {
        assert!(other.bytes < Some(10_000), "{loads:?}");
        assert!(
            other.entries_per_second.unwrap() < hot[0].entries_per_second.unwrap(),
            "{loads:?}"
        );
    }
    cluster.shutdown().await.unwrap();
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn node_near_its_memory_limit_warns_and_keeps_serving() {
    let cluster = cluster(3).await;
    let inspector = quicraft::manager::internal::Inspector::new(cluster.node(2).manager());
    inspector.set_memory_limit(1 << 20);
    let diagnosis =
        diagnosis_when(cluster.node(1), |diagnosis| warns_of(diagnosis, "memory")).await;
    assert!(
        warns_of(&diagnosis, "node 2") || warns_of(&diagnosis, "Node 2"),
        "{diagnosis:#?}"
    );
    let health = cluster.node(2).health();
    assert!(health.is_ready(), "{health}");
    assert_eq!(increment(cluster.node(2), "a").await, 1);

    inspector.set_memory_limit(1 << 50);
    diagnosis_when(cluster.node(1), |diagnosis| {
        diagnosis.severity == Severity::Ok
    })
    .await;
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn peers_report_the_fault_that_has_stopped_a_node() {
    let mut cluster = cluster(3).await;
    cluster.node(3).transport().set_fault("the disk is on fire");
    cluster.stop(3).await.unwrap();
    diagnosis_when(cluster.node(1), |diagnosis| {
        warns_of(diagnosis, "the disk is on fire")
    })
    .await;

    cluster.restart(3).await.unwrap();
    diagnosis_when(cluster.node(1), |diagnosis| {
        diagnosis.severity == Severity::Ok
    })
    .await;
    cluster.shutdown().await.unwrap();
}
