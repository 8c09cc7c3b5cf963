//! Backs up a simulated cluster, and restores it into storage that is not `kv`'s. The tests of `kv`
//! cover restarts and recovery on real processes.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;

use openraft::storage::RaftStateMachine as _;
use quicraft_manager::backup::{BackupError, BackupFile, verify};
use quicraft_manager::recovery::{Recovery, StoppedGroup, StoppedNode};
use quicraft_manager::{ChangeOptions, ClusterSpec, GroupSelection, GroupSpec, NodeRecord};
use quicraft_tests::cluster::CLUSTER_NAME;
use quicraft_tests::managed::{
    ManagedCluster, ManagedSpec, MetaMachine, MetaTypes, meta_name, orders,
};
use quicraft_tests::raft::{InMemory, Machine, MemLog, TypeConfig};
use quicraft_tests::sim::LIMIT;
use quicraft_transport::GroupId;
use quicraft_transport::openraft_010::MemorySnapshots;
use tokio::time::Instant;

use crate::returned::write;

/// Returns a cluster of three nodes and two groups, in which node 1 does not host `orders/0`.
async fn cluster() -> ManagedCluster {
    let cluster = ManagedCluster::formed(ManagedSpec::new([1, 2, 3], 2)).await;
    let groups = GroupSelection::Some([orders(0)].into());
    let options = ChangeOptions::until(Instant::now() + LIMIT);
    let placed = cluster.node(1).manager.place(1, groups, None, &options);
    placed.await.expect("node 1 leaves the group");
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_backup_has_the_latest_write_of_a_remote_group_and_restores_with_a_new_identity() {
    let cluster = cluster().await;
    let mut bytes = Vec::new();
    // The second backup must not reuse the snapshot of the first.
    for body in ["first", "second"] {
        assert!(write(&cluster, 2, body).await);
        bytes.clear();
        let backup = cluster.node(1).manager.backup(&mut bytes, LIMIT, |_| {});
        backup.await.expect("the backup succeeds");
    }
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("backup");
    std::fs::write(&path, bytes).expect("a file");
    let file = BackupFile::open(&path, |_, _| Ok(())).await;

    let (raft, meta) = (
        Arc::new(openraft::Config::default()),
        MetaMachine::default(),
    );
    let machines = BTreeMap::from([0, 1].map(|it| (orders(it), Machine::new(InMemory))));
    let (log, io) = (MemLog::<MetaTypes>::default(), MemorySnapshots::new());
    let id = GroupId::new(1);
    let group = GroupSpec::new(meta_name(), id, Arc::clone(&raft), log, meta.clone(), io);
    let opened = machines.clone();
    let open = move |name, id| {
        let (log, machine) = (MemLog::<TypeConfig>::default(), opened[&name].clone());
        let io = MemorySnapshots::new();
        let spec = GroupSpec::new(name, id, Arc::clone(&raft), log, machine, io);
        ready(Ok(StoppedGroup::new::<TypeConfig, _, _, _>(spec)))
    };
    let state = meta.meta();
    let node = StoppedNode::open::<MetaTypes, _, _, _, _>(9, directory.path(), state, group, open);
    let spec = ClusterSpec::new(9, [NodeRecord::new(9, ["10.9.9.9:4000"])]);
    let restore = Recovery::restore(spec, file.expect("it is intact"), CLUSTER_NAME);
    let node = node.await.expect("the storage opens");
    let plan = restore.expect("it fits").plan(node).await.expect("a plan");
    // Spawning shows that the future is `Send`.
    let uid = tokio::spawn(plan.run(|_| {})).await.expect("no panic");

    let state = meta.meta().state();
    assert_eq!(state.uid, uid.expect("the restore succeeds"));
    assert_ne!(state.uid, cluster.node(1).state().uid);
    assert!(state.nodes.keys().eq([&9]));
    let mut machine = machines[&orders(0)].clone();
    let commands = machine.applied().into_iter().map(|it| it.command);
    assert_eq!(commands.collect::<Vec<_>>(), ["first", "second"]);
    let (_, membership) = machine.applied_state().await.expect("it is in memory");
    assert!(membership.voter_ids().eq([9]));
}

#[tokio::test(start_paused = true)]
async fn a_backup_fails_with_the_reason_if_a_group_has_no_majority() {
    let mut cluster = cluster().await;
    cluster.crash(3);
    let mut bytes = Vec::new();
    let backup = cluster.node(1).manager.backup(&mut bytes, LIMIT, |_| {});
    let error = backup.await.expect_err("orders/0 has one of two voters");
    let is_named = matches!(&error, BackupError::Group { group, .. } if *group == orders(0));
    assert!(is_named, "{error}");
    let verified = verify(bytes.as_slice(), |_, _| Ok(())).await;
    let reason = error.to_string();
    assert!(matches!(verified, Err(BackupError::Incomplete { reason: it }) if it == reason));

    cluster.crash(2);
    bytes.clear();
    let backup = cluster.node(1).manager.backup(&mut bytes, LIMIT, |_| {});
    assert!(matches!(backup.await, Err(BackupError::Cluster(_))));
    assert!(bytes.is_empty());
}
