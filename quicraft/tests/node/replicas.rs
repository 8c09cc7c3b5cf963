//! Comparisons of replicas, and the treatment of a replica that differs.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use quicraft::manager::health::Reason;
use quicraft::manager::internal::Inspector;
use quicraft::manager::{
    Comparison, GroupName, GroupSelection, MetaCommand, ReleaseCommand, SessionLimits,
};
use quicraft::testing::TestCluster;
use quicraft::{ErrorKind, Node, NodeBuilder, Queryable, Shard, StateMachine};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use crate::file_state::FileState;
use crate::{PATIENCE, assert_error, eventually, transfer};

/// The name that makes a damaged state panic.
const FRAGILE: &str = "fragile";

/// A state that a test can damage on one node, through a read.
#[derive(Default, Serialize, Deserialize)]
struct Users {
    names: HashMap<String, HashSet<u8>>,
    damage: AtomicU64,
}

impl StateMachine for Users {
    type Command = String;
    type Response = u64;

    fn apply(&mut self, name: String) -> u64 {
        assert!(
            name != FRAGILE || *self.damage.get_mut() == 0,
            "the state is damaged"
        );
        self.names.insert(name, (0..20).collect());
        *self.damage.get_mut()
    }
}

impl Queryable for Users {
    type Query = ();
    type Output = u64;

    fn query(&self, (): &()) -> u64 {
        self.damage.load(Ordering::Relaxed)
    }
}

fn on_request(node: NodeBuilder) -> NodeBuilder {
    let node = node.configure_manager(|config| config.compare_interval = None);
    node.shards::<Users>("users", 1).queries::<Users>()
}

fn with_fixed_leader(node: NodeBuilder) -> NodeBuilder {
    on_request(node).configure_manager(|config| config.balances_leaders = false)
}

fn name() -> GroupName {
    "users/0".parse().unwrap()
}

fn users(node: &Node) -> Shard<Users> {
    let shards = node.shards("users").unwrap();
    shards.for_key("").with_timeout(PATIENCE)
}

async fn damage(node: &Node) {
    let users = users(node);
    users.propose("ann".to_owned()).await.unwrap();
    let damaged = users.read(|state| state.damage.store(node.id(), Ordering::Relaxed));
    damaged.await.unwrap();
}

async fn compare(node: &Node) -> Comparison {
    node.compare_replicas().await.remove(0).result.unwrap()
}

/// Checks that a proposal and a query on `node` are served by an undamaged replica.
async fn assert_bypassed(node: &Node) {
    let mut bypassed = node.manager().bypassed_groups();
    drop(
        timeout(
            PATIENCE,
            bypassed.wait_for(|groups| groups.contains(&name())),
        )
        .await
        .unwrap(),
    );
    assert_eq!(users(node).propose("ann".to_owned()).await.unwrap(), 0);
    assert_eq!(users(node).query(()).await.unwrap(), 0);
}

fn leader(node: &Node) -> Option<u64> {
    node.manager().operations(&name()).ok()?.status().leader
}

/// Returns whether the node's own replica is outvoted, or `None` if it knows of no mismatch.
fn mismatch(node: &Node) -> Option<bool> {
    node.health()
        .reasons
        .iter()
        .find_map(|reason| match reason {
            Reason::ReplicasDiffer { is_outvoted, .. } => Some(*is_outvoted),
            _ => None,
        })
}

#[tokio::test(flavor = "multi_thread")]
async fn equal_replicas_match_while_commands_are_applied() {
    let mut cluster = TestCluster::start(3, on_request).await.unwrap();
    let shard = users(cluster.node(1));
    let writer = tokio::spawn(async move {
        for number in (0..500).cycle() {
            shard.propose(number.to_string()).await.unwrap();
        }
    });
    let mut values = BTreeSet::new();
    while values.len() < 10 {
        let all = cluster.nodes().map(compare);
        for comparison in futures_util::future::join_all(all).await {
            assert!(comparison.is_match(), "{comparison}");
            assert_eq!(comparison.digests.len(), 3, "{comparison}");
            values.insert(comparison.digests[&1].value);
        }
    }
    writer.abort();
    cluster.stop(3).await.unwrap();
    assert!(compare(cluster.node(1)).await.skipped.keys().eq(&[3]));
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_with_equal_states_differ_if_their_tables_do() {
    let mut cluster = TestCluster::start(3, on_request).await.unwrap();
    cluster.reconfigure(|node| on_request(node).session_limits(SessionLimits::new(1, 1)));
    // The node has no snapshot, so it builds its tables again with the other limits.
    cluster.kill(3).await.unwrap();
    cluster.restart(3).await.unwrap();
    cluster.node(3).wait_until_ready(PATIENCE).await.unwrap();
    let error = cluster.shutdown().await.unwrap_err();
    assert_error(&error, ErrorKind::ShardFailed, "node 3 differs");
}

#[tokio::test(flavor = "multi_thread")]
async fn outvoted_leader_stops_serving_until_it_is_rebuilt() {
    let mut cluster = TestCluster::start(3, on_request).await.unwrap();
    let (manager, deadline) = (cluster.node(1).manager(), Instant::now() + PATIENCE);
    manager.transfer(&name(), 1, deadline).await.unwrap();
    damage(cluster.node(1)).await;
    assert_eq!(compare(cluster.node(2)).await.outvoted(), [1].into());
    // The response does not come from the damaged state.
    assert_eq!(
        users(cluster.node(2))
            .propose("bob".to_owned())
            .await
            .unwrap(),
        0
    );
    assert_eq!(mismatch(cluster.node(2)), Some(false));
    eventually(|| cluster.node(2).health().is_ready()).await;
    let reasons = format!("{:?}", cluster.node(3).health().reasons);
    assert!(
        reasons.contains("in users/0, the replica on node 1"),
        "{reasons}"
    );

    // A restart loads the damaged state again.
    for _ in 0..2 {
        let error = users(cluster.node(1)).read(|_| ()).await.unwrap_err();
        assert_error(&error, ErrorKind::Unavailable, "call rebuild_replica");
        // The node leaves the load balancer once it has heard that the others are healthy.
        eventually(|| !cluster.node(1).health().is_ready()).await;
        assert!(cluster.node(1).health().is_live());
        cluster.restart(1).await.unwrap();
    }

    // The outvoted replica still votes, but does not remain the leader.
    eventually(|| leader(cluster.node(1)).is_some_and(|it| it != 1)).await;
    let stopped = leader(cluster.node(1)).unwrap();
    cluster.kill(stopped).await.unwrap();
    let other = cluster.node(5 - stopped);
    assert_eq!(users(other).propose("eve".to_owned()).await.unwrap(), 0);
    let error = other.rebuild_replica(&name(), stopped).await.unwrap_err();
    assert_error(&error, ErrorKind::Rejected, "does not respond");
    cluster.restart(stopped).await.unwrap();

    cluster.node(1).rebuild_replica(&name(), 1).await.unwrap();
    let shard = users(cluster.node(1));
    let read = shard.read(|it| (it.names.len(), it.damage.load(Ordering::Relaxed)));
    assert_eq!(read.await.unwrap(), (3, 0));
    assert_eq!(compare(cluster.node(1)).await.voters.len(), 3);
    assert!(cluster.nodes().all(|node| mismatch(node).is_none()));
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn outvoted_replica_is_copied_only_if_it_is_named_as_the_source() {
    // With a factor, the planner must not put the replica back before it is deleted.
    let cluster = TestCluster::start(3, |node| on_request(node).replicas("users", 3));
    let cluster = cluster.await.unwrap();
    let (node, name) = (cluster.node(1), name());
    damage(cluster.node(3)).await;
    assert_eq!(compare(node).await.outvoted(), [3].into());
    assert_bypassed(cluster.node(3)).await;
    node.rebuild_replica(&name, 2).await.unwrap();
    assert_eq!(compare(node).await.outvoted(), [3].into());
    for id in [1, 2] {
        node.rebuild_replica_from(&name, id, 3).await.unwrap();
    }
    for node in cluster.nodes() {
        let shard = users(node);
        let damage = shard.read(|it| it.damage.load(Ordering::Relaxed));
        assert_eq!(damage.await.unwrap(), 3);
    }
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn outvoted_replica_that_becomes_the_only_voter_serves_only_once_it_is_accepted() {
    let mut cluster = TestCluster::start(3, on_request).await.unwrap();
    let name = name();
    damage(cluster.node(1)).await;
    assert_eq!(compare(cluster.node(2)).await.outvoted(), [1].into());
    let error = cluster.node(2).rebuild_replica_from(&name, 1, 1).await;
    assert_error(&error.unwrap_err(), ErrorKind::Rejected, "the only voter");
    for id in 1..=3 {
        cluster.stop(id).await.unwrap();
    }
    cluster.builder(1).recover(&[], |_| true).await.unwrap();
    cluster.restart(1).await.unwrap();

    let node = cluster.node(1);
    eventually(|| leader(node) == Some(1)).await;
    assert!(compare(node).await.skipped[&1].contains("outvoted"));
    assert_eq!(mismatch(node), Some(true));
    let directory = tempfile::tempdir().unwrap();
    node.backup(directory.path().join("backup"))
        .await
        .unwrap_err();
    let error = node.rebuild_replica(&name, 1).await.unwrap_err();
    assert_error(&error, ErrorKind::Rejected, "its own source");

    node.rebuild_replica_from(&name, 1, 1).await.unwrap();
    eventually(|| mismatch(node).is_none()).await;
    cluster.restart(1).await.unwrap();
    assert_eq!(users(cluster.node(1)).query(()).await.unwrap(), 1);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn rebuild_fails_if_the_copy_cannot_be_compared() {
    let mut cluster = TestCluster::start(3, |node| on_request(node).release(1))
        .await
        .unwrap();
    cluster.reconfigure(|node| on_request(node).release(2));
    cluster.restart(3).await.unwrap();
    cluster.node(3).wait_until_ready(PATIENCE).await.unwrap();
    let error = cluster
        .node(1)
        .rebuild_replica(&name(), 3)
        .await
        .unwrap_err();
    assert_error(&error, ErrorKind::Rejected, "different releases");
    assert_eq!(compare(cluster.node(1)).await.voters.len(), 3);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_that_has_stopped_is_rebuilt_without_a_restart() {
    let cluster = TestCluster::start(3, on_request).await.unwrap();
    let (node, stopped) = (cluster.node(1), cluster.node(3));
    transfer(node, &name(), 1).await;
    damage(stopped).await;
    users(node).propose(FRAGILE.to_owned()).await.unwrap();
    assert_error(
        &stopped.failed().await,
        ErrorKind::ShardFailed,
        "is damaged",
    );
    assert_bypassed(stopped).await;
    node.rebuild_replica(&name(), 3).await.unwrap();
    assert_eq!(users(stopped).read(|it| it.names.len()).await.unwrap(), 2);
    assert!(stopped.failed_shards().is_empty() && stopped.failed().now_or_never().is_none());
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_see_one_replica_while_there_is_no_majority() {
    let mut cluster = TestCluster::start(3, with_fixed_leader).await.unwrap();
    transfer(cluster.node(1), &name(), 1).await;
    for node in cluster.nodes() {
        damage(node).await;
    }
    assert_eq!(compare(cluster.node(2)).await.differing().len(), 3);
    for node in cluster.nodes() {
        assert_eq!(mismatch(node), Some(node.id() != 1));
        assert_eq!(users(node).read(|_| ()).await.is_ok(), node.id() == 1);
        assert_eq!(users(node).query(()).await.unwrap(), 1);
        assert_eq!(users(node).propose("bob".to_owned()).await.unwrap(), 1);
    }

    // Neither a restart nor an election lets another replica respond.
    cluster.restart(2).await.unwrap();
    cluster.stop(1).await.unwrap();
    eventually(|| leader(cluster.node(2)).is_some_and(|leader| leader != 1)).await;
    assert_eq!(compare(cluster.node(2)).await.differing().len(), 2);
    for node in cluster.nodes() {
        let shard = users(node).with_timeout(Duration::from_secs(1));
        shard.propose("eve".to_owned()).await.unwrap_err();
        shard.query(()).await.unwrap_err();
    }
    cluster.restart(1).await.unwrap();
    assert_eq!(users(cluster.node(2)).query(()).await.unwrap(), 1);

    // The operator may still choose a suspended replica.
    for id in [1, 2] {
        let rebuilt = cluster.node(1).rebuild_replica_from(&name(), id, 3).await;
        rebuilt.unwrap();
    }
    assert_eq!(users(cluster.node(1)).query(()).await.unwrap(), 3);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn suspended_replica_serves_again_once_a_majority_agrees_with_it() {
    let mut cluster = TestCluster::start(3, with_fixed_leader).await.unwrap();
    cluster.stop(3).await.unwrap();
    transfer(cluster.node(1), &name(), 1).await;
    damage(cluster.node(1)).await;
    assert_eq!(compare(cluster.node(1)).await.differing().len(), 2);
    users(cluster.node(2)).read(|_| ()).await.unwrap_err();

    cluster.restart(3).await.unwrap();
    cluster.node(3).wait_until_ready(PATIENCE).await.unwrap();
    users(cluster.node(3)).read(|_| ()).await.unwrap();
    cluster.compare_replicas().await.unwrap_err();
    users(cluster.node(2)).read(|_| ()).await.unwrap();
    assert_eq!(mismatch(cluster.node(1)), Some(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn new_commands_are_compared_without_waiting_for_the_interval() {
    // Routine comparisons would need over ten minutes for this many shards.
    let cluster = TestCluster::start(3, |node| node.shards::<Users>("users", 64));
    let cluster = cluster.await.unwrap();
    let shard = users(cluster.node(3));
    let damaged = shard.read(|state| state.damage.store(3, Ordering::Relaxed));
    damaged.await.unwrap();
    shard.propose("ann".to_owned()).await.unwrap();
    eventually(|| mismatch(cluster.node(3)) == Some(true)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lower_factor_deletes_the_outvoted_replica_wherever_it_is() {
    for position in 0..3 {
        let cluster = TestCluster::start(4, |node| on_request(node).replicas("users", 3));
        let cluster = cluster.await.unwrap();
        let replicas = users(cluster.node(1)).replicas();
        let wrong = replicas[position];
        // The node that plans the change learns of the verdict only from the others.
        let planner = (1..=4).find(|id| !replicas.contains(id)).unwrap();
        let node = cluster.node(planner);
        transfer(node, &GroupName::meta(), planner).await;
        damage(cluster.node(wrong)).await;
        assert_eq!(compare(node).await.outvoted(), [wrong].into());
        node.set_replicas("users", 2).await.unwrap();
        eventually(|| users(node).replicas().len() == 2).await;
        assert!(!users(node).replicas().contains(&wrong));
        cluster.wait_until_balanced().await.unwrap();
        cluster.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_a_replica_learns_of_a_dispute_that_has_outlasted_restarts() {
    let cluster = TestCluster::start(3, |node| on_request(node).replicas("users", 2));
    let mut cluster = cluster.await.unwrap();
    let replicas = users(cluster.node(1)).replicas();
    damage(cluster.node(replicas[0])).await;
    assert_eq!(compare(cluster.node(1)).await.differing().len(), 2);
    for &id in &replicas {
        cluster.restart(id).await.unwrap();
    }
    let node = cluster.node(6 - replicas[0] - replicas[1]);
    transfer(node, &GroupName::meta(), node.id()).await;
    eventually(|| node.rebalancing().unwrap().held == [name()]).await;

    node.set_replicas("users", 1).await.unwrap();
    assert!(node.rebalancing().unwrap().is_done());
    let refused = node.remove_node(replicas[1]).await.unwrap_err();
    assert_error(
        &refused,
        ErrorKind::Rejected,
        "differs from another replica",
    );
    let rebuilt = node
        .rebuild_replica_from(&name(), replicas[0], replicas[1])
        .await;
    rebuilt.unwrap();
    eventually(|| users(node).replicas().len() == 1).await;
    assert_eq!(users(node).query(()).await.unwrap(), 0);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_another_cluster_state_serves_but_does_not_lead_until_it_is_replaced() {
    let mut cluster = TestCluster::start(3, on_request).await.unwrap();
    let meta = GroupName::meta();
    assert_eq!(cluster.node(1).compare_replicas().await.len(), 1);
    transfer(cluster.node(1), &meta, 3).await;
    let state = Inspector::new(cluster.node(3).manager()).meta().unwrap();
    drop(state.apply(&MetaCommand::Release(ReleaseCommand::Hold)));

    let comparison = compare(cluster.node(1)).await;
    assert_eq!(comparison.group, meta);
    assert_eq!(comparison.differing(), [3].into());
    let wrong = cluster.node(3);
    let group = wrong.manager().operations(&meta).unwrap();
    eventually(|| group.status().leader.is_some_and(|leader| leader != 3)).await;
    for node in cluster.nodes() {
        eventually(|| node.health().is_ready() && mismatch(node) == Some(false)).await;
        let reasons = format!("{:?}", node.health().reasons);
        assert!(
            reasons.contains("node 3 has another cluster state"),
            "{reasons}"
        );
    }
    users(wrong).propose("ann".to_owned()).await.unwrap();
    let error = wrong.remove_node(1).await.unwrap_err();
    assert_error(&error, ErrorKind::Rejected, "replace node 3");
    let error = cluster.node(1).rebuild_replica(&meta, 3).await.unwrap_err();
    assert_error(&error, ErrorKind::Rejected, "quicraft replace");

    cluster.stop(3).await.unwrap();
    cluster.add_node().await.unwrap();
    cluster.node(1).remove_node(3).await.unwrap();
    let groups = GroupSelection::Some([meta].into());
    let manager = cluster.node(1).manager();
    let mut results = manager
        .compare_replicas(groups, Instant::now() + PATIENCE)
        .await;
    let comparison = results.remove(0).result.unwrap();
    assert!(comparison.is_match() && comparison.digests.keys().eq(&[1, 2, 4]));
    eventually(|| cluster.nodes().all(|node| mismatch(node).is_none())).await;
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn background_comparison_finds_a_streaming_state_that_differs_and_sees_it_recover() {
    let cluster = TestCluster::start(3, |node| node.shards::<FileState>("file", 1)).await;
    let cluster = cluster.unwrap();
    let file = cluster
        .node(3)
        .shards::<FileState>("file")
        .unwrap()
        .for_key("");
    let path = file.read(|state| state.path.clone()).await.unwrap();
    file.propose((7, 3)).await.unwrap();
    file.read(|_| fs::write(&path, [7, 8, 7]).unwrap())
        .await
        .unwrap();
    // Only a shard that has changed is compared again.
    drop(file.propose((7, 0)).await);
    eventually(|| mismatch(cluster.node(3)) == Some(true)).await;
    fs::write(&path, [7; 3]).unwrap();
    eventually(|| mismatch(cluster.node(3)).is_none()).await;
    file.read(|_| ()).await.unwrap();
    cluster.shutdown().await.unwrap();
}
