//! A node starts on an older copy of its data. Its peers refuse it, and once an operator lets it
//! in, it does not vote until it has caught up.

use quicraft_transport::RestoreState::{self, Behind, Finished, Undetected};

use super::*;

fn state(cluster: &ManagedCluster, node: u64) -> RestoreState {
    *cluster.node(node).transport.restore_state().borrow()
}

/// Returns whether `node` has a link to the current incarnation of node 2.
fn is_linked(cluster: &ManagedCluster, node: u64) -> bool {
    cluster.node(node).link(2).boot == Some(cluster.node(2).transport.boot())
}

/// Lets node 2 in on these nodes, as an operator does.
fn forget(cluster: &ManagedCluster, nodes: &[u64]) {
    for transport in nodes.iter().map(|&node| &cluster.node(node).transport) {
        transport.forget_peer(node_id(2));
        transport.unpark(node_id(2));
    }
}

/// Returns a cluster and a backup of node 2, whose later incarnation has met the other nodes.
async fn backed_up(nodes: u64) -> (ManagedCluster, Backup) {
    let mut cluster = ManagedCluster::of(nodes, 1).await;
    cluster.try_write(1, "old").await.unwrap();
    let backup = cluster.back_up(2).await;
    until!((1..=nodes).all(|node| node == 2 || is_linked(&cluster, node)));
    sleep(ELECTIONS).await;
    (cluster, backup)
}

/// Like `backed_up`, but only nodes 1 and 2 have the last write, and only node 3 is running.
async fn with_a_write_that_node_3_lacks() -> (ManagedCluster, Backup) {
    let (mut cluster, backup) = backed_up(3).await;
    cluster.crash(3);
    sleep(ELECTIONS).await;
    cluster.try_write(1, "acknowledged").await.unwrap();
    cluster.crash_all(&[1, 2]);
    cluster.begin(3).await;
    (cluster, backup)
}

/// Starts node 2 from `backup`.
async fn restore(cluster: &mut ManagedCluster, backup: &Backup) {
    if cluster.running(2).is_some() {
        cluster.crash(2);
    }
    cluster.host(2).restore(backup);
    cluster.begin(2).await;
}

fn has(cluster: &ManagedCluster, node: u64, body: &str) -> bool {
    cluster.applied(node).iter().any(|it| it == body)
}

/// Protocol rule A10: node 3 has restarted since it met node 2, and must not be elected with its
/// vote.
#[tokio::test(start_paused = true)]
async fn restored_node_is_refused_and_does_not_vote_after_it_is_let_in() {
    let (mut cluster, backup) = with_a_write_that_node_3_lacks().await;
    restore(&mut cluster, &backup).await;
    until!(state(&cluster, 2) == Behind);
    // Restarts raise its epoch above the one that node 3 knows.
    for _ in 0..3 {
        sleep(ELECTIONS).await;
        assert_eq!(cluster.node(3).link(2).links, 0);
        cluster.restart(2).await;
    }

    forget(&cluster, &[3]);
    until!(is_linked(&cluster, 3));
    cluster.try_write(3, "without node 1").await.unwrap_err();
    cluster.restart(2).await;
    cluster.try_write(3, "after a restart").await.unwrap_err();
    assert!(!cluster.manager(2).formation().unwrap().is_done());

    cluster.begin(1).await;
    forget(&cluster, &[1]);
    until!(state(&cluster, 2) == Finished);
    until!((1..=3).all(|node| has(&cluster, node, "acknowledged")));
    cluster.crash(1);
    sleep(ELECTIONS).await;
    cluster.try_write(2, "node 2 votes again").await.unwrap();
}

/// If the status called the peers dead, an operator might recover the cluster from this node.
#[tokio::test(start_paused = true)]
async fn restored_node_reports_that_its_peers_refuse_it() {
    let (mut cluster, backup) = backed_up(3).await;
    restore(&mut cluster, &backup).await;
    sleep(60 * SECOND).await;

    let (stale, itself) = (Some("STALE_INCARNATION"), Some("THIS_NODE_IS_STALE"));
    for (by, expected) in [(1, [None, stale, None]), (2, [itself, None, itself])] {
        let status = cluster.manager(by).status(after(SECOND)).await.unwrap();
        let refusals = Vec::from_iter(status.nodes.iter().map(|it| it.refusal.as_deref()));
        assert_eq!(refusals, expected, "node {by}");
    }
}

/// Protocol rule A10: no operator sees the node being refused. Its groups have already started when
/// it finds out.
#[tokio::test(start_paused = true)]
async fn node_that_was_forgotten_in_advance_does_not_vote() {
    let (mut cluster, backup) = with_a_write_that_node_3_lacks().await;
    forget(&cluster, &[3]);
    restore(&mut cluster, &backup).await;
    until!(is_linked(&cluster, 3));
    assert_eq!(state(&cluster, 2), Behind);
    cluster.try_write(3, "without node 1").await.unwrap_err();
}

/// Writes, restores node 2, lets it in, and waits until it has the write again.
async fn write_and_restore(cluster: &mut ManagedCluster, backup: &Backup) {
    cluster.try_write(1, "new").await.unwrap();
    until!(has(cluster, 2, "new"));
    restore(cluster, backup).await;
    until!(state(cluster, 2) == Behind);
    forget(cluster, &[1, 3]);
    until!(state(cluster, 2) == Finished);
    until!(has(cluster, 2, "new"));
}

/// The leaders stay in office, and believe that the node has entries that it has lost. One group is
/// newer than the backup.
#[tokio::test(start_paused = true)]
async fn restored_node_catches_up_with_the_same_leaders() {
    let (mut cluster, backup) = backed_up(3).await;
    let newer = NewGroup::new(orders(1), [1, 2, 3]);
    cluster.create(1, newer).await.unwrap();
    cluster.all_formed().await;
    cluster.manager(1).drain(2, soon()).await;
    write_and_restore(&mut cluster, &backup).await;
    let last = |node| cluster.replica_of(node, 1).status().last_log_index;
    assert_eq!(last(2), last(1));
    cluster.all_formed().await;
}

/// The node returns to a group that it left before the backup, so it has two floors to reach.
#[tokio::test(start_paused = true)]
async fn restored_node_catches_up_in_a_group_that_it_rejoins() {
    let mut cluster = ManagedCluster::of(3, 1).await;
    cluster.place(1, 2, None).await.unwrap();
    let backup = cluster.back_up(2).await;
    sleep(ELECTIONS).await;
    cluster.place(1, 2, VOTER).await.unwrap();
    write_and_restore(&mut cluster, &backup).await;
}

/// In a cluster of two, no leader can be confirmed without the restored node.
#[tokio::test(start_paused = true)]
async fn operator_finishes_a_restore_that_has_no_majority() {
    let (mut cluster, backup) = backed_up(2).await;
    cluster.try_write(1, "new").await.unwrap();
    restore(&mut cluster, &backup).await;
    forget(&cluster, &[1]);
    until!(is_linked(&cluster, 1));
    cluster.try_write(1, "too early").await.unwrap_err();
    cluster.node(2).transport.finish_restore();
    cluster.try_write(1, "later").await.unwrap();
    until!(has(&cluster, 2, "new"));
}

/// Protocol rule A10: each node's record of its peers goes back together with the peers.
#[tokio::test(start_paused = true)]
async fn cluster_that_is_restored_from_one_backup_is_not_refused() {
    let ((mut cluster, _), mut backups) = (backed_up(3).await, Vec::new());
    // No time passes in this loop, so the copies show the same instant.
    for node in 1..=3 {
        backups.push(cluster.back_up(node).await);
    }
    sleep(ELECTIONS).await;
    cluster.try_write(1, "dropped").await.unwrap();
    for (node, backup) in (1..).zip(&backups) {
        cluster.crash(node);
        cluster.host(node).restore(backup);
    }
    cluster.begin_all(&[1, 2, 3]).await;
    sleep(ELECTIONS).await;
    cluster.try_write(1, "later").await.unwrap();
    for node in 1..=3 {
        until!(has(&cluster, node, "later"));
        assert_eq!(state(&cluster, node), Undetected);
    }
}
