//! Membership changes, new shards, zones, backups and recovery.

use std::fs;
use std::net::UdpSocket;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::Duration;

use futures_util::FutureExt as _;
use quicraft::ErrorKind;
use quicraft::manager::recovery::{DataLoss, RecoveryReport};
use quicraft::manager::zones::Zone;
use quicraft::manager::{ChangeOptions, GroupAction, GroupSelection, NodeRecord, NodeStanding};
use quicraft::testing::TestCluster;
use quicraft::transport::{LinkState, NodeId, RestoreState};
use tokio::time::{Instant, timeout};

use crate::file_state::FileState;
use crate::{
    Counters, PATIENCE, assert_error, cluster, count, counters, eventually, increment, leader,
    snapshot,
};

#[tokio::test(flavor = "multi_thread")]
async fn streaming_state_reaches_a_new_node_and_survives_its_restart() {
    let cluster = TestCluster::start(1, |node| node.shards::<FileState>("file", 1)).await;
    let mut cluster = cluster.unwrap();
    let shard = |node: &quicraft::Node| node.shards::<FileState>("file").unwrap().for_key("");
    let first = shard(cluster.node(1));
    for byte in 0..3 {
        first.propose((byte, 300_000)).await.unwrap();
    }
    snapshot(cluster.node(1)).await;
    let group = cluster.node(1).manager().operations(first.name()).unwrap();
    let (purge, deadline) = (GroupAction::Purge { upto: 1 }, Instant::now() + PATIENCE);
    group.act(purge, deadline).await.unwrap();
    assert_eq!(cluster.add_node().await.unwrap(), 2);
    assert_eq!(first.propose((9, 1)).await.unwrap(), 900_001);
    let expected = first.read(|state| fs::read(&state.path).unwrap()).await;
    let expected = expected.unwrap();
    for _ in 0..2 {
        let second = shard(cluster.node(2)).with_timeout(PATIENCE);
        let read = second.read(|state| (state.loaded, fs::read(&state.path).unwrap()));
        let (loaded, bytes) = read.await.unwrap();
        assert!(loaded >= 900_000 && bytes == expected, "{loaded}");
        cluster.restart(2).await.unwrap();
    }
    cluster.shutdown().await.unwrap();
}

/// The read is not polled between its confirmation and its closure, as on a busy machine. The
/// runtime has one thread, so that the read cannot complete in its first poll.
#[tokio::test]
async fn confirmed_read_fails_if_its_replica_is_deleted_first() {
    let cluster = TestCluster::start(1, |node| node.shards::<FileState>("file", 1)).await;
    let mut cluster = cluster.unwrap();
    cluster.add_node().await.unwrap();
    let shard = cluster.node(1).shards::<FileState>("file").unwrap();
    let shard = shard.for_key("").with_timeout(PATIENCE);
    assert_eq!(shard.propose((7, 1)).await.unwrap(), 1);

    let mut slow = Box::pin(shard.read(|state| state.path.exists()));
    assert!(slow.as_mut().now_or_never().is_none());
    // The leader confirms reads in order, so this confirms the first read too.
    let path = shard.read(|state| state.path.clone()).await.unwrap();
    let options = ChangeOptions::until(Instant::now() + PATIENCE);
    let manager = cluster.node(2).manager();
    let groups = GroupSelection::Some([shard.name().clone()].into());
    manager.place(1, groups, None, &options).await.unwrap();
    assert!(!path.exists());

    assert_error(&slow.await.unwrap_err(), ErrorKind::Unavailable, "file/0");
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_node_stops_and_the_others_continue() {
    let cluster = cluster(3).await;
    increment(cluster.node(3), "a").await;
    cluster.node(1).remove_node(3).await.unwrap();
    let error = timeout(PATIENCE, cluster.node(3).failed()).await.unwrap();
    assert_error(&error, ErrorKind::Stopped, "node 3 is removed");
    let error = cluster.node(3).stopped().await;
    assert_error(&error, ErrorKind::Stopped, "node 3 is removed");
    assert_eq!(error.exit_code(), ExitCode::from(10));
    cluster.node(2).remove_node(2).await.unwrap();
    assert_eq!(increment(cluster.node(1), "a").await, 2);
    let error = cluster.node(1).remove_node(1).await.unwrap_err();
    assert_error(&error, ErrorKind::Rejected, "node 1");
    assert_eq!(error.exit_code(), ExitCode::FAILURE);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_can_be_added_in_a_later_release() {
    let mut cluster = cluster(2).await;
    cluster.reconfigure(|node| counters(node).shards::<Counters>("more", 3).release(2));
    for id in 1..=2 {
        cluster.restart(id).await.unwrap();
    }
    for _ in 0..2 {
        cluster.node(1).create_shards("more").await.unwrap();
    }
    // A restarted node confirms its list of members in the background.
    eventually(|| cluster.node(1).lowest_release().is_some()).await;
    assert_eq!(cluster.node(1).lowest_release(), Some(2));
    for shard in cluster.node(2).shards::<Counters>("more").unwrap().iter() {
        assert_eq!(shard.propose("a".to_owned()).await.unwrap(), 1);
    }
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn leaders_move_to_the_preferred_zone() {
    let cluster = cluster(3).await;
    let (node, zone) = (cluster.node(1), |id| {
        format!("zone-{id}").parse::<Zone>().unwrap()
    });
    let wanted = leader(node, "a").await % 3 + 1;
    for id in 1..=3 {
        node.set_zone(id, zone(id)).await.unwrap();
    }
    let mut events = node.manager().events();
    node.prefer_leaders_in([zone(wanted)]).await.unwrap();
    while leader(node, "a").await != wanted {
        drop(timeout(PATIENCE, events.recv()).await.unwrap());
    }
    assert_eq!(node.status().await.unwrap().nodes.len(), 3);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_is_restored_as_a_new_cluster() {
    let (old, directory) = (cluster(1).await, tempfile::tempdir().unwrap());
    let backup = directory.path().join("backup");
    increment(old.node(1), "a").await;
    old.node(1).backup(&backup).await.unwrap();
    increment(old.node(1), "a").await;
    old.shutdown().await.unwrap();
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);

    let mut new = cluster(2).await;
    new.stop(1).await.unwrap();
    let error = new.builder(1).restore(&backup).await.unwrap_err();
    assert_error(&error, ErrorKind::Rejected, "node 1");
    for id in 1..=2 {
        new.stop(id).await.unwrap();
        fs::remove_dir_all(new.directory(id)).unwrap();
    }
    for count in [1, 99] {
        new.reconfigure(move |node| node.shards::<Counters>("counters", count));
        let error = new.builder(1).restore(&backup).await.unwrap_err();
        assert_error(
            &error,
            ErrorKind::Rejected,
            &format!("this node declares {count}"),
        );
    }
    new.reconfigure(counters);
    new.builder(1).restore(&backup).await.unwrap();
    for id in 1..=2 {
        new.restart(id).await.unwrap();
    }
    assert_eq!(count(new.node(2), "a").await, 1);
    new.shutdown().await.unwrap();
}

/// Backs up a cluster of three members, and leaves only node 1 running, on the restored backup.
async fn restored_node_alone(mut cluster: TestCluster) -> TestCluster {
    let backup = cluster.directory(1).with_extension("backup");
    increment(cluster.node(1), "a").await;
    cluster.node(1).backup(&backup).await.unwrap();
    for id in 1..=3 {
        cluster.kill(id).await.unwrap();
        fs::remove_dir_all(cluster.directory(id)).unwrap();
    }
    cluster.builder(1).restore(&backup).await.unwrap();
    cluster.restart(1).await.unwrap();
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_node_serves_once_most_members_have_joined() {
    let mut cluster = restored_node_alone(cluster(3).await).await;
    let node = cluster.node(1);
    let shard = crate::shard(node, "a");
    let stored = shard.read_local(0, |counters| counters.0.get("a").copied());
    assert_eq!(stored.await.unwrap().0, Some(1));
    let shard = shard.with_timeout(Duration::from_secs(2));
    let (proposed, read) = tokio::join!(shard.propose("a".to_owned()), shard.read(|_| ()));
    let reason = "waits for most members to join";
    for error in [proposed.unwrap_err(), read.unwrap_err()] {
        assert_error(&error, ErrorKind::Unavailable, reason);
    }
    let health = node.health();
    assert!(!health.is_ready() && health.is_live());
    assert!(health.to_string().contains(reason), "{health}");

    cluster.restart(2).await.unwrap();
    assert_eq!(increment(cluster.node(1), "a").await, 2);
    eventually(|| cluster.node(1).health().is_ready()).await;
    for id in 1..=2 {
        cluster.kill(id).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_node_creates_and_deletes_no_shard_while_it_has_the_only_copy() {
    let declare = |node| {
        counters(node)
            .named_shards::<Counters>("rooms")
            .replicas("rooms", 3)
    };
    let cluster = TestCluster::start(3, declare).await.unwrap();
    let rooms = cluster.node(1).named_shards::<Counters>("rooms").unwrap();
    rooms.with_timeout(PATIENCE).create("old").await.unwrap();

    let mut cluster = restored_node_alone(cluster).await;
    let rooms = cluster.node(1).named_shards::<Counters>("rooms").unwrap();
    let rooms = rooms.with_timeout(PATIENCE);
    assert!(rooms.get("old").await.unwrap().is_some());
    let impatient = rooms.clone().with_timeout(Duration::from_secs(3));
    let (created, deleted) = tokio::join!(impatient.create("new"), impatient.delete("old"));
    for error in [created.map(drop).unwrap_err(), deleted.unwrap_err()] {
        assert_error(
            &error,
            ErrorKind::Unavailable,
            "waits for most members to join",
        );
    }

    let (created, restarted) = tokio::join!(rooms.create("new"), cluster.restart(2));
    restarted.unwrap();
    assert_eq!(created.unwrap().replicas(), [1, 2]);
    assert!(rooms.delete("old").await.unwrap());
    for id in 1..=2 {
        cluster.kill(id).await.unwrap();
    }
}

/// No node runs the undeclared shards, so node 2 cannot finish joining until they are retired. They sort
/// first, and are more than a change handles concurrently.
#[tokio::test(flavor = "multi_thread")]
async fn restored_shards_accept_writes_while_others_cannot_be_copied() {
    let both = |node| counters(node).shards::<Counters>("archive", 33);
    let mut cluster = restored_node_alone(TestCluster::start(3, both).await.unwrap()).await;
    cluster.reconfigure(counters);
    for id in 1..=2 {
        cluster.restart(id).await.unwrap();
    }

    let node = cluster.node(1);
    for shard in node.shards::<Counters>("counters").unwrap().iter() {
        let shard = shard.with_timeout(PATIENCE);
        assert_eq!(shard.propose(shard.name().to_string()).await.unwrap(), 1);
    }
    let state = node.manager().cluster_state().unwrap();
    assert_eq!(state.standing(2), Some(NodeStanding::Joining));
    for id in 1..=2 {
        cluster.kill(id).await.unwrap();
    }
}

/// A node that is added later is not waited for, even after a restart.
#[tokio::test(flavor = "multi_thread")]
async fn restored_node_serves_once_its_absent_members_are_removed() {
    let mut cluster = restored_node_alone(cluster(3).await).await;
    for id in 2..=3 {
        cluster.node(1).remove_node(id).await.unwrap();
    }
    assert_eq!(increment(cluster.node(1), "a").await, 2);

    let node = cluster.node(1);
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let is_joining = || {
        node.manager()
            .cluster_state()
            .unwrap()
            .standing(4)
            .is_some()
    };
    tokio::select! {
        added = node.add_node(4, silent.local_addr().unwrap()) => panic!("{added:?}"),
        () = eventually(is_joining) => {}
    }
    cluster.restart(1).await.unwrap();
    assert_eq!(increment(cluster.node(1), "a").await, 3);
    cluster.kill(1).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_or_recovered_node_refuses_requests_next_to_the_old_majority() {
    for is_restore in [true, false] {
        let (mut cluster, directory) = (cluster(3).await, tempfile::tempdir().unwrap());
        let backup = directory.path().join("backup");
        cluster.node(1).backup(&backup).await.unwrap();
        cluster.stop(1).await.unwrap();
        if is_restore {
            fs::remove_dir_all(cluster.directory(1)).unwrap();
            cluster.builder(1).restore(&backup).await.unwrap();
        } else {
            cluster.builder(1).recover(&[], |_| true).await.unwrap();
        }
        cluster.restart(1).await.unwrap();
        let node = cluster.node(1);
        // The first request is made before the node has had contact with its members.
        let shard = crate::shard(node, "a");
        for error in [
            shard.propose("a".to_owned()).await.unwrap_err(),
            shard.read(|_| ()).await.unwrap_err(),
            shard.read_local(0, |_| ()).await.unwrap_err(),
        ] {
            assert_error(&error, ErrorKind::Unavailable, "quicraft replace");
        }
        let reason = "nodes [2, 3] of the member list belong to another";
        eventually(|| node.health().to_string().contains(reason)).await;
        assert!(!node.health().is_ready() && node.health().is_live());
        eventually(|| (2..=3).all(|id| cluster.node(id).health().is_ready())).await;
        if is_restore {
            // A node of the old cluster would tell an empty peer that it has lost its disk.
            for id in 2..=3 {
                cluster.stop(id).await.unwrap();
                fs::remove_dir_all(cluster.directory(id)).unwrap();
            }
            for id in 2..=3 {
                cluster.restart(id).await.unwrap();
            }
            eventually(|| cluster.nodes().all(|node| node.health().is_ready())).await;
        }
        cluster.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_takes_the_newest_copy_among_the_survivors() {
    let (mut cluster, directory) = (cluster(3).await, tempfile::tempdir().unwrap());
    cluster.stop(1).await.unwrap();
    increment(cluster.node(2), "a").await;
    for id in 2..=3 {
        cluster.kill(id).await.unwrap();
    }
    let exports = [directory.path().join("export")];
    cluster.builder(2).export(&exports[0]).await.unwrap();
    let survivor = cluster.builder(1);
    let error = survivor.recover(&exports, |_| false).await.unwrap_err();
    assert_error(&error, ErrorKind::Rejected, "not confirmed");
    survivor.recover(&exports, |_| true).await.unwrap();
    fs::remove_dir_all(cluster.directory(2)).unwrap();
    for id in 1..=2 {
        cluster.restart(id).await.unwrap();
    }
    assert_eq!(increment(cluster.node(1), "a").await, 2);
    cluster.shutdown().await.unwrap();
}

/// Returns the plan for recovering node `id` with `exports`, and declines it.
async fn recovery_plan(cluster: &TestCluster, id: u64, exports: &[PathBuf]) -> RecoveryReport {
    let (survivor, mut plan) = (cluster.builder(id), None);
    let decline = |report: &RecoveryReport| {
        plan = Some(report.clone());
        false
    };
    survivor.recover(exports, decline).await.unwrap_err();
    plan.unwrap()
}

/// Plans to recover node `id` with an export of node `other`, and returns the number of groups that are
/// promised to lose nothing.
async fn groups_without_loss(cluster: &TestCluster, id: u64, other: u64) -> usize {
    let directory = tempfile::tempdir().unwrap();
    let export = directory.path().join("export");
    cluster.builder(other).export(&export).await.unwrap();
    let groups = recovery_plan(cluster, id, &[export]).await.groups;
    let promised = groups
        .iter()
        .filter(|group| group.loss == DataLoss::Nothing);
    promised.count()
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_does_not_count_an_export_whose_node_has_run_since() {
    let mut cluster = cluster(3).await;
    let export = cluster.directory(2).with_extension("export");
    cluster.stop(2).await.unwrap();
    cluster.builder(2).export(&export).await.unwrap();
    cluster.restart(2).await.unwrap();
    cluster.compare_replicas().await.unwrap();
    let link = cluster.node(3).transport().peer(NodeId::new(2).unwrap());
    eventually(|| link.status().state == LinkState::Up).await;
    drop(link);
    cluster.stop(3).await.unwrap();
    increment(cluster.node(1), "a").await;
    for id in [1, 2] {
        cluster.kill(id).await.unwrap();
    }

    let plan = recovery_plan(&cluster, 3, std::slice::from_ref(&export)).await;
    assert!(plan.groups.iter().all(|it| it.loss != DataLoss::Nothing));
    let advice = "The export of node 2 is older than that node's last start.";
    assert!(plan.to_string().contains(advice), "{plan}");
    assert_eq!(groups_without_loss(&cluster, 3, 2).await, 3);

    // A current export counts, even if the operator also passes the outdated one.
    let current = export.with_extension("current");
    cluster.builder(2).export(&current).await.unwrap();
    let plan = recovery_plan(&cluster, 3, &[export, current]).await;
    let losses: Vec<_> = plan.groups.iter().map(|group| group.loss).collect();
    assert_eq!(losses, [DataLoss::Nothing; 3], "{plan}");
    assert!(!plan.to_string().contains(advice), "{plan}");
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_does_not_count_a_survivor_that_has_an_older_copy() {
    let mut cluster = cluster(3).await;
    let (data, copy) = (
        cluster.directory(2),
        cluster.directory(2).with_extension("copy"),
    );
    cluster.stop(2).await.unwrap();
    let copied = Command::new("cp").arg("-a").args([&data, &copy]).status();
    assert!(copied.unwrap().success());
    cluster.restart(2).await.unwrap();
    cluster.compare_replicas().await.unwrap();
    let link = cluster.node(3).transport().peer(NodeId::new(2).unwrap());
    eventually(|| link.status().state == LinkState::Up).await;
    drop(link);
    cluster.stop(3).await.unwrap();
    increment(cluster.node(1), "a").await;
    for id in [1, 2] {
        cluster.kill(id).await.unwrap();
    }
    assert_eq!(groups_without_loss(&cluster, 3, 2).await, 3);

    fs::remove_dir_all(&data).unwrap();
    fs::rename(copy, data).unwrap();
    for id in [2, 3] {
        cluster.restart(id).await.unwrap();
    }
    let state = cluster.node(2).transport().restore_state();
    eventually(|| *state.borrow() == RestoreState::Behind).await;
    for id in [2, 3] {
        cluster.kill(id).await.unwrap();
    }
    assert_eq!(groups_without_loss(&cluster, 3, 2).await, 0);
    assert_eq!(groups_without_loss(&cluster, 2, 3).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn undeclared_shards_are_kept_until_they_are_retired() {
    let both = |node| counters(node).shards::<FileState>("file", 3);
    let mut cluster = TestCluster::start(2, both).await.unwrap();
    let file = |node: &quicraft::Node| {
        node.shards::<FileState>("file")
            .unwrap()
            .for_key("")
            .with_timeout(PATIENCE)
    };
    file(cluster.node(1)).propose((7, 5)).await.unwrap();
    let error = cluster.node(1).retire_shards("file").await.unwrap_err();
    assert_error(&error, ErrorKind::Rejected, "this node uses them");

    cluster.node(1).hold_release().await.unwrap();
    cluster
        .upgrade(|node| counters(node).release(1))
        .await
        .unwrap();
    let error = cluster.node(1).retire_shards("file").await.unwrap_err();
    assert_error(&error, ErrorKind::Rejected, "call activate_release first");
    let error = cluster.node(1).remove_node(2).await.unwrap_err();
    assert_error(&error, ErrorKind::Config, "declare them again");
    cluster.reconfigure(both);
    for id in [1, 2] {
        cluster.restart(id).await.unwrap();
    }
    assert_eq!(file(cluster.node(2)).propose((7, 1)).await.unwrap(), 6);

    cluster
        .upgrade(|node| counters(node).release(1))
        .await
        .unwrap();
    cluster.node(1).activate_release().await.unwrap();
    // An addition that was interrupted cannot be repeated or undone until the shards are retired.
    let (node, absent) = (cluster.node(1), UdpSocket::bind("127.0.0.1:0").unwrap());
    let record = NodeRecord::new(9, [absent.local_addr().unwrap().to_string()]);
    let options = ChangeOptions::until(Instant::now() + PATIENCE);
    tokio::select! {
        added = node.manager().add_node(record, GroupSelection::All, &options) => panic!("{added:?}"),
        () = eventually(|| node.topology().members.contains_key(&9)) => {}
    }
    let retired = timeout(PATIENCE, node.retire_shards("file")).await;
    assert_eq!(retired.unwrap().unwrap(), 3);
    node.remove_node(9).await.unwrap();
    let is_empty = |id| {
        fs::read_dir(cluster.directory(id).join("state"))
            .unwrap()
            .count()
            == 0
    };
    eventually(|| is_empty(1) && is_empty(2)).await;
    cluster.add_node().await.unwrap();
    cluster.shutdown().await.unwrap();
}

#[tokio::test]
async fn topology_lists_the_members_and_the_replicas_of_each_shard() {
    let cluster = TestCluster::start(2, counters).await.unwrap();
    let topology = cluster.node(2).topology();
    assert_eq!(topology.members.keys().collect::<Vec<_>>(), [&1, &2]);
    assert_eq!(topology.shards.values().collect::<Vec<_>>(), [&[1, 2]; 2]);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn set_of_shards_that_does_not_fit_into_one_entry_is_created_and_retired() {
    let small = |node| counters(node).configure_transport(|it| it.entry_bytes_max = 2_000);
    let (mut cluster, name) = (TestCluster::start(1, small).await.unwrap(), "x".repeat(40));
    let declared = name.clone();
    cluster.reconfigure(move |node| small(node).shards::<Counters>(&declared, 50));
    cluster.restart(1).await.unwrap();
    cluster.node(1).create_shards(&name).await.unwrap();
    cluster.reconfigure(small);
    cluster.restart(1).await.unwrap();
    assert_eq!(cluster.node(1).retire_shards(&name).await.unwrap(), 50);
    cluster.shutdown().await.unwrap();
}
