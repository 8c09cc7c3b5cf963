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
use std::fmt;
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
    ClientSession, ClusterSpec, CommandId, GroupFactory, GroupName, Meta, NewGroup, NodeRecord,
    RaftManager, RaftManagerConfig, SessionLimits, SessionTable, ShardFamily, StoredGroup,
    group_factory, raft_config,
};
use quicraft_transport::openraft_010::RaftTiming;
use quicraft_transport::{Incarnation, Transport, TransportConfig};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

const LIMIT: Duration = Duration::from_secs(60);

/// The command that increments a counter.
///
/// If a shard's leader changes, the proposer may not learn whether its command was applied. The ID
/// lets the proposer repeat the command without counting twice.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Increment {
    id: CommandId,
    name: String,
}

impl fmt::Display for Increment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "increment {}", self.name)
    }
}

// The response is the counter's new value, or `None` if the shard has evicted the session.
openraft::declare_raft_types!(Shard: D = Increment, R = Option<u64>);

/// The state of one shard.
#[derive(Serialize, Deserialize)]
struct Counters {
    values: BTreeMap<String, u64>,
    sessions: SessionTable<u64>,
}

impl Default for Counters {
    fn default() -> Self {
        Self {
            values: BTreeMap::new(),
            sessions: SessionTable::new(SessionLimits::default()),
        }
    }
}

impl State for Counters {
    type Command = Increment;
    type Response = Option<u64>;

    fn apply(&mut self, index: u64, increment: Increment) -> io::Result<Option<u64>> {
        let applied = self.sessions.apply(increment.id, index, || {
            let value = self.values.entry(increment.name).or_default();
            *value += 1;
            *value
        });
        Ok(applied.ok())
    }

    fn checkpoint(&self) -> io::Result<Checkpoint> {
        let json = serde_json::to_vec(self)?;
        Ok(Box::new(move |file: &mut dyn Write| file.write_all(&json)))
    }

    fn restore(&mut self, file: &mut dyn Read) -> io::Result<()> {
        *self = serde_json::from_reader(file)?;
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

/// A node's session with each shard.
type Sessions = BTreeMap<GroupName, ClientSession<Shard>>;

async fn open_sessions(
    node: &RaftManager,
    shards: &ShardFamily,
) -> Result<Sessions, Box<dyn Error>> {
    let mut sessions = Sessions::new();
    for name in shards.groups() {
        let shard = node.group::<Shard, ShardMachine>(&name)?;
        let deadline = Instant::now() + LIMIT;
        let session = ClientSession::open(&shard, SessionLimits::default(), deadline).await?;
        sessions.insert(name, session);
    }
    Ok(sessions)
}

/// Increments a counter exactly once, and returns its new value. Works on any node.
///
/// After an error, the increment may have been applied, so calling this again could count twice.
async fn count(
    sessions: &Sessions,
    shards: &ShardFamily,
    name: String,
) -> Result<u64, Box<dyn Error>> {
    let session = &sessions[&shards.group_of(name.as_bytes())];
    let deadline = Instant::now() + LIMIT;
    let proposed = session
        .propose(deadline, |id| Increment { id, name })
        .await?;
    let evicted = "the shard has evicted this session, so the outcome is unknown";
    Ok(proposed.response.ok_or(evicted)?)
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
            .read(|counters| counters.values.values().sum::<u64>())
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
    let mut sessions = Vec::new();
    for node in &nodes {
        node.manager.wait_for_cluster_formation(LIMIT).await?;
        sessions.push(open_sessions(&node.manager, &shards).await?);
    }

    // Count 1,000 visits to 250 pages, concurrently on all nodes.
    let visits = stream::iter(0..1_000).map(|visit| {
        let page = format!("page {}", visit % 250);
        count(&sessions[visit % 3], &shards, page)
    });
    // A session refuses a command that is a whole window ahead of its oldest unfinished command.
    // Unlike `buffer_unordered`, `buffered` never runs that far ahead.
    let window = usize::try_from(SessionLimits::default().window)?;
    let counted: Vec<u64> = visits.buffered(window).try_collect().await?;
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
