//! Cluster formation. A cluster is bootstrapped exactly once, with all its members, despite crashes
//! and delays. Callers that wait for formation get an accurate report.

use std::time::Duration;

use futures_util::future::join_all;
use quicraft_manager::{ClusterError, GroupName, NodeStanding};
use quicraft_tests::managed::{ManagedCluster, ManagedSpec, meta_name, orders};
use quicraft_tests::sim::{LIMIT, MS};
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

/// Asserts that every node reports exactly these voters, and no learners, for `group`.
fn assert_members(cluster: &ManagedCluster, group: &GroupName, voters: &[u64]) {
    for node in cluster.nodes() {
        let known = node.manager.operations(group);
        let status = known.unwrap_or_else(|error| panic!("{}: {error}", node.id));
        let status = status.status();
        let members = (&status.voters[..], &status.learners[..]);
        assert_eq!(members, (voters, &[][..]), "{group} on node {}", node.id);
    }
}

/// Asserts that all running nodes are members of one cluster and host every group.
async fn assert_formed(cluster: &ManagedCluster, nodes: &[u64]) {
    cluster.all_formed(LIMIT).await;
    let uid = cluster.node(nodes[0]).transport.cluster_uid();
    assert_ne!(uid, 0);
    for node in cluster.nodes() {
        assert_eq!(node.state().uid, uid);
        assert_eq!(node.transport.cluster_uid(), uid);
        let standings = nodes.iter().map(|&other| node.state().standing(other));
        assert!(
            standings
                .into_iter()
                .all(|it| it == Some(NodeStanding::Member)),
            "{:?}",
            node.state()
        );
    }
    let groups = cluster.spec().groups.iter().cloned();
    for group in groups.chain([meta_name()]) {
        assert_members(cluster, &group, nodes);
    }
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
        let mut cluster = ManagedCluster::new(ManagedSpec::new([1, 2, 3], 2));
        for id in order {
            cluster.begin(id).await;
            sleep(round * 700 * MS).await;
        }
        assert_formed(&cluster, &[1, 2, 3]).await;
    }
}

/// A group's bootstrap node campaigns immediately, while other nodes may still be opening the
/// group. It must retry without waiting for an election timeout.
#[tokio::test(start_paused = true)]
async fn first_leader_is_elected_quickly_when_others_open_the_group_late() {
    let mut spec = ManagedSpec::new([1, 2, 3], 1);
    spec.raft.election_timeout_min = 60_000;
    spec.raft.election_timeout_max = 90_000;
    let mut cluster = ManagedCluster::new(spec);
    let group = orders(0);
    for id in [1, 2, 3] {
        cluster.start(id);
        if id != 1 {
            cluster.node(id).opened.refuse(&group);
        }
        cluster.initialize(id).await;
    }
    let founded = |cluster: &ManagedCluster| {
        let groups = &cluster.node(1).state().groups;
        groups.get(&group).is_some_and(|group| group.founded)
    };
    cluster.until(LIMIT, "a bootstrapped group", founded).await;
    assert_eq!(cluster.node(1).leader(&group), None);
    for id in [2, 3] {
        cluster.node(id).opened.allow(&group);
    }
    let opened = Instant::now();
    let led = |cluster: &ManagedCluster| cluster.node(1).leader(&group) == Some(1);
    cluster.until(LIMIT, "a leader", led).await;
    let took = opened.elapsed();
    assert!(took < 5 * SECOND, "{took:?}");
    assert_formed(&cluster, &[1, 2, 3]).await;
}

/// Initializing again after all nodes restart changes nothing.
#[tokio::test(start_paused = true)]
async fn formed_cluster_survives_a_full_restart() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 2)).await;
    let uid = cluster.node(1).state().uid;
    let load = cluster.load(LIMIT);
    load.more(20, LIMIT).await;
    for id in [1, 2, 3] {
        cluster.crash(id);
    }
    for id in [3, 2, 1] {
        cluster.begin(id).await;
    }
    assert_formed(&cluster, &[1, 2, 3]).await;
    assert_eq!(cluster.node(1).state().uid, uid);
    load.more(20, LIMIT).await;
    let requests = load.finish().await;
    cluster.assert_kept(&requests).await;
}

/// The bootstrap node waits for all configured members. A node that starts minutes later becomes an
/// ordinary member.
#[tokio::test(start_paused = true)]
async fn bootstrap_waits_for_all_members() {
    let mut cluster = ManagedCluster::new(ManagedSpec::new([1, 2, 3], 2));
    cluster.begin(1).await;
    cluster.begin(2).await;
    sleep(180 * SECOND).await;
    for node in cluster.nodes() {
        assert_eq!((node.state().uid, node.transport.cluster_uid()), (0, 0));
    }
    cluster.begin(3).await;
    assert_formed(&cluster, &[1, 2, 3]).await;
}

/// A forced bootstrap does not wait for all members. A late node is still added to every group when
/// it starts, whichever node is then the leader.
#[tokio::test(start_paused = true)]
async fn w06_late_node_joins_after_a_forced_bootstrap() {
    let mut spec = ManagedSpec::new([1, 2, 3], 2);
    spec.forced = vec![1];
    let mut cluster = ManagedCluster::new(spec);
    cluster.begin(1).await;
    cluster.begin(2).await;
    let uid = async |cluster: &ManagedCluster| {
        let founded = |cluster: &ManagedCluster| {
            let mut nodes = cluster.nodes();
            nodes.all(|it| it.state().standing(2) == Some(NodeStanding::Member))
        };
        cluster
            .until(LIMIT, "nodes 1 and 2 bootstrap", founded)
            .await;
        cluster.node(1).state().uid
    };
    let uid = uid(&cluster).await;
    sleep(180 * SECOND).await;
    let load = cluster.load(LIMIT);
    load.more(20, LIMIT).await;
    // Restart the bootstrap node, so that adding the late node does not depend on it.
    cluster.crash(1);
    cluster.begin(1).await;
    cluster.begin(3).await;
    assert_formed(&cluster, &[1, 2, 3]).await;
    assert_eq!(cluster.node(3).state().uid, uid);
    let requests = load.finish().await;
    cluster.assert_kept(&requests).await;
}

/// A late node can join even if the leader was added after the bootstrap and knows the late node
/// only from the cluster state.
#[tokio::test(start_paused = true)]
async fn w06_late_node_joins_while_a_newer_node_leads() {
    let mut spec = ManagedSpec::new([1, 2, 3], 2);
    spec.forced = vec![1];
    let mut cluster = ManagedCluster::new(spec);
    cluster.begin(1).await;
    cluster.begin(2).await;
    cluster.configure(4, [1, 4]);
    cluster.begin(4).await;
    let joined = |cluster: &ManagedCluster, node: u64| {
        let state = cluster.node(1).state();
        state.standing(node) == Some(NodeStanding::Member)
    };
    let second = |cluster: &ManagedCluster| joined(cluster, 2);
    cluster
        .until(LIMIT, "nodes 1 and 2 bootstrap", second)
        .await;
    cluster.add(1, 4).await;
    let meta = cluster.node(1).manager.operations(&meta_name());
    let meta = meta.expect("the group is open");
    let moved = meta.transfer(4, Instant::now() + LIMIT).await;
    moved.expect("4 leads");
    cluster.begin(3).await;
    let third = |cluster: &ManagedCluster| joined(cluster, 3);
    cluster.until(LIMIT, "3 is a member", third).await;
    assert_eq!(meta.status().leader, Some(4));
    assert_formed(&cluster, &[1, 2, 3, 4]).await;
}

/// All nodes share one configuration, in which the operator has forced the bootstrap.
#[tokio::test(start_paused = true)]
async fn w07_forcing_all_nodes_bootstraps_one_cluster() {
    let mut spec = ManagedSpec::new([1, 2, 3], 2);
    spec.forced = vec![1, 2, 3];
    let mut cluster = ManagedCluster::new(spec);
    for id in [3, 2, 1] {
        cluster.begin(id).await;
    }
    assert_formed(&cluster, &[1, 2, 3]).await;
}

/// The bootstrap node crashes and restarts at various points during formation. The result is always
/// a single cluster.
#[tokio::test(start_paused = true)]
async fn w06_formation_survives_a_bootstrap_node_crash_at_any_time() {
    let mut founded_before = 0;
    for moment in 0..12 {
        let mut cluster = ManagedCluster::new(ManagedSpec::new([1, 2, 3], 2));
        for id in [1, 2, 3] {
            cluster.begin(id).await;
        }
        // Formation takes about 1.5 seconds.
        sleep(moment * 150 * MS).await;
        cluster.crash(1);
        sleep(SECOND).await;
        cluster.begin(1).await;
        founded_before += u32::from(cluster.node(1).transport.cluster_uid() != 0);
        assert_formed(&cluster, &[1, 2, 3]).await;
    }
    assert!((1..12).contains(&founded_before), "{founded_before}");
}

/// A node other than the bootstrap node crashes during formation.
#[tokio::test(start_paused = true)]
async fn formation_survives_a_joining_node_crash_at_any_time() {
    for moment in 0..6 {
        let mut cluster = ManagedCluster::new(ManagedSpec::new([1, 2, 3], 2));
        for id in [1, 2, 3] {
            cluster.begin(id).await;
        }
        sleep(moment * 300 * MS).await;
        cluster.crash(3);
        sleep(SECOND).await;
        cluster.begin(3).await;
        assert_formed(&cluster, &[1, 2, 3]).await;
    }
}

/// Two nodes are configured to bootstrap with a node that already belongs to a cluster. They do not
/// bootstrap, and report why. They can then be added to the existing cluster.
#[tokio::test(start_paused = true)]
async fn w07_second_cluster_is_not_bootstrapped_with_an_existing_member() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 6], 1)).await;
    for id in [4, 5] {
        cluster.configure(id, [4, 5, 6]);
        cluster.begin(id).await;
    }
    sleep(120 * SECOND).await;
    for id in [4, 5] {
        let node = cluster.node(id);
        assert_eq!((node.state().uid, node.transport.cluster_uid()), (0, 0));
        let waited = node.manager.wait_for_cluster_formation(SECOND).await;
        let Err(ClusterError::NotFormed { pending, .. }) = waited else {
            panic!("{waited:?}");
        };
        assert!(pending["node 6"].contains("NOT_MEMBER"), "{pending:?}");
    }
    for id in [4, 5] {
        cluster.add(2, id).await;
    }
    assert_formed(&cluster, &[1, 2, 4, 5, 6]).await;
}

/// Any number of callers can wait repeatedly, and each learns what is still missing and why.
#[tokio::test(start_paused = true)]
async fn waiting_for_formation_reports_what_is_pending() {
    let mut cluster = ManagedCluster::new(ManagedSpec::new([1, 2, 3], 2));
    cluster.begin(1).await;
    cluster.begin(2).await;
    for _ in 0..3 {
        let callers = cluster.nodes().cycle().take(10);
        let start = Instant::now();
        let waits = callers.map(|node| node.manager.wait_for_cluster_formation(2 * SECOND));
        for told in join_all(waits).await {
            let Err(ClusterError::NotFormed { waited, pending }) = told else {
                panic!("{told:?}");
            };
            assert_eq!((waited, start.elapsed()), (2 * SECOND, 2 * SECOND));
            let missing = &pending["node 3"];
            assert!(
                missing.contains("pending") && missing.len() > 20,
                "{pending:?}"
            );
        }
    }
    let waiting = join_all(cluster.nodes().map(|node| {
        node.run(|manager| async move { manager.wait_for_cluster_formation(LIMIT).await })
            .ended()
    }));
    let waiting = tokio::spawn(waiting);
    cluster.begin(3).await;
    for formed in waiting.await.expect("waits") {
        let report = formed.expect("alive").expect("formed");
        assert!(report.is_done(), "{report:?}");
        assert_eq!(report.nodes.len(), 3);
        assert_eq!(report.groups.len(), 3);
    }
    // Node 3 sees the formation slightly later, once it has the logs. After that, every wait
    // returns immediately.
    assert_formed(&cluster, &[1, 2, 3]).await;
    let start = Instant::now();
    assert_formed(&cluster, &[1, 2, 3]).await;
    assert_eq!(start.elapsed(), Duration::ZERO);
}

/// Even `Duration::MAX` is a valid timeout.
#[tokio::test(start_paused = true)]
async fn waiting_for_formation_accepts_the_maximum_duration() {
    let cluster = ManagedCluster::formed(ManagedSpec::new([1], 0)).await;
    let manager = &cluster.node(1).manager;
    let formed = manager.wait_for_cluster_formation(Duration::MAX).await;
    assert!(formed.expect("the cluster is formed").is_done());
}

/// Initializing a second time succeeds and changes nothing, even with different members.
#[tokio::test(start_paused = true)]
async fn second_initialization_is_ignored() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1], 1)).await;
    cluster.configure(1, [1, 2]);
    cluster.initialize(1).await;
    assert_formed(&cluster, &[1]).await;
}

/// While a node cannot open a group, the error names the group and the reason.
#[tokio::test(start_paused = true)]
async fn formation_error_names_a_group_that_fails_to_open() {
    let mut cluster = ManagedCluster::new(ManagedSpec::new([1, 2, 3], 2));
    for id in [1, 2, 3] {
        cluster.start(id);
        if id == 2 {
            cluster.node(2).opened.refuse(&orders(1));
        }
        cluster.initialize(id).await;
    }
    let waited = cluster
        .node(2)
        .manager
        .wait_for_cluster_formation(LIMIT)
        .await;
    let Err(ClusterError::NotFormed { pending, .. }) = waited else {
        panic!("{waited:?}");
    };
    let why = &pending["group orders/1"];
    assert!(
        why.contains("node 2") && why.contains("on purpose"),
        "{pending:?}"
    );
    assert!(!pending.contains_key("group orders/0"), "{pending:?}");
    cluster.node(2).opened.allow(&orders(1));
    assert_formed(&cluster, &[1, 2, 3]).await;
}

/// A single node forms a cluster in the usual way. After growing to three nodes, the cluster no
/// longer depends on the first.
#[tokio::test(start_paused = true)]
async fn w08_a_single_node_forms_alone_and_grows() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1], 2)).await;
    assert_formed(&cluster, &[1]).await;
    let load = cluster.load(LIMIT);
    load.more(20, LIMIT).await;
    for id in [2, 3] {
        cluster.begin(id).await;
        cluster.add(1, id).await;
    }
    assert_formed(&cluster, &[1, 2, 3]).await;
    load.more(20, LIMIT).await;
    cluster.crash(1);
    load.more(20, LIMIT).await;
    cluster.begin(1).await;
    let requests = load.finish().await;
    assert_eq!(requests.failed_reads, Vec::<String>::new());
    cluster.assert_kept(&requests).await;
}
