//! Measures the CPU time, datagrams and idle memory of many groups sending heartbeats to one peer,
//! compared with one gRPC call per heartbeat.
//!
//! A transport that cannot keep up sends fewer heartbeats, so CPU time is compared per completed
//! heartbeat.
//!
//! Each group has one task, as openraft has for each follower, and the tasks are staggered in time.
//! There are no Raft cores, because ten thousand of them would dominate the measurement. Everything
//! up to the core is the code that applications run.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum;
use futures_util::StreamExt;
use futures_util::future::{BoxFuture, try_join_all};
use openraft::impls::leader_id_adv::LeaderId;
use openraft::network::{RPCOption, RaftNetworkV2};
use openraft::raft::AppendEntriesRequest;
use openraft::type_config::alias::{LogIdOf, VoteOf};
use openraft::vote::RaftLeaderId;
use openraft::{BasicNode, RaftNetworkFactory};
use quicraft_certs::NodeId;
use quicraft_tests::raft::TypeConfig;
use quicraft_transport::openraft_010::{MemorySnapshots, RaftFactory, RaftNetwork};
use quicraft_transport::service::{CallContext, Service};
use quicraft_transport::{GroupId, Refusal, Registration, Transport, TransportConfig};
use tokio::sync::Semaphore;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep, timeout};

use crate::Failure;
use crate::load::Timing;
use crate::peers::Caller;
use crate::peers::nodes::{CLIENT, Nodes, SERVER};
use crate::peers::tonic::{Tonic, TonicCaller};
use crate::report::{Report, Samples, Table, number, rotated};
use crate::resources::{Growth, own_cpu_time};

/// Options of the `heartbeats` benchmark.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Numbers of groups to measure.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 100, 1_000, 10_000])]
    groups: Vec<usize>,
    /// Transports to measure.
    #[arg(long, value_delimiter = ',', default_values_t = Peer::ALL, value_enum)]
    peers: Vec<Peer>,
    /// Quicraft's heartbeat batching window in milliseconds (default: the transport's default).
    #[arg(long)]
    window_ms: Option<f64>,
    /// Number of rounds to measure.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Seconds per measurement, after a warm-up one fifth as long.
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
}

/// The transport under test.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Peer {
    /// Quicraft.
    Quicraft,
    /// One unary gRPC call per heartbeat, all on one channel.
    Tonic,
    /// No transport. This measures the overhead of the benchmark's tasks and timers, which the
    /// other results include.
    Driver,
}

impl Peer {
    const ALL: [Self; 3] = [Self::Quicraft, Self::Tonic, Self::Driver];

    /// Returns the key in the JSON report and the name in the table.
    const fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Quicraft => ("quicraft", "Quicraft"),
            Self::Tonic => ("tonic", "gRPC"),
            Self::Driver => ("driver", "None"),
        }
    }
}

/// The gRPC payload, which is the size of a Quicraft heartbeat including its group ID.
const HEARTBEAT: Bytes = Bytes::from_static(&[3; 10]);

impl Heartbeats for TonicCaller {
    async fn beat(&mut self) -> Result<(), Failure> {
        self.call(HEARTBEAT).await.map(drop)
    }
}

#[derive(Clone)]
struct NoTransport;

impl Heartbeats for NoTransport {
    async fn beat(&mut self) -> Result<(), Failure> {
        Ok(())
    }
}

/// Measures each number of groups in each round.
pub(crate) async fn run(options: Options) -> Result<Report, Failure> {
    let measured = Timing::new(options.seconds)?.measured;
    let window = options
        .window_ms
        .map(|ms| Duration::try_from_secs_f64(ms / 1e3));
    let nodes = Nodes::issue()?;
    let mut quicraft = Groups::start(&nodes, window.transpose()?).await?;
    let most = options.groups.iter().copied().max().unwrap_or(1);
    let (led, followed) = idle_group_bytes(&mut quicraft, most).await?;
    let tonic = Tonic::start(&nodes).await?;
    let mut samples = Samples::default();
    for round in 0..options.rounds {
        for &groups in &options.groups {
            for peer in rotated(&options.peers, round) {
                let case = format!("{}/{groups}", peer.names().0);
                let figures = match peer {
                    Peer::Quicraft => {
                        let leaders = leaders(&quicraft, groups).await;
                        drive(leaders, measured, || quicraft.datagrams()).await
                    }
                    Peer::Tonic => drive(vec![tonic.caller(); groups], measured, || Ok(0)).await,
                    Peer::Driver => drive(vec![NoTransport; groups], measured, || Ok(0)).await,
                };
                samples.add(&case, &figures.map_err(|error| format!("{case}: {error}"))?)?;
            }
        }
    }
    let mut report = report(&options, &samples);
    report.set("bytes_per_idle_group", led.max(followed));
    report.set("bytes_per_led_group", led);
    report.set("bytes_per_followed_group", followed);
    let (led, followed) = (number(led, 0), number(followed, 0));
    report.push(format!(
        "An idle group uses {led} bytes in the leader's transport and {followed} in a follower's."
    ));
    Ok(report)
}

async fn leaders(quicraft: &Groups, groups: usize) -> Vec<Leader> {
    let mut leaders = Vec::with_capacity(groups);
    for group in 0..groups {
        leaders.push(quicraft.leader(group).await);
    }
    leaders
}

/// Returns the memory that each of `groups` idle groups adds on its leader and on its follower. The
/// heap is still fresh, so little freed memory is reused.
async fn idle_group_bytes(quicraft: &mut Groups, groups: usize) -> Result<(f64, f64), Failure> {
    let growth = Growth::start(std::process::id())?;
    quicraft.serve(groups)?;
    let followed = growth.current_bytes()?;
    let mut leaders = leaders(quicraft, groups).await;
    try_join_all(leaders.iter_mut().map(Leader::beat)).await?;
    let led = growth.current_bytes()? - followed;
    Ok((led / groups as f64, followed / groups as f64))
}

fn report(options: &Options, samples: &Samples) -> Report {
    let mut report = Report::new(samples);
    let datagrams = samples.ratio("quicraft/1000", "quicraft/100", "datagrams_per_second");
    report.set("datagrams_1000_vs_100", datagrams.median());
    let mut table =
        Table::new("Transport | Groups | Heartbeats/s | CPU µs/heartbeat | Datagrams/s");
    for &groups in &options.groups {
        let (ours, tonic) = (format!("quicraft/{groups}"), format!("tonic/{groups}"));
        let cpu = samples.ratio(&ours, &tonic, "cpu_us_per_heartbeat");
        report.set(format!("cpu_{groups}_vs_tonic"), cpu.median());
        for (key, name) in options.peers.iter().map(|peer| peer.names()) {
            let case = format!("{key}/{groups}");
            table.row([
                name.to_owned(),
                number(groups as f64, 0),
                samples.cell(&case, "heartbeats_per_second", 0),
                samples.cell(&case, "cpu_us_per_heartbeat", 1),
                samples.cell(&case, "datagrams_per_second", 0),
            ]);
        }
    }
    report.push(table);
    report
}

// --- The tasks -----------------------------------------------------------------------------------

/// The heartbeat interval of each group. Slow responses reduce the rate.
const INTERVAL: Duration = Duration::from_millis(100);

/// Timeout for the first response to every group. Ten thousand gRPC responses take under a second,
/// or ten times that in a debug build.
const WARM_UP_LIMIT: Duration = Duration::from_secs(120);

/// A sender of heartbeats.
trait Heartbeats: Send + 'static {
    /// Sends one heartbeat and waits for the response.
    fn beat(&mut self) -> impl Future<Output = Result<(), Failure>> + Send;
}

/// The tasks of all groups.
type Tasks = JoinSet<Result<Infallible, Failure>>;

/// Sends heartbeats for all groups and, once each has had a response, measures for `measured`.
/// `datagrams` reads the number of datagrams so far, or returns 0 if they are not counted.
async fn drive<B: Heartbeats>(
    groups: Vec<B>,
    measured: Duration,
    datagrams: impl Fn() -> Result<u64, Failure>,
) -> Result<Vec<(&'static str, f64)>, Failure> {
    let completed = Arc::new(AtomicU64::new(0));
    let warm = Arc::new(Semaphore::new(0));
    let mut tasks = Tasks::new();
    let many = u32::try_from(groups.len())?;
    let start = Instant::now() + Duration::from_millis(10);
    for (number, group) in (0..).zip(groups) {
        let phase = INTERVAL * number / many;
        let (completed, warm) = (Arc::clone(&completed), Arc::clone(&warm));
        tasks.spawn(keep_beating(group, start + phase, completed, warm));
    }
    warm_up(&mut tasks, &warm, many).await?;
    sleep(INTERVAL.max(measured / 5)).await;
    let read = || {
        Ok::<_, Failure>((
            completed.load(Ordering::Relaxed),
            own_cpu_time()?,
            datagrams()?,
        ))
    };
    let (began, before) = (Instant::now(), read()?);
    sleep(measured).await;
    let (after, seconds) = (read()?, began.elapsed().as_secs_f64());
    if let Some(ended) = tasks.try_join_next() {
        return Err(failure(ended));
    }
    tasks.shutdown().await;
    let heartbeats = (after.0 - before.0) as f64;
    let cpu = (after.1 - before.1).as_secs_f64();
    let mut figures = vec![
        ("heartbeats_per_second", heartbeats / seconds),
        ("cpu_us_per_heartbeat", cpu * 1e6 / heartbeats),
        ("cpu_ms_per_second", cpu * 1e3 / seconds),
    ];
    if after.2 > 0 {
        figures.push((
            "datagrams_per_second",
            (after.2 - before.2) as f64 / seconds,
        ));
    }
    Ok(figures)
}

/// Waits until every group has had a response, because the initial burst does not reflect the
/// steady state.
async fn warm_up(tasks: &mut Tasks, warm: &Semaphore, groups: u32) -> Result<(), Failure> {
    tokio::select! {
        all = timeout(WARM_UP_LIMIT, warm.acquire_many(groups)) => {
            all.map_err(|_| format!("some groups got no response in {WARM_UP_LIMIT:?}"))??.forget();
            Ok(())
        }
        Some(ended) = tasks.join_next() => Err(failure(ended)),
    }
}

/// Converts the result of a group's task to an error. The task ends only by failing.
fn failure(ended: Result<Result<Infallible, Failure>, JoinError>) -> Failure {
    match ended {
        Ok(Ok(never)) => match never {},
        Ok(Err(failure)) => failure,
        Err(error) => error.into(),
    }
}

async fn keep_beating<B: Heartbeats>(
    mut group: B,
    start: Instant,
    completed: Arc<AtomicU64>,
    warm: Arc<Semaphore>,
) -> Result<Infallible, Failure> {
    let mut ticks = interval_at(start, INTERVAL);
    // Like openraft, do not catch up on missed heartbeats.
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks.tick().await;
    group.beat().await?;
    warm.add_permits(1);
    loop {
        ticks.tick().await;
        group.beat().await?;
        completed.fetch_add(1, Ordering::Relaxed);
    }
}

// --- Quicraft ------------------------------------------------------------------------------------

type Network = RaftNetwork<TypeConfig, MemorySnapshots>;

/// Timeout for one heartbeat, generous enough for a busy machine.
const HEARTBEAT_LIMIT: Duration = Duration::from_secs(10);

/// A log index typical of a group that has been in use for a while.
const INDEX: u64 = 100_000;

/// The *Matched* response defined in PROTOCOL.md (R16).
const MATCHED: Bytes = Bytes::from_static(&[1]);

/// An up-to-date follower. It yields before responding because a Raft core responds from its own
/// task.
struct Follower;

impl Service for Follower {
    fn call(&self, _: CallContext, _: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        Box::pin(async {
            tokio::task::yield_now().await;
            Ok(MATCHED)
        })
    }
}

/// Two connected nodes, the second of which serves the groups.
struct Groups {
    client: Transport,
    server: Transport,
    serving: Vec<Registration>,
}

impl Groups {
    async fn start(nodes: &Nodes, window: Option<Duration>) -> Result<Self, Failure> {
        let mut config = TransportConfig::default();
        config.heartbeat_window = window.unwrap_or(config.heartbeat_window);
        let [client, server] = nodes.link(config).await?;
        Ok(Self {
            client,
            server,
            serving: Vec::new(),
        })
    }

    /// Registers followers until groups `0..groups` are served.
    fn serve(&mut self, groups: usize) -> Result<(), Failure> {
        for group in self.serving.len()..groups {
            let group = GroupId::new(group as u64);
            let registration = self.server.register(group, Arc::new(Follower))?;
            self.serving.push(registration);
        }
        Ok(())
    }

    /// Creates the two clients that an openraft leader has for each follower: one for replication
    /// and one for heartbeats.
    async fn leader(&self, group: usize) -> Leader {
        let group = GroupId::new(group as u64);
        let mut factory = RaftFactory::new(&self.client, group, MemorySnapshots::new());
        let node = BasicNode::default();
        Leader {
            _replication: factory.new_client(SERVER, &node).await,
            heartbeats: factory.new_heartbeat_client(SERVER, &node).await,
        }
    }

    /// Returns the number of datagrams that the leader's node has sent and received.
    fn datagrams(&self) -> Result<u64, Failure> {
        let status = self.client.peer(NodeId::new(SERVER)?).status();
        Ok(status.sent_datagrams + status.received_datagrams)
    }
}

/// A leader's clients for one follower of a group.
struct Leader {
    _replication: Network,
    heartbeats: Network,
}

impl Heartbeats for Leader {
    /// Sends one heartbeat and waits for the response, as openraft's heartbeat worker does.
    async fn beat(&mut self) -> Result<(), Failure> {
        let leader = LeaderId::new(3, CLIENT).to_committed();
        let log_id = LogIdOf::<TypeConfig>::new(leader, INDEX);
        let request = AppendEntriesRequest {
            vote: VoteOf::<TypeConfig>::new_committed(3, CLIENT),
            prev_log_id: Some(log_id),
            entries: Vec::new(),
            leader_commit: Some(log_id),
        };
        let input = Box::pin(futures_util::stream::once(std::future::ready(request)));
        let option = RPCOption::new(HEARTBEAT_LIMIT);
        let mut responses = self.heartbeats.stream_append(input, option).await?;
        let response = responses.next().await.ok_or("no response")??;
        match response {
            Ok(matched) if matched == Some(log_id) => Ok(()),
            other => Err(format!("unexpected response: {other:?}").into()),
        }
    }
}
