//! The health report follows a node's ability to serve within 5 s, and does not flap.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::ReadPolicy;
use quicraft_manager::health::limits::DISK_STALL_MAX;
use quicraft_manager::health::{DiskSpace, DiskWatch, Health, Reason};
use quicraft_manager::{ChangeOptions, GroupOperations as _, NewGroup, RequestOptions, Timing};
use quicraft_tests::managed::{ManagedCluster, ManagedSpec, meta_name, orders};
use quicraft_tests::raft::Command;
use quicraft_tests::sim::{LIMIT, MS, node_id};
use quicraft_transport::close::CloseCode;
use tokio::time::{Instant, sleep, timeout};

/// The time within which readiness must follow a failure or a recovery.
const PROMPTLY: Duration = Duration::from_secs(5);

const GROUPS: u32 = 4;

fn health(cluster: &ManagedCluster, node: u64) -> Health {
    cluster.node(node).manager.health()
}

fn has(cluster: &ManagedCluster, node: u64, label: &str) -> bool {
    let reasons = health(cluster, node).reasons;
    reasons.iter().any(|reason| reason.label() == label)
}

async fn all_ready(cluster: &ManagedCluster, limit: Duration) {
    let ready = |it: &ManagedCluster| it.nodes().all(|node| node.manager.health().is_ready());
    cluster.until(limit, "all nodes are ready", ready).await;
}

async fn ready(nodes: impl IntoIterator<Item = u64>, timing: Timing) -> ManagedCluster {
    let mut spec = ManagedSpec::new(nodes, GROUPS);
    spec.manager.timing = timing;
    let cluster = ManagedCluster::formed(spec).await;
    all_ready(&cluster, PROMPTLY).await;
    cluster
}

/// Makes `node` the leader of every application group.
async fn lead_all(cluster: &ManagedCluster, node: u64) {
    let (manager, deadline) = (&cluster.node(node).manager, Instant::now() + LIMIT);
    for group in (0..GROUPS).map(orders) {
        let moved = manager.transfer(&group, node, deadline).await;
        moved.expect("leadership is transferred");
    }
}

/// Asserts that `nodes` are ready throughout the next `time`.
async fn stay_ready(cluster: &ManagedCluster, nodes: &[u64], time: Duration) {
    let end = Instant::now() + time;
    while Instant::now() < end {
        for &node in nodes {
            let health = health(cluster, node);
            assert!(health.is_ready(), "node {node}: {health:?}");
        }
        sleep(100 * MS).await;
    }
}

/// The follower still hears from its leader, so only the leader can tell it that there is no
/// quorum.
#[tokio::test(start_paused = true)]
async fn leader_and_follower_without_a_majority_are_not_ready_until_it_returns() {
    lose_the_majority(Timing::Fixed).await;
    lose_the_majority(Timing::Adaptive).await;
}

async fn lose_the_majority(timing: Timing) {
    let mut cluster = ready(1..=5, timing).await;
    lead_all(&cluster, 1).await;
    // With adaptive timing, the groups fall asleep and are no longer polled.
    stay_ready(&cluster, &[1, 2], PROMPTLY).await;
    (3..=5).for_each(|node| cluster.crash(node));
    let all_lost = |it: &ManagedCluster| {
        let lost = |node| health(it, node).groups_without_leader.len() == GROUPS as usize + 1;
        [1, 2]
            .into_iter()
            .all(|node| lost(node) && has(it, node, "no_quorum"))
    };
    cluster.until(PROMPTLY, "no quorum", all_lost).await;
    for node in [1, 2] {
        let health = health(&cluster, node);
        assert!(!health.is_ready() && health.is_live(), "{health:?}");
        let [Reason::NoQuorum { unavailable, .. }] = &health.reasons[..] else {
            panic!("{health:?}");
        };
        assert!(unavailable.keys().eq(&[3, 4, 5]), "{health:?}");
    }
    let group = cluster.node(2).opened.get(&orders(0)).expect("open").group;
    let read = group.read(ReadPolicy::ReadIndex, Instant::now() + 500 * MS);
    let error = read.await.expect_err("no quorum").to_string();
    let parts = ["; node 3: ", "; node 5: ", "not-ready.md", "last resort"];
    let places = parts.map(|part| error.rfind(part).expect(&error));
    assert!(places.is_sorted(), "{error}");
    assert!(error.contains("docs/runbook/lost-majority.md"), "{error}");

    cluster.begin(3).await;
    all_ready(&cluster, PROMPTLY).await;
}

#[tokio::test(start_paused = true)]
async fn only_the_node_that_is_cut_off_is_not_ready() {
    let cluster = ready(1..=3, Timing::Adaptive).await;
    lead_all(&cluster, 1).await;
    cluster.switch.silence(cluster.address(1).ip());
    stay_ready(&cluster, &[2, 3], PROMPTLY).await;
    assert!(has(&cluster, 1, "no_quorum"));
    stay_ready(&cluster, &[2, 3], PROMPTLY).await;
    cluster.switch.heal();
    all_ready(&cluster, PROMPTLY).await;
}

#[tokio::test(start_paused = true)]
async fn readiness_does_not_flap_while_each_node_crashes_and_restarts_under_load() {
    restart_each_node(Timing::Fixed).await;
    restart_each_node(Timing::Adaptive).await;
}

async fn restart_each_node(timing: Timing) {
    let mut cluster = ready(1..=3, timing).await;
    let load = cluster.load(2 * LIMIT);
    load.more(10, LIMIT).await;
    for (node, others) in [(1, [2, 3]), (2, [1, 3]), (3, [1, 2])] {
        cluster.crash(node);
        stay_ready(&cluster, &others, PROMPTLY + 500 * MS).await;
        cluster.begin(node).await;
        assert!(!health(&cluster, node).is_ready());
        stay_ready(&cluster, &others, 2_000 * MS).await;
        all_ready(&cluster, PROMPTLY - 2_000 * MS).await;
    }
    load.finish().await;
}

/// A failed liveness probe would restart the first node of a new cluster while it waits.
#[tokio::test(start_paused = true)]
async fn node_that_waits_for_its_first_peers_is_live_but_not_ready() {
    let mut cluster = ManagedCluster::new(ManagedSpec::new([1, 2], 1));
    cluster.begin(1).await;
    sleep(2 * DISK_STALL_MAX).await;
    let waiting = health(&cluster, 1);
    assert!(waiting.is_live() && !waiting.is_ready(), "{waiting:?}");
    cluster.begin(2).await;
    all_ready(&cluster, LIMIT).await;
}

#[tokio::test(start_paused = true)]
async fn removed_node_is_not_ready_and_a_restart_would_not_help() {
    let cluster = ready(1..=4, Timing::Adaptive).await;
    let options = ChangeOptions::until(Instant::now() + LIMIT);
    let removed = cluster.node(1).manager.remove_node(4, &options).await;
    removed.expect("removed");
    stay_ready(&cluster, &[1, 2, 3], PROMPTLY).await;
    let health = health(&cluster, 4);
    assert!(has(&cluster, 4, "excluded"), "{health:?}");
    assert!(health.is_live() && !health.is_ready());
}

#[tokio::test(start_paused = true)]
async fn follower_that_lags_is_not_ready_and_one_whose_group_failed_is_not_live() {
    let cluster = ready(1..=3, Timing::Adaptive).await;
    lead_all(&cluster, 1).await;
    let group = cluster.node(3).opened.get(&orders(0)).expect("open").group;
    let log = cluster.node(3).log(group.id());
    let leader = cluster.node(1).opened.get(&orders(0)).expect("open").group;
    log.set_stall(2 * PROMPTLY);
    for _ in 0..2 {
        leader.raft().write_blank().await.expect("committed");
    }
    let lags = |it: &ManagedCluster| has(it, 3, "catching_up");
    cluster.until(PROMPTLY, "node 3 lags", lags).await;
    log.set_stall(Duration::ZERO);
    all_ready(&cluster, 3 * PROMPTLY).await;

    log.fail();
    leader.raft().write_blank().await.expect("committed");
    let failed = |it: &ManagedCluster| !health(it, 3).is_live();
    cluster.until(PROMPTLY, "the group fails", failed).await;
    assert!(has(&cluster, 3, "group_failed"));
}

/// Returns a watched disk of 300 bytes on `node`, and its free space. The reserve is 100 bytes.
fn disk_on(cluster: &ManagedCluster, node: u64) -> (DiskWatch, Arc<AtomicU64>) {
    let free = Arc::new(AtomicU64::new(300));
    let shared = Arc::clone(&free);
    let measure = move || Ok(DiskSpace::new(shared.load(Ordering::Relaxed), 300));
    let disk = DiskWatch::measured_by("data", measure);
    cluster.node(node).manager.watch_disk(&disk);
    (disk, free)
}

#[tokio::test(start_paused = true)]
async fn data_is_refused_only_while_the_voters_with_space_are_not_a_majority() {
    let mut cluster = ready(1..=3, Timing::Adaptive).await;
    lead_all(&cluster, 1).await;
    let [two, three] = [2, 3].map(|node| disk_on(&cluster, node).1);
    let refused = |it: &ManagedCluster| {
        let checks = it.nodes().map(|node| node.manager.check_space(&orders(0)));
        checks.filter(Result::is_err).count()
    };
    three.store(99, Ordering::Relaxed);
    for (bytes, nodes) in [(300, 0), (99, 3), (300, 0)] {
        two.store(bytes, Ordering::Relaxed);
        let agree = |it: &ManagedCluster| refused(it) == nodes;
        cluster.until(2_000 * MS, "all nodes agree", agree).await;
        stay_ready(&cluster, &[1, 2, 3], PROMPTLY).await;
        assert_eq!(refused(&cluster), nodes);
    }
    let concerns = cluster.node(2).manager.health_of(3, Instant::now() + LIMIT);
    let concerns = concerns.await.expect("node 3 responds");
    assert!(concerns[0].contains("full-disk.md"), "{concerns:?}");
    cluster.crash(2);
    let refuse = |it: &ManagedCluster| refused(it) == 2;
    cluster.until(LIMIT, "node 3 is needed", refuse).await;
}

#[tokio::test(start_paused = true)]
async fn almost_full_node_stores_entries_only_while_it_is_needed() {
    let mut cluster = ready(1..=3, Timing::Adaptive).await;
    lead_all(&cluster, 3).await;
    let free = disk_on(&cluster, 3).1;
    let members = cluster.members(&orders(0));
    let last = |node| members[&node].group.status().last_log_index;
    let write = async || {
        let options = RequestOptions::until(Instant::now() + LIMIT).idempotent();
        let written = members[&1].group.propose(Command::new("entry"), options);
        written.await.expect("committed");
    };
    for is_needed in [false, true] {
        free.store(49, Ordering::Relaxed);
        stay_ready(&cluster, &[1, 2], PROMPTLY).await;
        assert_ne!(cluster.node(1).leader(&orders(0)), Some(3));
        let before = last(3);
        write().await;
        stay_ready(&cluster, &[1, 2], PROMPTLY).await;
        assert_eq!(last(3), before);
        if is_needed {
            cluster.crash(2);
            write().await;
        } else {
            free.store(300, Ordering::Relaxed);
        }
        let caught_up = |_: &ManagedCluster| last(3) == last(1);
        cluster.until(LIMIT, "node 3 catches up", caught_up).await;
    }
}

#[tokio::test(start_paused = true)]
async fn node_with_a_stalled_disk_gives_up_its_leaderships_and_later_fails_liveness() {
    let cluster = ready(1..=3, Timing::Adaptive).await;
    lead_all(&cluster, 1).await;
    let operation = disk_on(&cluster, 1).0.begin("sync");
    stay_ready(&cluster, &[2, 3], PROMPTLY).await;
    let stalled = health(&cluster, 1);
    assert!(!stalled.is_ready() && stalled.is_live(), "{stalled:?}");
    for group in cluster.node(2).manager.group_status() {
        assert!(matches!(group.leader, Some(2 | 3)), "{group:?}");
    }
    sleep(DISK_STALL_MAX - PROMPTLY).await;
    assert!(!health(&cluster, 1).is_live());
    drop(operation);
    assert_eq!(health(&cluster, 1).reasons, []);
}

/// Node 3 stands for a copy from a drill in which node 1 was removed.
#[tokio::test(start_paused = true)]
async fn one_peer_cannot_declare_a_node_removed() {
    let cluster = ready(1..=3, Timing::Adaptive).await;
    lead_all(&cluster, 2).await;
    let manager = &cluster.node(2).manager;
    let deadline = Instant::now() + LIMIT;
    let moved = manager.transfer(&meta_name(), 2, deadline).await;
    moved.expect("node 2 leads");
    cluster.node(3).transport.roster().remove(node_id(1));
    let is_refused = |it: &ManagedCluster| {
        let close = it.node(1).link(3).last_close;
        close.is_some_and(|close| close.code == Some(CloseCode::Removed))
    };
    cluster.until(LIMIT, "node 3 refuses", is_refused).await;
    stay_ready(&cluster, &[1, 2], 2 * PROMPTLY).await;
}

/// In a quiet cluster, node 3 responds to heartbeats and lacks no entry.
#[tokio::test(start_paused = true)]
async fn healthy_voter_is_not_removed_while_the_disk_of_another_hangs() {
    for leader in [1, 2] {
        let cluster = ready(1..=3, Timing::Adaptive).await;
        lead_all(&cluster, leader).await;
        stay_ready(&cluster, &[1, 2, 3], PROMPTLY).await;
        let manager = &cluster.node(1).manager;
        for group in (0..GROUPS).map(|shard| cluster.members(&orders(shard)).remove(&3)) {
            let log = cluster.node(3).log(group.expect("open").group.id());
            log.set_flush_delay(1_000 * LIMIT);
        }
        let options = || ChangeOptions::until(Instant::now() + 4 * PROMPTLY);
        let error = manager.remove_node(2, &options()).await;
        let error = error.expect_err("node 2 is needed").to_string();
        assert!(
            error.contains("store entries or far behind (node 3)"),
            "{error}"
        );
        for shard in 0..GROUPS {
            let group = cluster
                .node(leader)
                .opened
                .get(&orders(shard))
                .expect("open")
                .group;
            let written = timeout(PROMPTLY, group.raft().write_blank()).await;
            written.expect("in time").expect("committed");
        }
        let removed = manager.remove_node(3, &options()).await;
        removed.expect("the stalled node can be removed");
    }
}

#[tokio::test(start_paused = true)]
async fn group_is_created_while_its_bootstrap_node_is_down() {
    let mut cluster = ready(1..=3, Timing::Adaptive).await;
    cluster.crash(3);
    let group = NewGroup::new(orders(GROUPS), 1..=3).bootstrapped_by(3);
    let manager = &cluster.node(2).manager;
    let created = manager.create_group(group, Instant::now() + 2 * PROMPTLY);
    created.await.expect("node 1 bootstraps the group");
    stay_ready(&cluster, &[1, 2], 3 * PROMPTLY).await;
}

#[tokio::test(start_paused = true)]
async fn nodes_stay_ready_if_the_bootstrap_node_of_a_new_group_fails() {
    let mut cluster = ready(1..=3, Timing::Adaptive).await;
    cluster.node(3).opened.refuse(&orders(GROUPS));
    let group = NewGroup::new(orders(GROUPS), 1..=3).bootstrapped_by(3);
    let manager = &cluster.node(2).manager;
    let created = manager.create_group(group, Instant::now() + 500 * MS);
    created.await.expect_err("node 3 cannot open the group");
    cluster.crash(3);
    stay_ready(&cluster, &[1, 2], 3 * PROMPTLY).await;
}

#[tokio::test(start_paused = true)]
async fn timeout_names_unreachable_voters_before_the_health_report_does() {
    let mut spec = ManagedSpec::new(1..=3, 1);
    spec.manager.health_grace = LIMIT;
    let mut cluster = ManagedCluster::formed(spec).await;
    (2..=3).for_each(|node| cluster.crash(node));
    let alone = |it: &ManagedCluster| (2..=3).all(|node| it.node(1).link(node).links == 0);
    cluster.until(LIMIT, "the links are down", alone).await;
    let group = cluster.node(1).opened.get(&orders(0)).expect("open").group;
    let read = group.read(ReadPolicy::ReadIndex, Instant::now() + 500 * MS);
    let error = read.await.expect_err("no quorum").to_string();
    let names = |node| error.contains(&format!("; node {node}: "));
    assert!(names(2) && names(3), "{error}");
    assert!(!error.contains("lost-majority"), "{error}");
}
