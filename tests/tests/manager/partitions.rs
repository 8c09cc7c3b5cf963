//! Nodes that cannot reach some of their peers: partial partitions, a mistyped address, and a node
//! that was removed while it was down.

use openraft::ReadPolicy;
use quicraft_manager::{
    ChangeOptions, ClusterError, GroupSelection, NewGroup, NodeRecord, RequestError, RequestOptions,
};
use quicraft_tests::managed::{ManagedCluster, ManagedSpec, orders};
use quicraft_tests::raft::Command;
use quicraft_tests::sim::LIMIT;
use quicraft_transport::NodeId;
use tokio::time::{Instant, sleep};

use super::zones::{SECOND, led_by, preferring, soon, spec, terms, write};

fn cut(cluster: &ManagedCluster, one: u64, other: u64) {
    let ip = |node| cluster.address(node).ip();
    cluster.switch.block(ip(one), ip(other));
}

/// Protocol rule M1: with `LINKS`, a leader finds a voter that reaches every node.
#[tokio::test(start_paused = true)]
async fn every_node_serves_reads_and_writes_while_one_pair_is_cut() {
    serves_with_one_pair_cut(spec("", 3, 3)).await;
}

#[tokio::test(start_paused = true)]
async fn every_node_serves_while_one_pair_is_cut_with_fixed_timing() {
    serves_with_one_pair_cut(ManagedSpec::new(1..=3, 3)).await;
}

async fn serves_with_one_pair_cut(spec: ManagedSpec) {
    let cluster = ManagedCluster::formed(spec).await;
    cut(&cluster, 1, 3);
    led_by(&cluster, 2, 10 * SECOND).await;
    let before = terms(&cluster, 2);
    let load = cluster.load(SECOND);
    for node in 1..=3 {
        cluster.node(node).manager.balance(soon()).await;
    }
    load.more(400, LIMIT).await;
    let requests = load.finish().await;
    assert_eq!(requests.failed_writes, [""; 0]);
    assert_eq!(requests.failed_reads, [""; 0]);
    assert_eq!(terms(&cluster, 2), before);
    cluster.assert_kept(&requests).await;
}

#[tokio::test(start_paused = true)]
async fn leaders_leave_the_preferred_zone_only_while_it_is_cut_off_from_another() {
    let cluster = preferring(spec("abc", 3, 2), "a").await;
    led_by(&cluster, 1, 15 * SECOND).await;
    cut(&cluster, 1, 3);
    led_by(&cluster, 2, 10 * SECOND).await;
    let before = terms(&cluster, 2);
    // The link comes back twice, but never for long enough.
    for _ in 0..2 {
        sleep(15 * SECOND).await;
        cluster.switch.heal();
        sleep(5 * SECOND).await;
        cut(&cluster, 1, 3);
    }
    sleep(15 * SECOND).await;
    assert_eq!(terms(&cluster, 2), before);
    cluster.switch.heal();
    led_by(&cluster, 1, 30 * SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn node_without_a_replica_is_served_while_it_is_cut_from_the_leader() {
    let cluster = ManagedCluster::formed(ManagedSpec::new(1..=4, 0)).await;
    let manager = &cluster.node(1).manager;
    let created = manager.create_group(NewGroup::new(orders(0), [1, 2, 3]), soon());
    created.await.expect("created");
    cluster.all_formed(LIMIT).await;
    assert_eq!(cluster.node(2).leader(&orders(0)), Some(1));
    write(&cluster, 4, &orders(0)).await;
    cut(&cluster, 1, 4);
    write(&cluster, 4, &orders(0)).await;
}

/// Node 1 notices the crash before node 2 does, and must not conclude that node 2 is better placed.
#[tokio::test(start_paused = true)]
async fn crash_of_a_follower_moves_no_leader() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new(1..=3, 1)).await;
    led_by(&cluster, 1, LIMIT).await;
    sleep(3 * SECOND).await;
    let before = terms(&cluster, 1);
    cluster.crash(3);
    let transport = cluster.node(1).manager.transport();
    assert!(transport.suspend_peer(NodeId::new(3).expect("an ID")));
    sleep(10 * SECOND).await;
    assert_eq!(terms(&cluster, 1), before);
}

#[tokio::test(start_paused = true)]
async fn adding_a_node_again_corrects_a_mistyped_address() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1], 1)).await;
    let (manager, options) = (
        &cluster.node(1).manager,
        ChangeOptions::until(Instant::now() + SECOND),
    );
    let mistyped = NodeRecord::new(2, [format!("{}:9", cluster.address(2).ip())]);
    let added = manager
        .add_node(mistyped, GroupSelection::All, &options)
        .await;
    assert!(
        matches!(added, Err(ClusterError::NotSeated { .. })),
        "{added:?}"
    );
    cluster.begin(2).await;
    cluster.add(1, 2).await;
    assert_eq!(cluster.node(1).state().nodes[&2].record, cluster.record(2));
}

#[tokio::test(start_paused = true)]
async fn requests_fail_immediately_on_a_node_that_was_removed_while_it_was_down() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new(1..=3, 1)).await;
    cluster.crash(3);
    let options = ChangeOptions::until(soon());
    let removed = cluster.node(1).manager.remove_node(3, &options).await;
    removed.expect("removed");
    cluster.begin(3).await;
    let is_open = |cluster: &ManagedCluster| cluster.node(3).opened.get(&orders(0)).is_some();
    cluster.until(LIMIT, "the group is open", is_open).await;
    let group = cluster.node(3).opened.get(&orders(0)).expect("open").group;
    // The first request may start before the node has learned of its removal.
    let started = Instant::now();
    let read = group.read(ReadPolicy::ReadIndex, soon()).await;
    assert!(
        matches!(read, Err(RequestError::Stopped { .. })),
        "{read:?}"
    );
    let written = group
        .propose(Command::new("late"), RequestOptions::until(soon()))
        .await;
    assert!(
        matches!(written, Err(RequestError::Stopped { .. })),
        "{written:?}"
    );
    assert!(started.elapsed() < SECOND, "{:?}", started.elapsed());
}
