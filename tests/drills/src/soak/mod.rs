//! The `soak` job: runs a long mixed load with occasional faults, and samples the nodes every few
//! seconds.
//!
//! No acknowledged write may be lost, and every read must return the last acknowledged value.
//! Memory, tasks, file descriptors, links and streams must not grow. The data stays the same size
//! because the same keys are overwritten, and the nodes' caches are small enough to fill during the
//! warm-up.

mod floor;
mod lines;
mod nemesis;
pub mod options;
pub mod plan;
pub mod report;
pub mod sample;
pub mod verdict;

use std::sync::Arc;

use tokio::time::{Instant, sleep_until};

use self::nemesis::Nemesis;
use self::options::SoakOptions;
use self::plan::{Event, calm, plan};
use self::report::{Findings, SoakReport};
use self::sample::{Sample, Sampler};
use self::verdict::{Windows, growth};
use super::bad_days::revive;
use super::change::operator::Request;
use super::client::Clients;
use super::cluster::Cluster;
use super::error::ClusterError;
use super::layout::{Layout, Tuning};
use super::mixed::{Mix, MixedLoad, Served, read_back};
use super::nodes::Nodes;
use super::observed::Observed;
use super::readback::settle;
use super::start::start;
use super::workload::Workload;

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

impl SoakOptions {
    /// Creates the layout of the cluster for the soak test.
    pub(super) fn layout(&self) -> Result<Layout, ClusterError> {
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
