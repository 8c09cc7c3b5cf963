//! Measures how the cost of three `kv` processes grows with their number of groups.
//!
//! Each round starts a new cluster with default settings, leaves it idle, writes to a few of its
//! groups, kills one node, and finally restarts all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use serde_json::{Map, Value, json};
use tokio::time::sleep;

use crate::pair::Failure;
use crate::peers::PeerFailure;
use crate::report::{Spread, Table};
use crate::stores::etcd::{self, EtcdCluster};
use crate::stores::footprint::{Idle, memory_mib};
use crate::stores::kv::{KvClient, KvCluster};
use crate::stores::load::{Asked, Plan, Store, window};

/// Options of the `groups` benchmark.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Numbers of groups.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 16, 1_000, 4_096],
        value_parser = clap::value_parser!(u64).range(1..))]
    groups: Vec<u64>,
    /// Number of rounds to measure.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Seconds for which the idle cost and the throughput are each measured.
    #[arg(long, default_value_t = 4.0)]
    seconds: f64,
    /// Name or path of the etcd executable, whose idle cost is measured for comparison.
    #[arg(long, default_value = "etcd")]
    etcd: String,
    /// Print the results as one JSON object on the last line.
    #[arg(long)]
    json: bool,
}

const VALUE_BYTES: usize = 128;

/// The number of groups that the throughput is measured on, and the number of clients.
const BUSY_GROUPS: u64 = 16;
const CLIENTS: usize = 64;

/// The number of different keys that the clients write.
const BUSY_KEYS: u64 = 4_096;

/// The number of groups that must accept a write again after a node is killed.
const USED_GROUPS: u64 = 30;

/// The name of each figure in the JSON report, its heading, and its number of decimals.
const FIGURES: [(&str, &str, usize); 10] = [
    ("ready_s", "ready after the first start, s", 1),
    ("restart_s", "ready after a restart, s", 1),
    ("idle_cores", "idle CPU of all nodes, cores", 3),
    ("idle_kb_per_s", "idle traffic, KB/s", 1),
    ("memory_mib", "idle memory per node, MiB", 0),
    ("metrics_kib", "largest idle /metrics, KiB", 0),
    ("first_write_ms", "write to a sleeping group, ms", 1),
    ("next_write_ms", "the next write, ms", 1),
    ("writes_per_second", "writes/s to 16 of the groups", 0),
    ("failover_s", "failover of 30 used groups, s", 2),
];

/// The figures of one cluster over all rounds, by name.
#[derive(Default)]
struct Figures(BTreeMap<&'static str, Spread>);

impl Figures {
    fn add(&mut self, name: &'static str, figure: f64) -> Result<(), Failure> {
        let added = self.0.entry(name).or_default().add(figure);
        added.map_err(|error| format!("{name}: {error}").into())
    }

    /// Adds the cost of the processes `pids`, which have no clients.
    async fn add_idle(&mut self, pids: &[u32], time: Duration) -> Result<(), Failure> {
        // Groups need a moment to fall asleep.
        sleep(time.min(Duration::from_secs(2))).await;
        let idle = Idle::measure(pids, time).await?;
        self.add("idle_cores", idle.cores)?;
        self.add("idle_kb_per_s", idle.loopback_bytes_per_second / 1e3)?;
        self.add("memory_mib", memory_mib(pids)? / pids.len() as f64)
    }
}

pub(crate) async fn run(options: Options) -> Result<(), Failure> {
    let time = Duration::try_from_secs_f64(options.seconds)?;
    let has_etcd = etcd::is_installed(&options.etcd).await;
    let mut all: Vec<_> = options.groups.iter().map(|_| Figures::default()).collect();
    let mut of_etcd = Figures::default();
    for _ in 0..options.rounds {
        for (&groups, figures) in options.groups.iter().zip(&mut all) {
            let measured = measure(groups, time, figures).await;
            measured.map_err(|error| format!("{groups} groups: {error}"))?;
        }
        if has_etcd {
            let cluster = EtcdCluster::start(&options.etcd, VALUE_BYTES).await?;
            of_etcd.add_idle(&cluster.pids(), time).await?;
        }
    }
    let names = options.groups.iter().map(u64::to_string);
    let all = names
        .zip(all)
        .chain(has_etcd.then(|| ("etcd".to_owned(), of_etcd)));
    let all: Vec<_> = all.collect();
    println!("{} rounds; median (lowest..highest)", options.rounds);
    println!("{}", table(&all));
    if options.json {
        println!("{}", report(&all));
    }
    Ok(())
}

/// Runs one round on a new cluster with `groups` groups.
async fn measure(groups: u64, time: Duration, figures: &mut Figures) -> Result<(), Failure> {
    let connected = |error: PeerFailure| -> Failure { error };
    let started = Instant::now();
    let mut kv = KvCluster::start(groups, VALUE_BYTES).await?;
    figures.add("ready_s", started.elapsed().as_secs_f64())?;
    figures.add_idle(&kv.pids(), time).await?;
    figures.add("metrics_kib", kv.metrics_bytes().await? as f64 / 1024.0)?;

    let client = kv.client(CLIENTS).await.map_err(connected)?;
    let mut seen = BTreeSet::new();
    let used = (0..).filter(|&number| seen.insert(client.group_of(number)));
    let used: Vec<_> = used
        .take(usize::try_from(groups.min(USED_GROUPS))?)
        .collect();
    let mut latencies = [Spread::default(), Spread::default()];
    for &number in &used {
        for latency in &mut latencies {
            let started = Instant::now();
            client.write(number).await.map_err(connected)?;
            latency.add(started.elapsed().as_secs_f64() * 1e3)?;
        }
    }
    for (name, latency) in ["first_write_ms", "next_write_ms"]
        .into_iter()
        .zip(latencies)
    {
        figures.add(name, latency.median().ok_or("no group was written to")?)?;
    }

    let plan = Plan::new(time, BUSY_KEYS);
    let busy = window(
        FewGroups::of(client.clone())?,
        Asked::Writes,
        CLIENTS,
        &plan,
    )
    .await?;
    figures.add("writes_per_second", busy.per_second)?;

    try_join_all(used.iter().map(|&number| kv.write_anywhere(number))).await?;
    let killed = kv.kill_leader_of(used[0]).await?;
    try_join_all(used.iter().map(|&number| kv.write_anywhere(number))).await?;
    figures.add("failover_s", killed.elapsed().as_secs_f64())?;

    let restarted = kv.restart().await?;
    kv.ready().await?;
    figures.add("restart_s", restarted.elapsed().as_secs_f64())?;
    kv.stop().await
}

/// A client whose keys all belong to the first [`BUSY_GROUPS`] groups.
#[derive(Clone)]
struct FewGroups {
    client: KvClient,
    /// The workload's write number for each key.
    numbers: Arc<[u64]>,
}

impl FewGroups {
    fn of(client: KvClient) -> Result<Self, Failure> {
        let numbers = (0..).filter(|&number| client.group_of(number) < BUSY_GROUPS);
        let numbers = numbers.take(usize::try_from(BUSY_KEYS)?).collect();
        Ok(Self { client, numbers })
    }
}

impl Store for FewGroups {
    async fn write(&self, key: u64) -> Result<(), PeerFailure> {
        self.client.write(self.numbers[usize::try_from(key)?]).await
    }

    async fn read(&self, key: u64) -> Result<(), PeerFailure> {
        self.client.read(self.numbers[usize::try_from(key)?]).await
    }
}

fn table(all: &[(String, Figures)]) -> Table {
    let mut table = Table::new(["figure", "groups", "value"]);
    for (name, heading, decimals) in FIGURES {
        for (cluster, figures) in all {
            if let Some(spread) = figures.0.get(name) {
                table.row([
                    heading.to_owned(),
                    cluster.clone(),
                    format!("{spread:.decimals$}"),
                ]);
            }
        }
    }
    table
}

/// Builds the JSON report, which has the medians by number of groups and by figure.
fn report(all: &[(String, Figures)]) -> Value {
    let medians = all.iter().map(|(cluster, figures)| {
        let medians = figures
            .0
            .iter()
            .map(|(&name, spread)| (name, spread.median()));
        (cluster.clone(), json!(medians.collect::<BTreeMap<_, _>>()))
    });
    json!({ "medians": medians.collect::<Map<_, _>>() })
}
