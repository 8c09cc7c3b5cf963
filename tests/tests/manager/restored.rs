//! A node starts on an older copy of its data. Its peers refuse it, and once an operator lets it
//! in, it does not vote until it has caught up.

use std::time::Duration;

use quicraft_manager::{ChangeOptions, GroupOperations as _, GroupRole, GroupSelection, NewGroup};
use quicraft_tests::managed::{Backup, ManagedCluster, ManagedSpec, orders};
use quicraft_tests::sim::LIMIT;
use quicraft_transport::{NodeId, RestoreState};
use tokio::time::{Instant, sleep};

use crate::returned::write;

/// Long enough for several elections.
const ELECTIONS: Duration = Duration::from_secs(10);

fn state(cluster: &ManagedCluster, node: u64) -> RestoreState {
    *cluster.node(node).transport.restore_state().borrow()
}

async fn reaches(cluster: &ManagedCluster, node: u64, wanted: RestoreState) {
    let reached = |it: &ManagedCluster| state(it, node) == wanted;
    cluster.until(LIMIT, &format!("{wanted:?}"), reached).await;
}

async fn linked(cluster: &ManagedCluster, node: u64, peer: u64) {
    let boot = Some(cluster.node(peer).transport.boot());
    let up = |it: &ManagedCluster| it.node(node).link(peer).boot == boot;
    cluster.until(LIMIT, "a link", up).await;
}

fn forget(cluster: &ManagedCluster, on: u64, node: u64) {
    let transport = &cluster.node(on).transport;
    let node = NodeId::new(node).expect("a valid ID");
    transport.forget_peer(node);
    transport.unpark(node);
}

/// Returns a cluster and a backup of node 2, whose later incarnation has met the other nodes.
async fn backed_up(nodes: &[u64]) -> (ManagedCluster, Backup) {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new(nodes.to_vec(), 1)).await;
    assert!(write(&cluster, 1, "old").await);
    let backup = cluster.back_up(2).await;
    for &peer in nodes.iter().filter(|&&peer| peer != 2) {
        linked(&cluster, peer, 2).await;
    }
    sleep(ELECTIONS).await;
    (cluster, backup)
}

async fn has(cluster: &ManagedCluster, node: u64, body: &str) {
    let applied = |it: &ManagedCluster| {
        let hosted = it.node(node).opened.get(&orders(0));
        hosted.is_some_and(|hosted| hosted.bodies().iter().any(|it| it == body))
    };
    cluster.until(LIMIT, body, applied).await;
}

/// A10: only nodes 1 and 2 have a write, node 2 loses it, and node 1 is down. Node 3 has restarted
/// since it met node 2, and must not be elected with its vote.
#[tokio::test(start_paused = true)]
async fn restored_node_is_refused_and_does_not_vote_after_it_is_let_in() {
    let (mut cluster, backup) = backed_up(&[1, 2, 3]).await;
    cluster.crash(3);
    sleep(ELECTIONS).await;
    assert!(write(&cluster, 1, "acknowledged").await);
    cluster.crash(1);
    cluster.crash(2);
    cluster.host(2).restore(&backup);
    cluster.begin(3).await;
    cluster.begin(2).await;
    reaches(&cluster, 2, RestoreState::Behind).await;
    // Restarts raise its epoch above the one that node 3 knows.
    for _ in 0..3 {
        sleep(ELECTIONS).await;
        assert_eq!(cluster.node(3).link(2).links, 0);
        cluster.crash(2);
        cluster.begin(2).await;
    }

    forget(&cluster, 3, 2);
    linked(&cluster, 3, 2).await;
    assert!(!write(&cluster, 3, "without node 1").await);
    cluster.crash(2);
    cluster.begin(2).await;
    assert!(!write(&cluster, 3, "after a restart").await);
    let formation = cluster.node(2).manager.formation();
    assert!(!formation.expect("started").is_done());

    cluster.begin(1).await;
    forget(&cluster, 1, 2);
    reaches(&cluster, 2, RestoreState::Finished).await;
    for node in [1, 2, 3] {
        has(&cluster, node, "acknowledged").await;
    }
    cluster.crash(1);
    sleep(ELECTIONS).await;
    assert!(write(&cluster, 2, "node 2 votes again").await);
}

/// A10: the node is forgotten before it starts, so no operator sees it being refused. Its groups
/// have already started when it finds out.
#[tokio::test(start_paused = true)]
async fn node_that_was_forgotten_in_advance_does_not_vote() {
    let (mut cluster, backup) = backed_up(&[1, 2, 3]).await;
    cluster.crash(3);
    sleep(ELECTIONS).await;
    assert!(write(&cluster, 1, "acknowledged").await);
    cluster.crash(1);
    cluster.crash(2);
    cluster.begin(3).await;
    forget(&cluster, 3, 2);
    cluster.host(2).restore(&backup);
    cluster.begin(2).await;
    linked(&cluster, 3, 2).await;
    assert_eq!(state(&cluster, 2), RestoreState::Behind);
    assert!(!write(&cluster, 3, "without node 1").await);
}

/// The leaders stay in office, and believe that the node has entries that it has lost. One group is
/// newer than the backup.
#[tokio::test(start_paused = true)]
async fn restored_node_catches_up_with_the_same_leaders() {
    let (mut cluster, backup) = backed_up(&[1, 2, 3]).await;
    let (manager, deadline) = (&cluster.node(1).manager, Instant::now() + LIMIT);
    let created = manager.create_group(NewGroup::new(orders(1), [1, 2, 3]), deadline);
    created.await.expect("created");
    cluster.all_formed(LIMIT).await;
    manager.drain(2, Instant::now() + LIMIT).await;
    assert!(write(&cluster, 1, "new").await);
    has(&cluster, 2, "new").await;
    cluster.crash(2);
    cluster.host(2).restore(&backup);
    cluster.begin(2).await;
    reaches(&cluster, 2, RestoreState::Behind).await;
    for on in [1, 3] {
        forget(&cluster, on, 2);
    }
    reaches(&cluster, 2, RestoreState::Finished).await;
    has(&cluster, 2, "new").await;
    let newer = cluster.members(&orders(1));
    let last = |node: u64| newer[&node].group.status().last_log_index;
    assert_eq!(last(2), last(1));
    cluster.all_formed(LIMIT).await;
}

/// The node returns to a group that it left before the backup, so it has two floors to reach.
#[tokio::test(start_paused = true)]
async fn restored_node_catches_up_in_a_group_that_it_rejoins() {
    let place = async |cluster: &ManagedCluster, role| {
        let groups = GroupSelection::Some([orders(0)].into());
        let options = ChangeOptions::until(Instant::now() + LIMIT);
        let placed = cluster.node(1).manager.place(2, groups, role, &options);
        placed.await.expect("the role changes");
    };
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 1)).await;
    place(&cluster, None).await;
    let backup = cluster.back_up(2).await;
    sleep(ELECTIONS).await;
    place(&cluster, Some(GroupRole::Voter)).await;
    assert!(write(&cluster, 1, "new").await);
    cluster.crash(2);
    cluster.host(2).restore(&backup);
    cluster.begin(2).await;
    reaches(&cluster, 2, RestoreState::Behind).await;
    for on in [1, 3] {
        forget(&cluster, on, 2);
    }
    reaches(&cluster, 2, RestoreState::Finished).await;
    has(&cluster, 2, "new").await;
}

/// In a cluster of two, no leader can be confirmed without the restored node.
#[tokio::test(start_paused = true)]
async fn operator_finishes_a_restore_that_has_no_majority() {
    let (mut cluster, backup) = backed_up(&[1, 2]).await;
    assert!(write(&cluster, 1, "new").await);
    cluster.crash(2);
    cluster.host(2).restore(&backup);
    cluster.begin(2).await;
    forget(&cluster, 1, 2);
    linked(&cluster, 1, 2).await;
    assert!(!write(&cluster, 1, "too early").await);
    cluster.node(2).transport.finish_restore();
    assert!(write(&cluster, 1, "later").await);
    has(&cluster, 2, "new").await;
}

/// A10: each node's record of its peers goes back together with the peers.
#[tokio::test(start_paused = true)]
async fn cluster_that_is_restored_from_one_backup_is_not_refused() {
    let nodes = [1, 2, 3];
    let (mut cluster, _) = backed_up(&nodes).await;
    let mut backups = Vec::new();
    // No time passes in this loop, so the copies show the same instant.
    for node in nodes {
        backups.push(cluster.back_up(node).await);
    }
    sleep(ELECTIONS).await;
    assert!(write(&cluster, 1, "dropped").await);
    for (node, backup) in nodes.into_iter().zip(&backups) {
        cluster.crash(node);
        cluster.host(node).restore(backup);
    }
    for node in nodes {
        cluster.begin(node).await;
    }
    sleep(ELECTIONS).await;
    assert!(write(&cluster, 1, "later").await);
    for node in nodes {
        has(&cluster, node, "later").await;
        assert_eq!(state(&cluster, node), RestoreState::Undetected);
    }
}
