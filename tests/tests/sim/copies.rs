//! Peers recognise a copy of a node's directory that was taken while the node ran, and never mistake
//! the real directory for one.

use std::fs;

use quicraft_transport::RestoreState;
use quicraft_transport::internal::frame::Versions;
use quicraft_transport::internal::limits::AGE_INTERVAL;

use crate::*;

const ROUND_TRIP: Duration = Duration::from_millis(20);

async fn two_nodes() -> SimCluster {
    SimCluster::start(SimSpec::new(2, 0, ROUND_TRIP)).await
}

/// Starts node 2, and waits until node 1 has refused it as an outdated copy.
async fn assert_refused(cluster: &mut SimCluster) {
    cluster.restart(2).await;
    let state = cluster.node(2).transport.restore_state();
    until!(*state.borrow() == RestoreState::Behind);
    assert_eq!(cluster.node(2).link(1).links_total, 0);
}

/// Crashes and restarts node 2, and waits until node 1 has admitted it.
async fn assert_admitted_after_a_crash(cluster: &mut SimCluster) {
    cluster.crash(2).await;
    cluster.restart(2).await;
    cluster.linked().await;
    let state = *cluster.node(2).transport.restore_state().borrow();
    assert_eq!(state, RestoreState::Undetected);
}

/// Protocol rules A10, A14: both nodes are idle, and neither has restarted since the copy was taken.
#[tokio::test(start_paused = true)]
async fn copy_of_a_running_node_is_refused_after_one_interval() {
    let mut cluster = two_nodes().await;
    let copy = cluster.host(2).back_up();
    sleep(AGE_INTERVAL + ROUND_TRIP).await;
    cluster.crash(2).await;
    cluster.host(2).restore(&copy);
    assert_refused(&mut cluster).await;

    cluster.node(1).transport.forget_peer(node_id(2));
    cluster.node(1).transport.unpark(node_id(2));
    cluster.linked().await;
}

/// Protocol rule A14: the peer stores the ages that it has heard.
#[tokio::test(start_paused = true)]
async fn peer_that_has_crashed_refuses_a_copy_that_is_two_intervals_old() {
    let mut cluster = two_nodes().await;
    let copy = cluster.host(2).back_up();
    sleep(2 * AGE_INTERVAL + ROUND_TRIP).await;
    cluster.crash(1).await;
    cluster.crash(2).await;
    cluster.host(2).restore(&copy);
    cluster.restart(1).await;
    assert_refused(&mut cluster).await;
}

/// Protocol rule A14: the links of a new cluster are older than its ID.
#[tokio::test(start_paused = true)]
async fn copy_is_refused_by_a_peer_whose_link_predates_the_cluster_id() {
    let mut cluster = two_nodes().await;
    for node in cluster.nodes() {
        node.transport.set_cluster_uid(7).unwrap();
    }
    let copy = cluster.host(2).back_up();
    sleep(AGE_INTERVAL + ROUND_TRIP).await;
    cluster.crash(2).await;
    cluster.host(2).restore(&copy);
    assert_refused(&mut cluster).await;
}

/// Protocol rule A14: a crash before, during and after an announcement.
#[tokio::test(start_paused = true)]
async fn node_that_crashes_is_admitted() {
    let mut cluster = two_nodes().await;
    for step in 0..20 {
        sleep(AGE_INTERVAL - 10 * ROUND_TRIP + step * ROUND_TRIP).await;
        assert_admitted_after_a_crash(&mut cluster).await;
    }
}

/// Protocol rule A14: an age that cannot be stored is not announced.
#[tokio::test(start_paused = true)]
async fn node_whose_disk_refuses_writes_is_admitted() {
    let mut cluster = two_nodes().await;
    let obstacle = cluster.host(2).directory.path().join("ages.partial");
    fs::create_dir(&obstacle).unwrap();
    sleep(3 * AGE_INTERVAL + SECOND).await;
    fs::remove_dir(&obstacle).unwrap();
    assert_admitted_after_a_crash(&mut cluster).await;
}

#[tokio::test(start_paused = true)]
async fn copy_that_replaces_the_files_of_a_running_node_is_refused() {
    let mut cluster = two_nodes().await;
    let file = cluster.host(2).directory.path().join("ages");
    let copy = fs::read(&file).unwrap();
    sleep(AGE_INTERVAL + SECOND).await;
    fs::write(&file, copy).unwrap();
    sleep(2 * AGE_INTERVAL).await;
    cluster.crash(2).await;
    assert_refused(&mut cluster).await;
}

/// Protocol rules V10, A14: a link of version 9 carries no ages, which would close it.
#[tokio::test(start_paused = true)]
async fn node_is_admitted_after_a_rollback_and_after_the_next_upgrade() {
    let mut cluster = two_nodes().await;
    let previous = Versions::new(9, 9).unwrap();
    for versions in [previous, Versions::SPOKEN] {
        // Both nodes may have dialled, in which case the first link is replaced.
        sleep(SECOND).await;
        let links = cluster.node(2).link(1).links_total;
        sleep(2 * AGE_INTERVAL).await;
        assert_eq!(cluster.node(2).link(1).links_total, links);
        cluster.upgrade(2, versions).await;
        cluster.linked().await;
    }
}

#[tokio::test(start_paused = true)]
async fn node_without_links_stops_writing_its_age() {
    let mut cluster = two_nodes().await;
    cluster.stop(1, SECOND).await;
    sleep(2 * AGE_INTERVAL).await;
    let file = cluster.host(2).directory.path().join("ages");
    let before = fs::read(&file).unwrap();
    sleep(3 * AGE_INTERVAL).await;
    assert_eq!(fs::read(&file).unwrap(), before);
}
