//! The manager tracks the lowest application release in the cluster as nodes are upgraded, added
//! and removed.

use quicraft_manager::{ChangeOptions, Event};
use quicraft_tests::managed::{ManagedCluster, ManagedNode, ManagedSpec};
use quicraft_tests::sim::LIMIT;
use tokio::sync::broadcast::Receiver;
use tokio::time::{Instant, timeout};

use super::recorded::Recorded;

/// Waits until `node` reports `expected` as the lowest release, checking after each event.
async fn knows(node: &ManagedNode, expected: u64) {
    let mut events = node.manager.events();
    let rising = async {
        while node.manager.lowest_release() != Some(expected) {
            events.recv().await.expect("no event is lost");
        }
    };
    if timeout(LIMIT, rising).await.is_err() {
        let found = node.manager.lowest_release();
        panic!("node {}: {found:?} is not {expected}", node.id);
    }
}

/// Waits for an event that announces `expected` as the lowest release.
async fn announced(events: &mut Receiver<Event>, expected: u64) {
    let telling = async {
        loop {
            let event = events.recv().await.expect("no event is lost");
            if let Event::ClusterReleaseChanged { to, .. } = event
                && to == Some(expected)
            {
                return;
            }
        }
    };
    timeout(LIMIT, telling)
        .await
        .expect("the release is announced");
}

async fn all_know(cluster: &ManagedCluster, expected: u64) {
    for node in cluster.nodes() {
        knows(node, expected).await;
    }
}

/// Restarts a node with release 2.
async fn upgrade(cluster: &mut ManagedCluster, node: u64) {
    cluster.release(node, 2);
    cluster.crash(node);
    cluster.begin(node).await;
    cluster.all_formed(LIMIT).await;
}

#[tokio::test(start_paused = true)]
async fn lowest_release_rises_when_the_last_node_is_upgraded() {
    let (recorded, _guard) = Recorded::here();
    let mut spec = ManagedSpec::new(1..=3, 1);
    spec.releases = (1..=3).map(|node| (node, 1)).collect();
    let mut cluster = ManagedCluster::formed(spec).await;
    all_know(&cluster, 1).await;
    for node in 1..=2 {
        upgrade(&mut cluster, node).await;
        all_know(&cluster, 1).await;
    }
    let mut events = cluster.node(1).manager.events();
    upgrade(&mut cluster, 3).await;
    all_know(&cluster, 2).await;
    // The manager checks once a second, so a shorter-lived value is never announced.
    announced(&mut events, 2).await;
    let shown = recorded.values("quicraft_release");
    assert!(shown.contains(&1.0) && shown.contains(&2.0), "{shown:?}");

    // A node that joins with an older release counts until it is removed.
    cluster.release(4, 1);
    cluster.begin(4).await;
    cluster.add(1, 4).await;
    all_know(&cluster, 1).await;
    announced(&mut events, 1).await;
    let manager = &cluster.node(1).manager;
    let status = manager.status(Instant::now() + LIMIT).await;
    assert_eq!(status.expect("a cluster").lowest_release, Some(1));
    let options = ChangeOptions::until(Instant::now() + LIMIT);
    manager.remove_node(4, &options).await.expect("removed");
    cluster.crash(4);
    all_know(&cluster, 2).await;
    announced(&mut events, 2).await;
}
