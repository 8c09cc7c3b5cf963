//! Entries that are larger than a frame, and those above the limit, on openraft 0.9.

use quicraft_tests::raft09::{Groups09, Node09, config09};

use crate::large_entries::{KIB, command, path, small_limits};
use crate::*;

/// The largest entry takes longer than the stall limit and than an election timeout.
#[tokio::test(start_paused = true)]
async fn small_and_large_entries_arrive_in_order_without_an_election() {
    let cluster = SimCluster::start(small_limits(0).on(path(1))).await;
    let group = Groups09::start(&cluster, 1, config09()).await;
    let leader = group.leader().await;
    let term = leader.raft.metrics().borrow().current_term;
    let commands = [10, 900 * KIB, 20, 64 * KIB, 65 * KIB, 30].map(command);
    let writes = commands.clone().map(|it| leader.raft.client_write(it));
    for written in timeout(60 * SECOND, join_all(writes)).await.unwrap() {
        written.unwrap();
    }
    assert!(group.applied(commands.len()).await == commands);
    assert_eq!(leader.raft.metrics().borrow().current_term, term);
}

/// Follows the second remedy in `docs/errors.md`.
#[tokio::test(start_paused = true)]
async fn stopping_the_leader_discards_an_entry_above_the_limit() {
    let cluster = SimCluster::start(small_limits(0)).await;
    let mut group = Groups09::start(&cluster, 1, config09()).await;
    group.commit("first").await;
    let id = group.leader().await.id;
    let (leader, node) = (group.nodes.remove(&id).unwrap(), cluster.node(id));
    let reported = node.event(|it| matches!(it, Event::EntryTooLarge { .. }));
    let raft = leader.raft.clone();
    tokio::spawn(async move { raft.client_write(command(2_048 * KIB)).await });
    reported.await;
    let disk = leader.stop().await;
    group.commit("next").await;
    let restarted = Node09::start(node, 1, config09(), disk).await;
    group.nodes.insert(id, restarted);
    assert_eq!(group.applied(2).await, ["first", "next"]);
}

#[tokio::test(start_paused = true)]
async fn unregistered_group_acknowledges_nothing() {
    let cluster = SimCluster::start(SimSpec::new(2, 0, 2 * MS)).await;
    let mut group = Groups09::start(&cluster, 1, config09()).await;
    group.commit("first").await;
    let leader = group.leader().await.id;
    let follower = group.nodes.remove(&(3 - leader)).unwrap();
    drop(follower.serving);
    let write = group.node(leader).raft.client_write("second".into());
    assert!(timeout(500 * MS, write).await.is_err());
}
