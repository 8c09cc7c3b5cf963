//! Backs up a simulated cluster, and restores it into storage that is not `kv`'s. The tests of `kv`
//! cover restarts and recovery on real processes.

use std::future::ready;

use openraft::storage::RaftStateMachine as _;
use quicraft_manager::backup::{BackupError, BackupFile, verify};
use quicraft_manager::recovery::{Recovery, StoppedGroup, StoppedNode};

use super::*;

/// Returns a cluster of three nodes and two groups, in which node 1 does not host `orders/0`.
async fn cluster() -> ManagedCluster {
    let cluster = ManagedCluster::of(3, 2).await;
    cluster.place(1, 1, None).await.unwrap();
    cluster
}

/// Takes a backup on node 1, and returns the bytes that were written and the error, if any.
async fn back_up(cluster: &ManagedCluster) -> (Vec<u8>, Option<BackupError>) {
    let mut bytes = Vec::new();
    let result = cluster.manager(1).backup(&mut bytes, LIMIT, |_| {}).await;
    (bytes, result.err())
}

#[tokio::test(start_paused = true)]
async fn backup_has_the_latest_write_of_a_remote_group_and_restores_with_a_new_identity() {
    let (cluster, directory) = (cluster().await, tempfile::tempdir().unwrap());
    let path = directory.path().join("backup");
    // The second backup must not reuse the snapshot of the first.
    for body in ["first", "second"] {
        cluster.try_write(2, body).await.unwrap();
        let bytes = assert_matches!(back_up(&cluster).await, (bytes, None) => bytes);
        std::fs::write(&path, bytes).unwrap();
    }
    let file = BackupFile::open(&path, |_, _| Ok(())).await.unwrap();

    let (raft, meta) = (Arc::default(), MetaMachine::default());
    let machines = BTreeMap::from([0, 1].map(|it| (orders(it), Machine::new())));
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
    let restore = Recovery::restore(spec, file, CLUSTER_NAME).unwrap();
    let plan = restore.plan(node.await.unwrap()).await.unwrap();
    // Spawning shows that the future is `Send`.
    let uid = tokio::spawn(plan.run(|_| {})).await.unwrap().unwrap();

    let state = meta.meta().state();
    assert_eq!(state.uid, uid);
    assert_ne!(state.uid, cluster.node(1).state().uid);
    assert!(state.nodes.keys().eq([&9]));
    let mut machine = machines[&orders(0)].clone();
    let commands = machine.applied().into_iter().map(|it| it.command);
    assert_eq!(Vec::from_iter(commands), ["first", "second"]);
    let (_, membership) = machine.applied_state().await.unwrap();
    assert!(membership.voter_ids().eq([9]));
}

#[tokio::test(start_paused = true)]
async fn backup_fails_with_the_reason_if_a_group_has_no_majority() {
    let mut cluster = cluster().await;
    cluster.crash(3);
    let (bytes, error) = back_up(&cluster).await;
    assert_matches!(&error, Some(BackupError::Group { group, .. }) if *group == orders(0));
    let verified = verify(bytes.as_slice(), |_, _| Ok(())).await;
    let expected = error.unwrap().to_string();
    assert_matches!(verified, Err(BackupError::Incomplete { reason }) if reason == expected);

    cluster.crash(2);
    let (bytes, error) = back_up(&cluster).await;
    assert_matches!(error, Some(BackupError::Cluster(_)));
    assert!(bytes.is_empty());
}
