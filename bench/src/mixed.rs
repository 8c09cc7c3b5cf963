//! Measures heartbeat and vote latency while a snapshot or large append batches saturate the same
//! connection. Compares Quicraft's lanes with a single tonic channel.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quicraft_transport::TransportConfig;
use quicraft_transport::internal::limits::SNAPSHOT_CHUNK_BYTES;
use quicraft_transport::link::CallLane;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::load::{Latencies, Timing};
use crate::peers::nodes::Nodes;
use crate::peers::own::{OwnCaller, Quicraft};
use crate::peers::tonic::{Tonic, TonicCaller};
use crate::peers::{Caller, PeerName, REPLY};
use crate::report::{Report, Samples, Table, rotated};
use crate::{Failure, LIMIT, MIB};

/// Options of the `mixed` benchmark.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Number of rounds to measure.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Seconds per measurement, after a warm-up one fifth as long.
    #[arg(long, default_value_t = 4.0)]
    seconds: f64,
    /// Maximum size of Quicraft's datagrams in bytes.
    #[arg(long, default_value_t = TransportConfig::default().datagram_bytes_max)]
    datagram_bytes_max: u16,
}

const PEERS: [PeerName; 2] = [PeerName::Quicraft, PeerName::Tonic];

/// The payload of a heartbeat for one idle group.
const HEARTBEAT: Bytes = Bytes::from_static(&[3; 64]);

/// The payload of a vote request, which carries a candidate and its last log ID.
const VOTE: Bytes = Bytes::from_static(&[4; 96]);

/// Simulates fifty groups with a 100 ms heartbeat interval.
const INTERVAL: Duration = Duration::from_millis(2);

/// One in this many calls is a vote.
const VOTES_EVERY: u32 = 10;

/// The size of each back-to-back snapshot, in MiB. It is small so that the load stops promptly.
const SNAPSHOT_MIB: u64 = 64;

/// The message size for tonic's snapshots. This size delays other calls least.
const TONIC_MESSAGE_BYTES: usize = 64 * 1024;

/// The size of an append batch in MiB, which is the maximum frame size.
const BATCH_MIB: usize = 8;

/// The kind of background load.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Load {
    Idle,
    Snapshot,
    Append,
}

/// Each load, and its name in the JSON report and in the table.
const LOADS: [(Load, &str); 3] = [
    (Load::Idle, "idle"),
    (Load::Snapshot, "snapshot"),
    (Load::Append, "append"),
];

/// Measures each load in each round.
pub(crate) async fn run(options: Options) -> Result<Report, Failure> {
    let (timing, nodes) = (Timing::new(options.seconds)?, Nodes::issue()?);
    let mut config = TransportConfig::default();
    config.datagram_bytes_max = options.datagram_bytes_max;
    let quicraft = Quicraft::start(&nodes, config).await?;
    let tonic = Tonic::start(&nodes).await?;
    let mut samples = Samples::default();
    for round in 0..options.rounds {
        for (load, name) in LOADS {
            for peer in rotated(&PEERS, round) {
                let case = format!("{}/{name}", peer.key());
                let connection = match peer {
                    PeerName::Quicraft => Connection::Quicraft(quicraft.caller(CallLane::Control)?),
                    _ => Connection::Tonic(tonic.caller()),
                };
                let figures = measure(connection, load, timing).await;
                samples.add(&case, &figures.map_err(|error| format!("{case}: {error}"))?)?;
            }
        }
    }
    let mut report = Report::new(&samples);
    let mut table = Table::new("Transport | Load | Load, MB/s | p50 ms | p99 ms");
    for (_, name) in LOADS {
        for (peer, prefix) in PEERS.into_iter().zip(["", "tonic_"]) {
            let case = format!("{}/{name}", peer.key());
            report.set(
                format!("{prefix}{name}_p99_ms"),
                samples.median(&case, "p99_ms"),
            );
            table.row([
                peer.to_string(),
                name.to_owned(),
                samples.cell(&case, "mb_per_second", 0),
                samples.cell(&case, "p50_ms", 2),
                samples.cell(&case, "p99_ms", 2),
            ]);
        }
    }
    report.push(table);
    Ok(report)
}

/// Measures heartbeats while a load runs throughout.
async fn measure(
    connection: Connection,
    load: Load,
    timing: Timing,
) -> Result<Vec<(&'static str, f64)>, Failure> {
    let stop = Arc::new(AtomicBool::new(false));
    let loading = tokio::spawn(connection.clone().saturate(load, Arc::clone(&stop)));
    let latencies = match connection {
        Connection::Quicraft(caller) => send_heartbeats(caller, timing).await,
        Connection::Tonic(caller) => send_heartbeats(caller, timing).await,
    };
    let ended_early = load != Load::Idle && loading.is_finished();
    stop.store(true, Ordering::Relaxed);
    let (rate, latencies) = (timeout(LIMIT, loading).await???, latencies?);
    if ended_early {
        return Err("the load ended before the heartbeats".into());
    }
    let mut figures = vec![
        ("p50_ms", latencies.millis(0.5)),
        ("p99_ms", latencies.millis(0.99)),
        ("p999_ms", latencies.millis(0.999)),
    ];
    figures.extend((load != Load::Idle).then_some(("mb_per_second", rate)));
    Ok(figures)
}

/// Sends heartbeats and votes at a fixed rate, so that a slow call does not delay later ones.
/// Returns the latencies of the calls that started after the warm-up.
async fn send_heartbeats(caller: impl Caller, timing: Timing) -> Result<Latencies, Failure> {
    let mut calls = JoinSet::new();
    let mut ticks = interval(INTERVAL);
    // A catch-up burst after a pause would inflate the latencies.
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let started = Instant::now();
    for number in (1..).take_while(|_| started.elapsed() < timing.warm_up + timing.measured) {
        ticks.tick().await;
        let body = if number % VOTES_EVERY == 0 {
            VOTE
        } else {
            HEARTBEAT
        };
        let (mut caller, counts) = (caller.clone(), started.elapsed() >= timing.warm_up);
        calls.spawn(async move {
            let called = Instant::now();
            if caller.call(body).await? != REPLY {
                return Err(Failure::from("the reply has unexpected contents"));
            }
            Ok(counts.then(|| called.elapsed()))
        });
    }
    let calls = timeout(LIMIT, calls.join_all()).await?.into_iter();
    Latencies::new(calls.collect::<Result<Vec<_>, _>>()?.into_iter().flatten())
}

/// A connection that carries both the heartbeats and the background load.
#[derive(Clone)]
enum Connection {
    Quicraft(OwnCaller),
    Tonic(TonicCaller),
}

impl Connection {
    /// Runs a load at full rate until `stop` is set, and returns its throughput in MB/s.
    async fn saturate(self, load: Load, stop: Arc<AtomicBool>) -> Result<f64, Failure> {
        let (started, mut bytes) = (Instant::now(), 0);
        let batch = || Bytes::from(vec![7; BATCH_MIB * 1024 * 1024]);
        match (load, &self) {
            (Load::Idle, _) => {}
            (Load::Append, Self::Quicraft(caller)) => bytes = caller.append(batch(), stop).await?,
            (Load::Append, Self::Tonic(caller)) => bytes = caller.append(batch(), stop).await?,
            (Load::Snapshot, _) => {
                // Send at least one snapshot so that the rate is defined.
                while bytes == 0 || !stop.load(Ordering::Relaxed) {
                    self.send_snapshot().await?;
                    bytes += SNAPSHOT_MIB * MIB;
                }
            }
        }
        Ok(bytes as f64 / 1e6 / started.elapsed().as_secs_f64())
    }

    async fn send_snapshot(&self) -> Result<(), Failure> {
        let size = match self {
            Self::Quicraft(_) => SNAPSHOT_CHUNK_BYTES,
            Self::Tonic(_) => TONIC_MESSAGE_BYTES,
        };
        let (chunk, count) = (Bytes::from(vec![7; size]), SNAPSHOT_MIB * MIB / size as u64);
        match self {
            Self::Quicraft(caller) => caller.bulk(chunk, count).await,
            Self::Tonic(caller) => caller.bulk(chunk, count).await,
        }
    }
}
