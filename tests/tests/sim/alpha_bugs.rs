//! Situations in which openraft 0.10.0-alpha.37 goes wrong without Quicraft's workarounds.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::{BasicNode, ReadPolicy};
use quicraft_tests::raft::{InMemory, Machine, MemLog, RaftNode, config};
use quicraft_tests::sim::{LIMIT, MS, SimCluster, SimNode, SimSpec};
use quicraft_transport::openraft_010::{MemorySnapshots, RaftFactory, serve};
use quicraft_transport::{GroupId, Registration};
use tokio::time::{sleep, timeout};

async fn start(
    on: &SimNode,
    log: MemLog,
    machine: Machine<InMemory>,
) -> (RaftNode<InMemory>, Registration) {
    let (handle, group) = (on.transport.handle(), GroupId::new(1));
    let network = RaftFactory::new(&handle, group, MemorySnapshots::new());
    let node = RaftNode::build(on.id, config(), network, log, machine).await;
    let node = node.expect("the Raft builds");
    let serving = serve(&handle, group, node.raft.clone(), MemorySnapshots::new());
    node.raft.run();
    (node, serving.expect("the group is free"))
}

#[tokio::test(start_paused = true)]
async fn learner_catches_up_after_a_crash_left_the_state_machine_ahead_of_the_log() {
    let cluster = SimCluster::start(SimSpec::new(2, 0, 2 * MS)).await;
    let (leader, serving) = start(cluster.node(1), MemLog::new(), Machine::new(InMemory)).await;
    let members = BTreeMap::from([(1, BasicNode::default())]);
    leader.raft.initialize(members).await.expect("bootstrap");
    leader.lease(LIMIT).await;
    let first = leader.write("in the snapshot").await.expect("a write");
    leader.raft.trigger().snapshot().await.expect("a trigger");
    let built = leader.raft.wait(Some(LIMIT));
    built.snapshot(first.log_id, "").await.expect("a snapshot");
    let shorter_log = leader.log.copy();
    for _ in 0..5 {
        leader.write("only applied").await.expect("a write");
    }
    drop(serving);
    leader.stop().await;

    let (leader, _serving) = start(cluster.node(1), shorter_log, leader.machine.copy()).await;
    let (learner, _serving) = start(cluster.node(2), MemLog::new(), Machine::new(InMemory)).await;
    leader.lease(LIMIT).await;
    leader.write("after the crash").await.expect("a write");
    let added = leader.raft.add_learner(2, BasicNode::default(), false);
    added.await.expect("the learner is added");
    let caught_up = timeout(LIMIT, learner.machine.wait_for(7)).await;
    assert!(caught_up.is_ok(), "{:?}", learner.machine.applied());
    assert_eq!(learner.machine.applied(), leader.machine.applied());
}

#[tokio::test(start_paused = true)]
async fn reads_succeed_while_the_disks_of_all_followers_stall() {
    let cluster = SimCluster::start(SimSpec::new(3, 1, 2 * MS)).await;
    cluster.commit(1, "before").await;
    let leader = cluster.leader(1).await;
    for follower in cluster.nodes().filter(|node| node.id != leader.id) {
        follower
            .group(1)
            .log
            .set_flush_delay(Duration::from_secs(10));
    }
    let leader = leader.group(1).clone();
    let writer = leader.clone();
    let write = tokio::spawn(async move { writer.write("stalled").await });

    // The lease is 2 s long, so it has to be renewed several times.
    for _ in 0..16 {
        sleep(500 * MS).await;
        for policy in [ReadPolicy::LeaseRead, ReadPolicy::ReadIndex] {
            let read = timeout(50 * MS, leader.raft.ensure_linearizable(policy.clone())).await;
            assert!(matches!(read, Ok(Ok(_))), "{policy:?}: {read:?}");
        }
    }
    assert!(!write.is_finished(), "a write must wait for a flush");
    let written = timeout(LIMIT, write).await.expect("the disks resume");
    written.expect("no panic").expect("the write commits");
}
