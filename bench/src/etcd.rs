//! Compares the `notes` example with etcd.
//!
//! Each store runs as three processes on loopback, with mutual TLS between nodes and plaintext to
//! the clients, which run in this process. All clusters run at the same time and take turns under
//! load, so that every `notes` cluster is compared with the same measurements of etcd.

use std::path::PathBuf;
use std::time::Duration;

use crate::Failure;
use crate::load::{Latencies, Measured, Timing};
use crate::report::{Ratio, Report, Samples, Table, rotated};
use crate::resources::{cpu_time, disk_mib, memory_mib};
use crate::stores::etcd::{self, EtcdCluster};
use crate::stores::notes::{self, NotesCluster};
use crate::stores::{self, Client, Operation, PRELOADING_CLIENTS, Routing};

/// Options of the `etcd` benchmark.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Numbers of concurrent clients, each with one request in flight. Reads and writes to the
    /// leaders are measured only with the first number.
    #[arg(long, value_delimiter = ',', default_values_t = [64, 256, 1])]
    clients: Vec<usize>,
    /// Size of each value in bytes.
    #[arg(long, default_value_t = 128)]
    value_bytes: usize,
    /// Numbers of shards of `notes`. etcd always has one.
    #[arg(long, value_delimiter = ',', default_values_t = [16],
        value_parser = clap::value_parser!(u32).range(1..))]
    groups: Vec<u32>,
    /// Number of keys to store before measuring.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    stored: u64,
    /// Writes per second in the case with a fixed rate.
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// Number of rounds to measure.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Seconds per measurement, after a warm-up one fifth as long.
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    /// Name or path of the etcd executable.
    #[arg(long, default_value = "etcd")]
    etcd: String,
    /// Path of the `notes` executable [default: examples/notes next to this executable].
    #[arg(long)]
    notes: Option<PathBuf>,
}

/// A store under test, with its name in the tables and its key in the JSON report.
struct Store {
    name: String,
    key: String,
    cluster: Cluster,
}

enum Cluster {
    Notes(NotesCluster),
    Etcd(EtcdCluster),
}

/// A load of closed-loop clients, with its name in the table and its key in the JSON report.
struct Case {
    name: &'static str,
    key: String,
    routing: Routing,
    load: stores::Load,
}

impl Cluster {
    async fn preload(&self, keys: u64) -> Result<(), Failure> {
        let (clients, routing) = (PRELOADING_CLIENTS, Routing::Spread);
        match self {
            Self::Notes(it) => stores::preload(it.client(clients, routing).await?, keys).await,
            Self::Etcd(it) => stores::preload(it.client(clients, routing).await?, keys).await,
        }
    }

    async fn measure(&self, case: &Case) -> Result<Measured, Failure> {
        let (load, routing) = (case.load, case.routing);
        match self {
            Self::Notes(it) => load.measure(it.client(load.clients, routing).await?).await,
            Self::Etcd(it) => load.measure(it.client(load.clients, routing).await?).await,
        }
    }

    /// Measures the cost of writes at a fixed rate.
    async fn measure_rate(&self, rate: Rate) -> Result<Vec<(&'static str, f64)>, Failure> {
        match self {
            Self::Notes(it) => {
                let (client, before) = (it.client(1, Routing::Spread).await?, it.appends().await?);
                let mut figures = rate.measure(client, &it.nodes.pids()).await?;
                let writes = f64::from(rate.warm_up + rate.measured);
                figures.push(("appends", (it.appends().await? - before) / writes));
                Ok(figures)
            }
            Self::Etcd(it) => {
                let client = it.client(1, Routing::Spread).await?;
                rate.measure(client, &it.nodes.pids()).await
            }
        }
    }

    /// Measures memory and disk usage, and the time from killing all nodes to the next write.
    async fn footprint(&mut self) -> Result<[(&'static str, f64); 3], Failure> {
        let nodes = match self {
            Self::Notes(it) => &it.nodes,
            Self::Etcd(it) => &it.nodes,
        };
        let (memory, disk) = (memory_mib(&nodes.pids())?, disk_mib(nodes.directory())?);
        let killed = match self {
            Self::Notes(it) => it.restart().await?,
            Self::Etcd(it) => it.restart().await?,
        };
        let restart = killed.elapsed().as_secs_f64();
        Ok([
            ("memory_mib", memory),
            ("disk_mib", disk),
            ("restart_s", restart),
        ])
    }
}

/// Writes at a fixed rate. With many shards, each shard is written rarely and sleeps in between.
#[derive(Clone, Copy)]
struct Rate {
    period: Duration,
    keys: u64,
    /// The numbers of writes before and during the measurement.
    warm_up: u32,
    measured: u32,
}

impl Rate {
    fn new(options: &Options, timing: Timing) -> Result<Self, Failure> {
        let period = Duration::from_secs(1) / options.rate;
        let writes = |time: Duration| u32::try_from(time.as_nanos().div_ceil(period.as_nanos()));
        Ok(Self {
            period,
            keys: options.stored,
            warm_up: writes(timing.warm_up)?,
            measured: writes(timing.measured)?,
        })
    }

    async fn measure(
        self,
        client: impl Client,
        pids: &[u32],
    ) -> Result<Vec<(&'static str, f64)>, Failure> {
        let write = |numbers: std::ops::Range<u32>| {
            let numbers = numbers.map(|number| u64::from(number) % self.keys);
            stores::write_steadily(client.clone(), numbers, self.period)
        };
        write(0..self.warm_up).await?;
        let before = cpu_time(pids)?;
        let latencies = write(self.warm_up..self.warm_up + self.measured).await?;
        let cpu = (cpu_time(pids)? - before) / self.measured;
        Ok(figures(("cpu_us", cpu.as_secs_f64() * 1e6), &latencies))
    }
}

fn figures(first: (&'static str, f64), latencies: &Latencies) -> Vec<(&'static str, f64)> {
    let (p50, p99) = (latencies.millis(0.5), latencies.millis(0.99));
    vec![first, ("p50_ms", p50), ("p99_ms", p99)]
}

pub(crate) async fn run(options: Options) -> Result<Report, Failure> {
    let timing = Timing::new(options.seconds)?;
    let Some(version) = etcd::version(&options.etcd).await else {
        let mut report = Report::default();
        let program = options.etcd;
        report.push(format!(
            "skipped: {program} is not installed; on Debian, install etcd-server"
        ));
        report.set("skipped", true);
        return Ok(report);
    };
    let mut stores = start(&options, &version).await?;
    let (cases, rate) = (cases(&options, timing), Rate::new(&options, timing)?);
    let mut samples = Samples::default();
    for round in 0..options.rounds {
        for case in &cases {
            for store in rotated(&stores, round) {
                let key = format!("{}/{}", store.key, case.key);
                let measured = store.cluster.measure(case).await;
                let measured = measured.map_err(|error| format!("{key}: {error}"))?;
                let per_second = ("per_second", measured.per_second);
                samples.add(&key, &figures(per_second, &measured.latencies))?;
            }
        }
        for store in rotated(&stores, round) {
            let figures = store.cluster.measure_rate(rate).await?;
            samples.add(&format!("{}/rate", store.key), &figures)?;
        }
    }
    for store in &mut stores {
        samples.add(&store.key, &store.cluster.footprint().await?)?;
    }
    let mut report = Report::new(&samples);
    report.push(throughput_table(&cases, &stores, &samples));
    report.push(rate_table(options.rate, &stores, &samples));
    report.push(footprint_table(&stores, &samples));
    Ok(report)
}

/// Starts the clusters, and stores the same keys in each.
async fn start(options: &Options, version: &str) -> Result<Vec<Store>, Failure> {
    let program = options.notes.clone();
    let program = program.map_or_else(notes::default_program, Ok)?;
    let mut stores = Vec::new();
    for &shards in &options.groups {
        let cluster = NotesCluster::start(&program, shards, options.value_bytes).await?;
        let plural = if shards == 1 { "" } else { "s" };
        stores.push(Store {
            name: format!("`notes`, {shards} shard{plural}"),
            key: format!("notes_{shards}"),
            cluster: Cluster::Notes(cluster),
        });
    }
    stores.push(Store {
        name: format!("etcd {version}"),
        key: "etcd".to_owned(),
        cluster: Cluster::Etcd(EtcdCluster::start(&options.etcd, options.value_bytes).await?),
    });
    for store in &stores {
        store.cluster.preload(options.stored).await?;
    }
    Ok(stores)
}

fn cases(options: &Options, timing: Timing) -> Vec<Case> {
    let (all, first) = (options.clients.len(), 1);
    let kinds = [
        ("writes", Operation::Write, Routing::Spread, all),
        (
            "writes to leaders",
            Operation::Write,
            Routing::Leaders,
            first,
        ),
        ("reads", Operation::Read, Routing::Spread, first),
    ];
    let cases = kinds.map(|(name, operation, routing, count)| {
        options
            .clients
            .iter()
            .take(count)
            .map(move |&clients| Case {
                name,
                key: format!("{}_{clients}", name.replace(' ', "_")),
                routing,
                load: stores::Load {
                    operation,
                    clients,
                    keys: options.stored,
                    timing,
                },
            })
    });
    cases.into_iter().flatten().collect()
}

fn throughput_table(cases: &[Case], stores: &[Store], samples: &Samples) -> Table {
    let mut table =
        Table::new("Store | Operation | Clients | Per second | p50 ms | p99 ms | Relative to etcd");
    for case in cases {
        for store in stores {
            let key = format!("{}/{}", store.key, case.key);
            let ratio = match store.cluster {
                Cluster::Notes(_) => {
                    samples.ratio(&key, &format!("etcd/{}", case.key), "per_second")
                }
                Cluster::Etcd(_) => Ratio::default(),
            };
            table.row([
                store.name.clone(),
                case.name.to_owned(),
                case.load.clients.to_string(),
                samples.cell(&key, "per_second", 0),
                samples.cell(&key, "p50_ms", 1),
                samples.cell(&key, "p99_ms", 1),
                ratio.to_string(),
            ]);
        }
    }
    table
}

fn rate_table(rate: u32, stores: &[Store], samples: &Samples) -> Table {
    let mut table = Table::new(&format!(
        "{rate} writes/s | p50 ms | p99 ms | CPU µs/write | Append requests/write"
    ));
    for store in stores {
        let key = format!("{}/rate", store.key);
        table.row([
            store.name.clone(),
            samples.cell(&key, "p50_ms", 1),
            samples.cell(&key, "p99_ms", 1),
            samples.cell(&key, "cpu_us", 0),
            samples.cell(&key, "appends", 2),
        ]);
    }
    table
}

fn footprint_table(stores: &[Store], samples: &Samples) -> Table {
    let mut table =
        Table::new("All three nodes | Memory, MiB | Disk, MiB | First write after `kill -9`, s");
    for Store { name, key, .. } in stores {
        table.row([
            name.clone(),
            samples.cell(key, "memory_mib", 0),
            samples.cell(key, "disk_mib", 0),
            samples.cell(key, "restart_s", 1),
        ]);
    }
    table
}
