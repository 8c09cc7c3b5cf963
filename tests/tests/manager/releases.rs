//! The manager tracks the lowest application release in the cluster as nodes are upgraded, added
//! and removed.

use quicraft_transport::frame::{PROTOCOL_VERSION, Versions};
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

/// Forms a cluster of three nodes that run `release` with protocol version 6.
async fn on_protocol_6(release: u64) -> ManagedCluster {
    let mut spec = ManagedSpec::new(1..=3, 1).with_manager(|it| it.activates_releases = true);
    spec.releases = (1..=4).map(|node| (node, release)).collect();
    spec.versions = (1..=4)
        .map(|node| (node, Versions::new(3, 6).unwrap()))
        .collect();
    ManagedCluster::formed(spec).await
}

/// Upgrades the protocol of `nodes`, and returns the version that is active some time later.
async fn upgrade_protocol(cluster: &mut ManagedCluster, nodes: &[u64]) -> Option<u16> {
    for &node in nodes {
        cluster.spec.versions.remove(&node);
        cluster.restart(node).await;
        cluster.all_formed().await;
    }
    sleep(ELECTIONS).await;
    cluster.manager(1).active_protocol()
}

#[tokio::test(start_paused = true)]
async fn protocol_switches_with_the_last_node_and_then_keeps_older_nodes_out() {
    let mut cluster = on_protocol_6(1).await;
    assert_eq!(upgrade_protocol(&mut cluster, &[1, 2]).await, None);
    let active = upgrade_protocol(&mut cluster, &[3]).await;
    assert_eq!(active, Some(PROTOCOL_VERSION));
    cluster.begin(4).await;
    let options = change();
    let added = cluster
        .manager(1)
        .add_node(cluster.record(4), GroupSelection::All, &options);
    let needed = format!("version {PROTOCOL_VERSION} is needed");
    assert_says(added.await.unwrap_err(), &needed);
}

#[tokio::test(start_paused = true)]
async fn protocol_waits_for_the_operator_during_a_hold_or_without_a_release_number() {
    for release in [0, 1] {
        let mut cluster = on_protocol_6(release).await;
        if release == 1 {
            cluster.manager(1).hold_release(soon()).await.unwrap();
        }
        assert_eq!(upgrade_protocol(&mut cluster, &[1, 2, 3]).await, None);
        cluster.manager(2).activate_release(soon()).await.unwrap();
        let active = cluster.manager(2).active_protocol();
        assert_eq!(active, Some(PROTOCOL_VERSION));
    }
}
