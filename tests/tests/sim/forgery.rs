//! A Raft message is accepted only from the node that it names as its sender.

use openraft::type_config::alias::{LogIdOf, VoteOf};
use openraft09::Vote;
use quicraft_tests::raft09::{Config09, Log09, Machine09, config09, storage09};
use quicraft_transport::internal::{Codec, RaftCodec};
use quicraft_transport::openraft_010::{MemorySnapshots, RaftFactory};
use quicraft_transport::{openraft_09, openraft_010};

use crate::*;

/// The method IDs of vote requests in openraft 0.10 and 0.9 (see PROTOCOL.md).
const VOTE: u16 = 3;
const VOTE_09: u16 = 35;

/// Returns an encoded vote request from `node` with a very high term.
fn vote_request(node: u64) -> BytesMut {
    let vote = VoteOf::<TypeConfig>::new(1_000, node);
    let last: Option<LogIdOf<TypeConfig>> = None;
    let mut body = BytesMut::new();
    RaftCodec::encode(&(vote, last, false), &mut body).unwrap();
    body
}

/// Protocol rule R13: tested end to end over a link.
#[tokio::test(start_paused = true)]
async fn a_forged_origin_is_refused() {
    let cluster = SimCluster::start(SimSpec::new(3, 1, 10 * MS)).await;
    let (liar, receiver) = (cluster.node(2), cluster.node(1));
    let term = receiver.term(1);
    let raised = receiver.event(|event| matches!(event, Event::OriginMismatch { .. }));
    let forged = liar.call(
        1,
        CallLane::Control,
        GroupId::new(1),
        VOTE,
        vote_request(3).freeze(),
        LIMIT,
    );
    let (answer, event) = tokio::join!(forged, raised);
    match answer {
        Err(CallError::Refused { refusal, .. }) => {
            assert_eq!(refusal.code, RefusalCode::OriginMismatch, "{refusal}");
        }
        other => panic!("{other:?}"),
    }
    match event {
        Event::OriginMismatch { peer, group, named } => {
            assert_eq!((peer.get(), group.get(), named), (2, 1, 3));
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(receiver.term(1), term, "nothing has happened to the group");
    // The same request with the sender's own ID gets a response on the same link.
    let own = liar.call(
        1,
        CallLane::Control,
        GroupId::new(1),
        VOTE,
        vote_request(2).freeze(),
        LIMIT,
    );
    own.await.unwrap();
    assert_eq!(liar.link(1).links_total, 1, "the link stays up");
}

/// The application creates a Raft instance with an ID that differs from its certificate. It gets an
/// event immediately, and the instance does not vote on this node's behalf.
#[tokio::test(start_paused = true)]
async fn raft_with_a_mismatched_id_refuses_requests() {
    let cluster = SimCluster::start(SimSpec::new(2, 0, 10 * MS)).await;
    let handle = cluster.node(1).transport.handle();
    let groups = [GroupId::new(1), GroupId::new(2)];

    let network = RaftFactory::new(&handle, groups[0], MemorySnapshots::new());
    let (log, machine) = (MemLog::default(), Machine::new());
    let mixed_up = RaftNode::build(3, config(), network, log, machine).await;
    let mixed_up = mixed_up.expect("openraft knows no certificates").raft;
    mixed_up.run();

    let network =
        openraft_09::RaftFactory::<Config09, _>::new(&handle, groups[1], MemorySnapshots::new());
    let (log, machine) = storage09(Log09::default(), Machine09::default());
    let stable = openraft09::Raft::new(3, Arc::new(config09()), network, log, machine).await;
    let stable = stable.expect("openraft knows no certificates");

    let mut events = handle.events();
    let _serving = [
        openraft_010::serve(&handle, groups[0], mixed_up, MemorySnapshots::new()).unwrap(),
        openraft_09::serve(&handle, groups[1], stable, MemorySnapshots::new()).unwrap(),
    ];
    let vote_09 = (Vote::new(1_000, 2), None::<openraft09::LogId<u64>>);
    let mut body_09 = BytesMut::new();
    RaftCodec::encode(&vote_09, &mut body_09).unwrap();
    let votes = [(VOTE, vote_request(2)), (VOTE_09, body_09)];
    for (group, (method, vote)) in groups.into_iter().zip(votes) {
        let node = cluster.node(1).transport.node_id();
        let told = Event::RaftIdMismatch {
            group,
            raft: 3,
            node,
        };
        assert_eq!(events.try_recv(), Ok(told));
        let candidate = cluster.node(2);
        let answer = candidate.call(1, CallLane::Control, group, method, vote.freeze(), LIMIT);
        match answer.await {
            Err(CallError::Refused { refusal, .. }) => {
                assert_eq!(refusal.code, RefusalCode::Internal, "{refusal}");
                for named in ["created as node 3", "is for node 1"] {
                    assert!(refusal.text.contains(named), "{refusal}");
                }
            }
            other => panic!("{other:?}"),
        }
    }
}
