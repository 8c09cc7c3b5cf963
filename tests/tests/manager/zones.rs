//! Zones: voters are spread and stay spread, leaders return to their preferred zone, and nodes of
//! earlier releases never receive zones.

use std::collections::BTreeMap;
use std::time::Duration;

use quicraft_manager::zones::{Zone, ZonePolicy};
use quicraft_manager::{
    ChangeOptions, ClusterError, ClusterStatus, GroupName, GroupSelection, NewGroup,
    RaftManagerConfig, RequestOptions,
};
use quicraft_tests::managed::{ManagedCluster, ManagedSpec, meta_name, orders};
use quicraft_tests::raft::Command;
use quicraft_tests::sim::LIMIT;
use quicraft_transport::frame::Versions;
use tokio::time::{Instant, sleep};

pub(crate) const SECOND: Duration = Duration::from_secs(1);

pub(crate) fn zone(name: char) -> Zone {
    name.to_string().parse().expect("a valid name")
}

pub(crate) fn soon() -> Instant {
    Instant::now() + LIMIT
}

/// Describes a cluster with adaptive timing and `founders` nodes. Each letter of `zones` is the zone
/// of one node.
pub(crate) fn spec(zones: &str, founders: u64, groups: u32) -> ManagedSpec {
    let mut spec = ManagedSpec::new(1..=founders, groups);
    spec.manager = RaftManagerConfig::adaptive();
    spec.zones = (1..).zip(zones.chars().map(zone)).collect();
    spec
}

/// Waits until every running node knows the zone of every running node.
async fn labelled(cluster: &ManagedCluster) {
    let knows = |cluster: &ManagedCluster| {
        let mut states = cluster.nodes().map(|node| node.state());
        states.all(|state| cluster.nodes().all(|it| state.zone(it.id).is_some()))
    };
    cluster.until(LIMIT, "all nodes have zones", knows).await;
}

/// Forms a cluster whose groups prefer leaders in `zones`.
pub(crate) async fn preferring(spec: ManagedSpec, zones: &str) -> ManagedCluster {
    let cluster = ManagedCluster::formed(spec).await;
    labelled(&cluster).await;
    let policy = ZonePolicy::leaders_in(zones.chars().map(zone));
    let manager = &cluster.node(1).manager;
    let set = manager.set_zone_policy(GroupSelection::All, policy, soon());
    set.await.expect("the policy is set");
    cluster
}

/// Waits until every running node sees `leader` lead all of its groups.
pub(crate) async fn led_by(cluster: &ManagedCluster, leader: u64, limit: Duration) {
    let leads = |cluster: &ManagedCluster| {
        let mut groups = cluster.nodes().flat_map(|it| it.manager.group_status());
        groups.all(|group| group.leader == Some(leader))
    };
    let what = format!("node {leader} leads");
    cluster.until(limit, &what, leads).await;
}

/// Returns the term of each group on `node`.
pub(crate) fn terms(cluster: &ManagedCluster, node: u64) -> Vec<String> {
    let groups = cluster.node(node).manager.group_status();
    groups.into_iter().map(|group| group.term).collect()
}

/// Returns the zones of the actual voters of `group` in alphabetical order, and the number of its
/// learners, as its leader sees them.
fn spread(cluster: &ManagedCluster, group: &GroupName) -> Option<(String, usize)> {
    let (node, status) = cluster.nodes().find_map(|node| {
        let status = node.manager.operations(group).ok()?.status();
        (status.leader == Some(node.id)).then_some((node, status))
    })?;
    let state = node.state();
    let zones = status
        .voters
        .iter()
        .map(|&it| state.zone(it).map(Zone::as_str));
    let mut zones: Vec<_> = zones.collect::<Option<_>>()?;
    zones.sort_unstable();
    Some((zones.concat(), status.learners.len()))
}

async fn becomes(cluster: &ManagedCluster, group: &GroupName, zones: &str, learners: usize) {
    let expected = Some((zones.to_owned(), learners));
    let what = format!("{group} is {expected:?}");
    let is_so = |cluster: &ManagedCluster| spread(cluster, group) == expected;
    cluster.until(LIMIT, &what, is_so).await;
}

async fn status(cluster: &ManagedCluster, node: u64) -> ClusterStatus {
    let status = cluster.node(node).manager.status(soon()).await;
    status.expect("a cluster")
}

/// Writes to an application group through `node`, which need not host the group.
pub(crate) async fn write(cluster: &ManagedCluster, node: u64, group: &GroupName) {
    let manager = &cluster.node(node).manager;
    let placed = manager.placed::<quicraft_tests::raft::TypeConfig>(group);
    let options = RequestOptions::until(Instant::now() + 10 * SECOND).idempotent();
    let written = placed.expect("a group");
    let written = written.propose(Command::new("a write"), options).await;
    written.unwrap_or_else(|error| panic!("node {node}: {error}"));
}

#[tokio::test(start_paused = true)]
async fn nine_nodes_in_three_zones_survive_the_loss_of_any_zone() {
    let mut cluster = ManagedCluster::formed(spec("", 9, 0)).await;
    let manager = cluster.node(1).manager.clone();
    let zones = [[1, 2, 3], [4, 5, 6], [7, 8, 9]];
    // Each group starts with all of its voters in one zone.
    for (shard, nodes) in (0..).zip(zones) {
        let created = manager.create_group(NewGroup::new(orders(shard), nodes), soon());
        created.await.expect("created");
    }
    for (node, name) in (1..).zip("aaabbbcc".chars()) {
        let set = manager.set_zone(node, Some(zone(name)), soon());
        set.await.expect("the zone is set");
    }
    let before = status(&cluster, 1).await;
    assert_eq!(before.at_risk[&orders(1)], [zone('b')].into());
    assert!(!before.at_risk.contains_key(&meta_name()));
    let paused = before.problems.iter().find(|it| it.node == Some(9));
    assert!(paused.is_some_and(|it| it.what.contains("has a zone")));
    let set = manager.set_zone(9, Some(zone('c')), soon());
    set.await.expect("the zone is set");
    for shard in 0..3 {
        becomes(&cluster, &orders(shard), "abc", 0).await;
    }
    assert_eq!(status(&cluster, 1).await.at_risk, BTreeMap::new());
    let voters = |cluster: &ManagedCluster, node| cluster.node(node).state().groups.clone();
    let spread = voters(&cluster, 1);
    for lost in zones {
        lost.into_iter().for_each(|node| cluster.crash(node));
        let survivor = lost[2] % 9 + 1;
        for shard in 0..3 {
            write(&cluster, survivor, &orders(shard)).await;
        }
        let manager = &cluster.node(survivor).manager;
        let set = manager.set_zone_policy(GroupSelection::All, ZonePolicy::default(), soon());
        set.await.expect("the meta group accepts writes");
        assert_eq!(voters(&cluster, survivor), spread);
        for node in lost {
            cluster.begin(node).await;
        }
        cluster.all_formed(LIMIT).await;
    }
}

#[tokio::test(start_paused = true)]
async fn voters_stay_spread_while_nodes_are_added_replaced_and_removed() {
    let mut cluster = ManagedCluster::formed(spec("abcabc", 3, 1)).await;
    let load = cluster.load(LIMIT);
    let all_become = async |cluster: &ManagedCluster, zones, learners| {
        becomes(cluster, &orders(0), zones, learners).await;
        becomes(cluster, &meta_name(), zones, learners).await;
    };
    // With four voters, the loss of zone a would cost the quorum.
    cluster.begin(4).await;
    cluster.add(3, 4).await;
    all_become(&cluster, "abc", 1).await;

    cluster.begin(5).await;
    cluster.crash(2);
    let (manager, options) = (
        cluster.node(3).manager.clone(),
        ChangeOptions::until(soon()),
    );
    let replaced = manager.replace_node(2, cluster.record(5), &options).await;
    replaced.expect("replaced");
    all_become(&cluster, "abc", 1).await;

    // The standby votes by the time that the removal is done.
    let voter = *cluster.node(3).state().groups[&orders(0)]
        .voters
        .first()
        .expect("a voter");
    let voter = if voter == 1 { 1 } else { 4 };
    cluster.serving.close(voter);
    let options = ChangeOptions::until(soon());
    manager.remove_node(voter, &options).await.expect("removed");
    cluster.crash(voter);
    assert_eq!(cluster.node(3).state().groups[&orders(0)].voters.len(), 3);
    all_become(&cluster, "abc", 0).await;
    cluster.assert_kept(&load.finish().await).await;
}

#[tokio::test(start_paused = true)]
async fn next_meta_leader_completes_a_move_that_a_crash_interrupted() {
    let mut cluster = ManagedCluster::formed(spec("abcab", 5, 0)).await;
    labelled(&cluster).await;
    let (manager, group) = (cluster.node(1).manager.clone(), orders(0));
    let moved = manager.transfer(&meta_name(), 5, soon()).await;
    moved.expect("transferred");
    cluster.node(3).opened.refuse(&group);
    let created = manager.create_group(NewGroup::new(group.clone(), [1, 2, 4]), soon());
    created.await.expect("created");
    let is_recorded = |cluster: &ManagedCluster| {
        let state = cluster.node(1).state();
        state.groups[&group].voters.contains(&3)
    };
    cluster
        .until(LIMIT, "the move has begun", is_recorded)
        .await;
    cluster.crash(5);
    // No voter leaves before the new voter has caught up.
    sleep(5 * SECOND).await;
    assert_eq!(spread(&cluster, &group).expect("a leader").0, "aab");
    cluster.node(3).opened.allow(&group);
    becomes(&cluster, &group, "abc", 0).await;
}

#[tokio::test(start_paused = true)]
async fn leaders_return_to_the_preferred_zone_once_it_is_stable() {
    let mut cluster = preferring(spec("abc", 3, 3), "cb").await;
    for moved in cluster.node(1).manager.balance(soon()).await {
        moved.result.expect("balanced");
    }
    led_by(&cluster, 3, SECOND).await;
    cluster.crash(3);
    led_by(&cluster, 2, 30 * SECOND).await;
    // A node that keeps crashing receives no leaders.
    let before = terms(&cluster, 2);
    for _ in 0..3 {
        cluster.begin(3).await;
        sleep(8 * SECOND).await;
        cluster.crash(3);
    }
    assert_eq!(terms(&cluster, 2), before);
    cluster.begin(3).await;
    led_by(&cluster, 3, 15 * SECOND).await;
    let before = terms(&cluster, 2);
    sleep(30 * SECOND).await;
    assert_eq!(terms(&cluster, 2), before);
}

#[tokio::test(start_paused = true)]
async fn zones_wait_for_the_last_upgrade_and_then_keep_old_nodes_out() {
    let old = Versions::new(3, 4).expect("a range");
    let mut spec = spec("abc", 3, 1);
    spec.versions = [(3, old), (4, old)].into();
    let mut cluster = ManagedCluster::formed(spec).await;
    let manager = cluster.node(1).manager.clone();
    let refused = manager.set_zone(1, Some(zone('a')), soon()).await;
    let version = Some(4);
    assert!(
        matches!(refused, Err(ClusterError::UpgradeNeeded { node: 3, version: it }) if it == version),
        "{refused:?}"
    );
    // Nodes 1 and 2 keep trying to record their configured zones.
    sleep(5 * SECOND).await;
    assert!(cluster.nodes().all(|node| node.state().zones.is_none()));
    cluster.crash(3);
    cluster.speak(3, Versions::SPOKEN);
    cluster.begin(3).await;
    labelled(&cluster).await;

    cluster.begin(4).await;
    let options = ChangeOptions::until(Instant::now() + 10 * SECOND);
    let added = manager.add_node(cluster.record(4), GroupSelection::All, &options);
    let added = added.await;
    assert!(
        matches!(added, Err(ClusterError::NotSeated { .. })),
        "{added:?}"
    );
    let waiting = format!("{:?}", cluster.node(4).manager.formation());
    assert!(waiting.contains("upgrade the node"), "{waiting}");
    assert_eq!(cluster.node(4).state().uid, 0);
}

#[tokio::test(start_paused = true)]
async fn zone_set_at_run_time_outlasts_a_restart() {
    let mut cluster = ManagedCluster::formed(spec("a", 1, 0)).await;
    labelled(&cluster).await;
    let is_stored = |cluster: &ManagedCluster| {
        let kept = cluster.node(1).manager.transport().kept("zone");
        kept.is_ok_and(|zone| zone.is_some())
    };
    cluster.until(LIMIT, "the zone is stored", is_stored).await;
    let set = cluster.node(1).manager.set_zone(1, Some(zone('b')), soon());
    set.await.expect("the zone is set");
    cluster.crash(1);
    cluster.begin(1).await;
    cluster.all_formed(LIMIT).await;
    sleep(5 * SECOND).await;
    assert_eq!(cluster.node(1).state().zone(1), Some(&zone('b')));
}
