//! Compares the example key-value store `kv` with etcd, as seen by closed-loop clients.
//!
//! Each store runs as three processes on loopback, with mutual TLS between nodes and plaintext to
//! the clients, which run in this process and spread their requests evenly over the nodes. All
//! clusters run at the same time and take turns under load, so that every `kv` cluster is compared
//! with the same measurements of etcd.

use crate::Failure;
use crate::load::{Measured, Timing};
use crate::report::{Ratio, Report, Samples, Table, rotated};
use crate::resources::{disk_mib, memory_mib};
use crate::stores::etcd::{self, EtcdCluster};
use crate::stores::kv::KvCluster;
use crate::stores::{self, Operation, PRELOADING_CLIENTS};

/// Options of the `etcd` benchmark.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Numbers of concurrent clients, each with one request in flight.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 64, 256])]
    clients: Vec<usize>,
    /// Size of each value in bytes.
    #[arg(long, default_value_t = 128)]
    value_bytes: usize,
    /// Numbers of groups that `kv` shards its keys across. etcd always has one.
    #[arg(long, value_delimiter = ',', default_values_t = [16],
        value_parser = clap::value_parser!(u64).range(1..))]
    groups: Vec<u64>,
    /// Number of keys to store before measuring.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    stored: u64,
    /// Number of rounds to measure.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Seconds per measurement, after a warm-up one fifth as long.
    #[arg(long, default_value_t = 4.0)]
    seconds: f64,
    /// Name or path of the etcd executable.
    #[arg(long, default_value = "etcd")]
    etcd: String,
}

/// A store under test, with its name in the tables and its key in the JSON report.
struct Store {
    name: String,
    key: String,
    cluster: Cluster,
}

enum Cluster {
    Kv(Box<KvCluster>),
    Etcd(EtcdCluster),
}

impl Cluster {
    async fn preload(&self, keys: u64) -> Result<(), Failure> {
        match self {
            Self::Kv(kv) => stores::preload(kv.client(PRELOADING_CLIENTS).await?, keys).await,
            Self::Etcd(etcd) => stores::preload(etcd.client(PRELOADING_CLIENTS).await?, keys).await,
        }
    }

    async fn measure(&self, load: stores::Load) -> Result<Measured, Failure> {
        match self {
            Self::Kv(kv) => load.measure(kv.client(load.clients).await?).await,
            Self::Etcd(etcd) => load.measure(etcd.client(load.clients).await?).await,
        }
    }

    /// Measures memory and disk usage, and the time from killing all nodes to the next write.
    async fn footprint(&mut self) -> Result<[(&'static str, f64); 3], Failure> {
        let (memory, disk) = match self {
            Self::Kv(kv) => (memory_mib(&kv.pids())?, disk_mib(kv.directory())?),
            Self::Etcd(etcd) => (memory_mib(&etcd.pids())?, disk_mib(etcd.directory())?),
        };
        let killed = match self {
            Self::Kv(kv) => {
                let killed = kv.restart().await?;
                kv.write_anywhere(0).await?;
                killed
            }
            Self::Etcd(etcd) => etcd.restart().await?,
        };
        let restart = killed.elapsed().as_secs_f64();
        Ok([
            ("memory_mib", memory),
            ("disk_mib", disk),
            ("restart_s", restart),
        ])
    }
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
    let mut stores = Vec::new();
    for &groups in &options.groups {
        stores.push(Store {
            name: format!("`kv`, {groups} group{}", if groups == 1 { "" } else { "s" }),
            key: if options.groups.len() == 1 {
                "kv".to_owned()
            } else {
                format!("kv_{groups}")
            },
            cluster: Cluster::Kv(Box::new(
                KvCluster::start(groups, options.value_bytes).await?,
            )),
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
    let mut samples = Samples::default();
    for round in 0..options.rounds {
        for (operation, clients) in loads(&options) {
            for store in rotated(&stores, round) {
                let case = format!("{}/{}_{clients}", store.key, operation.key());
                let load = stores::Load {
                    operation,
                    clients,
                    keys: options.stored,
                    timing,
                };
                let measured = store.cluster.measure(load).await;
                let measured = measured.map_err(|error| format!("{case}: {error}"))?;
                let figures = [
                    ("per_second", measured.per_second),
                    ("p50_us", measured.latencies.micros(0.5)),
                    ("p99_us", measured.latencies.micros(0.99)),
                ];
                samples.add(&case, &figures)?;
            }
        }
    }
    for store in &mut stores {
        samples.add(&store.key, &store.cluster.footprint().await?)?;
    }
    Ok(report(&options, &stores, &samples))
}

/// Returns each combination of an operation and a number of clients.
fn loads(options: &Options) -> impl Iterator<Item = (Operation, usize)> {
    let operations = [Operation::Write, Operation::Read].into_iter();
    operations.flat_map(|operation| options.clients.iter().map(move |&it| (operation, it)))
}

fn report(options: &Options, stores: &[Store], samples: &Samples) -> Report {
    let mut report = Report::new(samples);
    let mut table =
        Table::new("Store | Operation | Clients | Per second | p50 µs | p99 µs | Relative to etcd");
    for (operation, clients) in loads(options) {
        let load = format!("{}_{clients}", operation.key());
        for Store { name, key, .. } in stores {
            let case = format!("{key}/{load}");
            let mut ratio = Ratio::default();
            if let Some(groups) = key.strip_prefix("kv") {
                ratio = samples.ratio(&case, &format!("etcd/{load}"), "per_second");
                report.set(format!("{load}{groups}_vs_etcd"), ratio.median());
            }
            table.row([
                name.clone(),
                operation.key().to_owned(),
                clients.to_string(),
                samples.cell(&case, "per_second", 0),
                samples.cell(&case, "p50_us", 0),
                samples.cell(&case, "p99_us", 0),
                ratio.to_string(),
            ]);
        }
    }
    report.push(table);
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
    report.push(table);
    report
}
