//! The manager tracks the lowest application release in the cluster as nodes are upgraded, added
//! and removed.

use tokio::sync::broadcast::Receiver;

use super::*;

async fn all_know(cluster: &ManagedCluster, release: u64) {
    for node in cluster.nodes() {
        until!(node.manager.lowest_release() == Some(release));
    }
}

/// Waits for an event that announces `release` as the lowest.
async fn announced(events: &mut Receiver<Event>, release: u64) {
    next_event(events, |event| match event {
        Event::ClusterReleaseChanged { to, .. } => to.filter(|&to| to == release),
        _ => None,
    })
    .await;
}

async fn upgrade(cluster: &mut ManagedCluster, node: u64) {
    cluster.spec.releases.insert(node, 2);
    cluster.restart(node).await;
    cluster.all_formed().await;
}

#[tokio::test(start_paused = true)]
async fn lowest_release_rises_when_the_last_node_is_upgraded() {
    let recorded = Recorded::restart();
    let mut spec = ManagedSpec::new(1..=3, 1);
    spec.releases = (1..=4).map(|node| (node, 1)).collect();
    let mut cluster = ManagedCluster::formed(spec).await;
    all_know(&cluster, 1).await;
    for node in 1..=2 {
        upgrade(&mut cluster, node).await;
        all_know(&cluster, 1).await;
    }
    let mut events = cluster.manager(1).events();
    upgrade(&mut cluster, 3).await;
    all_know(&cluster, 2).await;
    // The manager checks once a second, so a shorter-lived value is never announced.
    announced(&mut events, 2).await;
    let shown = recorded.values("quicraft_release");
    assert!(shown.contains(&1.0) && shown.contains(&2.0), "{shown:?}");

    // A node that joins with an older release counts until it is removed.
    cluster.grow(1, &[4]).await;
    all_know(&cluster, 1).await;
    announced(&mut events, 1).await;
    let status = cluster.manager(1).status(soon()).await.unwrap();
    assert_eq!(status.lowest_release, Some(1));
    cluster.remove(1, 4).await.unwrap();
    cluster.crash(4);
    all_know(&cluster, 2).await;
    announced(&mut events, 2).await;
}
