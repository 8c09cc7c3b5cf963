//! Adaptive timing: timeouts that follow the network, and idle groups that sleep.

use quicraft_transport::internal::raft_limits::APPEND_COMMIT_DELAY_MAX;
use quicraft_transport::openraft_010::RaftTiming;
use quicraft_transport::{Lane, TransportConfig};

use tokio::task::JoinSet;

use super::*;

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
async fn sleeping(groups: u32, round_trip: Duration) -> ManagedCluster {
    let cluster = ManagedCluster::formed(spec(groups, round_trip)).await;
    all_asleep(&cluster).await;
    cluster
}

/// Forms a cluster that has the same Raft settings, but fixed timing.
async fn with_fixed_timing(groups: u32) -> ManagedCluster {
    let spec = spec(groups, 2 * MS).with_manager(|it| *it = RaftManagerConfig::default());
    ManagedCluster::formed(spec).await
}

async fn all_asleep(cluster: &ManagedCluster) {
    let is_asleep = |group| {
        let replicas = cluster.nodes().filter_map(|node| node.opened.get(group));
        let samples = Vec::from_iter(replicas.map(|it| it.sample()));
        samples.iter().any(|it| it.asleep) && samples.iter().all(|it| it.has_leader == Some(true))
    };
    until!(cluster.spec.groups.iter().all(is_asleep));
}

/// Writes to `orders/0` on `node`, and returns how long that took.
async fn write(cluster: &ManagedCluster, node: u64) -> Duration {
    let (written, took) = timed(cluster.try_write(node, "entry")).await;
    written.unwrap();
    took
}

#[tokio::test(start_paused = true)]
async fn serves_and_fails_over_at_any_round_trip() {
    for round_trip in [2, 70, 150, 300, 700].map(|millis| millis * MS) {
        let mut cluster = sleeping(2, round_trip).await;
        let (terms, load) = (cluster.terms(), cluster.load());
        load.more(30).await;
        let requests = load.finish().await;
        assert_eq!(cluster.terms(), terms, "{round_trip:?}");

        let [leader, follower, _] = cluster.roles().await;
        cluster.crash(leader);
        assert_below(write(&cluster, follower).await, 600 * MS + 16 * round_trip);
        cluster.assert_kept(&requests).await;
    }
}

#[tokio::test(start_paused = true)]
async fn growing_round_trip_causes_no_election_and_no_gap() {
    let cluster = sleeping(1, 70 * MS).await;
    let (leader, terms) = (cluster.leader().await, cluster.terms());
    for round_trip in [210 * MS, 630 * MS] {
        cluster.switch.set_round_trip(round_trip);
        for _ in 0..20 {
            assert!(write(&cluster, leader).await <= 2 * round_trip + 100 * MS);
        }
    }
    assert_eq!(cluster.terms(), terms);
}

/// Returns the number of frames that all nodes have sent to each other.
fn sent_frames(cluster: &ManagedCluster) -> u64 {
    let mut frames = 0;
    for node in cluster.nodes() {
        for peer in cluster.nodes().filter(|peer| peer.id != node.id) {
            let lanes = node.link(peer.id).lanes;
            frames += lanes.iter().map(|lane| lane.sent_frames).sum::<u64>();
        }
    }
    frames
}

#[tokio::test(start_paused = true)]
async fn idle_traffic_does_not_depend_on_the_number_of_groups() {
    let mut frame_counts = Vec::new();
    for groups in [1, 60] {
        let cluster = sleeping(groups, 2 * MS).await;
        sleep(3 * SECOND).await;
        let terms = cluster.terms();
        let frames_before = sent_frames(&cluster);
        let datagrams_before = cluster.switch.total().sent;
        sleep(20 * SECOND).await;
        let frames = sent_frames(&cluster) - frames_before;
        let datagrams = cluster.switch.total().sent - datagrams_before;
        // The number of datagrams varies between runs, because an acknowledgement needs its own
        // datagram unless a frame happens to be due.
        assert_below(datagrams, frames * 8 / 5);
        assert_eq!(cluster.terms(), terms);
        frame_counts.push(frames);
    }
    assert_below(frame_counts[1], frame_counts[0] * 102 / 100);
}

#[tokio::test(start_paused = true)]
async fn first_request_to_a_sleeping_group_takes_one_round_trip() {
    let cluster = sleeping(1, 70 * MS).await;
    let leader = cluster.leader().await;
    let group = cluster.replica(leader);
    sleep(30 * SECOND).await;
    assert_below(group.status().since_quorum.unwrap(), SECOND);
    assert_below(write(&cluster, leader).await, 80 * MS);

    // A sleeping leader has no lease, so even a lease read asks a quorum.
    all_asleep(&cluster).await;
    let (read, took) = timed(group.read(ReadPolicy::LeaseRead, soon())).await;
    read.unwrap();
    assert!((70 * MS..80 * MS).contains(&took), "{took:?}");

    all_asleep(&cluster).await;
    let direct = group.raft().client_write(Command::new("direct"));
    timeout(80 * MS, direct).await.unwrap().unwrap();
    assert!(!group.sample().asleep);
}

/// Group 0 keeps the followers under load, while group 1 is written once.
#[tokio::test(start_paused = true)]
async fn write_to_a_sleeping_group_needs_one_append_for_each_follower() {
    const BUSY_WRITES: u64 = 50;
    let cluster = sleeping(2, 2 * MS).await;
    let leader = cluster.leader().await;
    cluster.transfer(leader, &orders(1), leader).await;
    let followers = Vec::from_iter((1..=3).filter(|&node| node != leader));
    let appends = || {
        let lanes = followers.iter().map(|&it| cluster.node(it).link(leader));
        let lanes = lanes.flat_map(|link| link.lanes);
        let appends = lanes.filter(|it| it.lane == Lane::Append);
        appends.map(|it| it.served).sum::<u64>()
    };
    let load = async || {
        for _ in 0..BUSY_WRITES {
            write(&cluster, leader).await;
            sleep(2 * MS).await;
        }
    };
    let (rare, follower) = (
        cluster.replica_of(leader, 1),
        cluster.replica_of(followers[0], 1),
    );
    all_asleep(&cluster).await;
    load().await;
    let before = appends();
    let rare_write = async {
        rare.propose(Command::new("rare"), once()).await.unwrap();
        follower.machine.wait_for(1).await;
    };
    let ((), (_, took)) = join!(load(), timed(rare_write));
    assert_eq!(appends() - before, 2 * (BUSY_WRITES + 1));
    assert_below(took, APPEND_COMMIT_DELAY_MAX);
    all_asleep(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn idle_groups_fail_over_in_small_batches() {
    let mut cluster = sleeping(150, 2 * MS).await;
    sleep(12 * SECOND).await;
    let led = Vec::from_iter((0..150).filter(|&shard| cluster.leader_of(shard) == Some(1)));
    let used = cluster.replica_of(2, *led.last().unwrap());
    cluster.crash(1);
    let replaced = || {
        let leaders = led.iter().map(|&it| cluster.node(2).leader(&orders(it)));
        leaders.flatten().filter(|&leader| leader != 1).count()
    };
    let largest_batch = timeout(2 * SECOND, async {
        let mut largest = 0;
        while replaced() < led.len() {
            let before = replaced();
            sleep(10 * MS).await;
            largest = largest.max(replaced().saturating_sub(before));
        }
        largest
    });
    let writing = timed(used.submit("entry", once().idempotent()));
    let ((written, took), largest_batch) = join!(writing, largest_batch);
    written.unwrap();
    assert_below(took, 700 * MS);
    // Each of the two nodes starts an election every 2 ms, and some of them finish together.
    assert_below(largest_batch.unwrap(), 19);
}

#[tokio::test(start_paused = true)]
async fn returning_node_catches_up_on_a_sleeping_group() {
    let mut cluster = sleeping(1, 2 * MS).await;
    let [leader, follower, _] = cluster.roles().await;
    cluster.crash(follower);
    write(&cluster, leader).await;
    all_asleep(&cluster).await;
    sleep(30 * SECOND).await;
    let term = cluster.status(leader).term;
    cluster.begin(follower).await;
    until!(2 * SECOND, cluster.applied(follower) == ["entry"]);
    all_asleep(&cluster).await;
    assert_eq!(cluster.status(follower).term, term);
}

#[tokio::test(start_paused = true)]
async fn sleeping_leader_is_replaced_when_it_restarts_or_its_raft_stops() {
    let mut cluster = sleeping(1, 2 * MS).await;
    for restarts in [true, false] {
        all_asleep(&cluster).await;
        let [leader, follower, _] = cluster.roles().await;
        let term = cluster.status(follower).term;
        if restarts {
            cluster.restart(leader).await;
        } else {
            cluster.replica(leader).raft().shutdown().await.unwrap();
        }
        let status = || cluster.status(follower);
        until!(SECOND, status().term != term && status().leader.is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn isolated_leader_refuses_writes_and_serves_no_stale_read() {
    let cluster = sleeping(1, 2 * MS).await;
    let [leader, follower, _] = cluster.roles().await;
    let group = cluster.replica(leader);
    cluster.isolate(leader);
    write(&cluster, follower).await;

    let read = group.read(ReadPolicy::LeaseRead, after(SECOND)).await;
    assert!(read.is_err());
    assert_eq!(group.sample().has_leader, Some(false));
    let last = group.status().last_log_index;
    let refused = group.submit("lost", RequestOptions::until(after(SECOND)));
    assert_matches!(refused.await, Err(RequestError::NoLeader { .. }));
    assert_eq!(group.status().last_log_index, last);

    cluster.heal();
    until!(2 * SECOND, group.bodies() == ["entry"]);
}

/// Each follower loses the leader in turn. openraft's lease cannot be restored once a follower has
/// ended it, so the second follower's pre-vote would win if the first one relied on that lease.
#[tokio::test(start_paused = true)]
async fn one_follower_that_loses_the_leader_cannot_depose_it() {
    let cluster = sleeping(1, 2 * MS).await;
    let [leader, follower, other] = cluster.roles().await;
    let term = cluster.status(leader).term;
    for node in [follower, other] {
        cluster.cut(leader, node);
        sleep(SECOND).await;
        assert_eq!(cluster.replica(node).sample().has_leader, Some(false));
        cluster.heal();
        all_asleep(&cluster).await;
    }
    let status = cluster.status(leader);
    assert_eq!((status.leader, status.term), (Some(leader), term));
}

#[tokio::test(start_paused = true)]
async fn leader_whose_transfer_is_lost_is_replaced() {
    let cluster = sleeping(1, 2 * MS).await;
    let [leader, target, _] = cluster.roles().await;
    let raft = cluster.replica(leader).raft().clone();
    cluster.cut(leader, target);
    raft.trigger().transfer_leader(target).await.unwrap();
    sleep(2 * MS).await;
    cluster.replica(target).raft().shutdown().await.unwrap();
    cluster.heal();
    assert_below(write(&cluster, leader).await, 2 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn cluster_changes_from_fixed_timing_one_node_at_a_time() {
    let mut cluster = with_fixed_timing(3).await;
    let load = cluster.load();
    cluster.spec.manager = RaftManagerConfig::adaptive();
    for node in [1, 2, 3] {
        cluster.crash(node);
        load.more(10).await;
        cluster.begin(node).await;
        cluster.all_formed().await;
        // Lead from each side of the mixture in turn.
        for (shard, to) in (0..).zip([1, 2, 3]) {
            cluster.transfer(to, &orders(shard), to).await;
        }
        load.more(10).await;
        let terms = cluster.terms();
        sleep(2 * SECOND).await;
        assert_eq!(cluster.terms(), terms, "after node {node}");
    }
    cluster.verify(load).await;
    all_asleep(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn error_names_the_fixed_timeout_that_is_too_short() {
    let cluster = with_fixed_timing(1).await;
    // A response that takes most of the heartbeat interval still counts.
    cluster.switch.set_round_trip(64 * MS);
    sleep(3 * SECOND).await;
    write(&cluster, 1).await;

    cluster.switch.set_round_trip(400 * MS);
    sleep(10 * SECOND).await;
    let options = RequestOptions::until(after(2 * SECOND));
    let error = cluster.propose(1, "late", options).await.unwrap_err();
    assert_says(&error, "heartbeat_interval is 75ms");
    assert_says(&error, "or use adaptive timing");
}

/// Series of a group's metrics remain for as long as the process runs.
#[tokio::test(start_paused = true)]
async fn group_has_no_metrics_until_it_is_used() {
    let recorded = Recorded::restart();
    let cluster = sleeping(2, 2 * MS).await;
    let [leader, follower, _] = cluster.roles().await;
    write(&cluster, leader).await;
    sleep(5 * SECOND).await;
    let lag = format!("quicraft_replication_lag_entries{{group=orders/0,peer={follower}}}");
    assert_eq!(recorded.values(&lag).last(), Some(&0.0));
    assert_eq!(recorded.with_label("group=orders/1"), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn leader_that_has_become_slow_is_replaced_once() {
    let cluster = sleeping(1, 2 * MS).await;
    let [leader, second, third] = cluster.roles().await;
    cluster.set_round_trip(leader, second, 100 * MS);
    cluster.set_round_trip(leader, third, 100 * MS);
    sleep(5 * SECOND).await;
    assert_below(write(&cluster, second).await, 50 * MS);
    let terms = cluster.terms();
    sleep(30 * SECOND).await;
    assert_eq!(cluster.terms(), terms);
}

#[tokio::test(start_paused = true)]
async fn follower_that_becomes_slow_does_not_wake_its_leader() {
    let cluster = sleeping(1, 2 * MS).await;
    sleep(30 * SECOND).await;
    let [leader, second, third] = cluster.roles().await;
    cluster.set_round_trip(leader, third, 100 * MS);
    cluster.set_round_trip(second, third, 100 * MS);
    for _ in 0..500 {
        sleep(10 * MS).await;
        assert!(cluster.replica(leader).sample().asleep);
    }
}

/// The writes would fill a path of 2 Mbit/s, so their queue could explain a few late probes.
#[tokio::test(start_paused = true)]
async fn slow_leader_is_replaced_despite_large_writes() {
    let cluster = sleeping(1, 2 * MS).await;
    let [leader, second, third] = cluster.roles().await;
    cluster.set_round_trip(leader, second, 100 * MS);
    cluster.set_round_trip(leader, third, 100 * MS);
    let mut writes = JoinSet::new();
    for _ in 0..500 {
        let (replica, options) = (cluster.replica(leader), RequestOptions::until(soon()));
        writes.spawn(async move { replica.submit("x".repeat(5_000), options).await });
        sleep(20 * MS).await;
    }
    assert_ne!(cluster.roles().await[0], leader);
}

#[tokio::test(start_paused = true)]
async fn leader_stays_if_one_path_or_every_path_has_become_slow() {
    let cluster = sleeping(1, 2 * MS).await;
    let ([leader, second, third], terms) = (cluster.roles().await, cluster.terms());
    cluster.set_round_trip(leader, second, 100 * MS);
    sleep(20 * SECOND).await;
    assert!(cluster.manager(second).health().is_ready());
    cluster.set_round_trip(leader, third, 100 * MS);
    cluster.set_round_trip(second, third, 100 * MS);
    sleep(20 * SECOND).await;
    assert_eq!(cluster.terms(), terms);
}
