//! An openraft 0.9 snapshot that is interrupted by a broken link resumes where it stopped.

use std::io::Cursor;

use openraft09::network::RPCOption;
use openraft09::raft::VoteRequest;
use openraft09::{
    CommittedLeaderId, EmptyNode, LogId, RaftNetwork as _, RaftNetworkFactory as _, Snapshot,
    SnapshotMeta, Vote,
};
use quicraft_tests::raft09::{Config09, Groups09, Log09, Machine09, Node09, config09};
use quicraft_transport::openraft_09::{MemorySnapshots, RaftFactory, StateMachineSnapshots, serve};

use crate::snapshots::{cut, ended, resumed, sent, sent_reaches};
use crate::*;

const MIB: usize = 1 << 20;
const COMMANDS: usize = 12;
const ROUND_TRIP: Duration = Duration::from_millis(20);

/// Protocol rules R11, R14: after an interruption, only the bytes that were in flight are sent
/// again.
#[tokio::test(start_paused = true)]
async fn snapshot_resumes_after_an_interruption() {
    // 1 MiB takes 84 ms, so the transfer can be interrupted partway.
    let conditions = Conditions {
        bandwidth: Some(megabits(100)),
        ..Conditions::delayed(ROUND_TRIP / 2)
    };
    let cluster = SimCluster::start(SimSpec::new(3, 0, ROUND_TRIP).on(conditions)).await;
    let group = Groups09::start(&cluster, 1, config09()).await;
    let leader = group.leader().await;
    let lagging = (1..=3).find(|&id| id != leader.id).unwrap();
    cluster.isolate(lagging);
    let mut last = 0;
    for _ in 0..COMMANDS {
        let write = leader.raft.client_write(vec![7_u8; MIB].into());
        last = write.await.unwrap().log_id.index;
    }
    leader.raft.trigger().snapshot().await.unwrap();
    let built = leader.raft.wait(Some(LIMIT));
    let built = built.metrics(|now| now.snapshot.is_some_and(|id| id.index >= last), "");
    built.await.unwrap();
    leader.raft.trigger().purge_log(last).await.unwrap();
    let purged = leader.raft.wait(Some(LIMIT));
    let purged = purged.metrics(|now| now.purged.is_some_and(|id| id.index >= last), "");
    purged.await.unwrap();

    let mut events = cluster.node(lagging).transport.events();
    cluster.heal();
    let sender = cluster.node(leader.id);
    sent_reaches(sender, lagging, (COMMANDS * MIB / 2) as u64).await;
    cut(sender, lagging).await;
    group.applied(COMMANDS).await;
    assert_eq!(group.node(lagging).machine.snapshots_installed(), 1);
    assert_eq!(resumed(&mut events).len(), 1);
    // 4 MiB may be in flight.
    let (total, allowed) = (sent(sender, lagging), ((COMMANDS + 4) * MIB + 4_096) as u64);
    assert!(total <= allowed, "{total} bytes were sent");
}

/// Protocol rule R11: a receiver with a higher vote installs nothing, and neither end reports
/// success.
#[tokio::test(start_paused = true)]
async fn outvoted_snapshot_is_not_reported_as_installed() {
    let cluster = SimCluster::start(SimSpec::new(2, 0, ROUND_TRIP)).await;
    let (sender, receiver) = (cluster.node(1), cluster.node(2));
    let disk = (Log09::default(), Machine09::default());
    let group = Node09::start(receiver, 1, config09(), disk).await;
    let later = group.raft.vote(VoteRequest::new(Vote::new(5, 1), None));
    let later = later.await.unwrap().vote;
    let mut events = [sender.transport.events(), receiver.transport.events()];
    let (handle, id) = (sender.transport.handle(), GroupId::new(1));
    let mut factory = RaftFactory::<Config09, _>::new(&handle, id, MemorySnapshots::new());
    let mut network = factory.new_client(2, &EmptyNode {}).await;
    let snapshot = Snapshot::<Config09> {
        meta: SnapshotMeta::default(),
        snapshot: Box::new(Cursor::new(vec![0; 64])),
    };
    let (option, never) = (RPCOption::new(LIMIT), std::future::pending());
    let answer = network.full_snapshot(Vote::new_committed(1, 1), snapshot, never, option);
    assert_eq!(answer.await.unwrap().vote, later);
    assert_eq!(group.machine.snapshots_installed(), 0);
    assert_eq!(events.each_mut().map(ended), [["snapshot_failed"]; 2]);
}

#[tokio::test(start_paused = true)]
async fn snapshot_is_received_into_the_object_that_the_state_machine_provides() {
    let cluster = SimCluster::start(SimSpec::new(2, 0, ROUND_TRIP)).await;
    let (sender, receiver) = (cluster.node(1), cluster.node(2));
    let disk = (Log09::default(), Machine09::default());
    let Node09 {
        raft,
        machine,
        serving,
        ..
    } = Node09::start(receiver, 1, config09(), disk).await;
    drop(serving);
    let (group, command) = (GroupId::new(1), vec![7_u8; MIB]);
    let bytes = [&(MIB as u64).to_be_bytes()[..], &command].concat();
    let limit = bytes.len() as u64;
    let snapshots = StateMachineSnapshots::<Config09>::sending();
    let mut factory = RaftFactory::<Config09, _>::new(&sender.transport.handle(), group, snapshots);
    let mut network = factory.new_client(2, &EmptyNode {}).await;

    let receiving = |limit| StateMachineSnapshots::receiving(raft.clone()).with_bytes_max(limit);
    for (snapshots, accepted) in [
        (StateMachineSnapshots::sending(), false),
        (receiving(limit - 1), false),
        (receiving(limit), true),
    ] {
        let serving = serve(&receiver.transport.handle(), group, raft.clone(), snapshots);
        let _serving = serving.unwrap();
        // openraft does not rewind the data before it passes it to the network.
        let mut data = Cursor::new(bytes.clone());
        data.set_position(limit);
        let last_log_id = Some(LogId::new(CommittedLeaderId::new(1, 1), 9));
        let snapshot = Snapshot::<Config09> {
            meta: SnapshotMeta {
                last_log_id,
                ..SnapshotMeta::default()
            },
            snapshot: Box::new(data),
        };
        let (option, never) = (RPCOption::new(LIMIT), std::future::pending());
        let sent = network.full_snapshot(Vote::new_committed(1, 1), snapshot, never, option);
        assert_eq!(sent.await.is_ok(), accepted);
        assert_eq!(machine.snapshots_begun(), u64::from(accepted));
    }
    assert_eq!(machine.applied(), [command]);
}
