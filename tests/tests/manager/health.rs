//! The health report follows a node's ability to serve within 5 s, and does not flap.

use std::sync::atomic::{AtomicU64, Ordering};

use quicraft_manager::health::{DiskWatch, Health, Reason};
use quicraft_manager::internal::DiskSpace;
use quicraft_manager::internal::health_limits::DISK_STALL_MAX;

use super::*;

/// The time within which readiness must follow a failure or a recovery.
const PROMPTLY: Duration = Duration::from_secs(5);
const GROUPS: u32 = 4;

fn health(cluster: &ManagedCluster, node: u64) -> Health {
    cluster.manager(node).health()
}

fn has(cluster: &ManagedCluster, node: u64, label: &str) -> bool {
    let reasons = health(cluster, node).reasons;
    reasons.iter().any(|reason| reason.label() == label)
}

fn all_ready(cluster: &ManagedCluster) -> bool {
    cluster.nodes().all(|node| node.manager.health().is_ready())
}

async fn ready(nodes: u64, timing: Timing) -> ManagedCluster {
    let spec = ManagedSpec::new(1..=nodes, GROUPS).with_manager(|it| it.timing = timing);
    let cluster = ManagedCluster::formed(spec).await;
    until!(PROMPTLY, all_ready(&cluster));
    cluster
}

/// Returns three ready nodes with adaptive timing, of which `leader` leads every application group.
async fn led_by(leader: u64) -> ManagedCluster {
    let cluster = ready(3, Timing::Adaptive).await;
    lead_all(&cluster, leader).await;
    cluster
}

async fn lead_all(cluster: &ManagedCluster, node: u64) {
    for shard in 0..GROUPS {
        cluster.transfer(node, &orders(shard), node).await;
    }
}

/// Asserts that `nodes` are ready throughout the next `time`.
async fn stay_ready(cluster: &ManagedCluster, nodes: &[u64], time: Duration) {
    let end = after(time);
    while Instant::now() < end {
        for &node in nodes {
            assert_matches!(health(cluster, node), it if it.is_ready(), "node {}", node);
        }
        sleep(100 * MS).await;
    }
}

/// Returns the message of a read on `node` that finds no quorum.
async fn read_error(cluster: &ManagedCluster, node: u64) -> String {
    let group = cluster.replica(node);
    let read = group.read(ReadPolicy::ReadIndex, after(500 * MS)).await;
    format!("{:#}", read.unwrap_err())
}

/// The follower still hears from its leader, so only the leader can tell it that there is no
/// quorum.
#[tokio::test(start_paused = true)]
async fn leader_and_follower_without_a_majority_are_not_ready_until_it_returns() {
    for timing in [Timing::Fixed, Timing::Adaptive] {
        let mut cluster = ready(5, timing).await;
        lead_all(&cluster, 1).await;
        // With adaptive timing, the groups fall asleep and are no longer polled.
        stay_ready(&cluster, &[1, 2], PROMPTLY).await;
        cluster.crash_all(&[3, 4, 5]);
        let is_lost = |node| {
            let leaderless = health(&cluster, node).groups_without_leader.len();
            leaderless == GROUPS as usize + 1 && has(&cluster, node, "no_quorum")
        };
        until!(PROMPTLY, is_lost(1) && is_lost(2));
        for health in [1, 2].map(|node| health(&cluster, node)) {
            assert!(!health.is_ready() && health.is_live(), "{health:?}");
            let [Reason::NoQuorum { unavailable, .. }] = &health.reasons[..] else {
                panic!("{health:?}");
            };
            assert!(unavailable.keys().eq(&[3, 4, 5]), "{health:?}");
        }
        let error = read_error(&cluster, 2).await;
        let parts = ["; node 3: ", "; node 5: ", "not-ready.md", "last resort"];
        let positions = parts.map(|part| error.rfind(part).expect(&error));
        assert!(positions.is_sorted(), "{error}");
        assert_says(error, "docs/runbook/lost-majority.md");

        cluster.begin(3).await;
        until!(PROMPTLY, all_ready(&cluster));
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_node_that_is_cut_off_is_not_ready() {
    let cluster = led_by(1).await;
    cluster.switch.silence(cluster.ip(1));
    stay_ready(&cluster, &[2, 3], PROMPTLY).await;
    assert!(has(&cluster, 1, "no_quorum"));
    stay_ready(&cluster, &[2, 3], PROMPTLY).await;
    cluster.heal();
    until!(PROMPTLY, all_ready(&cluster));
}

#[tokio::test(start_paused = true)]
async fn readiness_does_not_flap_while_each_node_crashes_and_restarts_under_load() {
    for timing in [Timing::Fixed, Timing::Adaptive] {
        let mut cluster = ready(3, timing).await;
        let load = cluster.load_within(2 * LIMIT);
        load.more(10).await;
        for (node, others) in [(1, [2, 3]), (2, [1, 3]), (3, [1, 2])] {
            cluster.crash(node);
            stay_ready(&cluster, &others, PROMPTLY + 500 * MS).await;
            cluster.begin(node).await;
            assert!(!health(&cluster, node).is_ready());
            stay_ready(&cluster, &others, 2 * SECOND).await;
            until!(PROMPTLY - 2 * SECOND, all_ready(&cluster));
        }
        load.finish().await;
    }
}

/// A failed liveness probe would restart the first node of a new cluster while it waits.
#[tokio::test(start_paused = true)]
async fn node_that_waits_for_its_first_peers_is_live_but_not_ready() {
    let mut cluster = ManagedCluster::new(ManagedSpec::new([1, 2], 1));
    cluster.begin(1).await;
    sleep(2 * DISK_STALL_MAX).await;
    assert_matches!(health(&cluster, 1), it if it.is_live() && !it.is_ready());
    cluster.begin(2).await;
    until!(all_ready(&cluster));
}

#[tokio::test(start_paused = true)]
async fn removed_node_is_not_ready_and_a_restart_would_not_help() {
    let cluster = ready(4, Timing::Adaptive).await;
    cluster.remove(1, 4).await.unwrap();
    stay_ready(&cluster, &[1, 2, 3], PROMPTLY).await;
    assert!(has(&cluster, 4, "excluded"));
    assert_matches!(health(&cluster, 4), it if it.is_live() && !it.is_ready());
}

#[tokio::test(start_paused = true)]
async fn follower_that_lags_is_not_ready_and_one_whose_group_failed_is_not_live() {
    let cluster = led_by(1).await;
    let (leader, log) = (cluster.replica(1), cluster.replica(3).log);
    log.set_stall(2 * PROMPTLY);
    for _ in 0..2 {
        leader.raft().write_blank().await.unwrap();
    }
    until!(PROMPTLY, has(&cluster, 3, "catching_up"));
    log.set_stall(Duration::ZERO);
    until!(3 * PROMPTLY, all_ready(&cluster));

    log.fail();
    leader.raft().write_blank().await.unwrap();
    until!(PROMPTLY, !health(&cluster, 3).is_live());
    assert!(has(&cluster, 3, "group_failed"));
}

/// Returns a watched disk of 300 bytes on `node`, and its free space. The reserve is 100 bytes.
fn disk_on(cluster: &ManagedCluster, node: u64) -> (DiskWatch, Arc<AtomicU64>) {
    let free = Arc::new(AtomicU64::new(300));
    let shared = Arc::clone(&free);
    let measure = move || Ok(DiskSpace::new(shared.load(Ordering::Relaxed), 300));
    let disk = DiskWatch::measured_by("data", measure);
    cluster.manager(node).watch_disk(&disk);
    (disk, free)
}

#[tokio::test(start_paused = true)]
async fn data_is_refused_only_while_the_voters_with_space_are_not_a_majority() {
    let mut cluster = led_by(1).await;
    let [two, three] = [2, 3].map(|node| disk_on(&cluster, node).1);
    let refusing = |it: &ManagedCluster| {
        let checks = it.nodes().map(|node| node.manager.check_space(&orders(0)));
        checks.filter(Result::is_err).count()
    };
    three.store(99, Ordering::Relaxed);
    for (bytes, nodes) in [(300, 0), (99, 3), (300, 0)] {
        two.store(bytes, Ordering::Relaxed);
        until!(2 * SECOND, refusing(&cluster) == nodes);
        stay_ready(&cluster, &[1, 2, 3], PROMPTLY).await;
        assert_eq!(refusing(&cluster), nodes);
    }
    let concerns = cluster.manager(2).health_of(3, soon()).await.unwrap();
    assert_says(&concerns[0], "full-disk.md");
    cluster.crash(2);
    until!(refusing(&cluster) == 2);
}

#[tokio::test(start_paused = true)]
async fn drained_node_that_bridges_a_partition_keeps_leading_with_a_low_disk() {
    let cluster = ManagedCluster::formed(super::zones::adaptive("", 3, 1)).await;
    let (_disk, free) = disk_on(&cluster, 2);
    let is_forced = false;
    let drain = cluster.manager(2).drain_node(2, is_forced, soon());
    drain.await.unwrap();
    cluster.cut(1, 3);
    until!(10 * SECOND, cluster.leader_of(0) == Some(2));
    free.store(99, Ordering::Relaxed);
    sleep(20 * SECOND).await;
    assert_eq!(cluster.leader_of(0), Some(2));
}

#[tokio::test(start_paused = true)]
async fn almost_full_node_stores_entries_only_while_it_is_needed() {
    let mut cluster = led_by(3).await;
    let (free, one, three) = (
        disk_on(&cluster, 3).1,
        cluster.replica(1),
        cluster.replica(3),
    );
    let last = |replica: &Hosted| replica.status().last_log_index;
    for is_needed in [false, true] {
        free.store(49, Ordering::Relaxed);
        stay_ready(&cluster, &[1, 2], PROMPTLY).await;
        assert_ne!(one.status().leader, Some(3));
        let before = last(&three);
        cluster.try_write(1, "entry").await.unwrap();
        stay_ready(&cluster, &[1, 2], PROMPTLY).await;
        assert_eq!(last(&three), before);
        if is_needed {
            cluster.crash(2);
            cluster.try_write(1, "entry").await.unwrap();
        } else {
            free.store(300, Ordering::Relaxed);
        }
        until!(last(&three) == last(&one));
    }
}

#[tokio::test(start_paused = true)]
async fn node_with_a_stalled_disk_gives_up_its_leaderships_and_later_fails_liveness() {
    let cluster = led_by(1).await;
    let operation = disk_on(&cluster, 1).0.begin("sync");
    stay_ready(&cluster, &[2, 3], PROMPTLY).await;
    assert_matches!(health(&cluster, 1), it if it.is_live() && !it.is_ready());
    for group in cluster.manager(2).group_status() {
        assert_matches!(group.leader, Some(2 | 3));
    }
    sleep(DISK_STALL_MAX - PROMPTLY).await;
    assert!(!health(&cluster, 1).is_live());
    drop(operation);
    assert_eq!(health(&cluster, 1).reasons, []);
}

/// Node 3 stands for a copy from a drill in which node 1 was removed.
#[tokio::test(start_paused = true)]
async fn one_peer_cannot_declare_a_node_removed() {
    let cluster = led_by(2).await;
    cluster.transfer(2, &meta_name(), 2).await;
    cluster.node(3).transport.roster().remove(node_id(1));
    let closed_with = || cluster.node(1).link(3).last_close?.code;
    until!(closed_with() == Some(CloseCode::Removed));
    stay_ready(&cluster, &[1, 2], 2 * PROMPTLY).await;
}

/// In a quiet cluster, node 3 responds to heartbeats and lacks no entry.
#[tokio::test(start_paused = true)]
async fn healthy_voter_is_not_removed_while_the_disk_of_another_hangs() {
    for leader in [1, 2] {
        let cluster = led_by(leader).await;
        stay_ready(&cluster, &[1, 2, 3], PROMPTLY).await;
        for replica in (0..GROUPS).map(|shard| cluster.replica_of(3, shard)) {
            replica.log.set_flush_delay(1_000 * LIMIT);
        }
        let error = cluster.remove(1, 2).await.unwrap_err();
        assert_says(error, "store entries or far behind (node 3)");
        for replica in (0..GROUPS).map(|shard| cluster.replica_of(leader, shard)) {
            let written = timeout(PROMPTLY, replica.raft().write_blank()).await;
            written.unwrap().unwrap();
        }
        cluster.remove(1, 3).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn group_is_created_while_its_bootstrap_node_is_down() {
    let mut cluster = ready(3, Timing::Adaptive).await;
    cluster.crash(3);
    let group = NewGroup::new(orders(GROUPS), 1..=3).bootstrapped_by(3);
    let created = cluster.manager(2).create_group(group, after(2 * PROMPTLY));
    created.await.unwrap();
    stay_ready(&cluster, &[1, 2], 3 * PROMPTLY).await;
}

#[tokio::test(start_paused = true)]
async fn nodes_stay_ready_if_the_bootstrap_node_of_a_new_group_fails() {
    let mut cluster = ready(3, Timing::Adaptive).await;
    cluster.node(3).opened.refuse(&orders(GROUPS));
    let group = NewGroup::new(orders(GROUPS), 1..=3).bootstrapped_by(3);
    let created = cluster.manager(2).create_group(group, after(500 * MS));
    created.await.unwrap_err();
    cluster.crash(3);
    stay_ready(&cluster, &[1, 2], 3 * PROMPTLY).await;
}

#[tokio::test(start_paused = true)]
async fn timeout_names_unreachable_voters_before_the_health_report_does() {
    let spec = ManagedSpec::new(1..=3, 1).with_manager(|it| it.health_grace = LIMIT);
    let mut cluster = ManagedCluster::formed(spec).await;
    cluster.crash_all(&[2, 3]);
    until!((2..=3).all(|node| cluster.node(1).link(node).links == 0));
    let error = read_error(&cluster, 1).await;
    assert_says(&error, "; node 2: ");
    assert_says(&error, "; node 3: ");
    assert!(!error.contains("lost-majority"), "{error}");
}
