//! A node that has lost its disk must not bootstrap or vote under its old identity, and has to be
//! replaced.

use super::*;

/// Waits until `node` reports that it has lost its disk, and asserts that it cannot vote.
async fn assert_lost(cluster: &ManagedCluster, node: u64) {
    let formed = cluster.manager(node).wait_for_cluster_formation(LIMIT);
    let error = formed.await.unwrap_err();
    let known = cluster.nodes().map(|node| node.state().uid).max().unwrap();
    assert_matches!(error, ClusterError::LostIdentity { node: it, uid } if (it, uid) == (node, known));
    assert_says(&error, &format!("replace_node({node}"));
    assert!(!error.is_retryable());
    assert_excluded(cluster, node);
}

/// Asserts that `node` has no cluster ID and runs no groups.
#[track_caller]
fn assert_excluded(cluster: &ManagedCluster, node: u64) {
    assert_eq!(cluster.manager(node).group_names(), []);
    formation::assert_outside(cluster, node);
}

#[tokio::test(start_paused = true)]
async fn node_that_lost_its_disk_is_replaced() {
    for (lost, voters) in [(1, [2, 3, 4]), (3, [1, 2, 4])] {
        let mut cluster = ManagedCluster::of(3, 2).await;
        let load = cluster.load();
        load.more(20).await;
        cluster.crash(lost);
        cluster.begin_empty(lost).await;
        assert_lost(&cluster, lost).await;
        sleep(ELECTIONS).await;
        assert_excluded(&cluster, lost);

        cluster.begin(4).await;
        let (new, old) = cluster.replace(2, lost, 4).await;
        assert_eq!((new.node, new.groups.len(), old.node), (4, 3, lost));
        assert_eq!(cluster.standing(4, 4), Some(NodeStanding::Member));
        assert_eq!(cluster.voters(2, &meta_name()), voters);
        until!(cluster.standing(4, lost) == Some(NodeStanding::Removed));
        load.more(20).await;
        cluster.verify(load).await;
        assert_excluded(&cluster, lost);
    }
}

/// `meta` has its maximum number of voters. The eighth node inherits the vote of the node that it
/// replaces.
#[tokio::test(start_paused = true)]
async fn node_is_replaced_among_seven_voters_of_meta() {
    let mut cluster = ManagedCluster::of(7, 0).await;
    cluster.crash(7);
    cluster.begin(8).await;
    cluster.replace(2, 7, 8).await;
    assert_eq!(cluster.voters(2, &meta_name()), [1, 2, 3, 4, 5, 6, 8]);
}

/// A group is created on the node being replaced, either while the driver is partitioned or while
/// it waits for the new node. The group still ends up with three voters.
#[tokio::test(start_paused = true)]
async fn replacement_inherits_recently_created_groups() {
    for is_partitioned in [true, false] {
        let mut cluster = ManagedCluster::of(4, 1).await;
        let (group, new) = (NewGroup::new(orders(9), [1, 2, 4]), cluster.record(5));
        if is_partitioned {
            cluster.isolate(3);
            cluster.create(1, group.clone()).await.unwrap();
        }
        let replace = |it: RaftManager| async move { it.replace_node(4, new, &change()).await };
        let replacing = cluster.node(3).run(replace);
        sleep(SECOND).await;
        if is_partitioned {
            cluster.heal();
        } else {
            cluster.create(1, group).await.unwrap();
        }
        cluster.begin(5).await;
        replacing.ended().await.unwrap().unwrap();
        assert_eq!(cluster.voters(1, &orders(9)), [1, 2, 5]);
    }
}

/// One of the two empty nodes is even configured to bootstrap.
#[tokio::test(start_paused = true)]
async fn two_empty_nodes_do_not_outvote_the_node_with_data() {
    let mut cluster = ManagedCluster::of(3, 2).await;
    cluster.write(1, "acknowledged").await;
    until!(cluster.applied(3) == ["acknowledged"]);
    cluster.crash_all(&[1, 2]);
    cluster.begin_empty(1).await;
    cluster.begin_empty(2).await;
    assert_lost(&cluster, 1).await;
    assert_lost(&cluster, 2).await;
    assert_eq!(cluster.applied(3), ["acknowledged"]);
}

/// As soon as a peer responds, the node detects that it has lost its data.
#[tokio::test(start_paused = true)]
async fn empty_bootstrap_node_does_not_bootstrap_alone() {
    let mut cluster = ManagedCluster::of(3, 1).await;
    cluster.crash_all(&[1, 2, 3]);
    cluster.begin_empty(1).await;
    sleep(2 * LIMIT).await;
    assert_excluded(&cluster, 1);
    cluster.begin(2).await;
    assert_lost(&cluster, 1).await;
    cluster.begin(3).await;
    let load = cluster.load();
    load.more(10).await;
    cluster.verify(load).await;
}

#[tokio::test(start_paused = true)]
async fn added_node_that_loses_its_disk_is_not_readmitted() {
    let mut cluster = ManagedCluster::of(3, 1).await;
    cluster.grow(1, &[4]).await;
    cluster.crash(4);
    cluster.begin_empty(4).await;
    assert_lost(&cluster, 4).await;
    cluster.remove(1, 4).await.unwrap();
}

/// A new learner cannot reach the leader, and crashes before it stores any entry of `meta`. It has
/// not lost any data, so it can join after restarting.
#[tokio::test(start_paused = true)]
async fn learner_that_crashes_before_its_first_entry_joins_later() {
    let mut cluster = ManagedCluster::of(3, 1).await;
    cluster.transfer(1, &meta_name(), 1).await;
    cluster.cut(1, 4);
    cluster.begin(4).await;
    let (new, all) = (cluster.record(4), GroupSelection::All);
    let add = |it: RaftManager| async move { it.add_learner(new, all, &change()).await };
    let adding = cluster.node(2).run(add);
    let meta = cluster.manager(1).operations(&meta_name()).unwrap();
    until!(meta.status().learners == [4]);
    // Give the driver time to record node 4 as a member.
    sleep(SECOND).await;
    cluster.heal();
    cluster.restart(4).await;
    adding.ended().await.unwrap().unwrap();
    cluster.all_formed().await;
    assert_eq!(cluster.standing(4, 4), Some(NodeStanding::Member));
}

/// Returns a cluster whose only node lists only itself.
async fn single_node() -> ManagedCluster {
    let mut cluster = ManagedCluster::new(ManagedSpec::new([1], 1));
    cluster.configure(1, [1]);
    cluster.begin(1).await;
    cluster.all_formed().await;
    cluster
}

/// Grows a single node to a cluster of two, as the manual describes.
async fn grow_to_two(cluster: &mut ManagedCluster) {
    cluster.configure(1, [1, 2]);
    cluster.restart(1).await;
    until!(cluster.node(1).leader(&orders(0)) == Some(1));
    cluster.try_write(1, "acknowledged").await.unwrap();
    cluster.grow(1, &[2]).await;
}

/// Protocol rule M5: the first node of a grown cluster has a peer to ask when it has lost its disk.
#[tokio::test(start_paused = true)]
async fn single_node_grows_only_once_it_lists_another_member() {
    let mut cluster = single_node().await;
    let (manager, new) = (cluster.manager(1), cluster.record(2));
    let added = manager
        .add_node(new.clone(), GroupSelection::All, &change())
        .await;
    let replaced = manager.replace_node(1, new, &change()).await;
    for error in [added.unwrap_err(), replaced.unwrap_err()] {
        assert_matches!(error, ClusterError::ListsOnlyItself { node: 1, other: 2 });
    }
    assert_eq!(cluster.standing(1, 2), None);

    grow_to_two(&mut cluster).await;
    cluster.crash_all(&[1, 2]);
    cluster.begin_empty(1).await;
    sleep(2 * LIMIT).await;
    assert_excluded(&cluster, 1);
}

/// Version 0.1.6 let a cluster grow while its first node kept its original member list.
#[tokio::test(start_paused = true)]
async fn node_that_lists_only_itself_starts_only_if_it_is_the_whole_cluster() {
    let mut cluster = single_node().await;
    grow_to_two(&mut cluster).await;
    cluster.crash_all(&[1, 2]);
    cluster.configure(1, [1]);
    cluster.begin(1).await;
    let error = within(cluster.manager(1).excluded()).await.unwrap();
    assert_matches!(error, ClusterError::ListsOnlyItself { node: 1, other: 2 });

    cluster.configure(1, [1, 2]);
    cluster.restart(1).await;
    cluster.begin(2).await;
    cluster.all_formed().await;
    cluster.remove(1, 2).await.unwrap();
    cluster.crash(2);
    cluster.configure(1, [1]);
    cluster.restart(1).await;
    until!(cluster.node(1).leader(&orders(0)) == Some(1));
    cluster.try_write(1, "alone again").await.unwrap();
}

/// Starts `node` as a member of another cluster, which dials node 1. Returns whether node 1 refuses
/// requests.
async fn is_stopped_by_stranger(cluster: &mut ManagedCluster, node: u64) -> bool {
    cluster.start(node);
    cluster.node(node).transport.set_cluster_uid(7).unwrap();
    sleep(LIMIT).await;
    let known = cluster.node(1).transport.expected_by_nodes(7);
    assert_eq!(known.last(), Some(&node_id(node)));
    cluster.replica(1).check_serving().is_err()
}

#[tokio::test(start_paused = true)]
async fn cluster_that_has_grown_is_not_stopped_by_another() {
    let mut cluster = ManagedCluster::of(1, 1).await;
    cluster.grow(1, &[2]).await;
    for stranger in 3..=5 {
        assert!(!is_stopped_by_stranger(&mut cluster, stranger).await);
    }
}

/// One node of another cluster may just have a wrong address. Two show that node 1 should have listed
/// them.
#[tokio::test(start_paused = true)]
async fn single_node_refuses_requests_while_two_strangers_expect_it() {
    let mut cluster = single_node().await;
    assert!(!is_stopped_by_stranger(&mut cluster, 2).await);
    assert!(is_stopped_by_stranger(&mut cluster, 3).await);
    cluster.crash(3);
    until!(cluster.replica(1).check_serving().is_ok());
}

/// Returns five nodes, of which nodes 1 and 2 have formed a second cluster during a partition. Only
/// node 1 hosts that cluster's `orders/0`, and only its member list names the other three nodes.
async fn second_cluster_of_two() -> ManagedCluster {
    let mut cluster = ManagedCluster::of(5, 1).await;
    cluster.crash_all(&[1, 2]);
    cluster.partition(&[1, 2], &[3, 4, 5]);
    cluster.spec.forced.push(1);
    cluster.begin_empty(1).await;
    until!(cluster.node(1).leader(&orders(0)) == Some(1));
    cluster.configure(2, [1, 2]);
    cluster.begin_empty(2).await;
    until!(cluster.standing(1, 2) == Some(NodeStanding::Member));
    cluster.place(1, 2, None).await.unwrap();
    cluster.write(1, "before the first contact").await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn node_whose_members_belong_to_another_cluster_refuses_requests_until_they_join() {
    let mut cluster = second_cluster_of_two().await;
    cluster.heal();
    until!(cluster.replica(1).check_serving().is_err());
    let id = cluster.replica(1).id();
    let [own, peers] = [1, 2].map(|node| {
        let manager = cluster.manager(node);
        manager.remote_group::<TypeConfig>(orders(0), id, || vec![1])
    });
    for error in [
        cluster.try_write(1, "local").await.unwrap_err(),
        cluster.read(1).await.unwrap_err(),
        own.propose(Command::new("own"), once()).await.unwrap_err(),
        own.far().query("".into(), soon()).await.unwrap_err(),
    ] {
        assert_matches!(error, RequestError::OtherCluster { node: 1, .. });
        assert_says(error, "quicraft replace");
    }
    let written = peers.propose(Command::new("forwarded"), once()).await;
    let read = ClientSession::open_remote(&peers, SessionLimits::default(), soon()).await;
    for error in [written.unwrap_err(), read.unwrap_err()] {
        assert_says(format!("{error:#}"), "belong to another cluster");
    }
    cluster.try_write(3, "in the first cluster").await.unwrap();

    // Silent members may only be restarting.
    cluster.crash_all(&[3, 4, 5]);
    sleep(LIMIT).await;
    cluster.read(1).await.unwrap_err();

    cluster.begin_empty(3).await;
    until!(cluster.standing(1, 3) == Some(NodeStanding::Member));
    cluster.try_write(1, "after").await.unwrap();
    assert_eq!(cluster.applied(1), ["before the first contact", "after"]);

    // Node 3 has joined, so its earlier refusals no longer count.
    cluster.crash(3);
    cluster.node(1).link_down(3).await;
    sleep(LIMIT).await;
    cluster.replica(1).check_serving().unwrap();
}

#[tokio::test(start_paused = true)]
async fn nodes_of_another_cluster_count_although_the_member_list_lacks_them() {
    let mut cluster = ManagedCluster::of(4, 1).await;
    cluster.crash_all(&[1, 3]);
    cluster.partition(&[1], &[2, 4]);
    cluster.spec.forced.push(1);
    cluster.configure(1, [1, 2, 3]);
    cluster.begin_empty(1).await;
    until!(cluster.node(1).leader(&orders(0)) == Some(1));
    cluster.heal();
    until!(cluster.replica(1).check_serving().is_err());
    let read = cluster.read(1).await;
    assert_matches!(read, Err(RequestError::OtherCluster { .. }));
}

/// Starts a node that is configured to take over `orders/0`.
async fn begin_taking_over(cluster: &mut ManagedCluster, id: u64) {
    cluster.start(id);
    let spec = ClusterSpec::new(id, [1, 2, 3].map(|node| cluster.record(node)));
    let spec = spec.taking_over(NewGroup::new(orders(0), 1..=3), GroupId::new(7));
    let node = cluster.node(id);
    node.begin(&node.manager, spec).await.unwrap();
}

/// Runs `orders/0` without a cluster, and then restarts one node at a time with a cluster.
async fn taken_over() -> ManagedCluster {
    let mut cluster = ManagedCluster::started(ManagedSpec::new(1..=3, 0));
    for node in cluster.nodes() {
        let opened = node.open(&node.manager, orders(0), GroupId::new(7));
        opened.await.unwrap();
    }
    let voters = (1..=3).map(|node| cluster.record(node)).collect();
    cluster.replica(1).bootstrap(voters).await.unwrap();
    cluster.try_write(1, "before").await.unwrap();
    for id in 1..=3 {
        cluster.crash(id);
        begin_taking_over(&mut cluster, id).await;
        sleep(ELECTIONS).await;
    }
    cluster.all_formed().await;
    cluster
}

/// Only nodes 1 and 3 have a write. Node 1 is down and node 3 is empty, so node 2 must not win.
#[tokio::test(start_paused = true)]
async fn node_that_lost_its_disk_does_not_vote_in_a_group_that_was_taken_over() {
    let mut cluster = taken_over().await;
    cluster.crash(2);
    sleep(ELECTIONS).await;
    cluster.try_write(1, "acknowledged").await.unwrap();
    cluster.crash_all(&[1, 3]);
    cluster.host(3).wipe();
    begin_taking_over(&mut cluster, 2).await;
    begin_taking_over(&mut cluster, 3).await;

    // Node 2 remembers a later epoch, so an operator has to let the empty node connect.
    let restore = cluster.node(3).transport.restore_state();
    until!(*restore.borrow() == quicraft_transport::RestoreState::Behind);
    cluster.node(2).transport.forget_peer(node_id(3));
    cluster.node(2).transport.unpark(node_id(3));
    let formed = cluster.manager(3).wait_for_cluster_formation(LIMIT).await;
    assert_matches!(formed, Err(ClusterError::LostIdentity { .. }));
    cluster.try_write(2, "later").await.unwrap_err();
    assert_eq!(cluster.manager(3).group_names(), []);
}

#[tokio::test(start_paused = true)]
async fn name_of_a_group_that_was_taken_over_can_be_reused() {
    let (mut cluster, group) = (taken_over().await, NewGroup::new(orders(0), 1..=3));
    cluster.delete(1).await;
    cluster.create(1, group).await.unwrap();

    cluster.crash(2);
    begin_taking_over(&mut cluster, 2).await;
    cluster.all_formed().await;
    cluster.try_write(2, "after").await.unwrap();
}

/// The cluster's `orders/0` has another ID than the group that the node is told to take over.
#[tokio::test(start_paused = true)]
async fn takeover_is_refused_once_the_cluster_has_formed() {
    let mut cluster = ManagedCluster::of(3, 1).await;
    cluster.crash(2);
    begin_taking_over(&mut cluster, 2).await;
    let formed = cluster.manager(2).wait_for_cluster_formation(LIMIT).await;
    assert_says(formed.unwrap_err(), "has already formed without it");
    cluster.try_write(1, "without node 2").await.unwrap();
    let refused = cluster.try_write(2, "refused").await;
    assert_matches!(refused, Err(RequestError::Stopped { .. }));

    cluster.restart(2).await;
    cluster.all_formed().await;
    cluster.try_write(2, "after").await.unwrap();
}
