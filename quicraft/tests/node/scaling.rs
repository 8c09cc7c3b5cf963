//! Shards with a replication factor: growing, shrinking, queries and recovery.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use quicraft::testing::TestCluster;
use quicraft::{ErrorKind, Node, NodeBuilder, Queryable, Shard};
use tokio::sync::watch;

use super::{Counters, PATIENCE, assert_error, eventually, transfer};

const SHARDS: u32 = 6;

impl Queryable for Counters {
    type Query = String;
    type Output = (u64, String);

    fn query(&self, name: &String) -> (u64, String) {
        assert!(name != "poison", "the query is poisoned");
        let padding = if name == "large" { 9 << 20 } else { 0 };
        (self.0.get(name).copied().unwrap_or(0), " ".repeat(padding))
    }

    fn has_answer(&self, name: &String) -> bool {
        self.0.contains_key(name)
    }
}

fn everywhere(node: NodeBuilder) -> NodeBuilder {
    let node = node.configure_manager(|config| {
        config.rebalance_delay = Duration::from_millis(500);
        config.watch_interval = Duration::from_millis(100);
    });
    node.shards::<Counters>("counters", SHARDS)
        .queries::<Counters>()
}

fn on_three(node: NodeBuilder) -> NodeBuilder {
    everywhere(node).replicas("counters", 3)
}

fn shards(node: &Node) -> Vec<Shard<Counters>> {
    node.shards::<Counters>("counters")
        .unwrap()
        .iter()
        .collect()
}

async fn increment_all(node: &Node) {
    for shard in shards(node) {
        shard
            .with_timeout(PATIENCE)
            .propose("a".to_owned())
            .await
            .unwrap();
    }
}

async fn assert_counts(node: &Node, expected: u64) {
    for shard in shards(node) {
        let (count, _) = shard
            .with_timeout(PATIENCE)
            .query("a".to_owned())
            .await
            .unwrap();
        assert_eq!(count, expected);
    }
}

/// Waits until the running nodes hold the given numbers of replicas, in any order, and lead the same
/// number of shards, give or take one.
async fn assert_spread(cluster: &TestCluster, expected: &[usize]) {
    cluster.wait_until_balanced().await.unwrap();
    eventually(|| {
        let (mut held, mut led) = (Vec::new(), BTreeSet::new());
        for node in cluster.nodes() {
            let mut groups = node.manager().group_status();
            groups.retain(|group| group.name.shard().is_some());
            held.push(groups.len());
            led.insert(
                groups
                    .iter()
                    .filter(|group| group.leader == Some(node.id()))
                    .count(),
            );
        }
        held.sort_unstable();
        held == expected && led.last().unwrap() - led.first().unwrap() <= 1
    })
    .await;
}

/// Increments a counter of its own in every shard until `stop` is set, and checks every result.
async fn write_and_query(node: Node, stop: watch::Receiver<bool>) {
    let name = format!("node {}", node.id());
    for round in 1.. {
        for shard in shards(&node) {
            assert_eq!(shard.propose(name.clone()).await.unwrap(), round);
            assert_eq!(shard.query(name.clone()).await.unwrap().0, round);
        }
        if *stop.borrow() {
            break;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_grows_and_shrinks_without_a_failed_request() {
    let mut cluster = TestCluster::start(3, on_three).await.unwrap();
    let (stop, stopped) = watch::channel(false);
    let start = |node: &Node| tokio::spawn(write_and_query(node.clone(), stopped.clone()));
    let clients: Vec<_> = cluster.nodes().map(start).collect();
    for _ in 0..3 {
        cluster.add_node().await.unwrap();
    }
    assert_spread(&cluster, &[3; 6]).await;
    let meta = cluster.node(1).manager().cluster_state().unwrap();
    assert_eq!(meta.groups[meta.meta.as_ref().unwrap()].voters.len(), 5);

    for removed in join_all((4..=6).map(|id| cluster.node(1).remove_node(id))).await {
        removed.unwrap();
    }
    for id in 4..=6 {
        cluster.stop(id).await.unwrap();
    }
    assert_spread(&cluster, &[6; 3]).await;
    stop.send_replace(true);
    for client in clients {
        client.await.unwrap();
    }
    cluster.shutdown().await.unwrap();
}

#[tokio::test]
async fn node_without_a_replica_serves_proposals_and_queries_but_no_other_reads() {
    let on_one = |node| everywhere(node).replicas("counters", 1);
    let cluster = TestCluster::start(2, on_one).await.unwrap();
    let is_remote = |shard: &Shard<Counters>| shard.replicas() == [2];
    let shard = shards(cluster.node(1)).into_iter().find(is_remote).unwrap();
    let shard = shard.with_timeout(PATIENCE);
    shard.propose("a".to_owned()).await.unwrap();

    let panicked = shard.query("poison".to_owned()).await.unwrap_err();
    assert_error(&panicked, ErrorKind::Rejected, "panicked");
    let large = shard.query("large".to_owned()).await.unwrap_err();
    assert_error(&large, ErrorKind::Rejected, "its output has");
    let long = shard.query(" ".repeat(5 << 20)).await.unwrap_err();
    assert_error(&long, ErrorKind::Rejected, "limit");
    assert_eq!(shard.query("a".to_owned()).await.unwrap().0, 1);

    for error in [
        shard.read(|_| ()).await.unwrap_err(),
        shard.read_local(0, |_| ()).await.unwrap_err(),
        shard.wait_for(|_| Some(())).await.unwrap_err(),
    ] {
        assert_error(&error, ErrorKind::NoReplica, "one of the nodes [2]");
    }
    // The last replica of a shard moves before its node is removed.
    cluster.node(1).remove_node(2).await.unwrap();
    assert_eq!(shard.read(|it| it.0["a"]).await.unwrap(), 1);
    cluster.shutdown().await.unwrap();
}

#[tokio::test]
async fn wrong_settings_are_explained() {
    let plain = |node: NodeBuilder| node.shards::<Counters>("counters", 1);
    for (name, replicas, text) in [
        ("counter", 3, "no shards named"),
        ("counters", 0, "at least 1"),
    ] {
        let started = TestCluster::start(1, move |node| plain(node).replicas(name, replicas)).await;
        assert!(started.unwrap_err().to_string().contains(text));
    }
    let cluster = TestCluster::start(1, plain).await.unwrap();
    let error = shards(cluster.node(1))[0]
        .query(String::new())
        .await
        .unwrap_err();
    assert_error(&error, ErrorKind::Config, "call queries::<");
    cluster.shutdown().await.unwrap();
}

#[tokio::test]
async fn factor_changes_on_a_running_cluster_unless_rebalancing_is_paused() {
    let cluster = TestCluster::start(4, everywhere).await.unwrap();
    let node = cluster.node(1);
    increment_all(node).await;
    node.pause_rebalancing(true).await.unwrap();
    node.set_replicas("counters", 2).await.unwrap();
    let progress = node.rebalancing().unwrap();
    assert!(progress.is_paused && progress.moves.is_empty());
    assert_eq!(progress.planned, 12);
    node.pause_rebalancing(false).await.unwrap();
    assert_spread(&cluster, &[3; 4]).await;
    node.set_replicas("counters", 100).await.unwrap();
    assert_spread(&cluster, &[6; 4]).await;
    assert_counts(node, 1).await;
    cluster.shutdown().await.unwrap();
}

#[tokio::test]
async fn added_node_gets_leaders_without_a_factor() {
    let mut cluster = TestCluster::start(1, everywhere).await.unwrap();
    cluster.add_node().await.unwrap();
    assert_spread(&cluster, &[6; 2]).await;
    cluster.shutdown().await.unwrap();
}

#[tokio::test]
async fn replicas_of_a_dead_node_are_rebuilt_and_come_back_with_it() {
    let after = Some(Duration::from_secs(1));
    let rebuilding = move |node| on_three(node).configure_manager(|it| it.rebuild_after = after);
    let mut cluster = TestCluster::start(4, rebuilding).await.unwrap();
    increment_all(cluster.node(1)).await;
    cluster.kill(4).await.unwrap();
    eventually(|| {
        shards(cluster.node(1))
            .iter()
            .all(|it| it.replicas() == [1, 2, 3])
    })
    .await;
    increment_all(cluster.node(1)).await;
    cluster.restart(4).await.unwrap();
    assert_spread(&cluster, &[4, 4, 5, 5]).await;
    assert_counts(cluster.node(4), 2).await;
    cluster.shutdown().await.unwrap();
}

#[tokio::test]
async fn backup_and_recovery_work_although_no_node_has_every_shard() {
    let on_two = |node| everywhere(node).replicas("counters", 2);
    let files = tempfile::tempdir().unwrap();
    let (backup, export) = (files.path().join("backup"), files.path().join("export"));
    let mut cluster = TestCluster::start(3, on_two).await.unwrap();
    increment_all(cluster.node(1)).await;
    cluster.node(1).backup(&backup).await.unwrap();
    for compared in cluster.node(1).compare_replicas().await {
        assert_eq!(compared.result.unwrap().digests.len(), 2);
    }

    for id in 1..=3 {
        cluster.stop(id).await.unwrap();
        std::fs::remove_dir_all(cluster.directory(id)).unwrap();
    }
    cluster.builder(1).restore(&backup).await.unwrap();
    for id in 1..=3 {
        cluster.restart(id).await.unwrap();
    }
    cluster.node(3).wait_until_ready(PATIENCE).await.unwrap();
    assert_spread(&cluster, &[4; 3]).await;
    increment_all(cluster.node(3)).await;

    for id in 1..=3 {
        cluster.kill(id).await.unwrap();
    }
    cluster.builder(2).export(&export).await.unwrap();
    std::fs::remove_dir_all(cluster.directory(2)).unwrap();
    cluster
        .builder(1)
        .recover(&[export], |_| true)
        .await
        .unwrap();
    for id in 1..=2 {
        cluster.restart(id).await.unwrap();
    }
    cluster.node(2).wait_until_ready(PATIENCE).await.unwrap();
    assert_spread(&cluster, &[6; 2]).await;
    assert_counts(cluster.node(2), 2).await;
    cluster.shutdown().await.unwrap();
}

/// The node also declares a factor for a second set of shards, which shows when it has acted.
#[tokio::test(flavor = "multi_thread")]
async fn factor_in_the_settings_of_one_node_deletes_no_replica() {
    let mut cluster = TestCluster::start(3, everywhere).await.unwrap();
    cluster.reconfigure(|node| {
        let node = everywhere(node).shards::<Counters>("later", 1);
        node.replicas("counters", 1).replicas("later", 1)
    });
    cluster.restart(2).await.unwrap();
    let (node, meta) = (cluster.node(2), "meta".parse().unwrap());
    node.wait_until_ready(PATIENCE).await.unwrap();
    transfer(node, &meta, 2).await;
    eventually(|| {
        node.manager()
            .cluster_state()
            .unwrap()
            .replication
            .is_some()
    })
    .await;
    let factors = node
        .manager()
        .cluster_state()
        .unwrap()
        .replication
        .clone()
        .unwrap()
        .factors;
    assert_eq!(factors, [("later".to_owned(), 1)].into());
    cluster.shutdown().await.unwrap();
}
