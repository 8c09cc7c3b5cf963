//! A sharded counter: 100 Raft groups on three nodes, with one authenticated link per pair of
//! nodes. Any node can increment a counter or read the total.
//!
//! An optional argument sets the number of groups. Without `--release`, openraft's debug checks
//! make 100 groups too slow for two cores.
//!
//! All nodes run in one process to keep the example short, but separate processes would work the
//! same way. The example uses the manager with its ready-made storage, in a temporary directory. The
//! `quicraft` crate does all of this for you.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use openraft::ReadPolicy;
use quicraft_certs::{Authority, ClusterName, CredentialStore, NodeId};
use quicraft_manager::log_store::LogStoreOptions;
use quicraft_manager::storage::{Checkpoint, Machine, State, Storage};
use quicraft_manager::{
    ClusterSpec, GroupFactory, Meta, NewGroup, NodeRecord, RaftManager, RaftManagerConfig,
    RequestOptions, ShardFamily, StoredGroup, group_factory, raft_config,
};
use quicraft_transport::openraft_010::RaftTiming;
use quicraft_transport::{Incarnation, Transport, TransportConfig};
use tokio::time::Instant;

const LIMIT: Duration = Duration::from_secs(60);

// A shard's command is the name of a counter to increment, and its response is the new value.
openraft::declare_raft_types!(Shard: D = String, R = u64);

#[derive(Default)]
struct Counters(BTreeMap<String, u64>);

impl State for Counters {
    type Command = String;
    type Response = u64;

    fn apply(&mut self, _index: u64, name: String) -> io::Result<u64> {
        let counter = self.0.entry(name).or_default();
        *counter += 1;
        Ok(*counter)
    }

    fn checkpoint(&self) -> io::Result<Checkpoint> {
        let json = serde_json::to_vec(&self.0)?;
        Ok(Box::new(move |file: &mut dyn Write| file.write_all(&json)))
    }

    fn restore(&mut self, file: &mut dyn Read) -> io::Result<()> {
        self.0 = serde_json::from_reader(file)?;
        Ok(())
    }
}

type ShardMachine = Machine<Shard, Counters>;

/// Returns the factory through which the manager opens and deletes this node's replicas.
fn factory(storage: &Storage) -> Arc<dyn GroupFactory> {
    let for_open = storage.clone();
    let for_delete = storage.clone();
    let open = move |manager: RaftManager, name, id| {
        let storage = for_open.clone();
        let raft = Arc::new(raft_config::lan());
        async move {
            let spec = StoredGroup::<Shard, _>::open(&storage, name, id, raft, Counters::default())
                .await?;
            manager.start_group(spec).await?;
            Ok(())
        }
    };
    group_factory(open, move |_, id| {
        let storage = for_delete.clone();
        async move { Ok(storage.delete_group(id).await?) }
    })
}

struct Node {
    transport: Transport,
    manager: RaftManager,
    storage: Storage,
}

fn start(authority: &Authority, id: u64, data: &Path) -> Result<Node, Box<dyn Error>> {
    let credentials = authority.issue(NodeId::new(id)?)?.credentials(authority)?;
    let storage = Storage::open(data.join("raft"), LogStoreOptions::default())?;
    let timing = RaftTiming::derive(&raft_config::lan());
    let transport = Transport::builder(CredentialStore::new(credentials))
        .bind("127.0.0.1:0".parse()?)
        .incarnation(Incarnation::persisted(&data.join("incarnation"))?)
        .config(TransportConfig::default().with_timing(timing))
        .start()?;
    let manager = RaftManager::new(transport.handle(), RaftManagerConfig::adaptive())?;
    manager.watch_disk(storage.log().disk());
    Ok(Node {
        transport,
        manager,
        storage,
    })
}

/// Increments a counter. Works on any node.
async fn count(
    node: &RaftManager,
    shards: &ShardFamily,
    name: String,
) -> Result<u64, Box<dyn Error>> {
    let shard = node.group::<Shard, ShardMachine>(&shards.group_of(name.as_bytes()))?;
    let options = RequestOptions::until(Instant::now() + LIMIT);
    Ok(shard.propose(name, options).await?.response)
}

/// Returns the sum of all counters, including every increment acknowledged before the call.
async fn sum(node: &RaftManager, shards: &ShardFamily) -> Result<u64, Box<dyn Error>> {
    let mut sum = 0;
    for name in shards.groups() {
        let shard = node.group::<Shard, ShardMachine>(&name)?;
        let deadline = Instant::now() + LIMIT;
        let machine = shard
            .query(ReadPolicy::ReadIndex, deadline, Machine::clone)
            .await?;
        sum += machine
            .read(|Counters(counters)| counters.values().sum::<u64>())
            .await?;
    }
    Ok(sum)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let authority = Authority::new(ClusterName::new("counter.example")?)?;
    let data = tempfile::tempdir()?;
    let mut nodes = Vec::new();
    let mut members = Vec::new();
    for id in 1..=3 {
        let node = start(&authority, id, &data.path().join(id.to_string()))?;
        let address = node.transport.local_addr().ok_or("no address")?;
        members.push(NodeRecord::new(id, [address.to_string()]));
        nodes.push(node);
    }

    // Every node makes the same call, on every start. Each node initially leads a third of the
    // shards.
    let shard_count = match std::env::args().nth(1) {
        Some(argument) => argument.parse()?,
        None => 100,
    };
    let shards = ShardFamily::new("counter", shard_count)?;
    let groups: Vec<_> = shards
        .groups()
        .zip([1, 2, 3].into_iter().cycle())
        .map(|(name, first_leader)| NewGroup::new(name, [1, 2, 3]).bootstrapped_by(first_leader))
        .collect();
    for (id, node) in (1..).zip(&nodes) {
        let spec = ClusterSpec::new(id, members.clone()).with_groups(groups.clone());
        let (meta, group) = Meta::open(&node.storage, Arc::new(raft_config::lan())).await?;
        node.manager
            .initialize_cluster(spec, meta, group, factory(&node.storage))
            .await?;
    }
    for node in &nodes {
        node.manager.wait_for_cluster_formation(LIMIT).await?;
    }

    // Count 1,000 visits to 250 pages, concurrently on all nodes.
    let visits = stream::iter(0..1_000).map(|visit| {
        let node = &nodes[visit % 3].manager;
        count(node, &shards, format!("page {}", visit % 250))
    });
    let counted: Vec<u64> = visits.buffer_unordered(64).try_collect().await?;
    let Node {
        transport, manager, ..
    } = &nodes[2];
    println!(
        "{} visits were counted in {} groups",
        counted.len(),
        shards.shards()
    );
    println!("node 3 reads a total of {}", sum(manager, &shards).await?);
    println!("and has {} links", transport.status().len());

    for node in nodes {
        node.manager.shutdown().await;
        node.storage.close().await?;
        node.transport.shutdown(Duration::from_secs(5)).await;
    }
    Ok(())
}
