//! A node that has lost its disk must not bootstrap or vote under its old identity, and has to be
//! replaced.

use std::time::Duration;

use quicraft_manager::{ChangeOptions, ClusterError, GroupSelection, NewGroup, NodeStanding};
use quicraft_tests::managed::{ManagedCluster, ManagedSpec, meta_name, orders};
use quicraft_tests::sim::LIMIT;
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

fn until() -> ChangeOptions {
    ChangeOptions::until(Instant::now() + LIMIT)
}

async fn assert_lost(cluster: &ManagedCluster, lost: u64) {
    let node = cluster.node(lost);
    let waited = node.manager.wait_for_cluster_formation(LIMIT).await;
    let error = waited.expect_err("its disk is lost");
    let uid = cluster.nodes().map(|node| node.state().uid).max();
    assert!(
        matches!(error, ClusterError::LostIdentity { node, uid: told } if node == lost && Some(told) == uid),
        "{error}"
    );
    let told = error.to_string();
    assert!(told.contains(&format!("replace_node({lost}")), "{told}");
    assert!(!error.is_retryable());
}

/// Asserts that node `lost` has no cluster ID and runs no groups, so it cannot vote.
fn assert_out(cluster: &ManagedCluster, lost: u64) {
    let node = cluster.node(lost);
    assert_eq!(node.manager.group_names(), []);
    assert_eq!((node.state().uid, node.transport.cluster_uid()), (0, 0));
}

/// Returns the voters of the meta group.
fn meta_voters(cluster: &ManagedCluster) -> Vec<u64> {
    let meta = cluster.node(2).manager.operations(&meta_name());
    meta.expect("every node hosts meta").status().voters
}

/// One of three nodes loses its disk (the bootstrap node in one case). The others stay available,
/// and a new node replaces it in all its groups.
#[tokio::test(start_paused = true)]
async fn w07_a_node_that_lost_its_disk_is_replaced() {
    for lost in [1, 3] {
        let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 2)).await;
        let load = cluster.load(LIMIT);
        load.more(20, LIMIT).await;
        cluster.crash(lost);
        cluster.start_empty(lost);
        cluster.initialize(lost).await;
        assert_lost(&cluster, lost).await;
        sleep(30 * SECOND).await;
        assert_out(&cluster, lost);
        cluster.begin(4).await;
        let manager = &cluster.node(2).manager;
        let replaced = manager
            .replace_node(lost, cluster.record(4), &until())
            .await;
        let (new, old) = replaced.expect("replaced");
        assert_eq!((new.node, new.groups.len(), old.node), (4, 3, lost));
        let state = cluster.node(4).state();
        assert_eq!(state.standing(4), Some(NodeStanding::Member));
        let voters: Vec<_> = [1, 2, 3, 4].into_iter().filter(|&id| id != lost).collect();
        assert_eq!(meta_voters(&cluster), voters);
        let left = |cluster: &ManagedCluster| {
            let state = cluster.node(4).state();
            state.standing(lost) == Some(NodeStanding::Removed)
        };
        cluster.until(LIMIT, "the lost one is removed", left).await;
        load.more(20, LIMIT).await;
        let requests = load.finish().await;
        cluster.assert_kept(&requests).await;
        assert_out(&cluster, lost);
    }
}

/// `meta` has its maximum number of voters. The eighth node inherits the vote of the node that it
/// replaces.
#[tokio::test(start_paused = true)]
async fn a_node_is_replaced_among_seven_voters_of_meta() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new(1..=7, 0)).await;
    cluster.crash(7);
    cluster.begin(8).await;
    let manager = &cluster.node(2).manager;
    let replaced = manager.replace_node(7, cluster.record(8), &until()).await;
    replaced.expect("replaced");
    assert_eq!(meta_voters(&cluster), [1, 2, 3, 4, 5, 6, 8]);
}

/// Creates a group on nodes 1, 2 and 4. Node 4 is about to be replaced.
async fn create_on_the_old(cluster: &ManagedCluster) {
    let group = NewGroup::new(orders(9), [1, 2, 4]);
    let manager = &cluster.node(1).manager;
    let created = manager.create_group(group, Instant::now() + LIMIT);
    created.await.expect("created");
}

/// A group is created on the node being replaced, either while the driver is partitioned or while
/// it waits for the new node. The group still ends up with three voters.
#[tokio::test(start_paused = true)]
async fn replacement_inherits_recently_created_groups() {
    for cut_off in [true, false] {
        let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3, 4], 1)).await;
        let host = |node: u64| cluster.address(node).ip();
        if cut_off {
            let others = [host(1), host(2), host(4)];
            cluster.switch.partition(&[host(3)], &others);
            create_on_the_old(&cluster).await;
        }
        let record = cluster.record(5);
        let replacing = cluster
            .node(3)
            .run(move |manager| async move { manager.replace_node(4, record, &until()).await });
        sleep(SECOND).await;
        if cut_off {
            cluster.switch.heal();
        } else {
            create_on_the_old(&cluster).await;
        }
        cluster.begin(5).await;
        let replaced = replacing.ended().await.expect("the node is running");
        replaced.unwrap_or_else(|error| panic!("{cut_off}: {error}"));
        let group = cluster.node(1).manager.operations(&orders(9));
        let voters = group.expect("the group is open").status().voters;
        assert_eq!(voters, [1, 2, 5], "cut off: {cut_off}");
    }
}

/// Two of three nodes lose their disks. They must not outvote the node that still has the data,
/// even though one of them is configured to bootstrap.
#[tokio::test(start_paused = true)]
async fn w07_two_empty_nodes_do_not_outvote_the_node_with_data() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 2)).await;
    let load = cluster.load(LIMIT);
    load.more(20, LIMIT).await;
    let requests = load.finish().await;
    for lost in [1, 2] {
        cluster.crash(lost);
    }
    for lost in [1, 2] {
        cluster.start_empty(lost);
        cluster.initialize(lost).await;
    }
    for lost in [1, 2] {
        assert_lost(&cluster, lost).await;
        assert_out(&cluster, lost);
    }
    for (group, acknowledged) in &requests.acknowledged {
        let kept = cluster.node(3).opened.get(group).expect("open").bodies();
        assert!(
            acknowledged.iter().all(|body| kept.contains(body)),
            "{group}"
        );
    }
}

/// A node that has lost its disk does not bootstrap while its peers are down. As soon as a peer
/// responds, the node detects that it has lost its data.
#[tokio::test(start_paused = true)]
async fn w07_empty_bootstrap_node_does_not_bootstrap_alone() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 1)).await;
    for id in [1, 2, 3] {
        cluster.crash(id);
    }
    cluster.start_empty(1);
    cluster.initialize(1).await;
    sleep(120 * SECOND).await;
    assert_out(&cluster, 1);
    cluster.begin(2).await;
    assert_lost(&cluster, 1).await;
    cluster.begin(3).await;
    let load = cluster.load(LIMIT);
    load.more(10, LIMIT).await;
    let requests = load.finish().await;
    cluster.assert_kept(&requests).await;
}

/// A newly added node that loses its disk is not readmitted either.
#[tokio::test(start_paused = true)]
async fn w07_a_disk_that_is_lost_while_joining_is_noticed() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 1)).await;
    cluster.begin(4).await;
    cluster.add(1, 4).await;
    cluster.crash(4);
    cluster.start_empty(4);
    cluster.initialize(4).await;
    assert_lost(&cluster, 4).await;
    assert_out(&cluster, 4);
    let manager = &cluster.node(1).manager;
    manager.remove_node(4, &until()).await.expect("removed");
}

/// A new learner cannot reach the leader, and crashes before it stores any entry of `meta`. It has
/// not lost any data, so it can join after restarting.
#[tokio::test(start_paused = true)]
async fn a_learner_that_dies_before_its_first_entry_comes_back() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 1)).await;
    let meta = cluster.node(1).manager.operations(&meta_name());
    let meta = meta.expect("the group is open");
    let led = meta.transfer(1, Instant::now() + LIMIT).await;
    led.expect("1 leads");
    let host = |node: u64| cluster.address(node).ip();
    cluster.switch.partition(&[host(4)], &[host(1)]);
    cluster.begin(4).await;
    let record = cluster.record(4);
    let adding = cluster.node(2).run(move |manager| async move {
        let groups = GroupSelection::All;
        manager.add_learner(record, groups, &until()).await
    });
    let added = |_: &ManagedCluster| meta.status().learners == [4];
    cluster.until(LIMIT, "4 is a learner", added).await;
    // Give the driver time to record node 4 as a member.
    sleep(SECOND).await;
    cluster.crash(4);
    cluster.switch.heal();
    cluster.begin(4).await;
    let added = adding.ended().await.expect("the node is running");
    added.expect("the learner is added");
    cluster.all_formed(LIMIT).await;
    let state = cluster.node(4).state();
    assert_eq!(state.standing(4), Some(NodeStanding::Member));
}

/// The first node's member list contains only itself, so it bootstraps again on an empty disk.
#[tokio::test(start_paused = true)]
async fn second_cluster_stops_once_the_first_dials_its_node() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1], 1)).await;
    for id in [2, 3] {
        cluster.begin(id).await;
        cluster.add(1, id).await;
    }
    let first = cluster.node(2).state().uid;
    cluster.crash(1);
    cluster.start_empty(1);
    cluster.initialize(1).await;
    for _ in 0..2 {
        let manager = &cluster.node(1).manager;
        let excluded = timeout(LIMIT, manager.excluded()).await;
        let error = excluded.expect("it finds out").expect("started");
        assert!(
            matches!(error, ClusterError::LostIdentity { node: 1, uid } if uid == first),
            "{error}"
        );
        let stopped = |_: &ManagedCluster| manager.group_names().is_empty();
        cluster.until(LIMIT, "its groups stop", stopped).await;
        // After a restart, it needs no peer to find out.
        let [one, two, three] = [1, 2, 3].map(|node| cluster.address(node).ip());
        cluster.switch.partition(&[one], &[two, three]);
        cluster.crash(1);
        cluster.begin(1).await;
    }
}

/// A node of another cluster dials node 1 by mistake.
#[tokio::test(start_paused = true)]
async fn cluster_that_has_grown_is_not_stopped_by_another() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1], 1)).await;
    cluster.begin(2).await;
    cluster.add(1, 2).await;
    cluster.start(3);
    let stray = &cluster.node(3).transport;
    stray.set_cluster_uid(7).expect("stored");
    let mut expected = cluster.node(1).transport.expected_by();
    let dialled = timeout(LIMIT, expected.wait_for(|uid| *uid == Some(7))).await;
    assert!(dialled.is_ok_and(|seen| seen.is_ok()));
    let excluded = timeout(30 * SECOND, cluster.node(1).manager.excluded()).await;
    assert!(excluded.is_err(), "{excluded:?}");
}

/// One node of another cluster may just have a wrong address. Two are a sign of a lost disk.
#[tokio::test(start_paused = true)]
async fn single_node_with_data_is_stopped_by_two_strangers_but_not_by_one() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1], 1)).await;
    let group = cluster.members(&orders(0)).remove(&1).expect("open").group;
    group.raft().write_blank().await.expect("committed");
    for (stranger, stops) in [(2, false), (3, true)] {
        cluster.start(stranger);
        let transport = &cluster.node(stranger).transport;
        transport.set_cluster_uid(7).expect("stored");
        let node = cluster.node(1);
        let excluded = timeout(30 * SECOND, node.manager.excluded()).await;
        assert_eq!(excluded.is_ok(), stops, "{excluded:?}");
        let known = node.transport.expected_by_nodes(7);
        assert_eq!(known.last().map(|it| it.get()), Some(stranger));
    }
}
