//! The manager tracks the lowest application release in the cluster as nodes are upgraded, added
//! and removed.

use quicraft_manager::internal::Inspector;
use quicraft_manager::{MetaCommand, MetaReply, MetaState};
use quicraft_transport::internal::frame::{PROTOCOL_VERSION, Versions};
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

/// Forms a cluster of three nodes that run `release` with protocol version 9.
async fn on_protocol_9(release: u64) -> ManagedCluster {
    let mut spec = ManagedSpec::new(1..=3, 1).with_manager(|it| it.activates_releases = true);
    spec.releases = (1..=4).map(|node| (node, release)).collect();
    spec.versions = (1..=4)
        .map(|node| (node, Versions::new(9, 9).unwrap()))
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
    // The application needs no release number for that.
    let mut cluster = on_protocol_9(0).await;
    assert_eq!(upgrade_protocol(&mut cluster, &[1, 2]).await, Some(9));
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
async fn protocol_waits_for_the_operator_during_a_hold() {
    for release in [0, 1] {
        let mut cluster = on_protocol_9(release).await;
        cluster.manager(1).hold_release(soon()).await.unwrap();
        assert_eq!(upgrade_protocol(&mut cluster, &[1, 2, 3]).await, Some(9));
        cluster.manager(2).activate_release(soon()).await.unwrap();
        let active = cluster.manager(2).active_protocol();
        assert_eq!(active, Some(PROTOCOL_VERSION));
    }
}

/// Protocol rule M13: the switch needs no setting.
#[tokio::test(start_paused = true)]
async fn new_cluster_switches_before_its_bootstrap() {
    let cluster = ManagedCluster::of(1, 0).await;
    let state = cluster.node(1).state();
    assert!(state.protocol >= Some(9) && state.release.is_some());
}

/// Protocol rule M13. The state is the one that an upgrade of all nodes, or an old backup, leaves.
#[tokio::test(start_paused = true)]
async fn older_cluster_switches_to_protocol_9_despite_a_dead_member_and_a_hold() {
    for (protocol, is_held) in [(None, false), (Some(7), true), (Some(8), true)] {
        let mut cluster = on_protocol_9(0).await;
        if is_held {
            cluster.manager(1).hold_release(soon()).await.unwrap();
        }
        cluster.crash(3);
        let mut old = MetaState::clone(&cluster.node(1).state());
        let release = old.release;
        old.protocol = protocol;
        old.release = release.filter(|_| is_held);
        let reset = MetaCommand::Reset(Box::new(old));
        for node in cluster.nodes() {
            let meta = Inspector::new(&node.manager).meta().unwrap();
            assert_eq!(meta.apply(&reset), MetaReply::Done);
        }

        for node in cluster.nodes() {
            until!(node.state().protocol == Some(9) && node.state().release == release);
        }
        cluster.remove(1, 3).await.unwrap();
        assert_eq!(cluster.manager(1).list_operations().unwrap().len(), 1);
    }
}

/// Waits until the status of `node` blames a handshake with `peer` on their versions.
async fn reports_mismatch(cluster: &ManagedCluster, node: u64, peer: u64) {
    until!(cluster.node(node).link(peer).last_refusal.is_some());
    let status = cluster.manager(node).status(soon()).await.unwrap();
    let seen = status.nodes.iter().find(|seen| seen.node == peer).unwrap();
    assert_eq!(seen.refusal.as_deref(), Some("VERSION_MISMATCH"));
}

/// Protocol rules A13, M13.
#[tokio::test(start_paused = true)]
async fn member_that_is_rolled_back_after_the_switch_is_refused_until_it_is_upgraded() {
    let spec = ManagedSpec::new(1..=3, 1).with_manager(|config| config.activates_releases = true);
    let mut cluster = ManagedCluster::formed(spec).await;
    let active = cluster.manager(1).active_protocol().unwrap();
    let older = Versions::new(active - 1, active - 1).unwrap();
    cluster.spec.versions.insert(3, older);
    cluster.restart(3).await;
    for (node, peer) in [(1, 3), (2, 3), (3, 1), (3, 2)] {
        reports_mismatch(&cluster, node, peer).await;
    }
    cluster.try_write(1, "without node 3").await.unwrap();

    // Node 1 cannot ask the cluster for the active version after its restart.
    cluster.crash(2);
    cluster.restart(1).await;
    reports_mismatch(&cluster, 1, 3).await;
    assert_eq!(cluster.node(1).link(3).version, None, "it has had no link");
    assert!(cluster.applied(3).is_empty());

    cluster.spec.versions.remove(&3);
    cluster.restart(3).await;
    until!(cluster.applied(3) == ["without node 3"]);
}

/// Protocol rule M13: the stored version is one that a later release of Quicraft has switched to.
#[tokio::test(start_paused = true)]
async fn node_below_the_active_protocol_does_not_start() {
    let mut cluster = ManagedCluster::of(1, 1).await;
    let active = Versions::SPOKEN.max() + 1;
    let transport = &cluster.node(1).transport;
    transport.keep("protocol", &active.to_string()).unwrap();
    cluster.crash(1);
    cluster.start(1);
    let node = cluster.node(1);
    let begun = node.begin(&node.manager, cluster.cluster_spec(1)).await;
    let advice = format!("version {active} is needed; upgrade it, or replace it if that file");
    assert_says(begun.unwrap_err(), &advice);
}
