//! The cluster has taken over a group, and every node is still configured to take it over.

use std::time::Duration;

use quicraft_manager::{ClusterError, ClusterSpec, GroupOperations as _, NewGroup};
use quicraft_tests::managed::{ManagedCluster, ManagedSpec, orders};
use quicraft_tests::sim::LIMIT;
use quicraft_transport::GroupId;
use tokio::time::{Instant, sleep};

use crate::returned::write;

const GROUP: GroupId = GroupId::new(7);
const NODES: [u64; 3] = [1, 2, 3];

/// Long enough for several elections.
const ELECTIONS: Duration = Duration::from_secs(10);

async fn initialize(cluster: &ManagedCluster, id: u64) {
    let spec = ClusterSpec::new(id, NODES.map(|node| cluster.record(node)));
    let spec = spec.taking_over(NewGroup::new(orders(0), NODES), GROUP);
    let node = cluster.node(id);
    let begun = node.begin(&node.manager, spec).await;
    begun.expect("the cluster starts");
}

/// Runs the group without a cluster, and then restarts one node at a time with a cluster.
async fn taken_over() -> ManagedCluster {
    let mut cluster = ManagedCluster::new(ManagedSpec::new(NODES, 0));
    for id in NODES {
        cluster.start(id);
        let node = cluster.node(id);
        let opened = node.open(&node.manager, orders(0), GROUP).await;
        opened.expect("the group opens");
    }
    let voters = NODES.map(|node| cluster.record(node)).to_vec();
    let first = cluster.members(&orders(0))[&1].group.clone();
    first.bootstrap(voters).await.expect("bootstrapped");
    assert!(write(&cluster, 1, "before").await);
    for id in NODES {
        cluster.crash(id);
        cluster.start(id);
        initialize(&cluster, id).await;
        sleep(ELECTIONS).await;
    }
    cluster.all_formed(LIMIT).await;
    cluster
}

/// Only nodes 1 and 3 have a write. Node 1 is down and node 3 is empty, so node 2 must not win.
#[tokio::test(start_paused = true)]
async fn node_that_lost_its_disk_does_not_vote() {
    let mut cluster = taken_over().await;
    cluster.crash(2);
    sleep(ELECTIONS).await;
    assert!(write(&cluster, 1, "acknowledged").await);

    cluster.crash(1);
    cluster.crash(3);
    cluster.start(2);
    initialize(&cluster, 2).await;
    cluster.start_empty(3);
    initialize(&cluster, 3).await;
    let manager = &cluster.node(3).manager;
    let formed = manager.wait_for_cluster_formation(LIMIT).await;
    let error = formed.expect_err("its disk is lost");
    assert!(
        matches!(error, ClusterError::LostIdentity { .. }),
        "{error}"
    );
    assert!(!write(&cluster, 2, "later").await);
    assert_eq!(manager.group_names(), []);
}

#[tokio::test(start_paused = true)]
async fn name_can_be_reused_after_the_group_is_deleted() {
    let cluster = taken_over().await;
    let (manager, name) = (&cluster.node(1).manager, orders(0));
    let deleted = manager.delete_group(&name, Instant::now() + LIMIT).await;
    deleted.expect("deleted");
    let group = NewGroup::new(name, NODES);
    let created = manager.create_group(group, Instant::now() + LIMIT).await;
    created.unwrap_or_else(|error| panic!("{error}"));
}
