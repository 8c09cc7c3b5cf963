//! The status reports troubles that no request has run into yet.

use quicraft::admin::internal::diagnosis::Severity;

use crate::{cluster, diagnosis_when, increment, warns_of};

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
    assert!(cluster.node(2).health().is_ready());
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
