//! Shards that have lost their majority are repaired while the others keep serving.

use std::time::SystemTime;

use quicraft::manager::recovery::DataLoss;
use quicraft::testing::TestCluster;
use quicraft::{Context, ErrorKind, Node, NodeBuilder, Shard, StateMachine};
use serde::{Deserialize, Serialize};

use crate::{PATIENCE, assert_error};

#[derive(Default, Serialize, Deserialize)]
struct Tickets(u64);

impl StateMachine for Tickets {
    type Command = ();
    /// The number of commands so far, the fencing token, and the time of the latest repair.
    type Response = (u64, u64, Option<SystemTime>);

    fn apply_with_context(&mut self, (): (), context: &Context) -> Self::Response {
        self.0 += 1;
        (self.0, context.fencing_token(), context.restored_at())
    }
}

async fn cluster(nodes: u64, replicas: usize) -> TestCluster {
    let configure = move |node: NodeBuilder| {
        node.shards::<Tickets>("tickets", 5)
            .replicas("tickets", replicas)
    };
    TestCluster::start(nodes, configure).await.unwrap()
}

fn shards(node: &Node) -> Vec<Shard<Tickets>> {
    let shards = node.shards::<Tickets>("tickets").unwrap();
    shards.iter().map(|it| it.with_timeout(PATIENCE)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn shard_continues_from_its_survivor_and_refuses_a_lost_node() {
    let mut cluster = cluster(5, 3).await;
    let replicas = shards(cluster.node(1))[0].replicas();
    let (lost, caller) = (
        &replicas[1..],
        (1..=5).find(|it| !replicas.contains(it)).unwrap(),
    );
    let (shards, mut before) = (shards(cluster.node(caller)), Vec::new());
    let is_lost = |shard: &Shard<_>| lost.iter().all(|it| shard.replicas().contains(it));
    let were_lost = Vec::from_iter(shards.iter().map(is_lost));
    for shard in &shards {
        before.push(shard.propose(()).await.unwrap());
    }
    // Every replica has applied the commands after this.
    cluster.compare_replicas().await.unwrap();
    let refused = cluster.node(caller).repair(lost, None).await.unwrap_err();
    assert_error(&refused, ErrorKind::Rejected, "is not lost");

    for &node in lost {
        cluster.kill(node).await.unwrap();
    }
    let refused = cluster
        .node(caller)
        .plan_repair(&lost[..1], None)
        .await
        .unwrap_err();
    assert_error(
        &refused,
        ErrorKind::Rejected,
        &format!("may depend on node {}", lost[1]),
    );
    let report = cluster.node(caller).plan_repair(lost, None).await.unwrap();
    assert_eq!(
        report.groups.len(),
        were_lost.iter().filter(|it| **it).count(),
        "{report}"
    );
    let first = &report.groups[0];
    assert_eq!(first.chosen.unwrap().node, Some(replicas[0]));
    assert!(matches!(first.loss, DataLoss::After { .. }), "{report}");
    cluster.node(caller).repair(lost, None).await.unwrap();

    for ((shard, (_, token, _)), was_lost) in shards.iter().zip(before).zip(were_lost) {
        let (count, next_token, repaired_at) = shard.propose(()).await.unwrap();
        assert_eq!((count, repaired_at.is_some()), (2, was_lost));
        assert!(next_token > token);
    }
    cluster.wait_until_balanced().await.unwrap();
    assert!(shards.iter().all(|it| it.replicas().len() == 3));
    let returned = match cluster.restart(lost[0]).await {
        Ok(()) => cluster.node(lost[0]).stopped().await,
        Err(error) => error,
    };
    cluster.kill(lost[0]).await.unwrap();
    assert!(format!("{returned:#}").contains("removed"), "{returned:#}");
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn shard_without_a_survivor_continues_from_the_backup_or_starts_empty() {
    for (uses_backup, expected) in [(true, 2), (false, 1)] {
        let (mut cluster, directory) = (cluster(3, 1).await, tempfile::tempdir().unwrap());
        let (lost, path) = (
            shards(cluster.node(1))[0].replicas(),
            directory.path().join("backup"),
        );
        let caller = cluster.node(lost[0] % 3 + 1).clone();
        let (shard, backup) = (shards(&caller).remove(0), uses_backup.then_some(&*path));
        shard.propose(()).await.unwrap();
        caller.backup(&path).await.unwrap();
        let (_, token, _) = shard.propose(()).await.unwrap();
        cluster.kill(lost[0]).await.unwrap();

        let missing = caller
            .repair(&lost, Some(&path.with_extension("typo")))
            .await;
        assert_error(&missing.unwrap_err(), ErrorKind::Rejected, "backup.typo");
        let report = caller.plan_repair(&lost, backup).await.unwrap();
        assert_eq!(report.groups[0].loss != DataLoss::Everything, uses_backup);
        caller.repair(&lost, backup).await.unwrap();
        let (count, next_token, _) = shard.propose(()).await.unwrap();
        assert!(count == expected && next_token > token, "{count}");
        cluster.restart(caller.id()).await.unwrap();
        let shard = shards(cluster.node(caller.id())).remove(0);
        assert_eq!(shard.propose(()).await.unwrap().0, expected + 1);
        cluster.shutdown().await.unwrap();
    }
}

/// The source has to catch up after its return, which it cannot do without a leader.
#[tokio::test(flavor = "multi_thread")]
async fn shard_that_continues_on_a_former_replica_survives_its_restart() {
    let mut cluster = cluster(3, 3).await;
    cluster.node(1).set_replicas("tickets", 1).await.unwrap();
    cluster.wait_until_balanced().await.unwrap();
    let lost = shards(cluster.node(1))[0].replicas();
    let caller = lost[0] % 3 + 1;
    cluster.kill(lost[0]).await.unwrap();
    cluster.node(caller).repair(&lost, None).await.unwrap();
    let source = shards(cluster.node(caller))[0].replicas()[0];
    cluster.kill(source).await.unwrap();
    cluster.restart(source).await.unwrap();
    assert_eq!(
        shards(cluster.node(source))[0].propose(()).await.unwrap().0,
        1
    );
    cluster.shutdown().await.unwrap();
}
