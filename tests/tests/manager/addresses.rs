//! Nodes find each other after they have moved to new addresses, or missed a membership change.

use quicraft_manager::health::Reason;
use quicraft_manager::internal::health_limits::LINK_WAIT_MAX;

use super::*;

/// Waits until every running node has recorded the current address of every node.
async fn addresses_are_known(cluster: &ManagedCluster) {
    let is_current = |(&id, entry): (&u64, &NodeEntry)| entry.record == cluster.record(id);
    for node in cluster.nodes() {
        until!(node.state().nodes.iter().all(is_current));
    }
}

/// Restarts `nodes` under load, in this order, each at the address numbered `to(node)`.
async fn move_under_load(nodes: &[u64], to: impl Fn(u64) -> u64) {
    let mut cluster = ManagedCluster::of(3, 2).await;
    let load = cluster.load_within(2 * LIMIT);
    load.more(10).await;
    for &node in nodes {
        cluster.crash(node);
        cluster.move_to(node, to(node));
    }
    cluster.begin_all(nodes).await;
    load.more(10).await;
    addresses_are_known(&cluster).await;
    cluster.verify(load).await;
}

#[tokio::test(start_paused = true)]
async fn nodes_that_have_all_moved_find_each_other() {
    for order in [[1, 2, 3], [3, 1, 2], [2, 3, 1]] {
        move_under_load(&order, |node| node + 10).await;
    }
}

/// The cluster never records two nodes at the same address.
#[tokio::test(start_paused = true)]
async fn nodes_that_swapped_addresses_find_each_other() {
    move_under_load(&[1, 2, 3], |node| node % 3 + 1).await;
}

#[tokio::test(start_paused = true)]
async fn node_that_moves_alone_notifies_the_others() {
    move_under_load(&[1], |_| 11).await;
}

/// Node 3 is missing from the moved node's configuration, and does not know its new address.
#[tokio::test(start_paused = true)]
async fn moved_node_dials_stored_addresses_only_if_it_lists_a_peer_at_one() {
    for (members, dials) in [(vec![1, 2], true), (vec![1], false)] {
        let mut cluster = ManagedCluster::of(3, 1).await;
        cluster.crash_all(&[1, 2]);
        cluster.move_to(1, 11);
        cluster.configure(1, members);
        cluster.begin(1).await;
        sleep(LIMIT).await;
        assert_eq!(cluster.node(1).link(3).boot.is_some(), dials);
    }
}

#[tokio::test(start_paused = true)]
async fn every_node_and_group_uses_the_address_that_an_operator_has_set() {
    let mut cluster = ManagedCluster::of(3, 2).await;
    cluster.crash(3);
    cluster.move_to(3, 33);
    let change_address = async |cluster: &ManagedCluster, by| {
        let (manager, moved) = (cluster.manager(by), cluster.record(3).addresses);
        manager.change_address(3, moved, &change()).await.unwrap()
    };
    assert_eq!(change_address(&cluster, 1).await.groups.len(), 3);
    cluster.begin(3).await;
    for node in [1, 2] {
        let link = || cluster.node(node).link(3);
        until!(link().state == LinkState::Up && link().address == Some(cluster.address(3)));
    }
    addresses_are_known(&cluster).await;
    let again = change_address(&cluster, 2).await;
    assert!(again.groups.values().all(|group| group.steps.is_empty()));
}

#[tokio::test(start_paused = true)]
async fn adding_a_node_again_corrects_a_mistyped_address() {
    let mut cluster = ManagedCluster::of(1, 1).await;
    let mistyped = NodeRecord::new(2, [format!("{}:9", cluster.ip(2))]);
    let (manager, options) = (cluster.manager(1), ChangeOptions::until(after(SECOND)));
    let added = manager.add_node(mistyped, GroupSelection::All, &options);
    assert_matches!(added.await, Err(ClusterError::NotSeated { .. }));
    cluster.grow(1, &[2]).await;
    assert_eq!(cluster.node(1).state().nodes[&2].record, cluster.record(2));
}

#[tokio::test(start_paused = true)]
async fn new_node_connects_to_peers_not_configured_with_it() {
    let mut cluster = ManagedCluster::of(3, 3).await;
    cluster.configure(4, [1, 4]);
    cluster.grow(1, &[4]).await;
    cluster.linked().await;
    for node in 1..=4 {
        for replica in (0..3).map(|shard| cluster.replica_of(node, shard)) {
            replica.submit("entry", once()).await.unwrap();
        }
    }
}

/// Protocol rule M6: while a node is down, new nodes are added and all but one of its known peers
/// are removed. It rejoins even though it does not know the leader.
#[tokio::test(start_paused = true)]
async fn returning_node_accepts_an_unknown_leader() {
    let mut cluster = ManagedCluster::of(3, 2).await;
    cluster.crash(3);
    cluster.grow(1, &[4, 5]).await;
    cluster.remove(2, 1).await.unwrap();
    cluster.crash(1);
    cluster.transfer(2, &meta_name(), 5).await;
    let load = cluster.load();
    load.more(20).await;

    cluster.begin(3).await;
    until!(cluster.standing(3, 1) == Some(NodeStanding::Removed));
    cluster.linked().await;
    cluster.verify(load).await;
}

/// Lets node 4 replace node 1, and then crashes node 2. Node 3 is needed for a majority afterwards.
async fn replace_and_fail(cluster: &mut ManagedCluster) {
    cluster.grow(2, &[4]).await;
    cluster.remove(2, 1).await.unwrap();
    cluster.crash(1);
    cluster.try_write(4, "missed").await.unwrap();
    cluster.crash(2);
}

/// Returns the reason for which node `on` last refused `node`, which must have no link to it.
fn refusal(cluster: &ManagedCluster, on: u64, node: u64) -> Option<&'static str> {
    let link = cluster.node(node).link(on);
    assert_eq!(link.links, 0, "{link:?}");
    let refusal = link.last_refusal.filter(|it| it.by_peer);
    refusal.map(|it| it.reason)
}

/// Protocol rule M6: node 3 admits node 4 on the word of its configuration, but not on the word of
/// node 4 itself.
#[tokio::test(start_paused = true)]
async fn node_that_missed_a_replacement_serves_once_it_is_configured_with_the_new_node() {
    let mut cluster = ManagedCluster::of(3, 1).await;
    cluster.crash(3);
    replace_and_fail(&mut cluster).await;
    cluster.begin(3).await;
    sleep(ELECTIONS).await;
    assert_eq!(refusal(&cluster, 3, 4), Some("NOT_MEMBER"));
    assert_eq!(cluster.manager(3).lowest_release(), None);

    cluster.configure(3, [2, 3, 4]);
    cluster.restart(3).await;
    sleep(ELECTIONS).await;
    for node in [3, 4] {
        cluster.try_write(node, "served").await.unwrap();
    }
    cluster.begin(1).await;
    sleep(ELECTIONS).await;
    assert_eq!(refusal(&cluster, 3, 1), Some("REMOVED"));
}

/// Protocol rule M6: a configured node is refused while the cluster is known not to have it. It is
/// admitted again when that knowledge may be outdated, without a restart.
#[tokio::test(start_paused = true)]
async fn configured_node_is_refused_only_while_the_state_is_confirmed() {
    let mut cluster = ManagedCluster::of(3, 1).await;
    cluster.configure(3, [1, 2, 3, 4]);
    cluster.restart(3).await;
    sleep(ELECTIONS).await;
    assert_eq!(cluster.node(3).transport.roster().get(node_id(4)), None);

    cluster.partition(&[3], &[1, 2, 4]);
    replace_and_fail(&mut cluster).await;
    cluster.heal();
    sleep(ELECTIONS).await;
    cluster.try_write(3, "served").await.unwrap();
}

/// Protocol rules A2, M6: a node without a leader admits no removed node, even if it is configured
/// with that node, and no unknown node.
#[tokio::test(start_paused = true)]
async fn node_without_a_leader_refuses_removed_and_unknown_nodes() {
    let mut cluster = ManagedCluster::of(4, 1).await;
    cluster.remove(1, 4).await.unwrap();
    sleep(ELECTIONS).await;
    cluster.crash_all(&[1, 2, 3, 4]);
    cluster.begin_all(&[3, 4, 5]).await;
    sleep(ELECTIONS).await;
    assert_eq!(cluster.node(4).link(3).links, 0);
    let standing = cluster.node(3).transport.roster().standing(node_id(4));
    assert_eq!(standing.bars(), Some(CloseCode::Removed));
    assert_eq!(refusal(&cluster, 3, 5), Some("NOT_MEMBER"));
}

/// Returns the labels of the reasons in the health report of `node`.
fn reasons(cluster: &ManagedCluster, node: u64) -> Vec<&'static str> {
    let health = cluster.manager(node).health();
    health.reasons.iter().map(Reason::label).collect()
}

/// Protocol rule M22: neither of two nodes that have moved can dial the other, so they ask a third one.
#[tokio::test(start_paused = true)]
async fn moved_nodes_find_each_other_through_a_peer_while_their_names_are_cached() {
    let mut cluster = ManagedCluster::new(ManagedSpec::new(1..=3, 1));
    cluster.uses_names = true;
    cluster.begin_all(&[1, 2, 3]).await;
    cluster.all_formed().await;
    cluster.names.freeze();
    for node in [1, 2] {
        cluster.crash(node);
        cluster.move_to(node, node + 10);
        cluster.begin(node).await;
        let (_, took) = timed(async { until!(cluster.manager(node).health().is_ready()) }).await;
        assert_below(took, 10 * SECOND);
    }
    cluster.crash(3);
    sleep(ELECTIONS).await;
    cluster.try_write(1, "served").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn restarted_node_is_unready_for_a_limited_time_while_it_lacks_a_link() {
    let mut cluster = ManagedCluster::of(3, 1).await;
    for group in [meta_name(), orders(0)] {
        cluster.transfer(3, &group, 3).await;
    }
    cluster.cut(1, 2);
    cluster.restart(1).await;
    sleep(LINK_WAIT_MAX - 5 * SECOND).await;
    let report = cluster.manager(1).health();
    assert!(!report.is_ready());
    assert_says(&report.reasons[0], "no link to node 2");
    sleep(10 * SECOND).await;
    assert!(cluster.manager(1).health().is_ready());
}

#[tokio::test(start_paused = true)]
async fn restarted_node_does_not_wait_for_a_member_that_nobody_reaches() {
    let mut cluster = ManagedCluster::of(3, 1).await;
    cluster.crash(2);
    sleep(ELECTIONS).await;
    cluster.restart(1).await;
    let (_, took) = timed(async { until!(cluster.manager(1).health().is_ready()) }).await;
    assert_below(took, 10 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn member_with_a_wrong_address_is_reported_until_the_address_is_corrected() {
    let mut cluster = ManagedCluster::of(3, 1).await;
    sleep(30 * SECOND).await;
    assert_eq!(reasons(&cluster, 1), [""; 0]);

    cluster.begin(4).await;
    let mistyped = NodeRecord::new(4, [format!("{}:9", cluster.ip(4))]);
    let (manager, options) = (cluster.manager(1), change());
    manager
        .add_node(mistyped, GroupSelection::All, &options)
        .await
        .unwrap();
    sleep(30 * SECOND).await;
    assert_eq!(reasons(&cluster, 1), ["wrong_address"]);
    let report = manager.health();
    assert!(report.is_ready());
    assert_says(
        &report.reasons[0],
        &format!("recorded address {}:9", cluster.ip(4)),
    );

    manager
        .change_address(4, cluster.record(4).addresses, &change())
        .await
        .unwrap();
    until!(reasons(&cluster, 1).is_empty());
}
