//! Partial partitions, in which a node reaches only some of its peers.

use super::zones::{adaptive, led_by, preferring, write};
use super::*;

/// Protocol rule M1: with `LINKS`, a leader finds a voter that reaches every node.
#[tokio::test(start_paused = true)]
async fn every_node_serves_reads_and_writes_while_one_pair_is_cut() {
    for spec in [adaptive("", 3, 3), ManagedSpec::new(1..=3, 3)] {
        let cluster = ManagedCluster::formed(spec).await;
        cluster.cut(1, 3);
        until!(10 * SECOND, led_by(&cluster, 2));
        let (terms, load) = (cluster.terms(), cluster.load_within(SECOND));
        for node in 1..=3 {
            cluster.manager(node).balance(soon()).await;
        }
        load.more(400).await;
        cluster.verify(load).await.assert_none_failed();
        assert_eq!(cluster.terms(), terms);
    }
}

#[tokio::test(start_paused = true)]
async fn drained_node_leads_only_while_no_other_voter_reaches_every_node() {
    let cluster = ManagedCluster::formed(adaptive("", 3, 2)).await;
    let is_forced = false;
    let drain = cluster.manager(2).drain_node(2, is_forced, soon());
    drain.await.unwrap();
    cluster.cut(1, 3);
    until!(10 * SECOND, led_by(&cluster, 2));
    let terms = cluster.terms();
    sleep(20 * SECOND).await;
    for node in 1..=3 {
        assert!(cluster.manager(node).health().is_ready(), "node {node}");
        write(&cluster, node, 0).await;
    }
    assert_eq!(cluster.terms(), terms);

    cluster.heal();
    let has_left = |shard| cluster.leader_of(shard).is_some_and(|leader| leader != 2);
    until!(10 * SECOND, has_left(0) && has_left(1));
}

#[tokio::test(start_paused = true)]
async fn drained_node_resigns_although_the_others_cannot_reach_a_dead_node() {
    let mut cluster = ManagedCluster::formed(adaptive("", 5, 1)).await;
    let is_forced = false;
    let drain = cluster.manager(2).drain_node(2, is_forced, soon());
    drain.await.unwrap();
    cluster.crash(5);
    sleep(10 * SECOND).await;
    cluster.transfer(1, &orders(0), 2).await;
    let has_left = || cluster.leader_of(0).is_some_and(|leader| leader != 2);
    until!(10 * SECOND, has_left());
}

#[tokio::test(start_paused = true)]
async fn leaders_leave_the_preferred_zone_only_while_it_is_cut_off_from_another() {
    let cluster = preferring(adaptive("abc", 3, 2), "a").await;
    until!(15 * SECOND, led_by(&cluster, 1));
    cluster.cut(1, 3);
    until!(10 * SECOND, led_by(&cluster, 2));
    let terms = cluster.terms();
    // The link comes back twice, but never for long enough.
    for _ in 0..2 {
        sleep(15 * SECOND).await;
        cluster.heal();
        sleep(5 * SECOND).await;
        cluster.cut(1, 3);
    }
    sleep(15 * SECOND).await;
    assert_eq!(cluster.terms(), terms);
    cluster.heal();
    until!(led_by(&cluster, 1));
}

#[tokio::test(start_paused = true)]
async fn node_without_a_replica_is_served_while_it_is_cut_from_the_leader() {
    let cluster = ManagedCluster::of(4, 0).await;
    let group = NewGroup::new(orders(0), [1, 2, 3]);
    cluster.create(1, group).await.unwrap();
    cluster.all_formed().await;
    assert_eq!(cluster.leader().await, 1);
    write(&cluster, 4, 0).await;
    cluster.cut(1, 4);
    write(&cluster, 4, 0).await;
}

/// Node 1 notices the crash before node 2 does, and must not conclude that node 2 is better placed.
#[tokio::test(start_paused = true)]
async fn crash_of_a_follower_moves_no_leader() {
    let mut cluster = ManagedCluster::of(3, 1).await;
    until!(led_by(&cluster, 1));
    sleep(3 * SECOND).await;
    cluster.crash(3);
    let terms = cluster.terms();
    assert!(cluster.node(1).transport.suspend_peer(node_id(3)));
    sleep(ELECTIONS).await;
    assert_eq!(cluster.terms(), terms);
}
