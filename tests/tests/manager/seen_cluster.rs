//! The cluster status reported by any node stays accurate as nodes join, crash and leave.

use std::time::Duration;

use quicraft_manager::{
    ActionOutcome, ChangeOptions, ClusterStatus, Event, FormationStage, GroupAction, GroupHealth,
    GroupOperations as _, GroupSelection, Liveness, NodeActed, NodeStanding, Reach,
};
use quicraft_tests::managed::{ManagedCluster, ManagedSpec, orders};
use quicraft_tests::sim::LIMIT;
use tokio::sync::broadcast::Receiver;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

/// The maximum election timeout, plus one polling interval of the watcher, plus two heartbeats.
const SEEN_AFTER: Duration = Duration::from_millis(3_400);

async fn status(cluster: &ManagedCluster, by: u64) -> ClusterStatus {
    let asked = cluster.node(by).manager.status(Instant::now() + SECOND);
    asked.await.expect("the node is in a cluster")
}

fn received(events: &mut Receiver<Event>) -> Vec<Event> {
    std::iter::from_fn(|| events.try_recv().ok()).collect()
}

/// Every node reports a crashed member, even when nothing is being written.
#[tokio::test(start_paused = true)]
async fn w23_cluster_status_is_accurate_when_nodes_crash() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 2)).await;
    let led = |cluster: &ManagedCluster| {
        let mut leaders = cluster.nodes().map(|node| node.leader(&orders(0)));
        let first = leaders.next().flatten();
        first.is_some() && leaders.all(|leader| leader == first)
    };
    cluster
        .until(LIMIT, "all nodes agree on a leader", led)
        .await;
    sleep(SECOND).await;
    let before = status(&cluster, 1).await;
    assert_eq!((before.nodes.len(), before.groups.len()), (3, 3));
    assert_eq!(before.problems, []);
    assert!(before.groups.iter().all(|group| group.settled));
    for node in &before.nodes {
        assert_eq!(node.standing, Some(NodeStanding::Member));
        let report = node.reach.report().expect("still running");
        assert_eq!((report.uid, report.groups.len()), (before.uid, 3));
        assert_eq!(report.formation, FormationStage::Formed);
        assert!(report.host.memory_total > 0, "{:?}", report.host);
    }
    let led: usize = before.nodes.iter().map(|node| node.leads).sum();
    assert_eq!(led, 3);
    let orders_0 = before.groups.iter().find(|group| group.name == orders(0));
    let leader = orders_0
        .and_then(|group| group.leader)
        .expect("the group has a leader");

    // A crashed leader is no longer reported as the leader, even before a new one is elected.
    cluster.crash(leader);
    let witness = if leader == 1 { 2 } else { 1 };
    sleep(SECOND / 2).await;
    let between = status(&cluster, witness).await;
    let view = between.groups.iter().find(|group| group.name == orders(0));
    assert_eq!(view.expect("present").leader, None);
    let another = |cluster: &ManagedCluster| {
        let leaders = cluster.nodes().map(|node| node.leader(&orders(0)));
        let mut others = leaders.map(|known| known.is_some_and(|known| known != leader));
        others.all(|is| is)
    };
    cluster.until(LIMIT, "another leads", another).await;
    sleep(LIMIT / 3).await;
    for by in [1, 2, 3].into_iter().filter(|&by| by != leader) {
        let after = status(&cluster, by).await;
        for group in &after.groups {
            assert_ne!(group.leader, Some(leader), "{group:?}");
            assert!(group.leader.is_some(), "{group:?}");
            assert_eq!(group.health, GroupHealth::Degraded([leader].into()));
            let dead = group.members.iter().find(|member| member.node == leader);
            assert_eq!(dead.expect("a member").liveness, Liveness::Dead);
        }
        let dead = after.nodes.iter().find(|node| node.node == leader);
        assert!(matches!(dead.expect("a node").reach, Reach::Unreachable(_)));
    }
}

/// Each node reports its outcome for each group. A node that is down is listed with the error.
#[tokio::test(start_paused = true)]
async fn action_runs_on_all_selected_nodes() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 2)).await;
    let chosen = GroupSelection::Some([orders(0)].into());
    let snapshots = async |cluster: &ManagedCluster, nodes: Option<[u64; 2]>| {
        let (nodes, manager) = (nodes.map(Into::into), &cluster.node(1).manager);
        let (deadline, snapshot) = (Instant::now() + SECOND, GroupAction::Snapshot);
        let acted = manager.act_everywhere(nodes, chosen.clone(), snapshot, deadline);
        acted.await.expect("the node is in a cluster")
    };
    let made = |acted: &NodeActed| {
        let groups = acted.groups.as_ref().expect("the node responds");
        assert_eq!(groups.len(), 1, "{groups:?}");
        assert_eq!(groups[0].group, orders(0));
        let outcome = groups[0].outcome.as_ref().expect("the action succeeds");
        assert!(
            matches!(outcome, ActionOutcome::Snapshot { index: 1.. }),
            "{outcome:?}"
        );
        acted.node
    };
    let acted = snapshots(&cluster, None).await;
    assert_eq!(acted.iter().map(made).collect::<Vec<_>>(), [1, 2, 3]);
    for node in cluster.nodes() {
        let group = |shard| {
            node.opened
                .get(&orders(shard))
                .expect("the group is open")
                .group
        };
        assert!(group(0).status().snapshot_index.is_some());
        assert_eq!(group(1).status().snapshot_index, None);
    }
    cluster.crash(3);
    let acted = snapshots(&cluster, Some([2, 3])).await;
    assert_eq!((made(&acted[0]), acted[1].node, acted.len()), (2, 3, 2));
    let why = acted[1].groups.as_ref().expect_err("the node is down");
    assert!(why.contains("node 3"), "{why}");
}

/// When a node is added and removed, the driver emits one event for each step, each membership
/// state and each completed change.
#[tokio::test(start_paused = true)]
async fn adding_and_removing_a_node_emits_events() {
    let mut cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 1)).await;
    cluster.begin(4).await;
    let mut events = cluster.node(1).manager.events();
    let until = || ChangeOptions::until(Instant::now() + LIMIT);
    cluster.add(1, 4).await;
    // Repeating the call emits nothing.
    cluster.add(1, 4).await;
    let manager = &cluster.node(1).manager;
    let (first, again) = (until(), until());
    let removed = manager.remove_node(4, &first).await;
    removed.expect("removed");
    let removed = manager.remove_node(4, &again).await;
    removed.expect("removed before");
    sleep(SEEN_AFTER).await;
    let received = received(&mut events);
    let standings = received.iter().filter_map(|event| match event {
        Event::StandingChanged { node, from, to } => Some((*node, *from, *to)),
        _ => None,
    });
    let (joining, member) = (NodeStanding::Joining, NodeStanding::Member);
    let (leaving, gone) = (NodeStanding::Leaving, NodeStanding::Removed);
    let standings: Vec<_> = standings.collect();
    assert_eq!(
        standings,
        [
            (4, None, joining),
            (4, Some(joining), member),
            (4, Some(member), leaving),
            (4, Some(leaving), gone),
        ]
    );
    let count = |name: &str| received.iter().filter(|event| event.name() == name).count();
    assert_eq!((count("node_added"), count("node_removed")), (1, 1));
    assert!(count("step_taken") > 6, "{received:?}");
    assert_eq!(
        count("peer_dead"),
        0,
        "a removed node is not reported as dead"
    );
    let stages = received.iter().filter_map(|event| match event {
        Event::FormationProgress { stage, .. } => Some(*stage),
        _ => None,
    });
    let stages: Vec<_> = stages.collect();
    assert_eq!(stages.last(), Some(&FormationStage::Formed));
}
