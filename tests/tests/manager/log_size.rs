//! Tests that a group's log is bounded in bytes, and that its files shrink when the disk is full.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use openraft::SnapshotPolicy;
use quicraft_certs::{Authority, ClusterName, CredentialStore, NodeId};
use quicraft_manager::{
    GroupName, GroupSpec, RaftManager, RaftManagerConfig, RequestOptions, raft_config,
};
use quicraft_storage::log_store::{LogStore, LogStoreOptions};
use quicraft_tests::raft::{Command, Machine};
use quicraft_transport::openraft_010::MemorySnapshots;
use quicraft_transport::{GroupId, Incarnation, Transport};
use tokio::time::{Instant, sleep};

const ENTRY_BYTES: u64 = 64 << 10;
const LOG_BYTES_MAX: u64 = 16 * ENTRY_BYTES;

fn size(folder: &Path) -> u64 {
    let files = std::fs::read_dir(folder).unwrap().flatten();
    files.flat_map(|it| it.metadata()).map(|it| it.len()).sum()
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !holds() {
        assert!(Instant::now() < deadline, "timed out: {what}");
        sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn large_entries_are_purged_by_size_and_a_full_disk_releases_the_rest() {
    let authority = Authority::new(ClusterName::new("space.test").unwrap()).unwrap();
    let issued = authority.issue(NodeId::new(1).unwrap()).unwrap();
    let credentials = CredentialStore::new(issued.credentials(&authority).unwrap());
    let transport = Transport::builder(credentials)
        .incarnation(Incarnation::unordered())
        .bind("127.0.0.1:0".parse().unwrap());
    let transport = transport.start().unwrap();
    let mut config = RaftManagerConfig::default();
    config.log_bytes_max = LOG_BYTES_MAX;
    config.disk_reserve_bytes = Some(u64::MAX);
    let manager = RaftManager::new(transport.handle(), config).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let mut options = LogStoreOptions::default();
    options.segment_bytes = 4 * LOG_BYTES_MAX;
    let store = LogStore::open(folder.path(), options).unwrap();

    let raft = Arc::new(openraft::Config {
        snapshot_policy: SnapshotPolicy::LogsSinceLast(1_000),
        max_in_snapshot_log_to_keep: 1_000,
        ..raft_config::lan()
    });
    let (name, id) = (GroupName::parse("orders/0").unwrap(), GroupId::new(7));
    let (log, machine) = (store.group(id).unwrap(), Machine::new());
    let sizes = log.sizes();
    let spec = GroupSpec::new(name, id, raft, log, machine, MemorySnapshots::new());
    let group = manager.start_group(spec.with_log_sizes(Arc::clone(&sizes)));
    let group = group.await.unwrap();
    let members = BTreeMap::from([(1, openraft::BasicNode::default())]);
    group.raft().initialize(members).await.unwrap();
    // Only the last entry takes the log over the limit, so the snapshot covers all entries.
    for _ in 0..LOG_BYTES_MAX / ENTRY_BYTES {
        let request = Command::new("x".repeat(ENTRY_BYTES.try_into().unwrap()));
        let options = RequestOptions::until(Instant::now() + Duration::from_secs(60));
        group.propose(request, options).await.unwrap();
    }
    let kept = || sizes.bytes(0..u64::MAX);
    until("the log is purged", || kept() <= LOG_BYTES_MAX / 4).await;
    assert!(kept() > LOG_BYTES_MAX / 4 - ENTRY_BYTES, "{}", kept());
    assert!(size(folder.path()) > LOG_BYTES_MAX);

    manager.watch_disk(store.disk());
    let is_released = || kept() == 0 && size(folder.path()) < 2 * ENTRY_BYTES;
    until("the files shrink", is_released).await;
    manager.shutdown().await;
    store.close().await.unwrap();
}
