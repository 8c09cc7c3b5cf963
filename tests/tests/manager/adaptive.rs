//! Adaptive timing: timeouts that follow the network, and idle groups that sleep.

use std::time::Duration;

use openraft::ReadPolicy;
use quicraft_manager::{
    GroupName, GroupOperations as _, RaftManagerConfig, RequestError, RequestOptions, raft_config,
};
use quicraft_tests::managed::{ManagedCluster, ManagedSpec, orders};
use quicraft_tests::raft::Command;
use quicraft_tests::sim::{LIMIT, MS};
use quicraft_tests::switch::Conditions;
use quicraft_transport::TransportConfig;
use quicraft_transport::openraft_010::RaftTiming;
use tokio::time::{Instant, sleep, timeout};

use crate::recorded::Recorded;

const SECOND: Duration = Duration::from_secs(1);

/// Describes three nodes with the settings that `kv` has by default.
fn spec(groups: u32, round_trip: Duration) -> ManagedSpec {
    let mut spec = ManagedSpec::new([1, 2, 3], groups);
    spec.manager = RaftManagerConfig::adaptive();
    spec.raft = raft_config::datacenter();
    spec.transport = TransportConfig::default().with_timing(RaftTiming::derive(&spec.raft));
    spec.conditions = Conditions::delayed(round_trip / 2);
    spec
}

/// Forms a cluster, and waits until its groups sleep.
async fn sleeping(spec: ManagedSpec) -> ManagedCluster {
    let cluster = ManagedCluster::formed(spec).await;
    all_asleep(&cluster).await;
    cluster
}

async fn all_asleep(cluster: &ManagedCluster) {
    let asleep = |cluster: &ManagedCluster| {
        cluster.spec().groups.iter().all(|group| {
            let samples = cluster.members(group).into_values();
            let samples: Vec<_> = samples.map(|it| it.group.sample()).collect();
            samples.iter().any(|it| it.asleep)
                && samples.iter().all(|it| it.has_leader == Some(true))
        })
    };
    cluster.until(LIMIT, "all groups sleep", asleep).await;
}

/// Returns the group's leader, followed by the other two nodes.
fn roles(cluster: &ManagedCluster, group: &GroupName) -> [u64; 3] {
    let leader = cluster.nodes().find_map(|it| it.leader(group));
    let leader = leader.expect("the group has a leader");
    [leader, leader % 3 + 1, (leader + 1) % 3 + 1]
}

fn terms(cluster: &ManagedCluster) -> Vec<String> {
    let groups = cluster.nodes().flat_map(|node| node.manager.group_status());
    groups.map(|status| status.term).collect()
}

fn set_round_trip(cluster: &ManagedCluster, round_trip: Duration) {
    let conditions = Conditions::delayed(round_trip / 2);
    for (a, b) in [(1, 2), (1, 3), (2, 3)] {
        let (a, b) = (cluster.address(a).ip(), cluster.address(b).ip());
        cluster.switch.set_between(a, b, &conditions);
    }
}

fn cut(cluster: &ManagedCluster, a: u64, b: u64) {
    let (a, b) = (cluster.address(a).ip(), cluster.address(b).ip());
    cluster.switch.block(a, b);
}

/// Writes on `node`, and returns how long that took.
async fn write(cluster: &ManagedCluster, node: u64, group: &GroupName) -> Duration {
    let start = Instant::now();
    let options = RequestOptions::until(start + LIMIT).idempotent();
    let group = &cluster.members(group)[&node].group;
    let written = group.propose(Command::new("entry"), options).await;
    written.unwrap_or_else(|error| panic!("node {node}: {error}"));
    start.elapsed()
}

#[tokio::test(start_paused = true)]
async fn serves_and_fails_over_at_any_round_trip() {
    for round_trip in [2, 70, 150, 300, 700].map(|millis| millis * MS) {
        let mut cluster = sleeping(spec(2, round_trip)).await;
        let (before, load) = (terms(&cluster), cluster.load(LIMIT));
        load.more(30, LIMIT).await;
        let requests = load.finish().await;
        assert_eq!(terms(&cluster), before, "{round_trip:?}");

        let [leader, follower, _] = roles(&cluster, &orders(0));
        cluster.crash(leader);
        let took = write(&cluster, follower, &orders(0)).await;
        assert!(
            took < 600 * MS + 16 * round_trip,
            "{took:?} at {round_trip:?}"
        );
        cluster.assert_kept(&requests).await;
    }
}

#[tokio::test(start_paused = true)]
async fn growing_round_trip_causes_no_election_and_no_gap() {
    let cluster = sleeping(spec(1, 70 * MS)).await;
    let ([leader, ..], before) = (roles(&cluster, &orders(0)), terms(&cluster));
    for round_trip in [210, 630].map(|millis| millis * MS) {
        set_round_trip(&cluster, round_trip);
        for _ in 0..20 {
            let took = write(&cluster, leader, &orders(0)).await;
            assert!(
                took <= 2 * round_trip + 100 * MS,
                "{took:?} at {round_trip:?}"
            );
        }
    }
    assert_eq!(terms(&cluster), before);
}

#[tokio::test(start_paused = true)]
async fn idle_traffic_does_not_depend_on_the_number_of_groups() {
    let mut sent = Vec::new();
    for groups in [1, 60] {
        let cluster = sleeping(spec(groups, 2 * MS)).await;
        sleep(3 * SECOND).await;
        let (before, known) = (cluster.switch.total().sent, terms(&cluster));
        sleep(20 * SECOND).await;
        sent.push(cluster.switch.total().sent - before);
        assert_eq!(terms(&cluster), known);
    }
    assert!(sent[1] * 10 <= sent[0] * 11, "{sent:?}");
}

#[tokio::test(start_paused = true)]
async fn first_request_to_a_sleeping_group_takes_one_round_trip() {
    let (cluster, name) = (sleeping(spec(1, 70 * MS)).await, orders(0));
    let [leader, ..] = roles(&cluster, &name);
    let group = cluster.members(&name)[&leader].group.clone();
    sleep(30 * SECOND).await;
    let status = group.status();
    assert!(
        status.since_quorum.is_some_and(|it| it < SECOND),
        "{status:?}"
    );
    assert!(write(&cluster, leader, &name).await < 80 * MS);

    // A sleeping leader has no lease, so even a lease read asks a quorum.
    all_asleep(&cluster).await;
    let start = Instant::now();
    let read = group.read(ReadPolicy::LeaseRead, start + LIMIT).await;
    read.expect("the leader reads");
    assert!(
        (70 * MS..80 * MS).contains(&start.elapsed()),
        "{:?}",
        start.elapsed()
    );

    all_asleep(&cluster).await;
    let direct = timeout(80 * MS, group.raft().client_write(Command::new("direct"))).await;
    direct.expect("one round trip").expect("written");
    assert!(!group.sample().asleep);
}

#[tokio::test(start_paused = true)]
async fn idle_groups_fail_over_in_small_batches() {
    let mut cluster = sleeping(spec(150, 2 * MS)).await;
    sleep(12 * SECOND).await;
    let groups = cluster.spec().groups.clone();
    let led = groups.iter().filter(|it| roles(&cluster, it)[0] == 1);
    let led: Vec<_> = led.cloned().collect();
    let used = led.last().expect("node 1 leads some groups");
    cluster.crash(1);
    let replaced = || {
        let leaders = led.iter().filter_map(|it| cluster.node(2).leader(it));
        leaders.filter(|&leader| leader != 1).count()
    };
    let largest_batch = async {
        let mut largest = 0;
        while replaced() < led.len() {
            let before = replaced();
            sleep(10 * MS).await;
            largest = largest.max(replaced().saturating_sub(before));
        }
        largest
    };
    let (took, largest_batch) =
        tokio::join!(write(&cluster, 2, used), timeout(2 * SECOND, largest_batch));
    assert!(took < 700 * MS, "{took:?}");
    // Each of the two nodes starts an election every 2 ms, and some of them finish together.
    let largest_batch = largest_batch.expect("all groups have a new leader");
    assert!(largest_batch <= 18, "{largest_batch} of {}", led.len());
}

#[tokio::test(start_paused = true)]
async fn returning_node_catches_up_on_a_sleeping_group() {
    let (mut cluster, name) = (sleeping(spec(1, 2 * MS)).await, orders(0));
    let [leader, follower, _] = roles(&cluster, &name);
    cluster.crash(follower);
    write(&cluster, leader, &name).await;
    all_asleep(&cluster).await;
    sleep(30 * SECOND).await;
    let term = cluster.members(&name)[&leader].group.status().term;
    cluster.begin(follower).await;
    let caught_up = |cluster: &ManagedCluster| {
        let hosted = cluster.node(follower).opened.get(&name);
        hosted.is_some_and(|it| it.bodies() == ["entry"])
    };
    cluster
        .until(2 * SECOND, "the node has the entry", caught_up)
        .await;
    all_asleep(&cluster).await;
    assert_eq!(cluster.members(&name)[&follower].group.status().term, term);
}

#[tokio::test(start_paused = true)]
async fn sleeping_leader_is_replaced_when_it_restarts_or_its_raft_stops() {
    let (mut cluster, name) = (sleeping(spec(1, 2 * MS)).await, orders(0));
    for restarts in [true, false] {
        let [leader, follower, _] = roles(&cluster, &name);
        let group = cluster.members(&name)[&follower].group.clone();
        let term = group.status().term;
        if restarts {
            cluster.crash(leader);
            cluster.begin(leader).await;
        } else {
            let raft = cluster.members(&name)[&leader].group.raft().clone();
            raft.shutdown().await.expect("the Raft stops");
        }
        let elected =
            |_: &ManagedCluster| group.status().term != term && group.status().leader.is_some();
        cluster.until(SECOND, "a new leader", elected).await;
        if restarts {
            all_asleep(&cluster).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn isolated_leader_refuses_writes_and_serves_no_stale_read() {
    let (cluster, name) = (sleeping(spec(1, 2 * MS)).await, orders(0));
    let [leader, follower, other] = roles(&cluster, &name);
    let group = cluster.members(&name)[&leader].group.clone();
    cut(&cluster, leader, follower);
    cut(&cluster, leader, other);
    write(&cluster, follower, &name).await;
    let soon = || Instant::now() + SECOND;
    assert!(group.read(ReadPolicy::LeaseRead, soon()).await.is_err());
    assert_eq!(group.sample().has_leader, Some(false));
    let last = group.status().last_log_index;
    let refused = group.propose(Command::new("lost"), RequestOptions::until(soon()));
    let error = refused.await.expect_err("there is no quorum");
    assert!(matches!(error, RequestError::NoLeader { .. }), "{error}");
    assert_eq!(group.status().last_log_index, last);

    cluster.switch.heal();
    let caught_up =
        |cluster: &ManagedCluster| cluster.members(&name)[&leader].bodies() == ["entry"];
    cluster
        .until(2 * SECOND, "the old leader follows", caught_up)
        .await;
}

/// Each follower loses the leader in turn. openraft's lease cannot be restored once a follower has
/// ended it, so the second follower's pre-vote would win if the first one relied on that lease.
#[tokio::test(start_paused = true)]
async fn one_follower_that_loses_the_leader_cannot_depose_it() {
    let (cluster, name) = (sleeping(spec(1, 2 * MS)).await, orders(0));
    let [leader, follower, other] = roles(&cluster, &name);
    let status = || cluster.members(&name)[&leader].group.status();
    let term = status().term;
    for node in [follower, other] {
        cut(&cluster, leader, node);
        sleep(SECOND).await;
        assert_eq!(
            cluster.members(&name)[&node].group.sample().has_leader,
            Some(false)
        );
        cluster.switch.heal();
        all_asleep(&cluster).await;
    }
    assert_eq!((status().leader, status().term), (Some(leader), term));
}

#[tokio::test(start_paused = true)]
async fn leader_whose_transfer_is_lost_is_replaced() {
    let (cluster, name) = (sleeping(spec(1, 2 * MS)).await, orders(0));
    let [leader, follower, _] = roles(&cluster, &name);
    let group = cluster.members(&name)[&leader].group.clone();
    cut(&cluster, leader, follower);
    let started = group.raft().trigger().transfer_leader(follower).await;
    started.expect("the Raft runs");
    sleep(2 * MS).await;
    let target = cluster.members(&name)[&follower].group.raft().clone();
    target.shutdown().await.expect("the Raft stops");
    cluster.switch.heal();
    assert!(write(&cluster, leader, &name).await < 2 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn cluster_changes_from_fixed_timing_one_node_at_a_time() {
    let mut fixed = spec(3, 2 * MS);
    fixed.manager = RaftManagerConfig::default();
    let mut cluster = ManagedCluster::formed(fixed).await;
    let load = cluster.load(LIMIT);
    for node in [1, 2, 3] {
        cluster.crash(node);
        load.more(10, LIMIT).await;
        cluster.spec_mut().manager = RaftManagerConfig::adaptive();
        cluster.begin(node).await;
        cluster.all_formed(LIMIT).await;
        // Lead from each side of the mixture in turn.
        for (group, to) in (0..3).map(orders).zip([1, 2, 3]) {
            let hosted = cluster.members(&group)[&to].group.clone();
            let moved = hosted.transfer(to, Instant::now() + LIMIT).await;
            moved.expect("the voter takes over");
        }
        load.more(10, LIMIT).await;
        let before = terms(&cluster);
        sleep(2 * SECOND).await;
        assert_eq!(terms(&cluster), before, "after node {node}");
    }
    cluster.assert_kept(&load.finish().await).await;
    all_asleep(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn error_names_the_fixed_timeout_that_is_too_short() {
    let mut fixed = spec(1, 2 * MS);
    fixed.manager = RaftManagerConfig::default();
    let cluster = ManagedCluster::formed(fixed).await;
    let group = cluster.members(&orders(0))[&1].group.clone();
    // A response that takes most of the heartbeat interval still counts.
    set_round_trip(&cluster, 64 * MS);
    sleep(3 * SECOND).await;
    write(&cluster, 1, &orders(0)).await;

    set_round_trip(&cluster, 400 * MS);
    sleep(10 * SECOND).await;
    let options = RequestOptions::until(Instant::now() + 2 * SECOND);
    let refused = group.propose(Command::new("late"), options).await;
    let text = refused
        .expect_err("the lease cannot be renewed")
        .to_string();
    assert!(text.contains("heartbeat_interval is 75ms"), "{text}");
    assert!(text.contains("or use adaptive timing"), "{text}");
}

/// Series of a group's metrics remain for as long as the process runs.
#[tokio::test(start_paused = true)]
async fn group_has_no_metrics_until_it_is_used() {
    let (recorded, _guard) = Recorded::here();
    let cluster = sleeping(spec(2, 2 * MS)).await;
    let [leader, follower, _] = roles(&cluster, &orders(0));
    write(&cluster, leader, &orders(0)).await;
    sleep(5 * SECOND).await;
    let lag = format!("quicraft_replication_lag_entries{{group=orders/0,peer={follower}}}");
    assert_eq!(recorded.values(&lag).last(), Some(&0.0));
    assert_eq!(recorded.with_label("group=orders/1"), [""; 0]);
}

/// Delays the datagrams between the nodes of each pair by 50 ms.
fn slow_down(cluster: &ManagedCluster, pairs: &[(u64, u64)]) {
    let conditions = Conditions::delayed(50 * MS);
    for &(a, b) in pairs {
        let (a, b) = (cluster.address(a).ip(), cluster.address(b).ip());
        cluster.switch.set_between(a, b, &conditions);
    }
}

#[tokio::test(start_paused = true)]
async fn leader_that_has_become_slow_is_replaced_once() {
    let cluster = sleeping(spec(1, 2 * MS)).await;
    let [leader, second, third] = roles(&cluster, &orders(0));
    slow_down(&cluster, &[(leader, second), (leader, third)]);
    sleep(5 * SECOND).await;
    assert!(write(&cluster, second, &orders(0)).await < 50 * MS);
    let before = terms(&cluster);
    sleep(30 * SECOND).await;
    assert_eq!(terms(&cluster), before);
}

#[tokio::test(start_paused = true)]
async fn leader_stays_if_one_path_or_every_path_has_become_slow() {
    let cluster = sleeping(spec(1, 2 * MS)).await;
    let ([leader, second, third], before) = (roles(&cluster, &orders(0)), terms(&cluster));
    slow_down(&cluster, &[(leader, second)]);
    sleep(20 * SECOND).await;
    assert!(cluster.node(second).manager.health().is_ready());
    slow_down(&cluster, &[(leader, third), (second, third)]);
    sleep(20 * SECOND).await;
    assert_eq!(terms(&cluster), before);
}
