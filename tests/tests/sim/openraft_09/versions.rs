//! openraft 0.9 and 0.10 groups on one link, and a group for which two nodes use different
//! versions.

use openraft09::Vote;
use quicraft_tests::raft09::{Groups09, config09};
use quicraft_transport::internal::{Codec, RaftCodec};
use quicraft_transport::openraft_010::NodeIds;

use crate::*;

const ROUND_TRIP: Duration = Duration::from_millis(20);
/// The method IDs of vote requests in openraft 0.10 and 0.9 (see PROTOCOL.md).
const VOTE: u16 = 3;
const VOTE_09: u16 = 35;

fn encoded(body: &impl serde::Serialize) -> Bytes {
    let mut bytes = BytesMut::new();
    RaftCodec::encode(body, &mut bytes).expect("a body");
    bytes.freeze()
}

/// Returns an encoded openraft 0.9 vote request from `node` with a very high term.
fn vote_09(node: u64) -> Bytes {
    encoded(&(Vote::new(1_000, node), None::<openraft09::LogId<u64>>))
}

async fn refused(
    cluster: &SimCluster,
    group: u64,
    method: u16,
    body: Bytes,
) -> quicraft_transport::Refusal {
    let group = GroupId::new(group);
    let asker = cluster.node(2);
    let answer = asker.call(1, CallLane::Control, group, method, body, LIMIT);
    match answer.await {
        Err(CallError::Refused { refusal, .. }) => refusal,
        other => panic!("{other:?}"),
    }
}

/// Protocol rule R17: both openraft versions share a link, and each refuses the other's messages.
#[tokio::test(start_paused = true)]
async fn openraft_versions_share_a_link_but_not_a_group() {
    // Group 1 uses openraft 0.10, and group 2 uses 0.9.
    let cluster = SimCluster::start(SimSpec::new(3, 1, ROUND_TRIP)).await;
    let stable = Groups09::start(&cluster, 2, config09()).await;
    cluster.commit(1, "one").await;
    stable.commit("two").await;
    assert_eq!(stable.applied(1).await, ["two"]);
    assert_eq!(cluster.node(1).link(2).links_total, 1);

    let of_09 = refused(&cluster, 1, VOTE_09, vote_09(2)).await;
    assert_eq!(of_09.code, RefusalCode::OtherOpenraft);
    assert!(of_09.text.contains("runs on openraft 0.10 here"), "{of_09}");
    let of_010 = refused(&cluster, 2, VOTE, vote_09(2)).await;
    assert_eq!(of_010.code, RefusalCode::OtherOpenraft);
    assert!(
        of_010.text.contains("runs on openraft 0.9 here"),
        "{of_010}"
    );
    let of_none = refused(&cluster, 2, 77, Bytes::new()).await;
    assert_eq!(of_none.code, RefusalCode::UnknownMethod);
}

/// Protocol rule R13: an openraft 0.9 message is also accepted only from the node that it names as
/// its sender.
#[tokio::test(start_paused = true)]
async fn a_forged_origin_is_refused() {
    let cluster = SimCluster::start(SimSpec::new(3, 0, 10 * MS)).await;
    let group = Groups09::start(&cluster, 1, config09()).await;
    let receiver = cluster.node(1);
    let term = group.node(1).raft.metrics().borrow().current_term;
    let raised = receiver.event(|event| matches!(event, Event::OriginMismatch { .. }));
    let (refusal, event) = tokio::join!(refused(&cluster, 1, VOTE_09, vote_09(3)), raised);
    assert_eq!(refusal.code, RefusalCode::OriginMismatch, "{refusal}");
    match event {
        Event::OriginMismatch { peer, group, named } => {
            assert_eq!((peer.get(), group.get(), named), (2, 1, 3));
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(group.node(1).raft.metrics().borrow().current_term, term);
    // The same request with the sender's own ID gets a response on the same link.
    let own = cluster.node(2).call(
        1,
        CallLane::Control,
        GroupId::new(1),
        VOTE_09,
        vote_09(2),
        LIMIT,
    );
    own.await.unwrap();
}

/// openraft numbers the nodes from 0. The group keeps working after its first leader stops.
#[tokio::test(start_paused = true)]
async fn node_ids_may_begin_at_zero() {
    let cluster = SimCluster::start(SimSpec::new(3, 0, ROUND_TRIP)).await;
    let ids = NodeIds::from_zero();
    let mut group = Groups09::start_with_ids(&cluster, 1, config09(), ids).await;
    group.commit("one").await;
    let first = group.leader().await.id;
    let stopped = group.nodes.remove(&first).expect("this node is the leader");
    assert_eq!(stopped.raft.metrics().borrow().id, first - 1);
    stopped.stop().await;
    group.commit("two").await;
    assert_eq!(group.applied(2).await, ["one", "two"]);
}
