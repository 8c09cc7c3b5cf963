//! Measures how the cost of three `kv` processes grows with their number of groups.
//!
//! Each round starts a new cluster with default settings, leaves it idle, writes to a few of its
//! groups, kills one node, and finally restarts all nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use tokio::time::sleep;

use crate::Failure;
use crate::load::Timing;
use crate::report::{Report, Samples, Table, median};
use crate::resources::{cpu_time, loopback_bytes, memory_mib};
use crate::stores::etcd::{self, EtcdCluster};
use crate::stores::kv::{KvClient, KvCluster};
use crate::stores::{Client, Load, Operation};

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
    /// Name or path of the etcd executable, whose idle cost and failover are measured for comparison.
    #[arg(long, default_value = "etcd")]
    etcd: String,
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
    ("ready_s", "Ready after the first start, s", 1),
    ("restart_s", "Ready after all nodes restart, s", 1),
    ("idle_cores", "Idle CPU of all three nodes, cores", 2),
    ("idle_kb_per_s", "Idle traffic, KB/s", 0),
    ("memory_mib", "Idle memory per node, MiB", 0),
    ("metrics_kib", "Largest idle `/metrics` page, KiB", 0),
    ("first_write_ms", "Write to a sleeping group, ms", 1),
    ("next_write_ms", "The next write, ms", 1),
    (
        "writes_per_second",
        "Writes/s to 16 of the groups, 64 clients",
        0,
    ),
    ("failover_s", "Failover of up to 30 groups in use, s", 2),
];

pub(crate) async fn run(options: Options) -> Result<Report, Failure> {
    let timing = Timing::new(options.seconds)?;
    let has_etcd = etcd::version(&options.etcd).await.is_some();
    let mut samples = Samples::default();
    for _ in 0..options.rounds {
        for &groups in &options.groups {
            let figures = measure(groups, timing).await;
            let figures = figures.map_err(|error| format!("{groups} groups: {error}"))?;
            samples.add(&groups.to_string(), &figures)?;
        }
        if has_etcd {
            let cluster = EtcdCluster::start(&options.etcd, VALUE_BYTES).await?;
            let mut figures = idle(&cluster.nodes.pids(), timing.measured).await?;
            figures.push(("failover_s", cluster.fail_over().await?.as_secs_f64()));
            samples.add("etcd", &figures)?;
        }
    }
    let mut cases: Vec<_> = options.groups.iter().map(u64::to_string).collect();
    cases.extend(has_etcd.then(|| "etcd".to_owned()));
    let mut table = Table::new(&format!("Groups | {}", cases.join(" | ")));
    for (name, heading, decimals) in FIGURES {
        let cells = cases.iter().map(|case| samples.cell(case, name, decimals));
        table.row([heading.to_owned()].into_iter().chain(cells));
    }
    let mut report = Report::new(&samples);
    report.push(table);
    let memory = |groups: &u64| samples.median(&groups.to_string(), "memory_mib");
    if let [few, .., many] = &options.groups[..]
        && few < many
        && let Some((low, high)) = memory(few).zip(memory(many))
    {
        let kib = (high - low) * 1024.0 / (many - few) as f64;
        report.push(format!(
            "Each additional idle group needs {kib:.0} KiB per node."
        ));
    }
    Ok(report)
}

type Figures = Vec<(&'static str, f64)>;

/// Measures the cost of the processes `pids`, which have no clients.
async fn idle(pids: &[u32], time: Duration) -> Result<Figures, Failure> {
    // Groups need a moment to fall asleep.
    sleep(time.min(Duration::from_secs(2))).await;
    let (cpu, bytes, started) = (cpu_time(pids)?, loopback_bytes()?, Instant::now());
    sleep(time).await;
    let seconds = started.elapsed().as_secs_f64();
    Ok(vec![
        (
            "idle_cores",
            (cpu_time(pids)? - cpu).as_secs_f64() / seconds,
        ),
        (
            "idle_kb_per_s",
            (loopback_bytes()? - bytes) as f64 / 1e3 / seconds,
        ),
        ("memory_mib", memory_mib(pids)? / pids.len() as f64),
    ])
}

/// Runs one round on a new cluster with `groups` groups.
async fn measure(groups: u64, timing: Timing) -> Result<Figures, Failure> {
    let started = Instant::now();
    let mut kv = KvCluster::start(groups, VALUE_BYTES).await?;
    let mut figures = vec![("ready_s", started.elapsed().as_secs_f64())];
    figures.extend(idle(&kv.pids(), timing.measured).await?);
    figures.push(("metrics_kib", kv.metrics_bytes().await? as f64 / 1024.0));

    let client = kv.client_of_leaders(CLIENTS).await?;
    let mut seen = BTreeSet::new();
    let used = (0..).filter(|&number| seen.insert(client.group_of(number)));
    let used: Vec<_> = used
        .take(usize::try_from(groups.min(USED_GROUPS))?)
        .collect();
    let mut writes = [
        ("first_write_ms", Vec::new()),
        ("next_write_ms", Vec::new()),
    ];
    for &number in &used {
        for (_, latencies) in &mut writes {
            let started = Instant::now();
            client.write(number).await?;
            latencies.push(started.elapsed().as_secs_f64() * 1e3);
        }
    }
    figures.extend(writes.map(|(name, latencies)| (name, median(&latencies).unwrap_or(0.0))));

    let load = Load {
        operation: Operation::Write,
        clients: CLIENTS,
        keys: BUSY_KEYS,
        timing,
    };
    let busy = load.measure(FewGroups::of(client)?).await?;
    figures.push(("writes_per_second", busy.per_second));

    try_join_all(used.iter().map(|&number| kv.write_anywhere(number))).await?;
    let killed = kv.kill_leader_of(used[0]).await?;
    try_join_all(used.iter().map(|&number| kv.write_anywhere(number))).await?;
    figures.push(("failover_s", killed.elapsed().as_secs_f64()));

    let restarted = kv.restart().await?;
    kv.ready().await?;
    figures.push(("restart_s", restarted.elapsed().as_secs_f64()));
    kv.stop().await?;
    Ok(figures)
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

impl Client for FewGroups {
    async fn write(&self, key: u64) -> Result<(), Failure> {
        self.client.write(self.numbers[usize::try_from(key)?]).await
    }

    async fn read(&self, key: u64) -> Result<(), Failure> {
        self.client.read(self.numbers[usize::try_from(key)?]).await
    }
}
