//! openraft 0.9 groups that restart without their log, or as the leader.

use quicraft_tests::raft09::{Groups09, Log09, Machine09, Node09, config09};

use crate::*;

const ROUND_TRIP: Duration = Duration::from_millis(20);

#[tokio::test(start_paused = true)]
async fn group_stops_after_it_has_lost_its_log() {
    let mut cluster = SimCluster::start(SimSpec::new(3, 0, ROUND_TRIP)).await;
    let mut group = Groups09::start(&cluster, 1, config09()).await;
    group.commit("first").await;
    group.applied(1).await;
    drop(group.nodes.remove(&3).unwrap().stop().await);
    cluster.stop(3, SECOND).await;

    cluster.restart(3).await;
    let disk = (Log09::default(), Machine09::default());
    let emptied = Node09::start(cluster.node(3), 1, config09(), disk).await;
    until!(emptied.raft.metrics().borrow().running_state.is_err());
    group.commit("second").await;
}

/// The state machine is in memory, so a leader that resumed its term would read an empty state.
#[tokio::test(start_paused = true)]
async fn restarted_leader_confirms_no_read_before_an_election() {
    let cluster = SimCluster::start(SimSpec::new(3, 0, ROUND_TRIP)).await;
    let mut group = Groups09::start(&cluster, 1, config09()).await;
    group.commit("first").await;
    group.applied(1).await;
    let leader = group.leader().await.id;
    // Only the former leader has the last entry, so no other node can be elected.
    let others: Vec<u64> = (1..=3).filter(|&id| id != leader).collect();
    drop(group.nodes.remove(&others[0]).unwrap().stop().await);
    cluster.isolate(leader);
    let unconfirmed = group.node(leader).raft.client_write(Bytes::from("second"));
    assert!(timeout(100 * MS, unconfirmed).await.is_err());
    let (log, _) = group.nodes.remove(&leader).unwrap().stop().await;
    cluster.heal();

    let disk = (log, Machine09::default());
    let back = Node09::start(cluster.node(leader), 1, config09(), disk).await;
    assert!(back.raft.ensure_linearizable().await.is_err());
    group.nodes.insert(leader, back);
    let applied = group.applied(2).await;
    assert_eq!(applied, ["first", "second"].map(Bytes::from));
}
