//! Compares the write throughput of a `Node` with the same state machine on the manager directly.
//!
//! Run it with `cargo bench -p quicraft --bench throughput`. Both sides run three nodes in this
//! process, on loopback sockets and with the same durable storage. The direct side has no sessions,
//! so it does not apply retried commands exactly once.
//!
//! The speed of a disk varies from second to second. Both clusters therefore run at the same time,
//! and take many short turns under load.

#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use quicraft::manager::log_store::LogStoreOptions;
use quicraft::manager::storage::{Checkpoint, Machine, State, Storage};
use quicraft::manager::{
    ClusterSpec, FactoryError, Group, Meta, NewGroup, NodeRecord, RaftManager, RaftManagerConfig,
    RequestOptions, ShardFamily, StoredGroup, group_factory, raft_config,
};
use quicraft::transport::openraft_010::{LargeValue, RaftTiming};
use quicraft::transport::{Incarnation, Transport, TransportConfig};
use quicraft::{Node, Shards, StateMachine};
use quicraft_certs::{Authority, ClusterName, CredentialStore, NodeId};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::time::Instant;

type Outcome<T = ()> = Result<T, FactoryError>;

/// The number of pairs of clusters, and the number of turns that each cluster gets.
const ROUNDS: usize = 3;
const TURNS: u32 = 20;
const WARM_UP: Duration = Duration::from_millis(50);
const MEASURED: Duration = Duration::from_millis(250);
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Default, Serialize, Deserialize)]
struct Counters(BTreeMap<String, u64>);

impl StateMachine for Counters {
    type Command = String;
    type Response = u64;

    fn apply(&mut self, name: String) -> u64 {
        let count = self.0.entry(name).or_default();
        *count += 1;
        *count
    }
}

openraft::declare_raft_types!(Direct: D = String, R = u64);

impl State for Counters {
    type Command = String;
    type Response = u64;

    fn apply(&mut self, _index: u64, name: String) -> io::Result<u64> {
        Ok(StateMachine::apply(self, name))
    }

    fn checkpoint(&self) -> io::Result<Checkpoint> {
        let state = LargeValue::encode(self).map_err(io::Error::other)?;
        Ok(Box::new(|output: &mut dyn Write| {
            output.write_all(&state.verify().map_err(io::Error::other)?)
        }))
    }

    fn restore(&mut self, input: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        input.read_to_end(&mut bytes)?;
        *self = LargeValue::decode(&bytes).map_err(io::Error::other)?;
        Ok(())
    }
}

/// All nodes stop together, so there is no point in transferring leadership.
const fn stop_quickly(config: &mut RaftManagerConfig) {
    config.drain_timeout = Duration::ZERO;
}

/// The addresses, certificates and directory of a cluster.
struct Site {
    members: Vec<(u64, String)>,
    authority: Authority,
    directory: TempDir,
}

impl Site {
    fn new() -> Outcome<Self> {
        let sockets = [1, 2, 3].map(|id| (id, UdpSocket::bind("127.0.0.1:0")));
        let address = |(id, socket): (u64, io::Result<UdpSocket>)| -> Outcome<_> {
            Ok((id, socket?.local_addr()?.to_string()))
        };
        Ok(Self {
            members: sockets.into_iter().map(address).collect::<Outcome<_>>()?,
            authority: Authority::new(ClusterName::new("bench.test")?)?,
            directory: TempDir::new_in(env!("CARGO_TARGET_TMPDIR"))?,
        })
    }

    fn credentials(&self, id: u64) -> Outcome<Arc<CredentialStore>> {
        let issued = self.authority.issue(NodeId::new(id)?)?;
        Ok(CredentialStore::new(issued.credentials(&self.authority)?))
    }
}

/// A running cluster of three nodes.
trait Cluster: Send + Sync + 'static {
    /// Increments the counter `name` through the node with the index `node`.
    fn write(&self, node: usize, name: String) -> impl Future<Output = Outcome> + Send;
}

/// Returns the writes per second of `clients` clients, which are spread over the three nodes.
async fn measure(cluster: &Arc<impl Cluster>, clients: usize) -> Outcome<f64> {
    let begin = Instant::now() + WARM_UP;
    let client = |client: usize| {
        let cluster = Arc::clone(cluster);
        tokio::spawn(async move {
            let mut counted = 0_u32;
            for number in client.. {
                let name = format!("page {}", number * 7 % 1_000);
                cluster.write(client % 3, name).await?;
                match Instant::now().checked_duration_since(begin) {
                    Some(elapsed) if elapsed > MEASURED => break,
                    Some(_) => counted += 1,
                    None => {}
                }
            }
            Outcome::Ok(counted)
        })
    };
    let counts = try_join_all((0..clients).map(client)).await?;
    let total: u32 = counts.into_iter().sum::<Outcome<_>>()?;
    Ok(f64::from(total) / MEASURED.as_secs_f64())
}

struct Nodes {
    nodes: Vec<Node>,
    counters: Vec<Shards<Counters>>,
}

impl Nodes {
    async fn start(site: &Site, shards: u32) -> Outcome<Self> {
        let (mut nodes, mut counters) = (Vec::new(), Vec::new());
        for id in 1..=3 {
            let node = Node::builder(site.directory.path().join(id.to_string()))
                .credential_store(site.credentials(id)?)
                .members(site.members.clone())
                .shards::<Counters>("counters", shards)
                .configure_manager(stop_quickly);
            nodes.push(node.start().await?);
        }
        for node in &nodes {
            node.wait_until_ready(TIMEOUT).await?;
            counters.push(node.shards("counters")?);
        }
        Ok(Self { nodes, counters })
    }
}

impl Cluster for Nodes {
    async fn write(&self, node: usize, name: String) -> Outcome {
        self.counters[node].for_key(&name).propose(name).await?;
        Ok(())
    }
}

async fn start_manager(
    site: &Site,
    id: u64,
    family: &ShardFamily,
) -> Outcome<(RaftManager, Transport)> {
    let directory = site.directory.path().join(id.to_string());
    let raft = Arc::new(openraft::Config {
        // This is about as often as a `Node` takes snapshots of this state.
        snapshot_policy: openraft::SnapshotPolicy::LogsSinceLast(20_000),
        log_stage_capacity: Some(1),
        ..raft_config::datacenter()
    });
    let storage = Storage::open(directory.join("raft"), LogStoreOptions::default())?;
    let transport = Transport::builder(site.credentials(id)?)
        .bind(site.members[usize::try_from(id)? - 1].1.parse()?)
        .incarnation(Incarnation::persisted(&directory.join("incarnation"))?)
        .config(TransportConfig::default().with_timing(RaftTiming::derive(&raft)))
        .start()?;
    let mut config = RaftManagerConfig::adaptive();
    stop_quickly(&mut config);
    let manager = RaftManager::new(transport.handle(), config)?;
    manager.watch_disk(storage.log().disk());
    let members = site.members.iter();
    let members = members.map(|(id, address)| NodeRecord::new(*id, [address]));
    let groups = family.groups().zip([1, 2, 3].into_iter().cycle());
    let groups = groups.map(|(name, first)| NewGroup::new(name, [1, 2, 3]).bootstrapped_by(first));
    let cluster = ClusterSpec::new(id, members).with_groups(groups);
    let (meta, group) = Meta::open(&storage, Arc::clone(&raft)).await?;
    let open = move |manager: RaftManager, name, id| {
        let (storage, raft) = (storage.clone(), Arc::clone(&raft));
        async move {
            let spec =
                StoredGroup::<Direct, _>::open(&storage, name, id, raft, Counters::default());
            Ok(manager.start_group(spec.await?).await.map(drop)?)
        }
    };
    let factory = group_factory(open, |_, _| async { Ok(()) });
    manager
        .initialize_cluster(cluster, meta, group, factory)
        .await?;
    Ok((manager, transport))
}

struct Managers {
    nodes: Vec<(RaftManager, Transport)>,
    family: ShardFamily,
    /// The groups of each node.
    groups: Vec<Vec<Group<Direct, Machine<Direct, Counters>>>>,
}

impl Managers {
    async fn start(site: &Site, shards: u32) -> Outcome<Self> {
        let (family, mut groups) = (ShardFamily::new("counters", shards)?, Vec::new());
        let nodes = try_join_all((1..=3).map(|id| start_manager(site, id, &family))).await?;
        for (manager, _) in &nodes {
            manager.wait_for_cluster_formation(TIMEOUT).await?;
            let local = family.groups().map(|name| manager.group(&name));
            groups.push(local.collect::<Result<_, _>>()?);
        }
        Ok(Self {
            nodes,
            family,
            groups,
        })
    }
}

impl Cluster for Managers {
    async fn write(&self, node: usize, name: String) -> Outcome {
        let group = &self.groups[node][self.family.shard_of(name.as_bytes()) as usize];
        let options = RequestOptions::until(Instant::now() + TIMEOUT);
        group.propose(name, options).await?;
        Ok(())
    }
}

/// Starts a cluster of each kind, and returns the mean writes per second of the `Node` and of the
/// manager.
async fn round(shards: u32, clients: usize) -> Outcome<(f64, f64)> {
    let sites = [Site::new()?, Site::new()?];
    let nodes = Arc::new(Nodes::start(&sites[0], shards).await?);
    let managers = Arc::new(Managers::start(&sites[1], shards).await?);
    let (mut of_nodes, mut of_managers) = (0.0, 0.0);
    for _ in 0..TURNS {
        of_nodes += measure(&nodes, clients).await?;
        of_managers += measure(&managers, clients).await?;
    }
    try_join_all(nodes.nodes.iter().map(Node::shutdown)).await?;
    let managers = Arc::into_inner(managers).ok_or("a client is still running")?;
    join_all(managers.nodes.iter().map(|(it, _)| it.shutdown())).await;
    let transports = managers.nodes.into_iter().map(|(_, it)| it);
    join_all(transports.map(|it| it.shutdown(TIMEOUT))).await;
    Ok((of_nodes / f64::from(TURNS), of_managers / f64::from(TURNS)))
}

#[tokio::main]
async fn main() -> Outcome {
    println!("shards  clients  node writes/s  manager writes/s  ratio (median, lowest..highest)");
    for (shards, clients) in [(1, 64), (16, 64), (16, 256)] {
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            let (node, manager) = round(shards, clients).await?;
            rounds.push((node / manager, node, manager));
        }
        rounds.sort_by(|a, b| a.0.total_cmp(&b.0));
        let (ratio, node, manager) = rounds[ROUNDS / 2];
        let (lowest, highest) = (rounds[0].0, rounds[ROUNDS - 1].0);
        println!(
            "{shards:>6}  {clients:>7}  {node:>13.0}  {manager:>16.0}  \
             {ratio:.2} ({lowest:.2}..{highest:.2})"
        );
    }
    Ok(())
}
