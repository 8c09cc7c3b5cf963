//! Compares the throughput, latency and CPU cost of small calls with other transports.

use quicraft_transport::TransportConfig;
use quicraft_transport::link::CallLane;

use crate::Failure;
use crate::load::{self, Measured, Timing};
use crate::peers::bare::Bare;
use crate::peers::nodes::Nodes;
use crate::peers::own::Quicraft;
use crate::peers::tls::Tls;
use crate::peers::tonic::Tonic;
use crate::peers::{Caller, PeerName, REPLY, REQUEST};
use crate::report::{Ratio, Report, Samples, Table, number, rotated};

/// Options of the `rpc` benchmark.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Numbers of concurrent calls to measure.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 16, 64, 256, 1_024])]
    in_flight: Vec<usize>,
    /// Transports to measure.
    #[arg(long, value_delimiter = ',', default_values_t = PeerName::ALL, value_enum)]
    peers: Vec<PeerName>,
    /// Number of rounds to measure.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Seconds per measurement, after a warm-up one fifth as long.
    #[arg(long, default_value_t = 1.0)]
    seconds: f64,
}

/// Connects all transports, and measures each of them in each round.
pub(crate) async fn run(options: Options) -> Result<Report, Failure> {
    let timing = Timing::new(options.seconds)?;
    let (nodes, config) = (Nodes::issue()?, TransportConfig::default());
    let bare = Bare::start(&nodes, config.datagram_bytes_max).await?;
    let quicraft = Quicraft::start(&nodes, config).await?;
    let (tonic, tls) = (Tonic::start(&nodes).await?, Tls::start(&nodes).await?);
    let mut samples = Samples::default();
    for round in 0..options.rounds {
        for &in_flight in &options.in_flight {
            for peer in rotated(&options.peers, round) {
                let case = format!("{}/{in_flight}", peer.key());
                let calls = match peer {
                    PeerName::Quicraft => {
                        measure(quicraft.caller(CallLane::Call)?, in_flight, timing).await
                    }
                    PeerName::Tonic => measure(tonic.caller(), in_flight, timing).await,
                    PeerName::Tls => measure(tls.caller(), in_flight, timing).await,
                    PeerName::Bare => measure(bare.caller(), in_flight, timing).await,
                };
                let calls = calls.map_err(|error| format!("{case}: {error}"))?;
                let figures = [
                    ("calls_per_second", calls.per_second),
                    ("p50_us", calls.latencies.micros(0.5)),
                    ("p99_us", calls.latencies.micros(0.99)),
                    ("p999_us", calls.latencies.micros(0.999)),
                    ("cpu_us_per_call", calls.cpu_us),
                ];
                samples.add(&case, &figures)?;
            }
        }
    }
    Ok(report(&options, &samples))
}

async fn measure(caller: impl Caller, callers: usize, timing: Timing) -> Result<Measured, Failure> {
    let calls = load::measure(callers, timing, |index, mut requests| {
        let mut caller = caller.numbered(index);
        async move {
            for _ in &mut requests {
                if caller.call(REQUEST).await? != REPLY {
                    return Err("the reply has unexpected contents".into());
                }
            }
            Ok(requests)
        }
    });
    calls.await
}

fn report(options: &Options, samples: &Samples) -> Report {
    let mut report = Report::new(samples);
    let mut table = Table::new(
        "Transport | In flight | Calls/s | p50 µs | p99 µs | CPU µs/call | Quicraft's relative rate",
    );
    for &in_flight in &options.in_flight {
        for peer in &options.peers {
            let (key, ours) = (peer.key(), format!("quicraft/{in_flight}"));
            let case = format!("{key}/{in_flight}");
            let ratio = |name| match peer {
                PeerName::Quicraft => Ratio::default(),
                _ => samples.ratio(&ours, &case, name),
            };
            let calls = ratio("calls_per_second");
            report.set(format!("calls_{in_flight}_vs_{key}"), calls.median());
            report.set(
                format!("p50_{in_flight}_vs_{key}"),
                ratio("p50_us").median(),
            );
            report.set(
                format!("cpu_{in_flight}_vs_{key}"),
                ratio("cpu_us_per_call").median(),
            );
            table.row([
                peer.to_string(),
                number(in_flight as f64, 0),
                samples.cell(&case, "calls_per_second", 0),
                samples.cell(&case, "p50_us", 0),
                samples.cell(&case, "p99_us", 0),
                samples.cell(&case, "cpu_us_per_call", 1),
                calls.to_string(),
            ]);
        }
    }
    report.push(table);
    report
}
