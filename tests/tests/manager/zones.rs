//! Zones: voters are spread and stay spread, leaders return to their preferred zone, and nodes of
//! earlier releases never receive zones.

use quicraft_manager::zones::{Zone, ZonePolicy};

use super::*;
use crate::killed_changes::Breakpoints;

fn zone(name: char) -> Zone {
    name.to_string().parse().unwrap()
}

/// Describes a cluster with adaptive timing. Each letter of `zones` is the zone of one node.
pub(crate) fn adaptive(zones: &str, nodes: u64, groups: u32) -> ManagedSpec {
    let mut spec = ManagedSpec::new(1..=nodes, groups);
    spec.manager = RaftManagerConfig::adaptive();
    spec.zones = (1..).zip(zones.chars().map(zone)).collect();
    spec
}

/// Waits until every running node knows the zone of every running node.
async fn labelled(cluster: &ManagedCluster) {
    for node in cluster.nodes() {
        until!(cluster.nodes().all(|it| node.state().zone(it.id).is_some()));
    }
}

/// Forms a cluster whose groups prefer leaders in `zones`.
pub(crate) async fn preferring(spec: ManagedSpec, zones: &str) -> ManagedCluster {
    let cluster = ManagedCluster::formed(spec).await;
    labelled(&cluster).await;
    set_policy(&cluster, 1, ZonePolicy::leaders_in(zones.chars().map(zone))).await;
    cluster
}

async fn set_policy(cluster: &ManagedCluster, by: u64, policy: ZonePolicy) {
    let (manager, all) = (cluster.manager(by), GroupSelection::All);
    manager.set_zone_policy(all, policy, soon()).await.unwrap();
}

async fn set_zone(cluster: &ManagedCluster, node: u64, name: char) -> Result<(), ClusterError> {
    let set = cluster.manager(1).set_zone(node, Some(zone(name)), soon());
    set.await.map(drop)
}

/// Returns whether every running node sees `leader` lead all of its groups.
pub(crate) fn led_by(cluster: &ManagedCluster, leader: u64) -> bool {
    let mut groups = cluster.nodes().flat_map(|it| it.manager.group_status());
    groups.all(|group| group.leader == Some(leader))
}

/// Returns whether the leader of `group` sees voters in exactly these zones, in alphabetical order,
/// and this number of learners.
fn is_spread(cluster: &ManagedCluster, group: &GroupName, zones: &str, learners: usize) -> bool {
    cluster.nodes().any(|node| {
        let Ok(status) = node.manager.operations(group).map(|it| it.status()) else {
            return false;
        };
        let state = node.state();
        let name = |&voter: &u64| state.zone(voter).map_or("?", Zone::as_str);
        let mut found = Vec::from_iter(status.voters.iter().map(name));
        found.sort_unstable();
        status.leader == Some(node.id)
            && found.concat() == zones
            && status.learners.len() == learners
    })
}

/// Writes to an application group through `node`, which need not host the group.
pub(crate) async fn write(cluster: &ManagedCluster, node: u64, shard: u32) {
    let group = cluster.manager(node).placed::<TypeConfig>(&orders(shard));
    let (group, options) = (group.unwrap(), RequestOptions::until(after(10 * SECOND)));
    let written = group.propose(Command::new("entry"), options.idempotent());
    written.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn nine_nodes_in_three_zones_survive_the_loss_of_any_zone() {
    let mut cluster = ManagedCluster::formed(adaptive("", 9, 0)).await;
    let zones = [[1, 2, 3], [4, 5, 6], [7, 8, 9]];
    // Each group starts with all of its voters in one zone.
    for (shard, nodes) in (0..).zip(zones) {
        let group = NewGroup::new(orders(shard), nodes);
        cluster.create(1, group).await.unwrap();
    }
    for (node, name) in (1..).zip("aaabbbcc".chars()) {
        set_zone(&cluster, node, name).await.unwrap();
    }
    let status = cluster.manager(1).status(soon()).await.unwrap();
    assert_eq!(status.at_risk[&orders(1)], [zone('b')].into());
    assert!(!status.at_risk.contains_key(&meta_name()));
    let paused = status.problems.iter().find(|it| it.node == Some(9));
    assert_says(&paused.unwrap().what, "has a zone");

    set_zone(&cluster, 9, 'c').await.unwrap();
    until!((0..3).all(|shard| is_spread(&cluster, &orders(shard), "abc", 0)));
    let status = cluster.manager(1).status(soon()).await.unwrap();
    assert_eq!(status.at_risk, [].into());
    let spread = cluster.node(1).state().groups.clone();
    for lost in zones {
        cluster.crash_all(&lost);
        let survivor = lost[2] % 9 + 1;
        for shard in 0..3 {
            write(&cluster, survivor, shard).await;
        }
        set_policy(&cluster, survivor, ZonePolicy::default()).await;
        assert_eq!(cluster.node(survivor).state().groups, spread);
        cluster.begin_all(&lost).await;
        cluster.all_formed().await;
    }
}

#[tokio::test(start_paused = true)]
async fn voters_stay_spread_while_nodes_are_added_replaced_and_removed() {
    let mut cluster = ManagedCluster::formed(adaptive("abcabc", 3, 1)).await;
    let (load, groups) = (cluster.load(), [orders(0), meta_name()]);
    // With four voters, the loss of zone a would cost the quorum.
    cluster.grow(3, &[4]).await;
    until!(groups.iter().all(|it| is_spread(&cluster, it, "abc", 1)));
    cluster.begin(5).await;
    cluster.crash(2);
    cluster.replace(3, 2, 5).await;
    until!(groups.iter().all(|it| is_spread(&cluster, it, "abc", 1)));

    // The standby votes by the time that the removal is done.
    let voters = |it: &ManagedCluster| it.node(3).state().groups[&orders(0)].voters.clone();
    let leaving = if voters(&cluster).contains(&1) { 1 } else { 4 };
    cluster.serving.close(leaving);
    cluster.remove(3, leaving).await.unwrap();
    cluster.crash(leaving);
    assert_eq!(voters(&cluster).len(), 3);
    until!(groups.iter().all(|it| is_spread(&cluster, it, "abc", 0)));
    cluster.verify(load).await;
}

/// With four voters, the loss of zone a would cost the quorum.
#[tokio::test(start_paused = true)]
async fn learner_that_another_caller_has_added_is_not_promoted_alone() {
    let mut cluster = ManagedCluster::formed(adaptive("abca", 3, 1)).await;
    labelled(&cluster).await;
    cluster.begin(4).await;
    let (point, manager) = ((ChangeStep::AddLearner, false), cluster.manager(1));
    let (points, meta) = (Breakpoints::at([point]), manager.operations(&meta_name()));
    let (options, meta) = (points.options(), meta.unwrap());
    let adding = manager.add_node(cluster.record(4), GroupSelection::All, &options);
    let interfering = async {
        points.wait_for(point).await;
        let learner = cluster.goal(4, Some(GroupRole::Learner));
        meta.change(learner, soon()).await.unwrap();
        until!(cluster.node(4).state().nodes.contains_key(&4));
        points.release();
        loop {
            let voters = meta.sample().voter_sets;
            assert!(voters.iter().all(|it| it.len() == 3), "{voters:?}");
            sleep(MS).await;
        }
    };
    tokio::select! {
        added = adding => drop(added.unwrap()),
        () = interfering => {}
    }
}

#[tokio::test(start_paused = true)]
async fn next_meta_leader_completes_a_move_that_a_crash_interrupted() {
    let (mut cluster, group) = (
        ManagedCluster::formed(adaptive("abcab", 5, 0)).await,
        orders(0),
    );
    labelled(&cluster).await;
    // With zones, a node may get its vote only after it has become a member.
    until!(cluster.voters(1, &meta_name()).contains(&5));
    cluster.transfer(1, &meta_name(), 5).await;
    cluster.node(3).opened.refuse(&group);
    let uneven = NewGroup::new(group.clone(), [1, 2, 4]);
    cluster.create(1, uneven).await.unwrap();
    until!(cluster.node(1).state().groups[&group].voters.contains(&3));
    cluster.crash(5);

    // No voter leaves before the new voter has caught up.
    sleep(5 * SECOND).await;
    assert_eq!(cluster.status(1).voters, [1, 2, 4]);
    cluster.node(3).opened.allow(&group);
    until!(is_spread(&cluster, &group, "abc", 0));
}

#[tokio::test(start_paused = true)]
async fn leaders_return_to_the_preferred_zone_once_it_is_stable() {
    let mut cluster = preferring(adaptive("abc", 3, 3), "cb").await;
    for moved in cluster.manager(1).balance(soon()).await {
        moved.result.unwrap();
    }
    until!(SECOND, led_by(&cluster, 3));
    cluster.crash(3);
    until!(led_by(&cluster, 2));

    // A node that keeps crashing receives no leaders.
    let terms = cluster.terms();
    for _ in 0..3 {
        cluster.begin(3).await;
        sleep(8 * SECOND).await;
        cluster.crash(3);
    }
    assert_eq!(cluster.terms(), terms);
    cluster.begin(3).await;
    until!(15 * SECOND, led_by(&cluster, 3));
    let terms = cluster.terms();
    sleep(30 * SECOND).await;
    assert_eq!(cluster.terms(), terms);
}

#[tokio::test(start_paused = true)]
async fn zone_set_at_run_time_outlasts_a_restart() {
    let mut cluster = ManagedCluster::formed(adaptive("a", 1, 0)).await;
    labelled(&cluster).await;
    until!(cluster.node(1).transport.kept("zone").unwrap().is_some());
    set_zone(&cluster, 1, 'b').await.unwrap();
    cluster.restart(1).await;
    cluster.all_formed().await;
    sleep(5 * SECOND).await;
    assert_eq!(cluster.node(1).state().zone(1), Some(&zone('b')));
}
