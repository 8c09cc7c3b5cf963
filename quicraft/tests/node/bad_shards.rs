//! Backups and recoveries of a cluster in which one shard is unusable.

use std::fs;
use std::path::Path;

use quicraft::manager::operations::{Intent, OperationStatus, Outcome};
use quicraft::manager::recovery::{DataLoss, DeletedCopy, RecoveryReport};
use quicraft::manager::{ChangeOptions, GroupName};
use quicraft::testing::TestCluster;
use quicraft::{Backup, ErrorKind, Node, Shard};
use tokio::time::Instant;

use crate::failures::{Ambiguous, flip_a_bit, snapshot_and_purge};
use crate::file_state::FileState;
use crate::{Counters, PATIENCE, assert_error, cluster, counters, eventually};

fn shard(node: &Node, number: u32) -> Shard<Counters> {
    let shards = node.shards::<Counters>("counters").unwrap();
    shards.get(number).unwrap().with_timeout(PATIENCE)
}

fn first() -> [GroupName; 1] {
    ["counters/0".parse().unwrap()]
}

async fn increment_both(node: &Node) -> [u64; 2] {
    let increment = async |number| shard(node, number).propose("a".to_owned()).await.unwrap();
    [increment(0).await, increment(1).await]
}

async fn poison_first(node: &Node) {
    let poisoned = shard(node, 0).propose("poison".to_owned()).await;
    poisoned.unwrap_err();
    node.failed().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partial_backup_names_the_poisoned_shard_and_restores_the_others() {
    let (mut cluster, directory) = (cluster(1).await, tempfile::tempdir().unwrap());
    let (node, backup) = (cluster.node(1), directory.path().join("backup"));
    increment_both(node).await;
    poison_first(node).await;
    let error = node.backup(&backup).await.unwrap_err();
    assert_error(&error, ErrorKind::Unavailable, "counters/0");
    let summary = node.backup_partial(&backup).await.unwrap();
    let left_out = Backup::open(&backup).await.unwrap().get("counters", 0);
    let error = left_out.unwrap().load::<Counters>().await.err().unwrap();
    assert_error(&error, ErrorKind::Storage, "the backup is partial");
    assert!(summary.missing().eq(&first()) && summary.errors.keys().eq(&first()));

    cluster.stop(1).await.unwrap();
    fs::remove_dir_all(cluster.directory(1)).unwrap();
    let error = cluster.builder(1).restore(&backup).await.unwrap_err();
    assert_error(&error, ErrorKind::Storage, "counters/0");
    let builder = cluster.builder(1).discard_shards(first());
    builder.restore(&backup).await.unwrap();
    cluster.restart(1).await.unwrap();
    assert_eq!(increment_both(cluster.node(1)).await, [1, 2]);
    cluster.shutdown().await.unwrap();
}

/// Returns a stopped node whose data has the set `old`, which the node no longer declares.
async fn cluster_with_a_dropped_set(backup: &Path) -> TestCluster {
    let with_old = |node| counters(node).shards::<Counters>("old", 2);
    let mut cluster = TestCluster::start(1, with_old).await.unwrap();
    increment_both(cluster.node(1)).await;
    cluster.node(1).backup(backup).await.unwrap();
    cluster.stop(1).await.unwrap();
    cluster.reconfigure(counters);
    cluster
}

/// Checks that the cluster serves, and is complete without the set `old`.
async fn assert_runs_without_the_dropped_set(mut cluster: TestCluster, backup: &Path) {
    cluster.restart(1).await.unwrap();
    assert_eq!(increment_both(cluster.node(1)).await, [2, 2]);
    let summary = cluster.node(1).backup(backup).await.unwrap();
    assert_eq!(summary.groups.len(), 3, "{summary:?}");
    cluster.add_node().await.unwrap();
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_with_a_dropped_set_is_restored_once_all_of_it_is_discarded() {
    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup");
    let cluster = cluster_with_a_dropped_set(&backup).await;
    let restore = async |discarded: &[&str]| {
        fs::remove_dir_all(cluster.directory(1)).unwrap();
        let discarded = discarded.iter().map(|name| name.parse().unwrap());
        let builder = cluster.builder(1).discard_shards(discarded);
        builder.restore(&backup).await
    };

    let error = restore(&[]).await.unwrap_err();
    assert_error(&error, ErrorKind::Rejected, "`--discard old`");
    let error = restore(&["old/0"]).await.unwrap_err();
    assert_error(&error, ErrorKind::Rejected, "old/1");
    restore(&["old/0", "old/1"]).await.unwrap();
    // The name of a declared set discards nothing.
    restore(&["old", "counters"]).await.unwrap();
    assert_runs_without_the_dropped_set(cluster, &backup).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_a_dropped_set_is_exported_and_recovered_once_that_is_discarded() {
    let directory = tempfile::tempdir().unwrap();
    let files = ["backup", "export"].map(|name| directory.path().join(name));
    let cluster = cluster_with_a_dropped_set(&files[0]).await;
    let builder = cluster.builder(1);
    let error = builder.recover(&[], |_| true).await.unwrap_err();
    assert_error(&error, ErrorKind::Rejected, "`--discard old`");

    let builder = builder.discard_shards(["old".parse().unwrap()]);
    builder.export(&files[1]).await.unwrap();
    let confirm = |report: &RecoveryReport| report.to_string().contains("old/1 was discarded");
    builder.recover(&files[..1], confirm).await.unwrap();
    assert_runs_without_the_dropped_set(cluster, &files[0]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn poisoned_shard_is_left_out_only_if_it_is_discarded() {
    let (mut cluster, directory) = (cluster(1).await, tempfile::tempdir().unwrap());
    increment_both(cluster.node(1)).await;
    poison_first(cluster.node(1)).await;
    cluster.stop(1).await.unwrap();
    let (builder, export) = (cluster.builder(1), directory.path().join("export"));
    let error = builder.recover(&[], |_| true).await.unwrap_err();
    assert_error(&error, ErrorKind::Storage, "counters/0 is unusable");
    assert_error(&error, ErrorKind::Storage, "it panicked");

    let builder = builder.discard_shards(first());
    builder.export(export).await.unwrap();
    let confirm = |report: &RecoveryReport| {
        let group = &report.groups[0];
        (group.loss, group.deleted) == (DataLoss::Everything, Some(DeletedCopy::Discarded))
    };
    builder.recover(&[], confirm).await.unwrap();
    cluster.restart(1).await.unwrap();
    assert_eq!(increment_both(cluster.node(1)).await, [1, 2]);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_takes_only_the_damaged_shard_from_a_backup() {
    let (mut cluster, directory) = (cluster(1).await, tempfile::tempdir().unwrap());
    let backup = [directory.path().join("backup")];
    increment_both(cluster.node(1)).await;
    cluster.node(1).backup(&backup[0]).await.unwrap();
    increment_both(cluster.node(1)).await;
    snapshot_and_purge(cluster.node(1)).await;
    cluster.stop(1).await.unwrap();
    flip_a_bit(&cluster.directory(1).join("raft"));

    let builder = cluster.builder(1);
    let export = builder.export(directory.path().join("export")).await;
    for result in [export, builder.recover(&[], |_| true).await] {
        assert_error(&result.unwrap_err(), ErrorKind::Storage, "wrong checksum");
    }
    let confirm = |report: &RecoveryReport| report.to_string().contains("counters/0 is damaged");
    builder.recover(&backup, confirm).await.unwrap();
    cluster.restart(1).await.unwrap();
    assert_eq!(increment_both(cluster.node(1)).await, [2, 3]);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn repair_rebuilds_a_damaged_replica_from_the_only_intact_one() {
    let mut cluster = cluster(3).await;
    increment_both(cluster.node(2)).await;
    snapshot_and_purge(cluster.node(2)).await;
    cluster.compare_replicas().await.unwrap();
    cluster.stop(2).await.unwrap();
    flip_a_bit(&cluster.directory(2).join("raft"));
    cluster.restart(2).await.unwrap();
    cluster.node(2).failed().await;
    cluster.kill(3).await.unwrap();

    let plan = cluster.node(1).plan_repair(&[3], None).await.unwrap();
    assert_eq!(
        plan.groups
            .iter()
            .map(|group| group.failed)
            .collect::<Vec<_>>(),
        [Some(2)],
        "{plan}"
    );
    let unaccepted = cluster.node(1).repair(&[3], None).await.unwrap_err();
    assert_error(&unaccepted, ErrorKind::Rejected, "has failed on node 2");
    let deletions = first().map(|it| (it, 2)).into();
    let options = ChangeOptions::until(Instant::now() + PATIENCE);
    let manager = cluster.node(1).manager();
    manager
        .repair_deleting([3].into(), None, &deletions, &options)
        .await
        .unwrap();
    assert_eq!(increment_both(cluster.node(1)).await, [2, 2]);
    let is_done = |it: &OperationStatus| {
        matches!(it.intent, Intent::Repair { .. }) || it.outcome == Some(Outcome::Done)
    };
    eventually(|| cluster.node(1).operations().unwrap().iter().all(is_done)).await;
    assert_eq!(increment_both(cluster.node(2)).await, [3, 3]);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn repair_skips_a_shard_that_has_failed_on_every_survivor() {
    let mut cluster = cluster(3).await;
    let poisoned = shard(cluster.node(1), 0).propose("poison".to_owned()).await;
    poisoned.unwrap_err();
    // The last replica may never learn that the command is committed, because it has no leader.
    let has_failed = |id: &u64| !cluster.node(*id).failed_shards().is_empty();
    eventually(|| (1..=3).filter(has_failed).count() >= 2).await;
    let lost = (1..=3).find(|id| !has_failed(id)).unwrap_or(3);
    cluster.kill(lost).await.unwrap();

    let survivors: Vec<_> = cluster.nodes().collect();
    let plan = survivors[0].plan_repair(&[lost], None).await.unwrap();
    assert!(
        plan.skipped.keys().eq(&first()) && plan.groups.is_empty(),
        "{plan}"
    );
    survivors[0].repair(&[lost], None).await.unwrap();
    assert_eq!(
        shard(survivors[1], 1)
            .propose("a".to_owned())
            .await
            .unwrap(),
        1
    );
}

/// The state that cannot be saved is first in the node's own log, and then only in an export.
#[tokio::test(flavor = "multi_thread")]
async fn recovery_that_could_not_save_a_shard_changes_nothing() {
    let cluster = TestCluster::start(3, |node| node.shards::<Ambiguous>("state", 1)).await;
    let (mut cluster, directory) = (cluster.unwrap(), tempfile::tempdir().unwrap());
    let state = |node: &Node| {
        let shards = node.shards::<Ambiguous>("state").unwrap();
        shards.for_key("").with_timeout(PATIENCE)
    };
    cluster.stop(1).await.unwrap();
    state(cluster.node(2)).propose(()).await.unwrap();
    for id in 2..=3 {
        cluster.kill(id).await.unwrap();
    }
    let exports = [directory.path().join("export")];
    cluster.builder(2).export(&exports[0]).await.unwrap();
    for (id, exports) in [(2, &[][..]), (1, &exports)] {
        let error = cluster.builder(id).recover(exports, |_| true).await;
        assert_error(&error.unwrap_err(), ErrorKind::Storage, "a different value");
        cluster.restart(id).await.unwrap();
    }
    state(cluster.node(1)).propose(()).await.unwrap();
    for id in 1..=2 {
        cluster.kill(id).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_of_a_streaming_state_leaves_no_scratch_files() {
    let cluster = TestCluster::start(1, |node| node.shards::<FileState>("file", 1)).await;
    let mut cluster = cluster.unwrap();
    let file = |node: &Node| node.shards::<FileState>("file").unwrap().for_key("");
    file(cluster.node(1)).propose((1, 600_000)).await.unwrap();
    crate::snapshot(cluster.node(1)).await;
    cluster.stop(1).await.unwrap();
    cluster.builder(1).recover(&[], |_| true).await.unwrap();
    let states = fs::read_dir(cluster.directory(1).join("state")).unwrap();
    assert_eq!(states.count(), 1);
    cluster.restart(1).await.unwrap();
    assert_eq!(
        file(cluster.node(1)).propose((1, 1)).await.unwrap(),
        600_001
    );
    cluster.shutdown().await.unwrap();
}
