//! Compares the write throughput of a `Node` with the same state machine on the manager directly.
//!
//! Run it with `cargo bench -p quicraft --bench throughput`. Both sides run three nodes in this
//! process, on loopback sockets and with the same durable storage. The direct side has no sessions,
//! so it does not apply retried commands exactly once.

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
    ClusterSpec, FactoryError, Meta, NewGroup, NodeRecord, RaftManager, RaftManagerConfig,
    RequestOptions, ShardFamily, StoredGroup, group_factory, raft_config,
};
use quicraft::transport::openraft_010::{LargeValue, RaftTiming};
use quicraft::transport::{Incarnation, Transport, TransportConfig};
use quicraft::{Node, StateMachine};
use quicraft_certs::{Authority, ClusterName, CredentialStore, NodeId};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::time::Instant;

type Outcome<T = ()> = Result<T, FactoryError>;

const PAIRS: usize = 9;
const WARM_UP: Duration = Duration::from_millis(500);
const MEASURED: Duration = Duration::from_millis(1_500);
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

/// Returns the writes per second of `clients` clients, which are spread over the three nodes.
async fn measure<F>(
    clients: usize,
    write: impl Fn(usize, String) -> F + Clone + Send + 'static,
) -> Outcome<f64>
where
    F: Future<Output = Outcome> + Send,
{
    let begin = Instant::now() + WARM_UP;
    let client = |client: usize| {
        let write = write.clone();
        tokio::spawn(async move {
            let mut counted = 0_u32;
            for number in client.. {
                write(client % 3, format!("page {}", number * 7 % 1_000)).await?;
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

async fn through_node(shards: u32, clients: usize) -> Outcome<f64> {
    let (site, mut nodes, mut handles) = (Site::new()?, Vec::new(), Vec::new());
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
        handles.push(node.shards::<Counters>("counters")?);
    }
    let handles = Arc::new(handles);
    let rate = measure(clients, move |node, name| {
        let shard = handles[node].for_key(&name);
        async move { Ok(shard.propose(name).await.map(drop)?) }
    });
    let rate = rate.await?;
    try_join_all(nodes.iter().map(Node::shutdown)).await?;
    Ok(rate)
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

async fn through_manager(shards: u32, clients: usize) -> Outcome<f64> {
    let (site, family) = (Site::new()?, ShardFamily::new("counters", shards)?);
    let nodes = try_join_all((1..=3).map(|id| start_manager(&site, id, &family))).await?;
    let mut groups = Vec::new();
    for (manager, _) in &nodes {
        manager.wait_for_cluster_formation(TIMEOUT).await?;
        let group = |name| manager.group::<Direct, Machine<Direct, Counters>>(&name);
        groups.push(family.groups().map(group).collect::<Result<Vec<_>, _>>()?);
    }
    let groups = Arc::new(groups);
    let rate = measure(clients, move |node, name| {
        let group = groups[node][family.shard_of(name.as_bytes()) as usize].clone();
        let options = RequestOptions::until(Instant::now() + TIMEOUT);
        async move { Ok(group.propose(name, options).await.map(drop)?) }
    });
    let rate = rate.await?;
    join_all(nodes.iter().map(|(manager, _)| manager.shutdown())).await;
    join_all(nodes.into_iter().map(|(_, it)| it.shutdown(TIMEOUT))).await;
    Ok(rate)
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

#[tokio::main]
async fn main() -> Outcome {
    println!("shards  clients  node writes/s  manager writes/s  ratio (median of {PAIRS} pairs)");
    for (shards, clients) in [(1, 64), (16, 64), (16, 256)] {
        let (mut node, mut manager) = (Vec::new(), Vec::new());
        // The order alternates, so that a machine that drifts favours neither side.
        for run in 0..2 * PAIRS {
            match run % 4 {
                0 | 3 => node.push(through_node(shards, clients).await?),
                _ => manager.push(through_manager(shards, clients).await?),
            }
        }
        let ratio = median(node.iter().zip(&manager).map(|(a, b)| a / b).collect());
        let (node, manager) = (median(node), median(manager));
        println!("{shards:>6}  {clients:>7}  {node:>13.0}  {manager:>16.0}  {ratio:.2}");
    }
    Ok(())
}
