//! Adding and removing nodes, regardless of which nodes lead the groups and which node receives the
//! request.

use openraft::SnapshotPolicy;
use quicraft_manager::internal::ASK_TIMEOUT;
use quicraft_transport::openraft_010::NodeIds;

use super::*;

fn took_steps(report: &ChangeReport) -> Vec<bool> {
    let groups = report.groups.values();
    groups.map(|group| !group.steps.is_empty()).collect()
}

/// Asks node `by` to add a node that does not respond, and returns the error after `limit`.
async fn add_absent(cluster: &ManagedCluster, by: u64, node: u64, limit: Duration) -> ClusterError {
    let (manager, options) = (cluster.manager(by), ChangeOptions::until(after(limit)));
    let adding = manager.add_node(cluster.record(node), GroupSelection::All, &options);
    let (added, took) = timed(adding).await;
    assert_eq!(took, limit);
    added.unwrap_err()
}

#[tokio::test(start_paused = true)]
async fn node_is_added_without_a_failed_request_while_leaders_are_spread() {
    let mut cluster = ManagedCluster::of(3, 6).await;
    until!(BTreeSet::from_iter((0..6).filter_map(|it| cluster.leader_of(it))).len() == 3);
    let load = cluster.load();
    load.more(30).await;
    cluster.begin(4).await;
    assert_eq!(cluster.add(2, 4).await.groups.len(), 7);
    cluster.all_vote(&[1, 2, 3, 4]).await;
    load.more(30).await;
    cluster.verify(load).await.assert_none_failed();
}

#[tokio::test(start_paused = true)]
async fn repeating_a_change_on_any_node_takes_no_steps() {
    let mut cluster = ManagedCluster::of(3, 2).await;
    cluster.begin(4).await;
    assert_eq!(took_steps(&cluster.add(1, 4).await), [true; 3]);
    for by in [2, 3, 4, 1] {
        assert_eq!(took_steps(&cluster.add(by, 4).await), [false; 3]);
    }
    for by in [1, 2, 3] {
        cluster.remove(by, 4).await.unwrap();
    }
    cluster.all_vote(&[1, 2, 3]).await;
}

#[tokio::test(start_paused = true)]
async fn concurrently_added_nodes_all_become_voters() {
    let mut cluster = ManagedCluster::of(3, 3).await;
    cluster.begin_all(&[4, 5]).await;
    let (four, five) = join!(cluster.add(1, 4), cluster.add(2, 5));
    assert_eq!((four.node, five.node), (4, 5));
    cluster.all_vote(&[1, 2, 3, 4, 5]).await;
}

#[tokio::test(start_paused = true)]
async fn learner_follows_and_votes_once_it_is_promoted() {
    let mut cluster = ManagedCluster::of(3, 2).await;
    cluster.begin(4).await;
    let (manager, options) = (cluster.manager(2), change());
    let added = manager.add_learner(cluster.record(4), GroupSelection::All, &options);
    assert_eq!(added.await.unwrap().groups.len(), 3);
    cluster.settled(&[1, 2, 3], &[4]).await;
    cluster.all_vote(&[1, 2, 3]).await;
    let load = cluster.load();
    load.more(20).await;
    cluster.verify(load).await;

    let promoted = manager.promote(4, GroupSelection::All, &options).await;
    assert_eq!(took_steps(&promoted.unwrap()), [true; 3]);
    cluster.all_vote(&[1, 2, 3, 4]).await;
}

/// Waits until nodes 1 to 3 have all refused node 4 as removed.
async fn refused_by_all(cluster: &ManagedCluster) {
    let is_refused = |peer| {
        let link = cluster.node(4).link(peer);
        let closed = link.last_close.and_then(|close| close.code) == Some(CloseCode::Removed);
        let refused =
            link.last_refusal.map(|it| (it.by_peer, it.reason)) == Some((true, "REMOVED"));
        link.state != LinkState::Up && (closed || refused)
    };
    until!((1..=3).all(is_refused));
}

/// The node cannot rejoin under the same ID, with or without its data.
#[tokio::test(start_paused = true)]
async fn removed_node_is_notified_and_cannot_rejoin() {
    let mut cluster = ManagedCluster::of(4, 3).await;
    let load = cluster.load();
    load.more(20).await;
    cluster.remove(1, 4).await.unwrap();
    cluster.all_vote(&[1, 2, 3]).await;
    refused_by_all(&cluster).await;
    assert_eq!(cluster.node(4).opened.names(), []);
    cluster.verify(load).await;

    // An application waits for `excluded` to know when to stop the node.
    let excluded = within(cluster.manager(4).excluded()).await;
    assert_matches!(excluded, Ok(ClusterError::Gone { node: 4, .. }));
    // No peer would respond, so a proposal fails immediately instead of searching for a leader.
    let group = cluster.manager(4).placed::<TypeConfig>(&orders(0)).unwrap();
    let late = timed(group.propose(Command::new("late"), once())).await;
    assert_matches!(late, (Err(RequestError::Stopped { .. }), Duration::ZERO));

    for is_empty in [false, true] {
        cluster.crash(4);
        if is_empty {
            cluster.host(4).wipe();
        }
        cluster.begin(4).await;
        refused_by_all(&cluster).await;
        let formed = cluster.manager(4).wait_for_cluster_formation(LIMIT).await;
        assert!(formed.is_err() && cluster.node(4).opened.names().is_empty());
    }

    let (manager, options) = (cluster.manager(1), change());
    let again = manager.add_node(cluster.record(4), GroupSelection::All, &options);
    let (node, standing) = (4, NodeStanding::Removed);
    let expected = MetaRefusal::Standing { node, standing };
    assert_matches!(again.await, Err(ClusterError::Refused(it)) if it == expected);
}

#[tokio::test(start_paused = true)]
async fn restarted_node_does_not_wait_for_a_listed_node_that_is_not_a_member_yet() {
    let mut cluster = ManagedCluster::of(3, 1).await;
    cluster.configure(3, [1, 2, 3, 4]);
    for is_being_added in [false, true] {
        if is_being_added {
            add_absent(&cluster, 1, 4, 5 * SECOND).await;
        }
        cluster.crash(3);
        cluster.begin(3).await;
        let formed = cluster.manager(3).wait_for_cluster_formation(LIMIT).await;
        assert!(formed.unwrap().nodes.keys().eq(&[1, 2, 3]));
    }
}

/// The node learns of its removal while its attempt to join still waits for node 3.
#[tokio::test(start_paused = true)]
async fn attempt_to_join_does_not_hide_a_removal() {
    let mut cluster = ManagedCluster::of(4, 0).await;
    cluster.remove(1, 4).await.unwrap();
    cluster.crash_all(&[3, 4]);
    cluster.begin_empty(4).await;
    let manager = cluster.manager(4);
    within(manager.excluded()).await.unwrap();

    sleep(2 * ASK_TIMEOUT).await;
    let formed = manager.wait_for_cluster_formation(SECOND).await;
    assert_matches!(formed, Err(ClusterError::Gone { node: 4, .. }));
}

#[tokio::test(start_paused = true)]
async fn requests_fail_immediately_on_a_node_that_was_removed_while_it_was_down() {
    let mut cluster = ManagedCluster::of(3, 1).await;
    cluster.crash(3);
    cluster.remove(1, 3).await.unwrap();
    cluster.begin(3).await;
    until!(cluster.hosts(0).contains(&3));
    // The first request may start before the node has learned of its removal.
    let (group, start) = (cluster.replica(3), Instant::now());
    assert_matches!(cluster.read(3).await, Err(RequestError::Stopped { .. }));
    let written = group.submit("late", once()).await;
    assert_matches!(written, Err(RequestError::Stopped { .. }));
    assert_below(start.elapsed(), SECOND);
}

/// An application may wait for `excluded` in one task and shut down in another.
#[tokio::test(start_paused = true)]
async fn excluded_returns_on_shutdown() {
    let cluster = ManagedCluster::of(3, 1).await;
    let manager = cluster.manager(3);
    let (excluded, _) = join!(within(manager.excluded()), manager.shutdown());
    assert_matches!(excluded, Ok(ClusterError::ShuttingDown));
}

/// The node returns a result even though replication to it has stopped.
#[tokio::test(start_paused = true)]
async fn node_that_removes_itself_reports_success() {
    let cluster = ManagedCluster::of(4, 3).await;
    let (removed, took) = timed(cluster.remove(4, 4)).await;
    assert_eq!(removed.unwrap().node, 4);
    assert_below(took, LIMIT / 2);
    cluster.all_vote(&[1, 2, 3]).await;
}

#[tokio::test(start_paused = true)]
async fn invalid_changes_are_refused_and_leave_the_cluster_unchanged() {
    let cluster = ManagedCluster::of(3, 1).await;
    let (manager, before, options) = (cluster.manager(1), cluster.node(1).state(), change());
    let (taken, free) = (cluster.record(2).addresses, cluster.record(9).addresses);
    for (record, parts) in [
        (NodeRecord::new(4, taken.clone()), ["node 4", "node 2"]),
        (NodeRecord::new(0, free.clone()), ["0", ""]),
        (NodeRecord::new(4, [""; 0]), ["no address", ""]),
        (NodeRecord::new(4, ["nowhere"]), ["node 4", ""]),
        (NodeRecord::new(2, free), ["change_address", ""]),
    ] {
        let added = manager.add_node(record, GroupSelection::All, &options);
        let error = added.await.unwrap_err();
        parts.iter().for_each(|part| assert_says(&error, part));
    }
    let moved = manager.change_address(3, taken, &options).await;
    assert_says(moved.as_ref().unwrap_err(), "node 3");
    assert_says(moved.unwrap_err(), "node 2");
    assert_says(cluster.remove(1, 9).await.unwrap_err(), "node 9");
    // One of the two group names is unknown. The valid group must keep its voter.
    let groups = GroupSelection::Some([orders(0), orders(7)].into());
    let placed = manager.place(3, groups, None, &options).await;
    assert_says(placed.unwrap_err(), "orders/7");
    cluster.all_vote(&[1, 2, 3]).await;
    assert_eq!(cluster.node(1).state(), before);
}

#[tokio::test(start_paused = true)]
async fn addition_of_a_node_without_a_common_protocol_fails_without_waiting() {
    let mut spec = ManagedSpec::new(1..=3, 1);
    spec.versions.insert(4, Versions::new(11, 12).unwrap());
    let mut cluster = ManagedCluster::formed(spec).await;
    cluster.begin(4).await;
    let options = ChangeOptions::until(after(90 * SECOND));
    let manager = cluster.manager(1);
    let (added, took) =
        timed(manager.add_node(cluster.record(4), GroupSelection::All, &options)).await;
    assert!(took < 5 * SECOND, "{took:?}");
    let error = added.unwrap_err();
    assert_matches!(error, ClusterError::NotUpgraded { node: 4, .. });
    assert_says(error, "11");
}

/// After a fatal refusal, the nodes do not try another handshake for five minutes.
#[tokio::test(start_paused = true)]
async fn failed_addition_says_that_the_new_node_does_not_know_the_members() {
    let mut cluster = ManagedCluster::of(3, 1).await;
    cluster.configure(4, [4, 5]);
    cluster.begin(4).await;
    let error = add_absent(&cluster, 1, 4, 90 * SECOND).await;
    assert_says(error, "fails with NOT_MEMBER; one of the nodes does not");
}

#[tokio::test(start_paused = true)]
async fn dead_node_does_not_hang_a_change() {
    let mut cluster = ManagedCluster::of(3, 2).await;
    let error = add_absent(&cluster, 1, 4, 5 * SECOND).await;
    assert_matches!(error, ClusterError::NotSeated { node: 4, .. });
    assert!(error.is_retryable());

    // Once the node starts, repeating the call completes the change.
    cluster.begin(4).await;
    sleep(SECOND).await;
    cluster.add(2, 4).await;
    cluster.all_vote(&[1, 2, 3, 4]).await;
    cluster.crash(4);
    cluster.remove(3, 4).await.unwrap();
    cluster.all_vote(&[1, 2, 3]).await;
}

/// A new node registers with the cluster and crashes before it receives anything. When it restarts,
/// the first peer that knows it is cut off from the others, like a peer that was removed while
/// down.
#[tokio::test(start_paused = true)]
async fn new_node_joins_despite_an_isolated_peer() {
    let mut cluster = ManagedCluster::of(3, 1).await;
    add_absent(&cluster, 2, 4, SECOND).await;
    cluster.begin(4).await;
    until!(cluster.node(1).state().nodes[&4].seated);
    cluster.crash(4);
    cluster.partition(&[1], &[2, 3]);
    cluster.grow(2, &[4]).await;
}

/// One of three nodes is dead, so removing a live one would lose the quorum. The groups keep that
/// voter and stay available, and the error explains why.
#[tokio::test(start_paused = true)]
async fn voter_needed_for_quorum_stays_until_the_dead_node_is_removed() {
    let mut cluster = ManagedCluster::of(3, 2).await;
    cluster.crash(3);
    sleep(ELECTIONS).await;
    let options = ChangeOptions::until(after(10 * SECOND));
    let (removed, took) = timed(cluster.manager(1).remove_node(2, &options)).await;
    let error = removed.unwrap_err();
    assert_says(&error, "behind (node 3)");
    assert!(error.is_retryable() && took < 11 * SECOND);
    let load = cluster.load();
    load.more(20).await;
    let requests = load.finish().await;
    assert_eq!(requests.failed_writes, [""; 0]);
    // Node 2 is still recorded as a voter, so a replacement would inherit its votes.
    let state = cluster.node(1).state();
    assert!(state.groups.values().all(|it| it.voters.contains(&2)));

    cluster.remove(1, 3).await.unwrap();
    cluster.remove(1, 2).await.unwrap();
    cluster.all_vote(&[1]).await;
    cluster.assert_kept(&requests).await;
}

/// `meta` has its maximum number of voters, and three more nodes are available. Each departing
/// voter is replaced by exactly one node, the first that responds, however often the call is
/// cancelled and repeated.
#[tokio::test(start_paused = true)]
async fn meta_keeps_its_number_of_voters() {
    let mut cluster = ManagedCluster::of(7, 1).await;
    cluster.grow(7, &[8, 9, 10]).await;
    let assert_meta = |cluster: &ManagedCluster, voters: [u64; 7]| {
        assert_eq!(cluster.voters(7, &meta_name()), voters);
        let state = cluster.node(7).state();
        assert_eq!(state.groups[&meta_name()].voters, voters.into());
    };
    assert_meta(&cluster, [1, 2, 3, 4, 5, 6, 7]);
    // Node 7 may have last probed a new node while it was starting. A status probes all nodes.
    cluster.manager(7).status(after(SECOND)).await.unwrap();

    for moment in 1..8 {
        // The result does not matter. The call may even complete.
        drop(timeout(moment * 20 * MS, cluster.remove(7, 1)).await);
    }
    cluster.remove(7, 1).await.unwrap();
    assert_meta(&cluster, [2, 3, 4, 5, 6, 7, 8]);
    cluster.crash(9);
    cluster.remove(7, 2).await.unwrap();
    assert_meta(&cluster, [3, 4, 5, 6, 7, 8, 10]);
}

/// After a restart, openraft still reports such a node as the leader, and no peer corrects that.
#[tokio::test(start_paused = true)]
async fn self_removed_leader_is_not_reported_as_leader() {
    let mut cluster = ManagedCluster::of(3, 1).await;
    let [leader, second, third] = cluster.roles().await;
    let raft = cluster.replica(leader).raft().clone();
    let others = BTreeSet::from([second, third]);
    raft.change_membership(others, false).await.unwrap();
    cluster.restart(leader).await;
    until!(cluster.hosts(0).contains(&leader));
    assert_eq!(cluster.status(leader).leader, None);
}

/// The entries after the snapshot must be kept during its transfer, or the new node would need one
/// snapshot after another.
#[tokio::test(start_paused = true)]
async fn node_catches_up_while_more_is_written_than_the_log_keeps() {
    let mut spec = ManagedSpec::new([1, 2, 3], 1);
    spec.raft.snapshot_policy = SnapshotPolicy::LogsSinceLast(10);
    spec.raft.max_in_snapshot_log_to_keep = 2;
    spec.manager.promote_lag_max = 5;
    spec.transport.snapshot_bytes_per_second = 20_000;
    let mut cluster = ManagedCluster::formed(spec).await;
    cluster.write(1, vec![b'x'; 100_000]).await;
    let load = cluster.load();
    load.more(20).await;
    cluster.grow(2, &[4]).await;
    cluster.all_vote(&[1, 2, 3, 4]).await;
    assert_eq!(load.finish().await.failed_writes, [""; 0]);
}

/// openraft numbers the nodes from 0, while the manager's API numbers them from 1.
#[tokio::test(start_paused = true)]
async fn cluster_grows_and_shrinks_with_zero_based_raft_ids() {
    let mut spec = ManagedSpec::new([1, 2, 3], 2);
    spec.ids = NodeIds::from_zero();
    let mut cluster = ManagedCluster::formed(spec).await;
    let load = cluster.load();
    load.more(20).await;
    cluster.grow(2, &[4]).await;
    cluster.transfer(2, &orders(0), 4).await;
    load.more(20).await;
    cluster.remove(2, 1).await.unwrap();
    load.more(20).await;

    let group = cluster.replica(4);
    assert_eq!(*group.raft().node_id(), 3);
    assert_eq!(group.status().leader, Some(4));
    let progress = group.progress(soon()).await.unwrap();
    assert_eq!((progress.leader, progress.voters), (4, vec![2, 3, 4]));
    assert!(progress.lag.keys().eq(&[2, 3, 4]));
    let followers = group.sample().followers.unwrap();
    assert!(followers.iter().map(|it| it.node).eq([2, 3]));
    cluster.verify(load).await.assert_none_failed();
}

/// The groups are changed concurrently, so 32 of them take about as long as one.
#[tokio::test(start_paused = true)]
async fn node_is_added_to_many_groups_concurrently() {
    let mut took = Vec::new();
    for groups in [1, 32] {
        let mut cluster = ManagedCluster::of(3, groups).await;
        cluster.begin(4).await;
        took.push(timed(cluster.add(1, 4)).await.1);
    }
    assert!(took[1] <= 2 * took[0], "{took:?}");
}

/// After a crash, a node bans a removed peer before it has replayed the removal.
#[tokio::test(start_paused = true)]
async fn node_that_bans_a_peer_early_does_not_consider_itself_removed() {
    let mut cluster = ManagedCluster::of(3, 1).await;
    cluster.node(2).transport.roster().remove(node_id(3));
    cluster.node(2).link_down(3).await;
    cluster.crash(3);
    cluster.remove(1, 3).await.unwrap();
    until!(cluster.standing(2, 3) == Some(NodeStanding::Removed));
    cluster.restart(1).await;
    cluster.node(2).link_up(1).await;
    cluster.all_formed().await;
    cluster.write(2, "entry").await;
}

/// Protocol rule M26: the default settings leave a cluster at protocol version 9.
#[tokio::test(start_paused = true)]
async fn learner_of_all_groups_learns_later_families_before_and_after_the_protocol_switch() {
    let mut cluster = ManagedCluster::of(3, 1).await;
    cluster.begin(4).await;
    let manager = cluster.manager(1);
    let options = change();
    let refused = manager.add_read_replica(cluster.record(4), &options).await;
    assert_says(refused.unwrap_err(), "quicraft upgrade activate");
    let added = manager.add_learner(cluster.record(4), GroupSelection::All, &options);
    added.await.unwrap();

    let assert_learns_family = async |shards: u32| {
        let family = ShardFamily::new("orders", shards).unwrap();
        manager.create_family(&family, soon()).await.unwrap();
        until!(cluster.hosts(shards - 1).contains(&4));
        let replica = cluster.replica_of(4, shards - 1);
        until!(replica.status().voters == [1, 2, 3] && replica.status().learners == [4]);
    };
    assert_learns_family(2).await;
    manager.activate_release(soon()).await.unwrap();
    assert!(manager.cluster_state().unwrap().is_read_replica(4));
    assert_learns_family(3).await;
}

#[tokio::test(start_paused = true)]
async fn read_replica_that_is_down_does_not_delay_a_new_family() {
    let spec = ManagedSpec::new(1..=3, 1).with_manager(|config| config.activates_releases = true);
    let mut cluster = ManagedCluster::formed(spec).await;
    cluster.begin(4).await;
    let options = change();
    let added = cluster
        .manager(1)
        .add_read_replica(cluster.record(4), &options);
    added.await.unwrap();

    cluster.crash(4);
    let family = ShardFamily::new("orders", 2).unwrap();
    let (created, took) = timed(cluster.manager(1).create_family(&family, soon())).await;
    created.unwrap();
    assert!(took < ASK_TIMEOUT / 2, "{took:?}");

    cluster.begin(4).await;
    until!(cluster.hosts(1).contains(&4));
    until!(cluster.replica_of(4, 1).status().learners == [4]);
}
