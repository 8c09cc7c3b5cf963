//! Adding, moving and removing nodes, regardless of which nodes lead the groups and which node
//! receives the request.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::SnapshotPolicy;
use quicraft_manager::{
    ChangeOptions, ClusterError, GroupName, GroupSelection, MetaRefusal, NodeRecord, NodeStanding,
    RequestError, RequestOptions,
};
use quicraft_tests::managed::{ManagedCluster, ManagedSpec, meta_name, orders};
use quicraft_tests::raft::{Command, TypeConfig};
use quicraft_tests::sim::{LIMIT, MS};
use quicraft_transport::LinkState;
use quicraft_transport::close::CloseCode;
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

fn until() -> ChangeOptions {
    ChangeOptions::until(Instant::now() + LIMIT)
}

/// Returns the nodes that currently lead a group.
fn leaders(cluster: &ManagedCluster) -> BTreeSet<u64> {
    let groups = cluster.spec().groups.iter();
    let led = groups.filter_map(|group| cluster.nodes().find_map(|node| node.leader(group)));
    led.collect()
}

/// Asserts that each running node in `voters` reports exactly these voters for every group.
fn assert_voters(cluster: &ManagedCluster, voters: &[u64]) {
    for group in cluster.spec().groups.iter().chain([&meta_name()]) {
        for node in cluster.nodes().filter(|node| voters.contains(&node.id)) {
            let known = node.manager.operations(group);
            let status = known.unwrap_or_else(|error| panic!("{}: {error}", node.id));
            assert_eq!(status.status().voters, voters, "{group} on {}", node.id);
        }
    }
}

/// Waits until each running node in `voters` reports exactly these voters for every group.
async fn voters(cluster: &ManagedCluster, voters: &[u64]) {
    let settled = |cluster: &ManagedCluster| {
        let groups = cluster.spec().groups.iter().cloned().chain([meta_name()]);
        groups.into_iter().all(|group| {
            let mut nodes = cluster.nodes().filter(|node| voters.contains(&node.id));
            nodes.all(|node| {
                let known = node.manager.operations(&group);
                known.is_ok_and(|group| group.status().voters == voters)
            })
        })
    };
    cluster
        .until(LIMIT, "all nodes know the voters", settled)
        .await;
    assert_voters(cluster, voters);
}

/// The node that receives the request leads only some of the groups. All groups are changed, and no
/// client request fails.
#[tokio::test(start_paused = true)]
async fn w01_a_node_is_added_while_leaders_are_spread() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 6)).await;
    let spread = |cluster: &ManagedCluster| leaders(cluster).len() == 3;
    cluster.until(LIMIT, "three leaders", spread).await;
    let load = cluster.load(LIMIT);
    load.more(30, LIMIT).await;
    cluster.begin(4).await;
    let report = cluster.add(2, 4).await;
    assert_eq!(report.groups.len(), 7);
    voters(&cluster, &[1, 2, 3, 4]).await;
    load.more(30, LIMIT).await;
    let requests = load.finish().await;
    assert_eq!(requests.failed_writes, Vec::<String>::new());
    assert_eq!(requests.failed_reads, Vec::<String>::new());
    cluster.assert_kept(&requests).await;
}

/// Repeating a completed change on any node takes no steps.
#[tokio::test(start_paused = true)]
async fn w03_repeating_a_change_is_a_no_op() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 2)).await;
    cluster.begin(4).await;
    let first = cluster.add(1, 4).await;
    assert!(
        first.groups.values().all(|group| !group.steps.is_empty()),
        "{first:?}"
    );
    for by in [2, 3, 4, 1] {
        let again = cluster.add(by, 4).await;
        assert!(
            again.groups.values().all(|group| group.steps.is_empty()),
            "{again:?}"
        );
        assert_eq!(again.groups.len(), 3);
    }
    for by in [1, 2, 3] {
        let manager = &cluster.node(by).manager;
        manager.remove_node(4, &until()).await.expect("removed");
    }
    voters(&cluster, &[1, 2, 3]).await;
}

/// Concurrent additions do not undo each other.
#[tokio::test(start_paused = true)]
async fn w04_concurrently_added_nodes_all_become_voters() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 3)).await;
    cluster.begin(4).await;
    cluster.begin(5).await;
    let (four, five) = tokio::join!(cluster.add(1, 4), cluster.add(2, 5));
    assert_eq!((four.node, five.node), (4, 5));
    voters(&cluster, &[1, 2, 3, 4, 5]).await;
}

/// A learner receives every log but does not vote until it is promoted.
#[tokio::test(start_paused = true)]
async fn a_learner_follows_and_votes_once_it_is_promoted() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 2)).await;
    cluster.begin(4).await;
    let (record, options) = (cluster.record(4), until());
    let manager = &cluster.node(2).manager;
    let added = manager.add_learner(record, GroupSelection::All, &options);
    assert_eq!(added.await.expect("added").groups.len(), 3);
    let learns = |cluster: &ManagedCluster| {
        let groups = cluster.spec().groups.iter();
        groups.into_iter().all(|group| {
            let known = cluster.node(4).manager.operations(group);
            known.is_ok_and(|group| group.status().learners == [4])
        })
    };
    cluster.until(LIMIT, "node 4 is a learner", learns).await;
    voters(&cluster, &[1, 2, 3]).await;
    let load = cluster.load(LIMIT);
    load.more(20, LIMIT).await;
    let requests = load.finish().await;
    cluster.assert_kept(&requests).await;

    let promoted = manager.promote(4, GroupSelection::All, &options).await;
    let steps = promoted.expect("promoted").groups;
    assert!(steps.values().all(|group| !group.steps.is_empty()));
    voters(&cluster, &[1, 2, 3, 4]).await;
}

/// A removed node leaves every group, is refused by all peers, and cannot rejoin under the same ID,
/// with or without its data.
#[tokio::test(start_paused = true)]
async fn w05_removed_node_is_notified_and_cannot_rejoin() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3, 4], 3)).await;
    let load = cluster.load(LIMIT);
    load.more(20, LIMIT).await;
    let manager = &cluster.node(1).manager;
    manager.remove_node(4, &until()).await.expect("removed");
    voters(&cluster, &[1, 2, 3]).await;
    let refused = |cluster: &ManagedCluster| {
        [1, 2, 3].iter().all(|&other| {
            let link = cluster.node(4).link(other);
            let closed = link.last_close.and_then(|close| close.code);
            let refusal = link
                .last_refusal
                .map(|refusal| (refusal.by_peer, refusal.reason));
            let removed = CloseCode::Removed;
            link.state != LinkState::Up
                && (closed == Some(removed) || refusal == Some((true, "REMOVED")))
        })
    };
    cluster
        .until(LIMIT, "all peers refuse node 4", refused)
        .await;
    assert_eq!(cluster.node(4).opened.names(), []);
    // An application waits for `excluded` to know when to stop the node.
    let excluded = timeout(LIMIT, cluster.node(4).manager.excluded()).await;
    let why = excluded
        .expect("the node learns of its removal")
        .expect("the node is in a cluster");
    assert!(matches!(why, ClusterError::Gone { node: 4, .. }), "{why}");
    // No peer would respond, so a proposal fails immediately instead of searching for a leader.
    let placed = cluster.node(4).manager.placed::<TypeConfig>(&orders(0));
    let (placed, start) = (placed.expect("the group is known"), Instant::now());
    let refused_here = placed.propose(Command::new("late"), RequestOptions::until(start + LIMIT));
    let refused_here = refused_here.await;
    assert!(
        matches!(refused_here, Err(RequestError::Stopped { .. })),
        "{refused_here:?}"
    );
    assert_eq!(start.elapsed(), Duration::ZERO);
    for empty in [false, true] {
        cluster.crash(4);
        if empty {
            cluster.start_empty(4);
            cluster.initialize(4).await;
        } else {
            cluster.begin(4).await;
        }
        cluster
            .until(LIMIT, "all peers refuse node 4 again", refused)
            .await;
        let waited = cluster
            .node(4)
            .manager
            .wait_for_cluster_formation(LIMIT)
            .await;
        waited.expect_err("the node is not in a cluster");
        assert_eq!(cluster.node(4).opened.names(), []);
    }
    let manager = &cluster.node(1).manager;
    let options = until();
    let back = manager.add_node(cluster.record(4), GroupSelection::All, &options);
    let back = back.await.expect_err("ids are not reused");
    let gone = MetaRefusal::Standing {
        node: 4,
        standing: NodeStanding::Removed,
    };
    assert!(
        matches!(&back, ClusterError::Refused(it) if *it == gone),
        "{back}"
    );
    let requests = load.finish().await;
    cluster.assert_kept(&requests).await;
}

/// An application may wait for `excluded` in one task and shut down in another.
#[tokio::test(start_paused = true)]
async fn excluded_returns_on_shutdown() {
    let cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 1)).await;
    let manager = &cluster.node(3).manager;
    let waiting = timeout(LIMIT, manager.excluded());
    let (told, _) = tokio::join!(waiting, manager.shutdown());
    let why = told
        .expect("the wait ends")
        .expect("the node is in a cluster");
    assert!(matches!(why, ClusterError::ShuttingDown), "{why}");
}

/// A node asked to remove itself still returns a result, even though replication to it has stopped.
#[tokio::test(start_paused = true)]
async fn w05_node_that_removes_itself_reports_success() {
    let cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3, 4], 3)).await;
    let begun = Instant::now();
    let report = cluster.node(4).manager.remove_node(4, &until()).await;
    assert_eq!(report.expect("removed").node, 4);
    assert!(begun.elapsed() < LIMIT / 2, "{:?}", begun.elapsed());
    voters(&cluster, &[1, 2, 3]).await;
}

/// Peers that were not configured with a new node still accept it, and it can reach every leader.
#[tokio::test(start_paused = true)]
async fn w09_new_node_connects_to_peers_not_configured_with_it() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 3)).await;
    // Node 4 is configured only with the node that adds it.
    cluster.configure(4, [1, 4]);
    cluster.begin(4).await;
    cluster.add(1, 4).await;
    let met = |cluster: &ManagedCluster| {
        let all = [1, 2, 3].iter();
        all.copied()
            .all(|other| cluster.node(other).link(4).state == LinkState::Up)
    };
    cluster
        .until(LIMIT, "all nodes have a link to node 4", met)
        .await;
    for group in cluster.spec().groups.clone() {
        for node in cluster.nodes() {
            let hosted = node.opened.get(&group).expect("open");
            let options = RequestOptions::until(Instant::now() + LIMIT);
            let proposed = hosted
                .group
                .propose(Command::new(format!("{}", node.id)), options);
            proposed
                .await
                .unwrap_or_else(|error| panic!("{}: {error}", node.id));
        }
    }
}

/// Protocol rule M6: while a node is down, new nodes are added and all but one of its known peers
/// are removed. It rejoins even though it does not know the leader.
#[tokio::test(start_paused = true)]
async fn w09_returning_node_accepts_an_unknown_leader() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 2)).await;
    cluster.crash(3);
    for id in [4, 5] {
        cluster.begin(id).await;
        cluster.add(1, id).await;
    }
    let manager = &cluster.node(2).manager;
    manager.remove_node(1, &until()).await.expect("removed");
    cluster.crash(1);
    let moved = async {
        let meta = cluster
            .node(2)
            .manager
            .operations(&meta_name())
            .expect("the group is open");
        meta.transfer(5, Instant::now() + LIMIT)
            .await
            .expect("moved");
    };
    moved.await;
    let load = cluster.load(LIMIT);
    load.more(20, LIMIT).await;
    cluster.begin(3).await;
    let back = |cluster: &ManagedCluster| {
        let node = cluster.node(3);
        node.state().standing(1) == Some(NodeStanding::Removed)
            && [4, 5]
                .iter()
                .all(|&other| node.link(other).state == LinkState::Up)
    };
    cluster.until(LIMIT, "3 is back", back).await;
    let requests = load.finish().await;
    cluster.assert_kept(&requests).await;
}

/// After one `change_address` call, every node and group uses the new address.
#[tokio::test(start_paused = true)]
async fn w10_moved_node_is_reached_at_its_new_address() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 2)).await;
    cluster.crash(3);
    cluster.move_to(3, 33);
    let moved = cluster.record(3).addresses;
    let manager = &cluster.node(1).manager;
    let changed = manager.change_address(3, moved.clone(), &until()).await;
    assert_eq!(changed.expect("recorded").groups.len(), 3);
    cluster.begin(3).await;
    let met = |cluster: &ManagedCluster| {
        let linked = |node: u64| {
            let link = cluster.node(node).link(3);
            link.state == LinkState::Up && link.address == Some(cluster.address(3))
        };
        linked(1) && linked(2)
    };
    cluster.until(LIMIT, "links with 3", met).await;
    let told = |cluster: &ManagedCluster| {
        let mut nodes = cluster.nodes();
        nodes.all(|node| node.state().nodes[&3].record.addresses == moved)
    };
    cluster
        .until(LIMIT, "all nodes know the new address", told)
        .await;
    let again = cluster
        .node(2)
        .manager
        .change_address(3, moved, &until())
        .await;
    let again = again.expect("the change is idempotent");
    assert!(
        again.groups.values().all(|group| group.steps.is_empty()),
        "{again:?}"
    );
}

/// Invalid changes are refused up front and leave the cluster state unchanged.
#[tokio::test(start_paused = true)]
async fn invalid_changes_are_refused_with_specific_errors() {
    let cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 1)).await;
    let before = cluster.node(1).state();
    let manager = &cluster.node(1).manager;
    let add = async |record: NodeRecord| {
        let added = manager
            .add_node(record, GroupSelection::All, &until())
            .await;
        added.expect_err("refused").to_string()
    };
    let taken = cluster.record(2).addresses;
    let told = add(NodeRecord::new(4, taken.clone())).await;
    assert!(told.contains("node 4") && told.contains("node 2"), "{told}");
    let told = add(NodeRecord::new(0, ["10.0.0.9:7000"])).await;
    assert!(told.contains('0'), "{told}");
    let told = add(NodeRecord::new(4, Vec::<String>::new())).await;
    assert!(told.contains("no address"), "{told}");
    let told = add(NodeRecord::new(4, ["nowhere"])).await;
    assert!(told.contains("node 4"), "{told}");
    let told = add(NodeRecord::new(2, ["10.0.0.9:7000"])).await;
    assert!(told.contains("change_address"), "{told}");
    let moved = manager.change_address(3, taken, &until()).await;
    let told = moved.expect_err("refused").to_string();
    assert!(told.contains("node 3") && told.contains("node 2"), "{told}");
    let unknown = manager.remove_node(9, &until()).await;
    let told = unknown.expect_err("refused").to_string();
    assert!(told.contains("node 9"), "{told}");
    // One of the two group names is unknown. The valid group must keep its voter.
    let names = [GroupName::single("nowhere").expect("a name")];
    let names = names
        .into_iter()
        .chain(cluster.spec().groups.iter().cloned());
    let groups = GroupSelection::Some(names.collect());
    let placed = manager.place(3, groups, None, &until()).await;
    let told = placed.expect_err("refused").to_string();
    assert!(told.contains("nowhere"), "{told}");
    assert_voters(&cluster, &[1, 2, 3]);
    assert_eq!(cluster.node(1).state(), before);
}

/// Adding a node that is down fails at the deadline. Removing a voter that is down succeeds.
#[tokio::test(start_paused = true)]
async fn w02_dead_node_does_not_hang_a_change() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 2)).await;
    let options = ChangeOptions::until(Instant::now() + 5 * SECOND);
    let start = Instant::now();
    let manager = &cluster.node(1).manager;
    let added = manager
        .add_node(cluster.record(4), GroupSelection::All, &options)
        .await;
    let error = added.expect_err("the node is not running");
    assert!(
        matches!(error, ClusterError::NotSeated { node: 4, .. }),
        "{error}"
    );
    assert!(error.is_retryable());
    assert_eq!(start.elapsed(), 5 * SECOND);
    // Once the node starts, repeating the call completes the change.
    cluster.begin(4).await;
    sleep(SECOND).await;
    cluster.add(2, 4).await;
    voters(&cluster, &[1, 2, 3, 4]).await;
    cluster.crash(4);
    let manager = &cluster.node(3).manager;
    manager.remove_node(4, &until()).await.expect("removed");
    voters(&cluster, &[1, 2, 3]).await;
}

/// A new node registers with the cluster and crashes before it receives anything. When it restarts,
/// the first peer that knows it is cut off from the others, like a peer that was removed while
/// down.
#[tokio::test(start_paused = true)]
async fn new_node_joins_despite_an_isolated_peer() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 1)).await;
    let options = ChangeOptions::until(Instant::now() + SECOND);
    let manager = &cluster.node(2).manager;
    let added = manager.add_node(cluster.record(4), GroupSelection::All, &options);
    added.await.expect_err("the node is not running");
    cluster.begin(4).await;
    let told = |it: &ManagedCluster| it.node(1).state().nodes[&4].seated;
    cluster
        .until(LIMIT, "node 1 sees node 4 as registered", told)
        .await;
    cluster.crash(4);
    let host = |node: u64| cluster.address(node).ip();
    cluster.switch.partition(&[host(1)], &[host(2), host(3)]);
    cluster.begin(4).await;
    cluster.add(2, 4).await;
}

/// One of three nodes is dead, so removing a live one would lose the quorum. The groups keep that
/// voter and stay available, and the error explains why. The removal succeeds after the dead node
/// is removed.
#[tokio::test(start_paused = true)]
async fn voter_needed_for_quorum_stays_until_the_dead_node_is_removed() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 2)).await;
    cluster.crash(3);
    // Wait until live nodes lead all groups and node 3 has been silent for a while.
    sleep(10 * SECOND).await;
    let manager = &cluster.node(1).manager;
    let start = Instant::now();
    let options = ChangeOptions::until(start + 10 * SECOND);
    let removed = manager.remove_node(2, &options).await;
    let error = removed.expect_err("only one of the two remaining voters is alive");
    assert!(start.elapsed() < 11 * SECOND, "{:?}", start.elapsed());
    let load = cluster.load(LIMIT);
    load.more(20, LIMIT).await;
    let requests = load.finish().await;
    assert_eq!(requests.failed_writes, Vec::<String>::new());
    let told = error.to_string();
    assert!(told.contains("behind (node 3)"), "{told}");
    assert!(error.is_retryable());
    // Node 2 is still recorded as a voter, so a replacement would inherit its votes.
    let state = cluster.node(1).state();
    let groups = state.groups.values();
    assert!(groups.into_iter().all(|group| group.voters.contains(&2)));

    for node in [3, 2] {
        let removed = manager.remove_node(node, &until()).await;
        removed.unwrap_or_else(|error| panic!("{node}: {error}"));
    }
    voters(&cluster, &[1]).await;
    cluster.assert_kept(&requests).await;
}

/// `meta` has its maximum number of voters, and three more nodes are available. Each departing
/// voter is replaced by exactly one node, the first that responds, however often the call is
/// cancelled and repeated.
#[tokio::test(start_paused = true)]
async fn meta_keeps_its_number_of_voters() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new(1..=7, 1)).await;
    for id in [8, 9, 10] {
        cluster.begin(id).await;
        cluster.add(7, id).await;
    }
    let assert_meta = |cluster: &ManagedCluster, voters: [u64; 7]| {
        let meta = cluster.node(7).manager.operations(&meta_name());
        assert_eq!(meta.expect("the group is open").status().voters, voters);
        let state = cluster.node(7).state();
        let noted = &state.groups[&meta_name()].voters;
        assert_eq!(*noted, BTreeSet::from(voters));
    };
    assert_meta(&cluster, [1, 2, 3, 4, 5, 6, 7]);
    let manager = cluster.node(7).manager.clone();
    for moment in 1..8 {
        // The result does not matter. The call may even complete.
        drop(timeout(moment * 20 * MS, manager.remove_node(1, &until())).await);
    }
    manager.remove_node(1, &until()).await.expect("removed");
    assert_meta(&cluster, [2, 3, 4, 5, 6, 7, 8]);
    cluster.crash(9);
    manager.remove_node(2, &until()).await.expect("removed");
    assert_meta(&cluster, [3, 4, 5, 6, 7, 8, 10]);
}

/// A leader can remove itself from its group. After a restart, openraft still reports it as the
/// leader, and no peer corrects that.
#[tokio::test(start_paused = true)]
async fn self_removed_leader_is_not_reported_as_leader() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 1)).await;
    let group = cluster.spec().groups[0].clone();
    let leader = cluster
        .node(1)
        .leader(&group)
        .expect("the group has a leader");
    let others: BTreeSet<u64> = [1, 2, 3].into_iter().filter(|&it| it != leader).collect();
    let raft = cluster.members(&group)[&leader].group.raft().clone();
    let left = raft.change_membership(others, false).await;
    left.expect("the other voters commit the change");
    cluster.crash(leader);
    cluster.begin(leader).await;
    let open = |cluster: &ManagedCluster| cluster.members(&group).contains_key(&leader);
    cluster.until(LIMIT, "the group is open again", open).await;
    let known = cluster.node(leader).manager.operations(&group);
    assert_eq!(known.expect("open").status().leader, None);
}

/// Far more entries are written during a snapshot transfer than the log normally retains. The
/// entries after the snapshot must be kept, or the new node would need one snapshot after another.
#[tokio::test(start_paused = true)]
async fn a_node_catches_up_while_more_is_written_than_the_log_keeps() {
    let mut spec = ManagedSpec::new([1, 2, 3], 1);
    spec.raft.snapshot_policy = SnapshotPolicy::LogsSinceLast(10);
    spec.raft.max_in_snapshot_log_to_keep = 2;
    spec.manager.promote_lag_max = 5;
    spec.transport.snapshot_bytes_per_second = 20_000;
    let mut cluster = ManagedCluster::formed(spec).await;
    let hosted = cluster.node(1).opened.get(&orders(0)).expect("open");
    let options = RequestOptions::until(Instant::now() + LIMIT);
    let large = Command::new(vec![b'x'; 100_000]);
    hosted.group.propose(large, options).await.expect("written");
    let load = cluster.load(LIMIT);
    load.more(20, LIMIT).await;
    cluster.begin(4).await;
    cluster.add(2, 4).await;
    voters(&cluster, &[1, 2, 3, 4]).await;
    let requests = load.finish().await;
    assert_eq!(requests.failed_writes, Vec::<String>::new());
}
