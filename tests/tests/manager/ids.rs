//! Groups whose openraft node IDs differ from the node IDs in the certificates.

use quicraft_manager::{ChangeOptions, GroupOperations as _};
use quicraft_tests::managed::{ManagedCluster, ManagedSpec, orders};
use quicraft_tests::sim::LIMIT;
use quicraft_transport::openraft_010::NodeIds;
use tokio::time::Instant;

/// openraft numbers the nodes from 0, while the manager's API numbers them from 1.
#[tokio::test(start_paused = true)]
async fn cluster_grows_and_shrinks_with_zero_based_raft_ids() {
    let mut spec = ManagedSpec::new([1, 2, 3], 2);
    spec.ids = NodeIds::from_zero();
    let mut cluster = ManagedCluster::formed(spec).await;
    let load = cluster.load(LIMIT);
    load.more(20, LIMIT).await;
    cluster.begin(4).await;
    cluster.add(2, 4).await;
    let (manager, until) = (&cluster.node(2).manager, Instant::now() + LIMIT);
    let moved = manager.transfer(&orders(0), 4, until).await.expect("moved");
    assert_eq!(moved.to, 4);
    load.more(20, LIMIT).await;
    let removed = manager.remove_node(1, &ChangeOptions::until(until)).await;
    removed.expect("removed");
    load.more(20, LIMIT).await;

    let hosted = cluster
        .node(4)
        .opened
        .get(&orders(0))
        .expect("the group is open");
    assert_eq!(*hosted.group.raft().node_id(), 3);
    assert_eq!(hosted.group.status().leader, Some(4));
    let progress = hosted
        .group
        .progress(until)
        .await
        .expect("this node is the leader");
    assert_eq!((progress.leader, progress.voters), (4, vec![2, 3, 4]));
    assert!(progress.lag.keys().eq(&[2, 3, 4]));
    let sample = hosted
        .group
        .sample()
        .followers
        .expect("this node is the leader");
    assert!(sample.iter().map(|follower| follower.node).eq([2, 3]));
    let requests = load.finish().await;
    assert_eq!(requests.failed_writes, Vec::<String>::new());
    assert_eq!(requests.failed_reads, Vec::<String>::new());
    cluster.assert_kept(&requests).await;
}
