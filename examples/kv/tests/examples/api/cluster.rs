//! Tests of complete nodes, with real Raft groups on the store, within one process.

use futures_util::future::select_ok;
use quicraft_examples::kv::shard::group_of;
use quicraft_examples::kv::{
    Config, DataFolder, KvGroup, KvHost, Settings, Store, StoreOptions, TypeConfig,
};
use quicraft_transport::openraft_010::FileSnapshots;
use tempfile::TempDir;

use super::{WAIT, Wires};
use crate::support::{CLUSTER, LONG, wait_until_unlocked};

type Metrics = openraft::RaftMetrics<TypeConfig>;

fn config(node: u64, nodes: u64, folder: &TempDir, wires: &Wires) -> Config {
    let peers = (1..=nodes).filter(|&id| id != node);
    let settings = Settings::from_toml(&format!(
        "cluster = {CLUSTER:?}
        node = {node}
        data = {:?}
        listen = '{}'
        http = '127.0.0.1:{}'
        peers = {:?}
        ca = 'ca.pem'
        cert = 'cert.pem'
        key = 'key.pem'
        groups = 3
        read-only-admin = false
        election-min-ms = 3000
        election-max-ms = 6000",
        folder.path().join(format!("node-{node}")),
        wires.address(node),
        8000 + node,
        peers
            .map(|id| format!("{id}={}@127.0.0.1:{}", wires.address(id), 8000 + id))
            .collect::<Vec<_>>(),
    ));
    Config::new(settings.unwrap()).unwrap()
}

async fn open(node: u64, folder: &TempDir) -> Store {
    let data = folder.path().join(format!("node-{node}"));
    // openraft joins neither its state machine task nor its snapshot task, so they release the
    // store shortly after the Raft instance stops.
    let lock = data.join("lock");
    let unlocked = tokio::task::spawn_blocking(move || wait_until_unlocked(&lock));
    unlocked.await.unwrap();
    let data = DataFolder::open(&data, CLUSTER, node).unwrap();
    Store::open(data, StoreOptions::default()).unwrap()
}

async fn start(node: u64, nodes: u64, folder: &TempDir, wires: &Wires) -> KvHost {
    start_as(config(node, nodes, folder, wires), folder, wires).await
}

async fn start_as(config: Config, folder: &TempDir, wires: &Wires) -> KvHost {
    let node = config.node;
    let store = open(node, folder).await;
    let received = config.data.join("received");
    std::fs::create_dir_all(&received).unwrap();
    let snapshots = FileSnapshots::new(&received);
    KvHost::start(config, store, wires.handle(node), snapshots)
        .await
        .unwrap()
}

/// Waits until all nodes are in the cluster and all groups are open everywhere.
async fn formed(hosts: &[&KvHost]) {
    for host in hosts {
        let formed = host.manager().wait_for_cluster_formation(LONG).await;
        let all = || hosts.iter().map(|host| host.manager().formation());
        assert!(formed.is_ok(), "{:?}", all().collect::<Vec<_>>());
    }
}

/// Waits for a leader that has heard from a majority, and returns its handle to the group.
async fn leader(hosts: &[&KvHost], group: u64) -> KvGroup {
    let leads = hosts.iter().map(|host| {
        let open = host.groups()[&group].clone();
        Box::pin(async move {
            let leads = |m: &Metrics| m.state.is_leader() && m.last_quorum_acked.is_some();
            let waited = open.raft().wait(WAIT).metrics(leads, "a leader").await;
            waited.map(|_| open)
        })
    });
    select_ok(leads).await.unwrap().0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bootstrap_nodes_rotate_across_groups() {
    let folder = tempfile::tempdir().unwrap();
    let wires = Wires::new(2);
    let one = start(1, 2, &folder, &wires).await;
    let two = start(2, 2, &folder, &wires).await;
    formed(&[&one, &two]).await;
    let state = two.cluster().state();
    for (group, founder) in [(0, 1), (1, 2), (2, 1)] {
        leader(&[&one, &two], group).await;
        let family = two.family().unwrap();
        let name = family.group(group.try_into().unwrap()).unwrap();
        let record = &state.groups[&name];
        assert_eq!((record.id, record.founder), (group, founder));
        assert_eq!(record.voters, [1, 2].into());
    }
    // A node that stops last would wait in vain to transfer its leaderships.
    tokio::try_join!(one.shutdown(), two.shutdown()).unwrap();
    assert_eq!(one.manager().group_names(), []);
    assert!(one.is_stopping());
}

/// Restarting a node with a different `--groups` moves no key to another group.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_number_of_groups_is_fixed_at_bootstrap() {
    let folder = tempfile::tempdir().unwrap();
    let mut wires = Wires::new(1);
    let initial = config(1, 1, &folder, &wires).groups;
    for groups in [initial, 16] {
        let mut config = config(1, 1, &folder, &wires);
        config.groups = groups;
        let host = start_as(config, &folder, &wires).await;
        formed(&[&host]).await;
        for number in 0..100 {
            let key = format!("key-{number}");
            let group = Some(group_of(key.as_bytes(), initial));
            assert_eq!(host.group_of(key.as_bytes()), group, "{key} with {groups}");
        }
        host.shutdown().await.unwrap();
        drop(host);
        wires = wires.again().await;
    }
}
