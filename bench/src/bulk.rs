//! Compares one-way snapshot throughput and CPU cost with other transports.
//!
//! Quicraft and bare quinn are each measured twice: with ordinary datagrams, which fit any path,
//! and with jumbo datagrams, which loopback supports.
//!
//! The Quicraft, gRPC and TLS-over-TCP senders copy each chunk from cache-hot memory into a new
//! buffer, as reading a file would. Their receivers copy each byte once and discard it. There is no
//! disk I/O or hashing. Bare quinn is the upper bound: it resends the same chunk and never reads the
//! bytes.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use clap::ValueEnum;
use quicraft_transport::TransportConfig;
use quicraft_transport::link::CallLane;
use tokio::time::timeout;

use crate::peers::bare::Bare;
use crate::peers::nodes::Nodes;
use crate::peers::own::Quicraft;
use crate::peers::tls::Tls;
use crate::peers::tonic::Tonic;
use crate::report::{Report, Samples, Table, rotated};
use crate::resources::own_cpu_time;
use crate::{Failure, LIMIT, MIB};

const KIB: usize = 1024;

/// The largest datagram on a jumbo path: a 9,000-byte Ethernet frame minus the headers.
const JUMBO_BYTES: u16 = 8_952;

/// The largest datagram with 1,500-byte Ethernet frames.
const ETHERNET_BYTES: u16 = 1_452;

/// Data sent before the first round, to open the windows and discover the path MTU.
const WARM_UP_MIB: u64 = 32;

/// Options of the `bulk` benchmark.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Size of the snapshot in MiB.
    #[arg(long, default_value_t = 1_024, value_parser = clap::value_parser!(u64).range(1..))]
    mib: u64,
    /// Transports to measure.
    #[arg(long, value_delimiter = ',', value_enum, default_values_t = Way::value_variants().to_vec())]
    ways: Vec<Way>,
    /// Number of rounds to measure.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
}

/// A transport and its settings.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Way {
    QuicraftDefault,
    QuicraftJumbo,
    BareDefault,
    BareJumbo,
    #[value(name = "tonic-64k")]
    Tonic64K,
    #[value(name = "tonic-256k")]
    Tonic256K,
    #[value(name = "tonic-1m")]
    Tonic1M,
    Tls,
}

impl Way {
    /// Returns the key in the JSON report and the name in the table.
    const fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::QuicraftDefault => ("quicraft_default", "Quicraft, ordinary datagrams"),
            Self::QuicraftJumbo => ("quicraft_jumbo", "Quicraft, jumbo frames"),
            Self::BareDefault => ("bare_default", "Bare quinn, ordinary datagrams"),
            Self::BareJumbo => ("bare_jumbo", "Bare quinn, jumbo frames"),
            Self::Tonic64K => ("tonic_64k", "gRPC, 64 KiB messages"),
            Self::Tonic256K => ("tonic_256k", "gRPC, 256 KiB messages"),
            Self::Tonic1M => ("tonic_1m", "gRPC, 1 MiB messages"),
            Self::Tls => ("tls", "TLS over TCP"),
        }
    }

    /// Returns the size of each write or message.
    const fn chunk_bytes(self) -> usize {
        match self {
            Self::Tonic64K => 64 * KIB,
            Self::Tonic1M => 1_024 * KIB,
            // For transports without messages, larger writes are not faster.
            _ => 256 * KIB,
        }
    }
}

/// All transports under test. They stay connected for the whole run.
struct Peers {
    quicraft_default: Quicraft,
    quicraft_jumbo: Quicraft,
    bare_default: Bare,
    bare_jumbo: Bare,
    tonic: Tonic,
    tls: Tls,
}

impl Peers {
    async fn start() -> Result<Self, Failure> {
        let nodes = Nodes::issue()?;
        let [usual, jumbo] = [ETHERNET_BYTES, JUMBO_BYTES].map(|bytes| {
            let mut config = TransportConfig::default();
            config.datagram_bytes_max = bytes;
            config
        });
        Ok(Self {
            bare_default: Bare::start(&nodes, ETHERNET_BYTES).await?,
            bare_jumbo: Bare::start(&nodes, JUMBO_BYTES).await?,
            quicraft_default: Quicraft::start(&nodes, usual).await?,
            quicraft_jumbo: Quicraft::start(&nodes, jumbo).await?,
            tonic: Tonic::start(&nodes).await?,
            tls: Tls::start(&nodes).await?,
        })
    }

    /// Transfers `mib` MiB in a single transfer.
    async fn transfer(&self, way: Way, mib: u64) -> Result<(), Failure> {
        let chunk = Bytes::from(vec![7; way.chunk_bytes()]);
        let count = mib * MIB / chunk.len() as u64;
        let caller = |quicraft: &Quicraft| quicraft.caller(CallLane::Call);
        match way {
            Way::QuicraftDefault => caller(&self.quicraft_default)?.bulk(chunk, count).await,
            Way::QuicraftJumbo => caller(&self.quicraft_jumbo)?.bulk(chunk, count).await,
            Way::BareDefault => self.bare_default.bulk(chunk, count).await,
            Way::BareJumbo => self.bare_jumbo.bulk(chunk, count).await,
            Way::Tonic64K | Way::Tonic256K | Way::Tonic1M => {
                self.tonic.caller().bulk(chunk, count).await
            }
            Way::Tls => self.tls.caller().bulk(&chunk, count).await,
        }
    }
}

const RATE: &str = "mb_per_second";

/// Transfers the snapshot over each transport in each round.
pub(crate) async fn run(options: Options) -> Result<Report, Failure> {
    let peers = Arc::new(Peers::start().await?);
    let transfer = async |way: Way, mib: u64| {
        let peers = Arc::clone(&peers);
        // Run on the worker threads, because the main thread would add an extra one.
        let task = tokio::spawn(async move { peers.transfer(way, mib).await });
        let result = timeout(LIMIT, task).await??;
        result.map_err(|error| Failure::from(format!("{way:?}: {error}")))
    };
    for &way in &options.ways {
        transfer(way, WARM_UP_MIB.min(options.mib)).await?;
    }
    let (mut samples, megabytes) = (Samples::default(), (options.mib * MIB) as f64 / 1e6);
    for round in 0..options.rounds {
        for &way in rotated(&options.ways, round) {
            let (cpu, started) = (own_cpu_time()?, Instant::now());
            transfer(way, options.mib).await?;
            let (elapsed, cpu) = (started.elapsed(), own_cpu_time()? - cpu);
            let figures = [
                (RATE, megabytes / elapsed.as_secs_f64()),
                ("cpu_s_per_gb", cpu.as_secs_f64() / megabytes * 1e3),
            ];
            samples.add(way.names().0, &figures)?;
        }
    }
    let mut report = report(&options.ways, &samples);
    let [usual, jumbo] = [&peers.bare_default, &peers.bare_jumbo].map(Bare::datagram_bytes);
    report.push(format!(
        "Bare quinn's datagrams reached {usual} and {jumbo} bytes."
    ));
    Ok(report)
}

fn report(ways: &[Way], samples: &Samples) -> Report {
    let mut report = Report::new(samples);
    // The best message size for gRPC depends on the machine.
    let rate = |key: &str| samples.median(key, RATE).unwrap_or(0.0);
    let tonic = ["tonic_64k", "tonic_256k", "tonic_1m"].into_iter();
    let tonic = tonic
        .max_by(|a, b| rate(a).total_cmp(&rate(b)))
        .unwrap_or_default();
    report.set("best_tonic_mb_per_second", samples.median(tonic, RATE));
    for path in ["default", "jumbo"] {
        let (ours, bare) = (format!("quicraft_{path}"), format!("bare_{path}"));
        for (name, theirs) in [("bare", bare.as_str()), ("tonic", tonic), ("tls", "tls")] {
            report.set(
                format!("{path}_vs_{name}"),
                samples.ratio(&ours, theirs, RATE).median(),
            );
        }
    }
    let mut table = Table::new("Transport | MB/s | CPU s/GB | Relative to the fastest gRPC");
    for (key, name) in ways.iter().map(|way| way.names()) {
        table.row([
            name.to_owned(),
            samples.cell(key, RATE, 0),
            samples.cell(key, "cpu_s_per_gb", 2),
            samples.ratio(key, tonic, RATE).to_string(),
        ]);
    }
    report.push(table);
    report
}
