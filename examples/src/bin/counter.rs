//! A sharded counter: 100 Raft groups on three nodes, with one authenticated link per pair of
//! nodes. Any node can increment a counter or read the total.
//!
//! An optional argument sets the number of groups. Without `--release`, openraft's debug checks
//! make 100 groups too slow for two cores.
//!
//! All nodes run in one process to keep the example short, but separate processes would work the
//! same way. `quicraft_examples::memory` takes the place of a real application's storage.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use openraft::ReadPolicy;
use quicraft_certs::{Authority, ClusterName, CredentialStore, NodeId};
use quicraft_examples::memory::{Log, Machine, MetaTypes, State, meta_group};
use quicraft_manager::{
    ClusterSpec, FactoryError, GroupName, GroupSpec, NewGroup, NodeRecord, RaftManager,
    RaftManagerConfig, RequestOptions, ShardFamily, group_factory, raft_config,
};
use quicraft_transport::openraft_010::{MemorySnapshots, RaftTiming};
use quicraft_transport::{GroupId, Transport, TransportConfig};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

const LIMIT: Duration = Duration::from_secs(60);

// A shard's command is the name of a counter to increment, and its response is the new value.
openraft::declare_raft_types!(Shard: D = String, R = u64);

#[derive(Default, Serialize, Deserialize)]
struct Counters(BTreeMap<String, u64>);

impl State for Counters {
    type Command = String;
    type Answer = u64;

    fn apply(&mut self, name: String) -> u64 {
        let counter = self.0.entry(name).or_default();
        *counter += 1;
        *counter
    }
}

type ShardMachine = Machine<Shard, Counters>;

/// Opens this node's replica of a shard. The manager calls it for each shard assigned to the node.
async fn open(manager: RaftManager, name: GroupName, id: GroupId) -> Result<(), FactoryError> {
    let (log, machine) = (Log::default(), ShardMachine::default());
    let raft_config = Arc::new(raft_config::lan());
    let spec = GroupSpec::new(name, id, raft_config, log, machine, MemorySnapshots::new());
    manager.start_group::<Shard, _, _, _>(spec).await?;
    Ok(())
}

fn start(authority: &Authority, id: u64) -> Result<(Transport, RaftManager), Box<dyn Error>> {
    let credentials = authority.issue(NodeId::new(id)?)?.credentials(authority)?;
    let timing = RaftTiming::derive(&raft_config::lan());
    let transport = Transport::builder(CredentialStore::new(credentials))
        .bind("127.0.0.1:0".parse()?)
        .config(TransportConfig::default().with_timing(timing))
        .start()?;
    let manager = RaftManager::new(transport.handle(), RaftManagerConfig::adaptive())?;
    Ok((transport, manager))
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
        let counted =
            |shard: &ShardMachine| shard.read(|counters| counters.0.values().sum::<u64>());
        sum += shard
            .query(ReadPolicy::ReadIndex, Instant::now() + LIMIT, counted)
            .await?;
    }
    Ok(sum)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let authority = Authority::new(ClusterName::new("counter.example")?)?;
    let (mut nodes, mut members) = (Vec::new(), Vec::new());
    for id in 1..=3 {
        let (transport, manager) = start(&authority, id)?;
        let address = transport.local_addr().ok_or("no address")?;
        members.push(NodeRecord::new(id, [address.to_string()]));
        nodes.push((transport, manager));
    }

    // Every node makes the same call, on every start. Each node initially leads a third of the
    // shards.
    let shards = std::env::args()
        .nth(1)
        .map_or(Ok(100), |shards| shards.parse())?;
    let shards = ShardFamily::new("counter", shards)?;
    let groups = shards.groups().zip([1, 2, 3].into_iter().cycle());
    let groups = groups.map(|(name, first)| NewGroup::new(name, [1, 2, 3]).bootstrapped_by(first));
    let groups: Vec<_> = groups.collect();
    for (id, (_, manager)) in (1..).zip(&nodes) {
        let spec = ClusterSpec::new(id, members.clone()).with_groups(groups.clone());
        let (meta, group) = meta_group(Arc::new(raft_config::lan()));
        let factory = group_factory(open, |_, _| async { Ok(()) });
        manager
            .initialize_cluster::<MetaTypes, _, _, _>(spec, meta, group, factory)
            .await?;
    }
    for (_, manager) in &nodes {
        manager.wait_for_cluster_formation(LIMIT).await?;
    }

    // Count 1,000 visits to 250 pages, concurrently on all nodes.
    let visits = stream::iter(0..1_000).map(|visit| {
        let (_, node) = &nodes[visit % 3];
        count(node, &shards, format!("page {}", visit % 250))
    });
    let counted: Vec<u64> = visits.buffer_unordered(64).try_collect().await?;
    let (transport, manager) = &nodes[2];
    println!(
        "{} visits were counted in {} groups",
        counted.len(),
        shards.shards()
    );
    println!("node 3 reads a total of {}", sum(manager, &shards).await?);
    println!("and has {} links", transport.status().len());

    for (transport, manager) in nodes {
        manager.shutdown().await;
        transport.shutdown(Duration::from_secs(5)).await;
    }
    Ok(())
}
