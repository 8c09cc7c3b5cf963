//! openraft 0.9 groups under node crashes and network partitions.

use quicraft_tests::raft09::{Groups09, Node09, config09};

use crate::*;

const ROUND_TRIP: Duration = Duration::from_millis(20);

/// The leader is killed and restarts with its disk. No acknowledged write is lost.
#[tokio::test(start_paused = true)]
async fn a_killed_leader_loses_nothing() {
    let mut cluster = SimCluster::start(SimSpec::new(3, 0, ROUND_TRIP)).await;
    let mut group = Groups09::start(&cluster, 1, config09()).await;
    group.commit("before").await;
    let killed = group.leader().await.id;
    let node = group.nodes.remove(&killed).unwrap();
    cluster.crash(killed).await;
    let disk = node.stop().await;
    group.commit("meanwhile").await;
    assert_ne!(group.leader().await.id, killed);

    cluster.restart(killed).await;
    let back = Node09::start(cluster.node(killed), 1, config09(), disk).await;
    group.nodes.insert(killed, back);
    group.commit("after").await;
    let all = ["before", "meanwhile", "after"].map(Bytes::from);
    assert_eq!(group.applied(3).await, all);
}

/// The majority replaces a partitioned leader, which becomes a follower when the partition heals.
#[tokio::test(start_paused = true)]
async fn an_isolated_leader_is_replaced_and_comes_back() {
    let cluster = SimCluster::start(SimSpec::new(3, 0, ROUND_TRIP)).await;
    let group = Groups09::start(&cluster, 1, config09()).await;
    group.commit("before").await;
    let old = group.leader().await.id;
    cluster.isolate(old);
    let known = || group.node(old % 3 + 1).leader();
    until!(known().is_some_and(|id| id != old));
    let new = known().unwrap();
    let write = group.node(new).raft.client_write(Bytes::from("during"));
    let write = within(write).await;
    write.unwrap();

    cluster.heal();
    group.commit("after").await;
    let all = ["before", "during", "after"].map(Bytes::from);
    assert_eq!(group.applied(3).await, all);
}

/// openraft keeps calling a dead peer. The calls fail without sending a packet, and the number of
/// dials does not grow with the number of calls.
#[tokio::test(start_paused = true)]
async fn calls_to_a_dead_peer_cause_no_extra_dials() {
    const GROUPS: u64 = 8;
    let mut cluster = SimCluster::start(SimSpec::new(3, 0, ROUND_TRIP)).await;
    let mut groups = Vec::new();
    for group in 1..=GROUPS {
        groups.push(Groups09::start(&cluster, group, config09()).await);
    }
    for group in &mut groups {
        drop(group.nodes.remove(&3).unwrap().stop().await);
    }
    cluster.crash(3).await;
    let survivor = cluster.node(1);
    survivor
        .link_until(3, |link| matches!(link.state, LinkState::Down(_)))
        .await;
    let mut events = survivor.transport.events();
    for _ in 0..10 {
        for group in &groups {
            group.commit("meanwhile").await;
        }
        sleep(1_000 * MS).await;
    }
    let mut dials = 0;
    while let Ok(event) = events.try_recv() {
        dials += u32::from(matches!(event, Event::DialFailed { peer, .. } if peer.get() == 3));
    }
    // The backoff grows to half a second, and each dial waits a second for a response.
    assert!((1..=10).contains(&dials), "{dials} dials");
}
