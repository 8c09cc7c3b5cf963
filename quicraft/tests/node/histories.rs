//! Copies from a history that a shard has left never displace the current one by accident.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use quicraft::manager::recovery::FinishRestoreError;
use quicraft::testing::TestCluster;
use quicraft::transport::{NodeId, RestoreState};
use quicraft::{ErrorKind, Node, NodeBuilder, Shard, StateMachine};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use crate::{PATIENCE, assert_error, eventually};

#[derive(Default, Serialize, Deserialize)]
struct Tally(u64);

impl StateMachine for Tally {
    type Command = ();
    type Response = u64;

    fn apply(&mut self, (): ()) -> u64 {
        self.0 += 1;
        self.0
    }
}

fn shard(node: &Node) -> Shard<Tally> {
    let shards = node.shards::<Tally>("tally").unwrap();
    shards.for_key("").with_timeout(PATIENCE)
}

async fn add(node: &Node, count: u64) -> u64 {
    let mut total = 0;
    for _ in 0..count {
        total = shard(node).propose(()).await.unwrap();
    }
    total
}

/// The backup has a higher term than its survivor, and a longer log than the repaired shard.
#[tokio::test(flavor = "multi_thread")]
async fn backup_from_before_a_repair_does_not_displace_later_writes() {
    let configure = |node: NodeBuilder| node.shards::<Tally>("tally", 1).replicas("tally", 1);
    let mut cluster = TestCluster::start(5, configure).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup");
    let first = shard(cluster.node(1)).replicas()[0];
    for _ in 0..5 {
        cluster.restart(first).await.unwrap();
        add(cluster.node(first), 4).await;
    }
    cluster.node(first).backup(&backup).await.unwrap();
    cluster.kill(first).await.unwrap();
    let caller = cluster.node(first % 5 + 1).clone();
    caller.repair(&[first], None).await.unwrap();
    assert_eq!(add(&caller, 2).await, 2);

    caller.set_replicas("tally", 2).await.unwrap();
    cluster.wait_until_balanced().await.unwrap();
    cluster.compare_replicas().await.unwrap();
    let replicas = shard(&caller).replicas();
    let survivor = cluster.node(replicas[0]).clone();
    drop(caller);
    cluster.kill(replicas[1]).await.unwrap();
    let plan = survivor
        .plan_repair(&replicas[1..], Some(&backup))
        .await
        .unwrap();
    let group = &plan.groups[0];
    let chosen = group.chosen.unwrap();
    assert!(
        group
            .copies
            .iter()
            .any(|copy| copy.last_index > chosen.last_index)
    );
    assert_eq!(chosen.node, Some(survivor.id()), "{plan}");
    survivor
        .repair(&replicas[1..], Some(&backup))
        .await
        .unwrap();
    assert_eq!(add(&survivor, 1).await, 3);
    cluster.shutdown().await.unwrap();
}

/// Copies the data directory of `node` while it is stopped.
async fn copy_directory(cluster: &mut TestCluster, node: u64) -> PathBuf {
    let data = cluster.directory(node);
    let copy = data.with_extension("copy");
    cluster.stop(node).await.unwrap();
    let copied = Command::new("cp").arg("-a").args([&data, &copy]).status();
    assert!(copied.unwrap().success());
    cluster.restart(node).await.unwrap();
    cluster.compare_replicas().await.unwrap();
    copy
}

/// Kills some nodes, starts them on their `copies`, and waits until they have been refused.
async fn restore(cluster: &mut TestCluster, copies: Vec<(u64, PathBuf)>) {
    for (node, _) in &copies {
        cluster.kill(*node).await.unwrap();
    }
    for (node, copy) in copies {
        fs::remove_dir_all(cluster.directory(node)).unwrap();
        fs::rename(copy, cluster.directory(node)).unwrap();
        cluster.restart(node).await.unwrap();
        let state = cluster.node(node).transport().restore_state();
        eventually(|| *state.borrow() == RestoreState::Behind).await;
    }
}

fn forget(node: &Node, peers: &[u64]) {
    for &peer in peers {
        let peer = NodeId::new(peer).unwrap();
        node.transport().forget_peer(peer);
        node.transport().unpark(peer);
    }
}

/// Returns a cluster whose nodes 2 and 3 have continued from a count of 1 to 2, while the stopped
/// node 1 has a count of 11.
async fn forked_without_node_1() -> TestCluster {
    let configure = |node: NodeBuilder| node.shards::<Tally>("tally", 1);
    let mut cluster = TestCluster::start(3, configure).await.unwrap();
    add(cluster.node(1), 1).await;
    cluster.compare_replicas().await.unwrap();
    let mut copies = Vec::new();
    for node in [2, 3] {
        copies.push((node, copy_directory(&mut cluster, node).await));
    }
    add(cluster.node(1), 10).await;
    cluster.compare_replicas().await.unwrap();
    restore(&mut cluster, copies).await;
    cluster.stop(1).await.unwrap();
    forget(cluster.node(2), &[3]);
    forget(cluster.node(3), &[2]);
    for node in [2, 3] {
        let manager = cluster.node(node).manager();
        manager
            .finish_restore(Instant::now() + PATIENCE)
            .await
            .unwrap();
    }
    assert_eq!(add(cluster.node(2), 1).await, 2);
    // If node 1 returned before the others had caught up, they would find that the logs have
    // diverged, and wait for an operator.
    for node in [2, 3] {
        cluster.node(node).wait_until_ready(PATIENCE).await.unwrap();
    }
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn contradicted_replica_is_rebuilt_only_from_a_named_source_and_can_be_recovered() {
    let mut cluster = forked_without_node_1().await;
    cluster.restart(1).await.unwrap();
    forget(cluster.node(1), &[2, 3]);
    let failed = timeout(PATIENCE, cluster.node(1).failed());
    let failure = failed.await.expect("the contradiction is noticed");
    assert_error(
        &failure,
        ErrorKind::ShardFailed,
        "the only copy of some writes",
    );
    let name = shard(cluster.node(2)).name().clone();
    let refused = cluster.node(2).rebuild_replica(&name, 1).await.unwrap_err();
    assert_error(
        &refused,
        ErrorKind::Rejected,
        "the only copy of some writes",
    );
    assert_eq!(add(cluster.node(3), 40).await, 42);
    let backup = cluster.directory(2).with_extension("backup");
    cluster.node(2).backup(&backup).await.unwrap();

    for node in 1..=3 {
        cluster.kill(node).await.unwrap();
    }
    let export = cluster.directory(2).with_extension("export");
    cluster.builder(2).export(&export).await.unwrap();
    let mixed = cluster
        .builder(1)
        .recover(&[export], |_| true)
        .await
        .unwrap_err();
    assert_error(
        &mixed,
        ErrorKind::Rejected,
        "lacks writes that node 1 has applied",
    );
    // The snapshot in this backup is from beyond the replica's log.
    let mixed = cluster.builder(1).recover(&[backup], |_| true).await;
    assert_error(
        &mixed.unwrap_err(),
        ErrorKind::Rejected,
        "lacks writes that node 1 has applied",
    );
    cluster.builder(1).recover(&[], |_| true).await.unwrap();
    cluster.restart(1).await.unwrap();
    assert_eq!(add(cluster.node(1), 1).await, 12);
}

/// In their copies, both restored nodes have left the shard, so they rejoin it without a leader.
#[tokio::test(flavor = "multi_thread")]
async fn finished_restore_lets_a_node_vote_in_a_shard_that_its_copy_has_left() {
    let configure = |node: NodeBuilder| node.shards::<Tally>("tally", 1).replicas("tally", 3);
    let mut cluster = TestCluster::start(3, configure).await.unwrap();
    cluster.node(1).set_replicas("tally", 1).await.unwrap();
    cluster.wait_until_balanced().await.unwrap();
    let intact = shard(cluster.node(1)).replicas()[0];
    let restored: Vec<_> = (1..=3).filter(|&node| node != intact).collect();
    let mut copies = Vec::new();
    for &node in &restored {
        copies.push((node, copy_directory(&mut cluster, node).await));
    }
    cluster.node(1).set_replicas("tally", 3).await.unwrap();
    cluster.wait_until_balanced().await.unwrap();
    add(cluster.node(intact), 10).await;

    restore(&mut cluster, copies).await;
    for node in 1..=3 {
        let peers: Vec<_> = restored
            .iter()
            .copied()
            .filter(|&peer| peer != node)
            .collect();
        forget(cluster.node(node), &peers);
    }
    for &node in &restored {
        let manager = cluster.node(node).manager();
        match manager.finish_restore(Instant::now() + PATIENCE).await {
            // The first call gives the shard a majority, so the other node may have caught up.
            Err(FinishRestoreError::NotRestored { .. }) if node != restored[0] => {}
            finished => drop(finished.unwrap()),
        }
    }
    assert_eq!(add(cluster.node(intact), 1).await, 11);
    cluster.shutdown().await.unwrap();
}
