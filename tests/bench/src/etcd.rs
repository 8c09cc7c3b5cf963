//! Compares the example key-value store `kv` with etcd, as seen by closed-loop clients.
//!
//! Each store runs as three processes on loopback, with mutual TLS between nodes and plaintext to
//! the clients, which run in this process. The order alternates between rounds so that background
//! load does not favour either store.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Map, Value, json};

use crate::pair::Failure;
use crate::peers::PeerFailure;
use crate::report::{Spread, Table, ratio};
use crate::stores::etcd::{EtcdCluster, is_installed};
use crate::stores::footprint::Footprint;
use crate::stores::kv::KvCluster;
use crate::stores::load::{Asked, Plan, STORING, Window, store_first, window};

/// Options of the `etcd` benchmark.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Numbers of concurrent clients, each with one request in flight.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 64, 256])]
    clients: Vec<usize>,
    /// Size of each value in bytes.
    #[arg(long, default_value_t = 128)]
    value_bytes: usize,
    /// Number of groups that `kv` shards its keys across. etcd always has one.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u64).range(1..))]
    groups: u64,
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
    /// Print the results as one JSON object on the last line.
    #[arg(long)]
    json: bool,
}

/// The store under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Who {
    Kv,
    Etcd,
}

impl Who {
    const fn name(self) -> &'static str {
        match self {
            Self::Kv => "kv",
            Self::Etcd => "etcd",
        }
    }
}

/// The results of one store with one number of clients, over all rounds.
#[derive(Debug, Default)]
struct Figures {
    per_second: Spread,
    p50_us: Spread,
    p99_us: Spread,
}

impl Figures {
    fn add(&mut self, window: &Window) -> Result<(), Failure> {
        self.per_second.add(window.per_second)?;
        self.p50_us.add(window.latencies.micros_at(0.5))?;
        self.p99_us.add(window.latencies.micros_at(0.99))
    }
}

type All = BTreeMap<(Asked, usize, Who), Figures>;

pub(crate) async fn run(options: Options) -> Result<(), Failure> {
    if !is_installed(&options.etcd).await {
        println!(
            "{} is not installed, skipping the comparison; on Debian, install etcd-server",
            options.etcd
        );
        return Ok(());
    }
    let plan = Plan::new(
        Duration::try_from_secs_f64(options.seconds)?,
        options.stored,
    );
    let mut kv = KvCluster::start(options.groups, options.value_bytes).await?;
    let mut etcd = EtcdCluster::start(&options.etcd, options.value_bytes).await?;
    let connected = |error: PeerFailure| -> Failure { error };
    let clients = kv.client(STORING).await.map_err(connected)?;
    store_first(&clients, options.stored).await?;
    let clients = etcd.client(STORING).await.map_err(connected)?;
    store_first(&clients, options.stored).await?;
    let mut all = All::new();
    for round in 0..options.rounds {
        for asked in [Asked::Writes, Asked::Reads] {
            for &clients in &options.clients {
                let mut order = [Who::Kv, Who::Etcd];
                if round % 2 == 1 {
                    order.reverse();
                }
                for who in order {
                    let window = match who {
                        Who::Kv => {
                            let client = kv.client(clients).await.map_err(connected)?;
                            window(client, asked, clients, &plan).await
                        }
                        Who::Etcd => {
                            let client = etcd.client(clients).await.map_err(connected)?;
                            window(client, asked, clients, &plan).await
                        }
                    };
                    let window = window.map_err(|error| format!("{}: {error}", who.name()))?;
                    all.entry((asked, clients, who)).or_default().add(&window)?;
                }
            }
        }
    }
    let footprints = [
        (Who::Kv, kv.footprint().await?),
        (Who::Etcd, etcd.footprint().await?),
    ];
    println!(
        "{} B values, {} preloaded keys, {} kv groups; {} rounds of {} s; median (lowest..highest)",
        options.value_bytes, options.stored, options.groups, options.rounds, options.seconds
    );
    println!("{}", table(&all));
    println!("{}", footprint_table(&footprints));
    let report = report(&all, &footprints)?;
    if options.json {
        println!("{report}");
    }
    kv.stop().await
}

fn table(all: &All) -> Table {
    let mut table = Table::new(["clients", "operation", "store", "ops/s", "p50 us", "p99 us"]);
    for ((asked, clients, who), figures) in all {
        table.row([
            clients.to_string(),
            asked.name().to_owned(),
            who.name().to_owned(),
            format!("{:.0}", figures.per_second),
            format!("{:.0}", figures.p50_us),
            format!("{:.0}", figures.p99_us),
        ]);
    }
    table
}

fn footprint_table(footprints: &[(Who, Footprint)]) -> Table {
    let mut table = Table::new([
        "store",
        "memory MiB",
        "disk MiB",
        "first write after killing all nodes, s",
    ]);
    for (who, footprint) in footprints {
        table.row([
            who.name().to_owned(),
            format!("{:.0}", footprint.memory_mib),
            format!("{:.0}", footprint.disk_mib),
            format!("{:.1}", footprint.restart_s),
        ]);
    }
    table
}

/// Builds the JSON report: all medians, and ratios such as `writes_64_vs_etcd` (`kv`'s rate divided
/// by etcd's).
fn report(all: &All, footprints: &[(Who, Footprint)]) -> Result<Value, Failure> {
    let mut report = Map::new();
    let mut medians: BTreeMap<&str, Map<String, Value>> = BTreeMap::new();
    for ((asked, clients, who), figures) in all {
        let key = format!("{}_{clients}", asked.name());
        if *who == Who::Kv
            && let Some(theirs) = all.get(&(*asked, *clients, Who::Etcd))
        {
            let ratio = ratio(&figures.per_second, &theirs.per_second)?;
            report.insert(format!("{key}_vs_etcd"), json!(ratio));
        }
        let figures = json!({
            "per_second": figures.per_second.median(),
            "p50_us": figures.p50_us.median(),
            "p99_us": figures.p99_us.median(),
        });
        medians.entry(who.name()).or_default().insert(key, figures);
    }
    for (who, footprint) in footprints {
        let of_store = medians.entry(who.name()).or_default();
        of_store.insert("memory_mib".to_owned(), json!(footprint.memory_mib));
        of_store.insert("disk_mib".to_owned(), json!(footprint.disk_mib));
        of_store.insert("restart_s".to_owned(), json!(footprint.restart_s));
    }
    report.insert("medians".to_owned(), json!(medians));
    Ok(Value::Object(report))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_gives_the_write_rate_relative_to_etcd() {
        let mut all = All::new();
        for (who, per_second) in [(Who::Kv, 900.0), (Who::Etcd, 600.0)] {
            let figures = all.entry((Asked::Writes, 64, who)).or_default();
            for spread in [
                &mut figures.per_second,
                &mut figures.p50_us,
                &mut figures.p99_us,
            ] {
                spread.add(per_second).unwrap();
            }
        }
        let report = report(&all, &[]).unwrap();
        assert_eq!(report["writes_64_vs_etcd"], 1.5);
        assert_eq!(report["medians"]["etcd"]["writes_64"]["per_second"], 600.0);
    }
}
