//! The transport tracks the lowest application release in the cluster as nodes are upgraded, crash,
//! restart and leave.

use crate::*;

const ROUND_TRIP: Duration = Duration::from_millis(20);

/// Returns three linked nodes that all run `release`.
async fn cluster(release: u64) -> SimCluster {
    let mut spec = SimSpec::new(3, 0, ROUND_TRIP);
    spec.releases = (1..=3).map(|node| (node, release)).collect();
    let cluster = SimCluster::start(spec).await;
    all_know(&cluster, Some(release)).await;
    cluster
}

async fn all_know(cluster: &SimCluster, expected: Option<u64>) {
    for node in cluster.nodes() {
        until!(node.transport.lowest_release() == expected);
    }
}

/// Protocol rule V5: the lowest release rises when the last node is upgraded, and falls when any
/// node is rolled back.
#[tokio::test(start_paused = true)]
async fn lowest_release_follows_upgrades_and_rollbacks() {
    let mut cluster = cluster(1).await;
    for node in [2, 3] {
        cluster.release(node, 2).await;
        cluster.linked().await;
        all_know(&cluster, Some(1)).await;
    }
    let mut events = cluster.node(2).transport.events();
    cluster.release(1, 2).await;
    cluster.linked().await;
    all_know(&cluster, Some(2)).await;
    cluster.release(3, 1).await;
    cluster.linked().await;
    all_know(&cluster, Some(1)).await;
    assert_eq!(cluster.node(2).link(3).release, Some(1));
    let mut told = Vec::new();
    while let Ok(event) = events.try_recv() {
        if let Event::LowestReleaseChanged { from, to } = event {
            told.push((from, to));
        }
    }
    assert_eq!(told, [(Some(1), Some(2)), (Some(2), Some(1))]);
}

/// A node that is down could restart with any release. Peers that have seen it use its last known
/// release. Other peers report `None` until it returns or is removed.
#[tokio::test(start_paused = true)]
async fn release_of_an_unseen_dead_node_is_not_guessed() {
    let mut cluster = cluster(1).await;
    cluster.crash(3).await;
    cluster.release(1, 2).await;
    cluster.linked().await;
    assert_eq!(cluster.node(2).transport.lowest_release(), Some(1));
    let upgraded = &cluster.node(1).transport;
    assert_eq!(upgraded.lowest_release(), None);
    assert_eq!(upgraded.lowest_release_of([node_id(2)]), Some(1));
    assert_eq!(upgraded.lowest_release_of([node_id(2), node_id(3)]), None);
    upgraded.roster().remove(node_id(3));
    until!(upgraded.lowest_release() == Some(1));
}
