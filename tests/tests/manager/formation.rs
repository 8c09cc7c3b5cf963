//! Cluster formation. A cluster is bootstrapped exactly once, with all its members, despite crashes
//! and delays. Callers that wait for formation get an accurate report.

use super::*;

/// Returns a cluster of three nodes and two groups, in which only `nodes` have started.
async fn begun(nodes: &[u64], forced: &[u64]) -> ManagedCluster {
    let mut cluster = ManagedCluster::new(ManagedSpec::new([1, 2, 3], 2));
    cluster.spec.forced = forced.to_vec();
    cluster.begin_all(nodes).await;
    cluster
}

/// Asserts that all running nodes are members of one cluster and vote in every group.
async fn assert_formed(cluster: &ManagedCluster, nodes: &[u64]) {
    cluster.all_formed().await;
    let uid = cluster.node(nodes[0]).transport.cluster_uid();
    assert_ne!(uid, 0);
    for node in cluster.nodes() {
        assert_eq!((node.state().uid, node.transport.cluster_uid()), (uid, uid));
        for &other in nodes {
            assert_eq!(cluster.standing(node.id, other), Some(NodeStanding::Member));
        }
        for group in cluster.spec.groups.iter().chain([&meta_name()]) {
            let status = node.manager.operations(group).unwrap().status();
            assert_eq!((&status.voters[..], status.learners), (nodes, vec![]));
        }
    }
}

/// Asserts that `node` belongs to no cluster.
#[track_caller]
pub(crate) fn assert_outside(cluster: &ManagedCluster, node: u64) {
    let node = cluster.node(node);
    assert_eq!((node.state().uid, node.transport.cluster_uid()), (0, 0));
}

/// Waits for the formation on `node`, which must time out, and returns what is still missing.
pub(crate) async fn pending(
    cluster: &ManagedCluster,
    node: u64,
    limit: Duration,
) -> BTreeMap<String, String> {
    let (formed, took) = timed(cluster.manager(node).wait_for_cluster_formation(limit)).await;
    let Err(ClusterError::NotFormed { waited, pending }) = formed else {
        panic!("{formed:?}");
    };
    assert_eq!((waited, took), (limit, limit));
    pending
}

#[tokio::test(start_paused = true)]
async fn three_nodes_form_in_any_order() {
    let orders = [
        [1, 2, 3],
        [1, 3, 2],
        [2, 1, 3],
        [2, 3, 1],
        [3, 1, 2],
        [3, 2, 1],
    ];
    for (round, order) in (0..).zip(orders) {
        let mut cluster = begun(&[], &[]).await;
        for id in order {
            cluster.begin(id).await;
            sleep(round * 700 * MS).await;
        }
        assert_formed(&cluster, &[1, 2, 3]).await;
    }
}

/// Begins three nodes, of which those in `refusing` fail to open `group`.
async fn begin_refusing(cluster: &mut ManagedCluster, refusing: &[u64], group: &GroupName) {
    for id in [1, 2, 3] {
        cluster.start(id);
        if refusing.contains(&id) {
            cluster.node(id).opened.refuse(group);
        }
        cluster.initialize(id).await;
    }
}

/// A group's bootstrap node campaigns immediately, while other nodes may still be opening the
/// group. It must retry without waiting for an election timeout.
#[tokio::test(start_paused = true)]
async fn first_leader_is_elected_quickly_when_others_open_the_group_late() {
    let (mut cluster, group) = (ManagedCluster::new(ManagedSpec::new(1..=3, 1)), orders(0));
    cluster.spec.raft.election_timeout_min = 60_000;
    cluster.spec.raft.election_timeout_max = 90_000;
    begin_refusing(&mut cluster, &[2, 3], &group).await;
    let first = cluster.node(1);
    until!(
        first
            .state()
            .groups
            .get(&group)
            .is_some_and(|it| it.founded)
    );
    assert_eq!(first.leader(&group), None);
    (2..=3).for_each(|id| cluster.node(id).opened.allow(&group));
    until!(5 * SECOND, first.leader(&group) == Some(1));
    assert_formed(&cluster, &[1, 2, 3]).await;
}

#[tokio::test(start_paused = true)]
async fn formed_cluster_survives_a_full_restart() {
    let mut cluster = ManagedCluster::of(3, 2).await;
    let (uid, load) = (cluster.node(1).state().uid, cluster.load());
    load.more(20).await;
    cluster.crash_all(&[1, 2, 3]);
    cluster.begin_all(&[3, 2, 1]).await;
    assert_formed(&cluster, &[1, 2, 3]).await;
    assert_eq!(cluster.node(1).state().uid, uid);
    load.more(20).await;
    cluster.verify(load).await;
}

#[tokio::test(start_paused = true)]
async fn bootstrap_waits_for_all_members() {
    let mut cluster = begun(&[1, 2], &[]).await;
    sleep(2 * LIMIT).await;
    (1..=2).for_each(|node| assert_outside(&cluster, node));
    cluster.begin(3).await;
    assert_formed(&cluster, &[1, 2, 3]).await;
}

/// The other members have agreed to the bootstrap, and fail before they have registered.
#[tokio::test(start_paused = true)]
async fn bootstrap_node_acknowledges_nothing_until_another_voter_has_registered() {
    let mut cluster = begun(&[1, 2, 3], &[]).await;
    until!(cluster.node(1).transport.cluster_uid() != 0);
    cluster.crash_all(&[2, 3]);
    sleep(LIMIT).await;
    let state = cluster.node(1).state();
    assert!((2..=3).all(|node| !state.nodes[&node].seated));
    cluster.try_write(1, "alone").await.unwrap_err();

    cluster.begin(2).await;
    until!(cluster.try_write(1, "on two disks").await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn late_node_joins_after_a_forced_bootstrap() {
    let mut cluster = begun(&[1, 2], &[1]).await;
    until!((1..=2).all(|on| cluster.standing(on, 2) == Some(NodeStanding::Member)));
    let uid = cluster.node(1).state().uid;
    sleep(2 * LIMIT).await;
    let load = cluster.load();
    load.more(20).await;

    // Restart the bootstrap node, so that adding the late node does not depend on it.
    cluster.restart(1).await;
    cluster.begin(3).await;
    assert_formed(&cluster, &[1, 2, 3]).await;
    assert_eq!(cluster.node(3).state().uid, uid);
    cluster.verify(load).await;
}

/// The leader was added after the bootstrap, and knows the late node only from the cluster state.
#[tokio::test(start_paused = true)]
async fn late_node_joins_while_a_newer_node_leads() {
    let mut cluster = begun(&[1, 2], &[1]).await;
    cluster.configure(4, [1, 4]);
    cluster.begin(4).await;
    until!(cluster.standing(1, 2) == Some(NodeStanding::Member));
    cluster.add(1, 4).await;
    cluster.transfer(1, &meta_name(), 4).await;

    cluster.begin(3).await;
    until!(cluster.standing(1, 3) == Some(NodeStanding::Member));
    let meta = cluster.manager(1).operations(&meta_name()).unwrap();
    assert_eq!(meta.status().leader, Some(4));
    assert_formed(&cluster, &[1, 2, 3, 4]).await;
}

/// All nodes share one configuration, in which the operator has forced the bootstrap.
#[tokio::test(start_paused = true)]
async fn forcing_all_nodes_bootstraps_one_cluster() {
    let cluster = begun(&[3, 2, 1], &[1, 2, 3]).await;
    assert_formed(&cluster, &[1, 2, 3]).await;
}

/// Crashes `node` at `moment` of the formation, which takes about 1.5 seconds. Returns whether the
/// node had already stored the cluster's ID.
async fn form_despite_a_crash(node: u64, moment: Duration) -> bool {
    let mut cluster = begun(&[1, 2, 3], &[]).await;
    sleep(moment).await;
    cluster.crash(node);
    sleep(SECOND).await;
    cluster.begin(node).await;
    let was_registered = cluster.node(node).transport.cluster_uid() != 0;
    assert_formed(&cluster, &[1, 2, 3]).await;
    was_registered
}

#[tokio::test(start_paused = true)]
async fn formation_survives_a_bootstrap_node_crash_at_any_time() {
    let mut registered = 0;
    for moment in 0..12 {
        registered += u32::from(form_despite_a_crash(1, moment * 150 * MS).await);
    }
    assert!((1..12).contains(&registered), "{registered}");
}

#[tokio::test(start_paused = true)]
async fn formation_survives_a_joining_node_crash_at_any_time() {
    for moment in 0..6 {
        form_despite_a_crash(3, moment * 300 * MS).await;
    }
}

/// The two new nodes report why they do not bootstrap, and can be added to the existing cluster.
#[tokio::test(start_paused = true)]
async fn second_cluster_is_not_bootstrapped_with_an_existing_member() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 6], 1)).await;
    for id in [4, 5] {
        cluster.configure(id, [4, 5, 6]);
        cluster.begin(id).await;
    }
    sleep(2 * LIMIT).await;
    for id in [4, 5] {
        assert_outside(&cluster, id);
        assert_says(&pending(&cluster, id, SECOND).await["node 6"], "NOT_MEMBER");
    }
    cluster.add(2, 4).await;
    cluster.add(2, 5).await;
    assert_formed(&cluster, &[1, 2, 4, 5, 6]).await;
}

/// Any number of callers can wait repeatedly, and each learns what is still missing and why.
#[tokio::test(start_paused = true)]
async fn waiting_for_formation_reports_what_is_pending() {
    let mut cluster = begun(&[1, 2], &[]).await;
    for _ in 0..3 {
        let callers = (0..10).map(|caller| pending(&cluster, caller % 2 + 1, 2 * SECOND));
        for pending in join_all(callers).await {
            let missing = &pending["node 3"];
            assert!(missing.contains("pending") && missing.len() > 20);
        }
    }

    let wait =
        |manager: RaftManager| async move { manager.wait_for_cluster_formation(LIMIT).await };
    let waiting = [1, 2].map(|node| cluster.node(node).run(wait));
    cluster.begin(3).await;
    for formed in waiting {
        let report = formed.ended().await.unwrap().unwrap();
        assert!(report.is_done(), "{report:?}");
        assert_eq!((report.nodes.len(), report.groups.len()), (3, 3));
    }
    // Node 3 sees the formation slightly later, once it has the logs. After that, every wait
    // returns immediately.
    assert_formed(&cluster, &[1, 2, 3]).await;
    assert_eq!(timed(cluster.all_formed()).await.1, Duration::ZERO);
    let formed = cluster.manager(1).wait_for_cluster_formation(Duration::MAX);
    assert!(formed.await.unwrap().is_done());
}

#[tokio::test(start_paused = true)]
async fn second_initialization_is_ignored_even_with_other_members() {
    let mut cluster = ManagedCluster::of(1, 1).await;
    cluster.configure(1, [1, 2]);
    cluster.initialize(1).await;
    assert_formed(&cluster, &[1]).await;
}

#[tokio::test(start_paused = true)]
async fn formation_error_names_a_group_that_fails_to_open() {
    let mut cluster = begun(&[], &[]).await;
    begin_refusing(&mut cluster, &[2], &orders(1)).await;
    let pending = pending(&cluster, 2, LIMIT).await;
    assert_says(&pending["group orders/1"], "node 2");
    assert_says(&pending["group orders/1"], "on purpose");
    assert!(!pending.contains_key("group orders/0"), "{pending:?}");
    cluster.node(2).opened.allow(&orders(1));
    assert_formed(&cluster, &[1, 2, 3]).await;
}

/// After growing to three nodes, the cluster no longer depends on the first.
#[tokio::test(start_paused = true)]
async fn single_node_forms_alone_and_grows() {
    let mut cluster = ManagedCluster::of(1, 2).await;
    assert_formed(&cluster, &[1]).await;
    let load = cluster.load();
    load.more(20).await;
    cluster.grow(1, &[2, 3]).await;
    assert_formed(&cluster, &[1, 2, 3]).await;
    load.more(20).await;
    cluster.crash(1);
    load.more(20).await;
    cluster.begin(1).await;
    assert_eq!(cluster.verify(load).await.failed_reads, [""; 0]);
}
