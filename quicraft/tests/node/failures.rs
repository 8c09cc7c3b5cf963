//! Panics, states that cannot be saved, full disks and damaged files.

use std::fs;
use std::path::Path;

use futures_util::FutureExt as _;
use quicraft::manager::GroupAction;
use quicraft::manager::health::Reason;
use quicraft::testing::TestCluster;
use quicraft::{ErrorKind, Node, StateMachine};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use crate::{
    Counters, PATIENCE, assert_error, cluster, count, counters, eventually, increment, shard,
    snapshot,
};

#[tokio::test(flavor = "multi_thread")]
async fn panic_stops_only_its_shard_and_is_reported_again_after_a_restart() {
    let mut cluster = cluster(1).await;
    let shards = cluster.node(1).shards::<Counters>("counters").unwrap();
    let poisoned = shards.get(0).unwrap();
    let error = poisoned.propose("poison".to_owned()).await.unwrap_err();
    assert!(error.is_outcome_unknown(), "{error:?}");
    for _ in 0..2 {
        let node = cluster.node(1);
        let error = timeout(PATIENCE, node.failed()).await.unwrap();
        assert_error(&error, ErrorKind::ShardFailed, "the counter is poisoned");
        let shards = node.shards::<Counters>("counters").unwrap();
        let (poisoned, healthy) = (shards.get(0).unwrap(), shards.get(1).unwrap());
        let error = poisoned.read(|_| ()).await.unwrap_err();
        assert_error(&error, ErrorKind::ShardFailed, "counters/0");
        let error = poisoned.propose("a".to_owned()).await.unwrap_err();
        assert_error(&error, ErrorKind::ShardFailed, "counters/0");
        healthy.propose("a".to_owned()).await.unwrap();
        assert!(node.failed_shards().keys().eq([poisoned.name()]));
        assert!(node.stopped().now_or_never().is_none());
        cluster.restart(1).await.unwrap();
    }
    cluster.shutdown().await.unwrap();
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Ambiguous(Option<Option<u8>>);

impl StateMachine for Ambiguous {
    type Command = ();
    type Response = ();

    fn apply(&mut self, (): ()) {
        self.0 = Some(None);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn state_that_would_change_in_a_snapshot_is_reported_and_kept() {
    let cluster = TestCluster::start(1, |node| node.shards::<Ambiguous>("state", 1)).await;
    let mut cluster = cluster.unwrap();
    for _ in 0..2 {
        let node = cluster.node(1);
        let shard = node.shards::<Ambiguous>("state").unwrap().for_key("");
        let deadline = Instant::now() + PATIENCE;
        while node.snapshot_errors().is_empty() {
            assert!(Instant::now() < deadline, "no snapshot has failed");
            shard.propose(()).await.unwrap();
        }
        let error = &node.snapshot_errors()[0];
        assert_error(error, ErrorKind::Storage, "decodes to a different value");
        cluster.restart(1).await.unwrap();
        let shard = cluster.node(1).shards::<Ambiguous>("state").unwrap();
        assert_eq!(shard.for_key("").read(|it| it.0).await.unwrap(), Some(None));
    }
    cluster.stop(1).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_snapshot_reaches_the_backup_the_operator_and_the_health_report() {
    let cluster = TestCluster::start(2, |node| node.shards::<Ambiguous>("state", 1)).await;
    let (mut cluster, directory) = (cluster.unwrap(), tempfile::tempdir().unwrap());
    let node = cluster.node(1);
    let shard = node.shards::<Ambiguous>("state").unwrap().for_key("");
    shard.propose(()).await.unwrap();
    let backup = timeout(PATIENCE, node.backup(directory.path().join("backup"))).await;
    let error = backup.unwrap().unwrap_err();
    assert_error(
        &error,
        ErrorKind::Unavailable,
        "decodes to a different value",
    );
    assert_error(&error, ErrorKind::Unavailable, "node 2");

    let deadline = Instant::now() + PATIENCE;
    let group = node.manager().operations(shard.name()).unwrap();
    let error = group
        .act(GroupAction::Snapshot, deadline)
        .await
        .unwrap_err();
    assert!(error.to_string().contains("a different value"), "{error}");

    let mut events = node.manager().events();
    let is_reported = |reason: &Reason| match reason {
        Reason::SnapshotFailed { groups, .. } => groups[0] == *shard.name(),
        _ => false,
    };
    while !node.health().reasons.iter().any(is_reported) {
        drop(timeout(PATIENCE, events.recv()).await.unwrap());
    }
    assert!(node.health().is_live());
    for id in 1..=2 {
        cluster.stop(id).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_are_refused_while_the_disk_is_low() {
    let mut cluster = cluster(1).await;
    increment(cluster.node(1), "a").await;
    cluster.reconfigure(|node| {
        counters(node).configure_manager(|config| config.disk_reserve_bytes = Some(u64::MAX))
    });
    cluster.restart(1).await.unwrap();
    let (shard, mut applied) = (shard(cluster.node(1), "a"), 1);
    let deadline = Instant::now() + PATIENCE;
    // The free space is measured in the background.
    let error = loop {
        assert!(Instant::now() < deadline, "no command was refused");
        match shard.propose("a".to_owned()).await {
            Ok(count) => applied = count,
            Err(error) => break error,
        }
    };
    assert_error(&error, ErrorKind::Unavailable, "space");
    assert_eq!(count(cluster.node(1), "a").await, applied);
    cluster.stop(1).await.unwrap();
}

/// Makes the first shard depend on its snapshot.
pub(crate) async fn snapshot_and_purge(node: &Node) {
    snapshot(node).await;
    let group = node.manager().operations(&"counters/0".parse().unwrap());
    let (purge, deadline) = (GroupAction::Purge { upto: 1 }, Instant::now() + PATIENCE);
    group.unwrap().act(purge, deadline).await.unwrap();
}

/// Damages the data in the first shard's snapshot.
pub(crate) fn flip_a_bit(raft: &Path) {
    let file = raft.join("snapshots/2.snapshot");
    let mut bytes = fs::read(&file).unwrap();
    bytes[20] ^= 1;
    fs::write(file, bytes).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_damaged_files_serves_nothing_from_them() {
    type Damage = fn(&Path);
    let damages: [(&str, Damage); 3] = [
        ("wrong checksum", flip_a_bit),
        ("missing or outdated", |raft| {
            fs::remove_file(raft.join("snapshots/2.snapshot")).unwrap();
        }),
        ("missing", |raft| fs::remove_dir_all(raft).unwrap()),
    ];
    for (text, damage) in damages {
        let mut cluster = cluster(1).await;
        snapshot_and_purge(cluster.node(1)).await;
        cluster.stop(1).await.unwrap();
        damage(&cluster.directory(1).join("raft"));
        let error = match cluster.restart(1).await {
            Ok(()) => {
                let shards = cluster.node(1).shards::<Counters>("counters").unwrap();
                let error = shards.get(0).unwrap().read(|_| ()).await.unwrap_err();
                assert!(cluster.node(1).failed().now_or_never().is_some());
                error
            }
            Err(error) => error,
        };
        assert_error(&error, ErrorKind::Storage, text);
        assert_error(&error, ErrorKind::Storage, "replace this node");
        cluster.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_snapshot_is_rebuilt_for_a_new_node() {
    let mut cluster = cluster(1).await;
    let first = |node: &Node| node.shards::<Counters>("counters").unwrap().get(0).unwrap();
    let leader = cluster.node(1).clone();
    first(&leader).propose("a".to_owned()).await.unwrap();
    snapshot_and_purge(&leader).await;
    flip_a_bit(&cluster.directory(1).join("raft"));
    tokio::select! {
        added = timeout(PATIENCE, cluster.add_node()) => assert_eq!(added.unwrap().unwrap(), 2),
        error = leader.failed() => panic!("{error:?}"),
    }
    // The leader can start again only if its own file was replaced.
    cluster.restart(1).await.unwrap();
    for node in cluster.nodes() {
        let shard = first(node).with_timeout(PATIENCE);
        assert_eq!(shard.read(|it| it.0["a"]).await.unwrap(), 1);
    }
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_snapshot_is_replaced_while_the_node_runs_and_when_it_stops() {
    let mut cluster = cluster(1).await;
    let first = |node: &Node| {
        let shards = node.shards::<Counters>("counters").unwrap();
        shards.get(0).unwrap().with_timeout(PATIENCE)
    };
    first(cluster.node(1))
        .propose("a".to_owned())
        .await
        .unwrap();
    snapshot_and_purge(cluster.node(1)).await;
    let file = cluster.directory(1).join("raft/snapshots/2.snapshot");
    for is_killed in [false, true] {
        fs::remove_file(&file).unwrap();
        if is_killed {
            eventually(|| file.exists()).await;
            cluster.kill(1).await.unwrap();
        } else {
            cluster.stop(1).await.unwrap();
        }
        cluster.restart(1).await.unwrap();
        let shard = first(cluster.node(1));
        assert_eq!(shard.read(|counters| counters.0["a"]).await.unwrap(), 1);
    }
    cluster.shutdown().await.unwrap();
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
async fn node_stops_if_its_directory_is_deleted_but_not_if_it_is_renamed() {
    let cluster = cluster(3).await;
    increment(cluster.node(1), "a").await;
    let (renamed, moved) = (
        cluster.directory(2),
        cluster.directory(2).with_extension("moved"),
    );
    fs::rename(&renamed, &moved).unwrap();
    // Deleting it in place could fail, because the node may create a file meanwhile.
    let deleted = cluster.directory(3).with_extension("deleted");
    fs::rename(cluster.directory(3), &deleted).unwrap();
    fs::remove_dir_all(deleted.join("raft/log")).unwrap();
    let error = timeout(PATIENCE, cluster.node(3).stopped()).await.unwrap();
    assert_error(&error, ErrorKind::Storage, "deleted, replaced or unmounted");
    assert_eq!(increment(cluster.node(2), "a").await, 2);
    snapshot(cluster.node(2)).await;
    assert!(moved.join("raft/snapshots/2.snapshot").exists() && !renamed.exists());
    assert!(cluster.node(2).stopped().now_or_never().is_none());
}
