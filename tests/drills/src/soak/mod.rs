//! The `soak` job: runs a long mixed load with occasional faults, and samples the nodes every few
//! seconds.
//!
//! No acknowledged write may be lost, and every read must return the last acknowledged value.
//! Memory, tasks, file descriptors, links and streams must not grow. The data stays the same size
//! because the same keys are overwritten, and the nodes' caches are small enough to fill during the
//! warm-up.

mod floor;
mod lines;
pub mod plan;
pub mod report;
pub mod sample;
pub mod verdict;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use serde::Serialize;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use self::plan::{Action, Event, SPARED, calm, plan};
use self::report::{Findings, SoakReport};
use self::sample::{Sample, Sampler};
use self::verdict::{Windows, growth};
use crate::admin::{Attempt, Request};
use crate::bad_days::revive;
use crate::client::Clients;
use crate::cluster::{Cluster, Observed, settle, start};
use crate::error::ClusterError;
use crate::kv::{SHARDS, VALUE_BYTES, shard};
use crate::layout::{Layout, Tuning};
use crate::limits::OPERATION;
use crate::mixed::{Mix, MixedLoad, Served, read_back};
use crate::nodes::Nodes;
use crate::rotate::Step;
use crate::workload::Workload;

/// The flags of `kv-cluster soak`.
#[derive(Debug, Clone, PartialEq, clap::Args)]
#[non_exhaustive]
pub struct SoakOptions {
    /// Duration of the load in minutes; fractions are allowed
    #[arg(long, default_value = "30", value_parser = minutes)]
    pub minutes: f64,
    /// Number of node processes to start; the first two are never killed
    #[arg(long, default_value_t = 5, value_parser = RangedU64ValueParser::<u64>::new().range(3..=16))]
    pub nodes: u64,
    /// Number of Raft groups to shard the keys across; every node hosts every group
    #[arg(long, default_value_t = 16, value_parser = RangedU64ValueParser::<u64>::new().range(1..=SHARDS))]
    pub groups: u64,
    /// Number of concurrent clients
    #[arg(long, default_value_t = 16, value_parser = RangedU64ValueParser::<usize>::new().range(1..=1024))]
    pub clients: usize,
    /// Total reads and writes per second across all clients
    #[arg(long, default_value_t = 120, value_parser = RangedU64ValueParser::<u64>::new().range(1..=100_000))]
    pub rate: u64,
    /// Size of a small value in bytes
    #[arg(long, default_value_t = 256, value_parser = RangedU64ValueParser::<usize>::new().range(8..=VALUE_BYTES))]
    pub value_bytes: usize,
    /// Size of a large value in bytes; one write in 32 is large
    #[arg(long, default_value_t = 64 * 1024, value_parser = RangedU64ValueParser::<usize>::new().range(8..=VALUE_BYTES))]
    pub large_bytes: usize,
    /// Heartbeat interval in milliseconds; the minimum election timeout is five times this.
    /// Increase it on a busy machine
    #[arg(long, default_value_t = 200, value_parser = RangedU64ValueParser::<u64>::new().range(50..=5_000))]
    pub heartbeat_ms: u64,
    /// Inject no faults, use the default timeouts and fail on any election. One node repeatedly
    /// leaves its groups and rejoins them from snapshots
    #[arg(long, conflicts_with = "heartbeat_ms")]
    pub calm: bool,
    /// Seconds between samples of all nodes
    #[arg(long, default_value_t = 5, value_parser = RangedU64ValueParser::<u64>::new().range(1..=60))]
    pub sample_seconds: u64,
    /// Fail if a node's memory grows by this percentage during the second half of the run. Applies
    /// only to runs of at least ten minutes
    #[arg(long, default_value_t = 5.0)]
    pub growth_percent: f64,
    /// Directory for the report, plots and samples
    #[arg(long, default_value = "target/soak")]
    pub out: PathBuf,
    /// Seed for the fault schedule, keys and values
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Print the result as one JSON object on the last line of standard output
    #[arg(long)]
    pub json: bool,
}

impl SoakOptions {
    /// Returns the duration of the load.
    fn lasts(&self) -> Duration {
        Duration::from_secs_f64(self.minutes * 60.0)
    }

    /// Returns the interval between samples.
    const fn every(&self) -> Duration {
        Duration::from_secs(self.sample_seconds)
    }

    /// Returns the interval between each client's operations that gives the requested total rate.
    fn period(&self) -> Duration {
        Duration::from_secs_f64(self.clients as f64 / self.rate as f64)
    }

    /// Creates the layout of the cluster for the soak test.
    pub(crate) fn layout(&self) -> Result<Layout, ClusterError> {
        let heartbeat_ms = (!self.calm).then_some(self.heartbeat_ms);
        let tuning = Tuning {
            snapshot_every: Some(SNAPSHOT_EVERY),
            keep_entries: Some(KEEP_ENTRIES),
            cache_mib: Some(CACHE_MIB),
            heartbeat_ms,
            election_min_ms: heartbeat_ms.map(|it| it * 5),
            election_max_ms: heartbeat_ms.map(|it| it * 10),
            ..Tuning::default()
        };
        Ok(Layout::new(self.nodes, self.groups)?.tuned(tuning))
    }

    fn events(&self, nodes: usize) -> Vec<Event> {
        match self.calm {
            true => calm(self.seed, nodes, self.lasts()),
            false => plan(self.seed, nodes, self.groups, self.lasts()),
        }
    }

    fn mix(&self) -> Mix {
        Mix {
            seed: self.seed,
            clients: self.clients,
            period: self.period(),
            value_bytes: self.value_bytes,
            large_bytes: self.large_bytes,
        }
    }
}

/// Parses a duration in minutes, from 0.1 (barely more than startup) to one week.
fn minutes(text: &str) -> Result<f64, String> {
    let minutes: f64 = text.parse().map_err(|error| format!("{error}"))?;
    if (0.1..=10_080.0).contains(&minutes) {
        Ok(minutes)
    } else {
        Err("must be between 0.1 and 10080 minutes".to_owned())
    }
}

/// Number of log entries between snapshots. This gives several snapshots a minute, which exposes
/// any leak that they cause.
const SNAPSHOT_EVERY: u64 = 300;

/// Number of log entries kept after a snapshot. It is low so that a returning node sometimes needs
/// a snapshot.
const KEEP_ENTRIES: u64 = 50;

/// Size of each node's database cache, in MiB. It fills during the warm-up.
const CACHE_MIB: u64 = 8;

/// The wrapper command for the nodes. By default glibc creates up to eight malloc arenas per core,
/// and each stays at its high-water mark. With only two, the marks are reached during the warm-up.
const HEAPS: [&str; 2] = ["env", "MALLOC_ARENA_MAX=2"];

/// Runs the soak test and writes its report.
///
/// # Errors
///
/// Fails if the job cannot be completed or a request is not served in time. Other problems found in
/// the cluster are in the report.
pub async fn soak(options: &SoakOptions, nodes: &mut Nodes) -> Result<SoakReport, ClusterError> {
    let mut observed = Observed::default();
    let workload = Workload::new(options.seed, options.groups, options.value_bytes);
    for place in 0..nodes.len() {
        nodes.start_with(place, HEAPS.map(str::to_owned).to_vec());
    }
    // Keep no idle connections, because each would add a file descriptor and a task on a node.
    let watchers = start(nodes, workload, 0, &mut observed).await?;
    watchers.touch(0).await.map(drop)?;
    if options.calm {
        // This node will leave its groups, which would cause elections if it led any.
        let last = Request::to_drain(nodes.id(nodes.len() - 1));
        last.ask(&watchers).await.map(drop)?;
    }
    settle(nodes, &watchers, &mut observed).await.map(drop)?;
    let elections = observed.elections();
    let mut cluster = Cluster::new(nodes, &watchers, &mut observed);
    let before = cluster.floor().await?;

    let events = options.events(cluster.nodes.len());
    let urls = cluster.nodes.urls();
    let clients = Clients::new(urls, options.groups, options.clients, workload)?;
    let mut run = Run {
        cluster,
        nemesis: Nemesis::new(&watchers),
        load: MixedLoad::start(options.mix(), &Arc::new(clients)),
        sampler: Sampler::new(),
        served: Served::new(),
        samples: Vec::new(),
    };
    run.last(options, &events).await?;
    let seconds = run.sampler.elapsed().as_secs_f64();
    let expected = run.load.finish().await?;
    run.nemesis.finish().await;
    let Run {
        mut cluster,
        nemesis,
        load,
        sampler,
        mut served,
        samples,
    } = run;
    served.merge(load.take());

    let rest = cluster.rest(&before).await?;
    let mut faults = cluster.faults;
    let elections = observed.elections() - elections;
    if options.calm && elections > 0 {
        faults.push(format!(
            "{elections} elections occurred without any injected fault"
        ));
    }
    let digests_differ = settle(nodes, &watchers, &mut observed).await?;
    let lost = read_back(&watchers, nodes.len(), &expected).await?;
    let found = Findings {
        happened: nemesis.happened,
        faults,
        served,
        samples: &samples,
        snapshots: sampler.snapshots(),
        growth: growth(&samples, &Windows::of(seconds)),
        rest,
        observed: &observed,
        elections,
        digests_differ,
        keys: expected.len(),
        lost,
    };
    let report = SoakReport::new(options, found);
    report.write(&options.out, &events, &samples)?;
    eprintln!("{}", options.out.join("report.md").display());
    Ok(report)
}

/// A running soak test.
struct Run<'a> {
    cluster: Cluster<'a>,
    nemesis: Nemesis,
    load: MixedLoad,
    sampler: Sampler,
    served: Served,
    samples: Vec<Sample>,
}

impl Run<'_> {
    /// Executes the events and samples the nodes until the time is up.
    async fn last(&mut self, options: &SoakOptions, events: &[Event]) -> Result<(), ClusterError> {
        let began = Instant::now();
        let ends = began + options.lasts();
        let mut look_at = began + options.every();
        let mut events = events.iter().peekable();
        loop {
            let event_at = events.peek().map(|event| began + event.at);
            let next = event_at.map_or(look_at, |at| at.min(look_at));
            if next > ends && event_at.is_none() {
                return Ok(());
            }
            sleep_until(next).await;
            revive(self.cluster.nodes)?;
            self.load.check()?;
            match events.next_if(|event| began + event.at <= next) {
                Some(event) => {
                    let happens = self.nemesis.happen(event.action, &mut self.cluster);
                    happens.await?;
                }
                None => {
                    self.look().await;
                    // Skip missed samples, because two samples taken back to back add nothing.
                    look_at = (look_at + options.every()).max(Instant::now());
                }
            }
        }
    }

    async fn look(&mut self) {
        let served = self.load.take();
        let sample = self.sampler.look(&mut self.cluster, &served).await;
        self.samples.push(sample);
        self.served.merge(served);
    }
}

/// The number of events of each kind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Happened {
    /// Number of nodes killed with SIGKILL and restarted.
    pub kills: u64,
    /// Number of nodes paused with SIGSTOP and resumed.
    pub pauses: u64,
    /// Number of successful leadership transfers.
    pub transfers: u64,
    /// Number of leadership transfers that failed because the target was down or lagging.
    pub transfers_refused: u64,
    /// Number of times that all nodes received new certificates.
    pub rotations: u64,
    /// Number of nodes drained, stopped and restarted.
    pub rolling_restarts: u64,
    /// Number of times that a node rejoined the groups it had left.
    pub returns: u64,
}

/// The fault injector.
#[derive(Debug)]
struct Nemesis {
    happened: Happened,
    clients: Arc<Clients>,
    transfers: JoinSet<bool>,
}

impl Nemesis {
    fn new(clients: &Arc<Clients>) -> Self {
        Self {
            happened: Happened::default(),
            clients: Arc::clone(clients),
            transfers: JoinSet::new(),
        }
    }

    async fn happen(
        &mut self,
        action: Action,
        cluster: &mut Cluster<'_>,
    ) -> Result<(), ClusterError> {
        let nodes = &mut *cluster.nodes;
        match action {
            Action::Kill(node) => {
                self.happened.kills += 1;
                nodes.kill(node).await.map(drop)?;
            }
            Action::Start(node) => nodes.start(node)?,
            Action::Pause(node) => {
                self.happened.pauses += 1;
                nodes.pause(node).await?;
            }
            Action::Continue(node) => nodes.go_on(node).await.map(drop)?,
            Action::Transfer(group, node) => self.transfer(group, nodes.id(node)),
            Action::Rotate => {
                self.happened.rotations += 1;
                Step::Leaf.write(nodes, nodes.authority())?;
            }
            Action::Roll(node) => {
                self.happened.rolling_restarts += 1;
                cluster.restart(node).await?;
            }
            Action::Leave(node) => place(cluster, node, "none").await?,
            Action::Return(node) => {
                self.happened.returns += 1;
                place(cluster, node, "voter").await?;
            }
        }
        Ok(())
    }

    /// Requests a leadership transfer through a node that is never killed, without waiting for the
    /// response.
    fn transfer(&mut self, group: u64, to: u64) {
        let body = json!({ "group": shard(group), "to": to });
        let request = Request::post("/admin/transfer", body);
        let clients = Arc::clone(&self.clients);
        let node = usize::try_from(group).unwrap_or(0) % SPARED;
        self.transfers.spawn(async move {
            matches!(request.attempt(&clients, node).await, Attempt::Done(_))
        });
    }

    /// Waits for the responses to all pending leadership transfers.
    async fn finish(&mut self) {
        // Each attempt has its own deadline, so this timeout matters only if the clock jumps.
        drop(
            timeout(OPERATION * 2, async {
                while let Some(moved) = self.transfers.join_next().await {
                    match moved {
                        Ok(true) => self.happened.transfers += 1,
                        _ => self.happened.transfers_refused += 1,
                    }
                }
            })
            .await,
        );
    }
}

/// Gives the node at index `node` the role `role` in every data group.
async fn place(cluster: &Cluster<'_>, node: usize, role: &str) -> Result<(), ClusterError> {
    let body = json!({ "node": cluster.nodes.id(node), "role": role });
    let request = Request::post("/admin/place", body);
    request.ask(cluster.clients).await.map(drop)
}
