//! Compares the write throughput of a `Node` with the same state machine on the manager directly.
//!
//! Both sides run three nodes in this process, on loopback sockets and with the same durable
//! storage. The direct side has no sessions, so it does not apply retried commands exactly once.
//!
//! The speed of a disk varies from second to second. Both clusters therefore run at the same time,
//! and take many short turns under load.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use quicraft::manager::log_store::LogStoreOptions;
use quicraft::manager::storage::{Checkpoint, Machine, State, Storage};
use quicraft::manager::{
    ClusterSpec, Group, Meta, NewGroup, NodeRecord, RaftManager, RaftManagerConfig, RequestOptions,
    ShardFamily, StoredGroup, group_factory, raft_config,
};
use quicraft::transport::internal::LargeValue;
use quicraft::transport::openraft_010::RaftTiming;
use quicraft::transport::{Incarnation, Transport, TransportConfig};
use quicraft::{Node, Shards, StateMachine};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::Failure;
use crate::load::{self, Timing};
use crate::report::{Report, Samples, Table};
use crate::site::{Site, stop_quickly};

/// Options of the `throughput` benchmark.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Number of rounds to measure.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Seconds per measurement, after a warm-up one fifth as long.
    #[arg(long, default_value_t = 0.5)]
    seconds: f64,
}

/// The numbers of shards and of clients.
const CASES: [(u32, usize); 3] = [(1, 64), (16, 64), (16, 256)];
const RATE: &str = "writes_per_second";
const TIMEOUT: Duration = Duration::from_secs(30);

type Outcome<T = ()> = Result<T, Failure>;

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

/// A running cluster of three nodes.
trait Cluster: Send + Sync + 'static {
    /// Increments the counter `name` through the node with the index `node`.
    fn write(&self, node: usize, name: String) -> impl Future<Output = Outcome> + Send;
}

/// Returns the writes per second of `clients` clients, which are spread over the three nodes.
async fn measure(cluster: &Arc<impl Cluster>, clients: usize, timing: Timing) -> Outcome<f64> {
    let writes = load::measure(clients, timing, |client, mut requests| {
        let cluster = Arc::clone(cluster);
        async move {
            for (number, _) in (client..).zip(&mut requests) {
                let name = format!("page {}", number * 7 % 1_000);
                cluster.write(client % 3, name).await?;
            }
            Ok(requests)
        }
    });
    Ok(writes.await?.per_second)
}

struct Nodes {
    nodes: Vec<Node>,
    counters: Vec<Shards<Counters>>,
}

impl Nodes {
    async fn start(site: &Site, shards: u32) -> Outcome<Self> {
        let nodes = site
            .start(|node| node.shards::<Counters>("counters", shards))
            .await?;
        let counters = nodes.iter().map(|node| node.shards("counters"));
        let counters = counters.collect::<Result<_, _>>()?;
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

/// Starts a cluster of each kind, and measures both in each round.
async fn compare(shards: u32, clients: usize, options: &Options, samples: &mut Samples) -> Outcome {
    let (sites, timing) = ([Site::new()?, Site::new()?], Timing::new(options.seconds)?);
    let nodes = Arc::new(Nodes::start(&sites[0], shards).await?);
    let managers = Arc::new(Managers::start(&sites[1], shards).await?);
    for _ in 0..options.rounds {
        let rate = measure(&nodes, clients, timing).await?;
        samples.add(&format!("node/{shards}/{clients}"), &[(RATE, rate)])?;
        let rate = measure(&managers, clients, timing).await?;
        samples.add(&format!("manager/{shards}/{clients}"), &[(RATE, rate)])?;
    }
    try_join_all(nodes.nodes.iter().map(Node::shutdown)).await?;
    let managers = Arc::into_inner(managers).ok_or("a client is still running")?;
    join_all(managers.nodes.iter().map(|(it, _)| it.shutdown())).await;
    let transports = managers.nodes.into_iter().map(|(_, it)| it);
    join_all(transports.map(|it| it.shutdown(TIMEOUT))).await;
    Ok(())
}

pub(crate) async fn run(options: Options) -> Outcome<Report> {
    let mut samples = Samples::default();
    let mut table = Table::new("Shards | Clients | `Node`, writes/s | Manager, writes/s | Ratio");
    for (shards, clients) in CASES {
        compare(shards, clients, &options, &mut samples).await?;
        let [node, manager] = ["node", "manager"].map(|it| format!("{it}/{shards}/{clients}"));
        table.row([
            shards.to_string(),
            clients.to_string(),
            samples.cell(&node, RATE, 0),
            samples.cell(&manager, RATE, 0),
            samples.ratio(&node, &manager, RATE).to_string(),
        ]);
    }
    let mut report = Report::new(&samples);
    report.push(table);
    Ok(report)
}
