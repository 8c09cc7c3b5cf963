//! Compares the write throughput of three in-process openraft nodes over different networks.
//!
//! The log and state machine are in memory, and clients call the leaders directly. Only the network
//! between the nodes differs: function calls (the upper bound), Quicraft or gRPC. A further variant
//! uses Quicraft's manager, and its clients propose to the group rather than to its Raft. Each
//! round starts a new cluster for each network in turn.

mod grpc;
mod managed;
mod network;
pub(crate) mod quicraft;

use std::time::Duration;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use openraft::async_runtime::WatchReceiver as _;
use quicraft_tests::raft::Command;

use self::grpc::Grpc;
use self::managed::Managed;
use self::network::{Cluster, GroupRaft, Network};
use self::quicraft::Quicraft;
use crate::Failure;
use crate::load::{self, Timing};
use crate::report::{Ratio, Report, Samples, Table, number, rotated};

/// The unmeasured time in which all clients start and the windows grow.
const WARM_UP: Duration = Duration::from_millis(300);

/// Commands are 64 to 256 bytes long.
const SIZE_MIN: usize = 64;
const SIZES: usize = 193;
/// The buffer that commands are sliced from.
static COMMAND: [u8; SIZE_MIN + SIZES - 1] = [7; SIZE_MIN + SIZES - 1];

const RATE: &str = "writes_per_second";

/// Options of the `cluster` benchmark.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Numbers of clients, each with one write in flight.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 64, 1_024, 4_096])]
    clients: Vec<usize>,
    /// Numbers of groups to spread the clients across.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 64],
        value_parser = clap::value_parser!(u64).range(1..))]
    groups: Vec<u64>,
    /// Networks to measure.
    #[arg(long, value_delimiter = ',', value_enum, default_values_t = Kind::ALL)]
    networks: Vec<Kind>,
    /// Number of rounds to measure.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Seconds to measure each scenario.
    #[arg(long, default_value_t = 1.0)]
    seconds: f64,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Kind {
    /// Direct function calls.
    Channel,
    /// Quicraft on real sockets.
    Quicraft,
    /// Quicraft with the manager, which batches concurrent writes.
    Propose,
    /// gRPC on real sockets.
    Tonic,
}

impl Kind {
    const ALL: [Self; 4] = [Self::Propose, Self::Quicraft, Self::Tonic, Self::Channel];

    /// Returns the key in the JSON report and the name in the table.
    const fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Propose => ("propose", "Quicraft, `propose`"),
            Self::Quicraft => ("quicraft", "Quicraft, transport only"),
            Self::Tonic => ("tonic", "gRPC"),
            Self::Channel => ("channel", "Function calls"),
        }
    }
}

/// A client's handle to the leader of a group.
trait Leader: Clone + Send + Sync + 'static {
    /// Writes a command and waits until it is committed and applied.
    fn write(&self, command: Command) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Returns the leader's Raft.
    fn raft(&self) -> &GroupRaft;
}

impl Leader for GroupRaft {
    async fn write(&self, command: Command) -> Result<(), Failure> {
        self.client_write(command).await?;
        Ok(())
    }

    fn raft(&self) -> &GroupRaft {
        self
    }
}

pub(crate) async fn run(options: Options) -> Result<Report, Failure> {
    let mut run = Run {
        clients: &options.clients,
        timing: Timing {
            warm_up: WARM_UP,
            ..Timing::new(options.seconds)?
        },
        samples: Samples::default(),
    };
    for round in 0..options.rounds {
        for &groups in &options.groups {
            for &kind in rotated(&options.networks, round) {
                match kind {
                    Kind::Channel => run.unmanaged(kind, Grpc::direct(), groups).await?,
                    Kind::Tonic => run.unmanaged(kind, Grpc::start().await?, groups).await?,
                    Kind::Quicraft => {
                        run.unmanaged(kind, Quicraft::start().await?, groups)
                            .await?
                    }
                    Kind::Propose => {
                        let cluster = Managed::start(groups).await?;
                        run.measure(kind, &cluster.leaders).await?;
                        cluster.stop().await?;
                    }
                }
            }
        }
    }
    Ok(report(&options, &run.samples))
}

/// The settings and results that all clusters share.
struct Run<'a> {
    clients: &'a [usize],
    timing: Timing,
    samples: Samples,
}

impl Run<'_> {
    /// Measures a cluster of plain Raft instances, without the manager.
    async fn unmanaged(
        &mut self,
        kind: Kind,
        network: impl Network,
        groups: u64,
    ) -> Result<(), Failure> {
        let cluster = Cluster::start(network, groups).await?;
        self.measure(kind, &cluster.leaders).await?;
        cluster.stop().await
    }

    /// Measures one cluster with each number of clients, which are spread across its groups.
    async fn measure(&mut self, kind: Kind, leaders: &[impl Leader]) -> Result<(), Failure> {
        for &clients in self.clients {
            let case = format!("{}/{clients}/{}", kind.names().0, leaders.len());
            let writes = load::measure(clients, self.timing, |client, mut requests| {
                let leader = leaders[client % leaders.len()].clone();
                async move {
                    for (number, _) in (&mut requests).enumerate() {
                        leader.write(Command::new(command(client, number))).await?;
                    }
                    Ok(requests)
                }
            });
            let writes = writes.await.map_err(|error| format!("{case}: {error}"))?;
            for raft in leaders.iter().map(Leader::raft) {
                if raft.metrics().borrow_watched().current_leader != Some(*raft.node_id()) {
                    return Err(
                        format!("{case}: a leader changed, which invalidates the result").into(),
                    );
                }
            }
            let figures = [
                (RATE, writes.per_second),
                ("p50_ms", writes.latencies.millis(0.5)),
                ("p99_ms", writes.latencies.millis(0.99)),
                ("cpu_us_per_write", writes.cpu_us),
            ];
            self.samples.add(&case, &figures)?;
        }
        Ok(())
    }
}

/// Returns a command whose size varies by write and by client.
fn command(client: usize, number: usize) -> Bytes {
    // 37 is coprime with the number of sizes, so every size occurs.
    let size = SIZE_MIN + (client + number * 37) % SIZES;
    Bytes::from_static(&COMMAND[..size])
}

fn report(options: &Options, samples: &Samples) -> Report {
    let (mut report, mut under_load) = (Report::new(samples), Vec::new());
    let mut table = Table::new(
        "Network | Groups | Clients | Writes/s | p50 ms | p99 ms | CPU µs/write | Relative to gRPC",
    );
    for &groups in &options.groups {
        for &clients in &options.clients {
            let case = |network: &str| format!("{network}/{clients}/{groups}");
            let ratio = |ours, theirs| samples.ratio(&case(ours), &case(theirs), RATE);
            for (prefix, ours, theirs) in [
                ("writes", "quicraft", "tonic"),
                ("writes", "quicraft", "channel"),
                ("propose", "propose", "tonic"),
            ] {
                let key = format!("{prefix}_{clients}_{groups}_vs_{theirs}");
                report.set(key, ratio(ours, theirs).median());
            }
            // Fewer clients measure only latency.
            under_load.extend(
                ratio("quicraft", "tonic")
                    .median()
                    .filter(|_| clients >= 64),
            );
            for (key, name) in options.networks.iter().map(|kind| kind.names()) {
                let relative = if key == "tonic" {
                    Ratio::default()
                } else {
                    ratio(key, "tonic")
                };
                table.row([
                    name.to_owned(),
                    groups.to_string(),
                    number(clients as f64, 0),
                    samples.cell(&case(key), RATE, 0),
                    samples.cell(&case(key), "p50_ms", 2),
                    samples.cell(&case(key), "p99_ms", 2),
                    samples.cell(&case(key), "cpu_us_per_write", 1),
                    relative.to_string(),
                ]);
            }
        }
    }
    report.set("least_vs_tonic", under_load.into_iter().reduce(f64::min));
    report.push(table);
    report
}
