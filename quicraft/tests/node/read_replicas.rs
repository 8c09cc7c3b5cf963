//! Nodes that have a replica of every shard, and never vote or lead.

use quicraft::admin::internal::diagnosis::Severity;
use quicraft::manager::{GroupName, GroupRole};
use quicraft::testing::TestCluster;
use quicraft::{ErrorKind, Node, NodeBuilder};

use crate::{
    Counters, PATIENCE, assert_error, cluster, count, counters, diagnosis_when, eventually,
    increment, shard,
};

/// Waits until `node` runs `groups` groups, and is a learner in the record and the membership of each.
async fn assert_only_learns(node: &Node, groups: usize) {
    let manager = node.manager();
    let learns = |name: &GroupName| {
        let group = manager.operations(name);
        group.is_ok_and(|group| group.status().learners.contains(&node.id()))
    };
    eventually(|| {
        let state = manager.cluster_state().unwrap();
        let learned = state
            .groups_of(node.id())
            .filter(|&(name, role)| role == GroupRole::Learner && learns(name));
        learned.count() == groups
    })
    .await;
    assert!(manager.cluster_state().unwrap().is_read_replica(node.id()));
}

fn address_of(node: &Node) -> String {
    node.transport().local_addr().unwrap().to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn read_replica_serves_reads_and_learns_shards_that_are_created_while_it_is_down() {
    let mut cluster = cluster(3).await;
    let reader = cluster.add_read_replica().await.unwrap();
    assert_eq!(increment(cluster.node(reader), "a").await, 1);
    assert_eq!(count(cluster.node(reader), "a").await, 1);

    let declare = |node| {
        counters(node)
            .shards::<Counters>("everywhere", 2)
            .shards::<Counters>("spread", 2)
            .replicas("spread", 2)
            .named_shards::<Counters>("tenants")
    };
    cluster.upgrade(declare).await.unwrap();
    cluster.kill(reader).await.unwrap();
    for name in ["everywhere", "spread"] {
        cluster.node(1).create_shards(name).await.unwrap();
    }
    let tenants = cluster.node(1).named_shards::<Counters>("tenants").unwrap();
    tenants.with_timeout(PATIENCE).create("acme").await.unwrap();
    cluster.restart(reader).await.unwrap();
    assert_only_learns(cluster.node(reader), 8).await;

    // The read replica takes over no vote, although `spread` and `meta` could use one.
    cluster.node(1).set_replicas("spread", 3).await.unwrap();
    cluster.node(1).remove_node(3).await.unwrap();
    cluster.stop(3).await.unwrap();
    cluster.wait_until_balanced().await.unwrap();
    assert_only_learns(cluster.node(reader), 8).await;
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn read_replica_is_never_added_as_a_voter_and_adds_no_fault_tolerance() {
    let mut cluster = cluster(2).await;
    let reader = cluster.add_read_replica().await.unwrap();
    let node = cluster.node(1);
    let address = address_of(cluster.node(reader));
    node.add_read_replica(reader, &address).await.unwrap();
    let refused = node.add_node(reader, &address).await.unwrap_err();
    assert_error(&refused, ErrorKind::Rejected, "is a read replica");
    let refused = node.add_read_replica(2, address_of(cluster.node(2))).await;
    assert_error(&refused.unwrap_err(), ErrorKind::Rejected, "as a voter");

    let name = shard(node, "a").name().clone();
    node.rebuild_replica(&name, reader).await.unwrap();
    assert_only_learns(cluster.node(reader), 3).await;

    let diagnosis = diagnosis_when(node, |diagnosis| {
        diagnosis.headline.ends_with("2 nodes and 1 read replica.")
    })
    .await;
    assert_eq!(diagnosis.severity, Severity::Ok);
    assert_eq!(
        diagnosis.tolerance,
        "Losing node 1 or 2 would stop 3 groups."
    );
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn repair_continues_from_a_read_replica_which_then_gives_up_its_vote() {
    let configure = |node: NodeBuilder| counters(node).replicas("counters", 1);
    let mut cluster = TestCluster::start(3, configure).await.unwrap();
    let reader = cluster.add_read_replica().await.unwrap();
    let node = cluster.node(reader).clone();
    node.wait_until_ready(PATIENCE).await.unwrap();
    increment(&node, "a").await;
    assert_eq!(count(&node, "a").await, 1);

    let only_voter = shard(&node, "a").replicas()[0];
    cluster.kill(only_voter).await.unwrap();
    node.repair(&[only_voter], None).await.unwrap();
    assert_only_learns(&node, 3).await;
    assert_eq!(increment(&node, "a").await, 2);
    cluster.shutdown().await.unwrap();
}
