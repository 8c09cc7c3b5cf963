//! Situations in which a log is behind its state machine, or behind the leader for a long time.

use openraft::{BasicNode, ReadPolicy};

use crate::*;

async fn start(on: &SimNode, log: MemLog, machine: Machine) -> (RaftNode, Registration) {
    start_raft(
        &on.transport,
        GroupId::new(1),
        config(),
        Disk { log, machine },
    )
    .await
}

#[tokio::test(start_paused = true)]
async fn learner_catches_up_after_a_crash_left_the_state_machine_ahead_of_the_log() {
    let cluster = SimCluster::start(SimSpec::new(2, 0, 2 * MS)).await;
    let (leader, serving) = start(cluster.node(1), MemLog::new(), Machine::new()).await;
    let members = BTreeMap::from([(1, BasicNode::default())]);
    leader.raft.initialize(members).await.unwrap();
    leader.lease(LIMIT).await;
    let first = leader.write("in the snapshot").await.unwrap();
    leader.raft.trigger().snapshot().await.unwrap();
    let built = leader.raft.wait(Some(LIMIT));
    built.snapshot(first.log_id, "").await.unwrap();
    let shorter_log = leader.log.copy();
    for _ in 0..5 {
        leader.write("only applied").await.unwrap();
    }
    drop(serving);
    leader.stop().await;

    let (leader, _serving) = start(cluster.node(1), shorter_log, leader.machine.copy()).await;
    let (learner, _serving) = start(cluster.node(2), MemLog::new(), Machine::new()).await;
    leader.lease(LIMIT).await;
    leader.write("after the crash").await.unwrap();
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
    let written = within(write).await;
    written.unwrap().expect("the write commits");
}
