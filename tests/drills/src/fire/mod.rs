//! The `fire` job: injects process, disk and network faults into one node of a three-node cluster.
//!
//! The node is killed, paused and starved of file descriptors. Its disk fills up and fails. Its
//! packets are dropped, delayed, reordered and blocked.
//!
//! The other nodes must keep serving. The affected node must log the cause, either continue or
//! exit, and recover once the fault ends. No acknowledged write may be lost, and every read must
//! return the last acknowledged value. A drill that this machine does not support is reported as
//! skipped, with the reason.

mod drills;
mod namespace;
mod proxy;

use std::sync::Arc;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use self::namespace::{Cables, Disk};
use self::proxy::Proxy;
use crate::client::Clients;
use crate::cluster::{Cluster, Observed, settle, start};
use crate::error::{ClusterError, system};
use crate::kv::SHARDS;
use crate::layout::{Layout, Tuning};
use crate::limits::{BACK, POLL};
use crate::mixed::{Mix, MixedLoad, Served, read_back};
use crate::nodes::Nodes;
use crate::report::{Rows, Summary, lasting_faults, millis};
use crate::status::{links_total, missing};
use crate::wait::Look;
use crate::workload::Workload;

/// The flags of `kv-cluster fire`.
#[derive(Debug, Clone, PartialEq, Eq, clap::Args)]
#[non_exhaustive]
pub struct FireOptions {
    /// Run only this category of drills (default: all)
    #[arg(long, value_enum)]
    pub only: Option<Place>,
    /// Number of Raft groups to shard the keys across; every node hosts every group
    #[arg(long, default_value_t = 4, value_parser = RangedU64ValueParser::<u64>::new().range(1..=SHARDS))]
    pub groups: u64,
    /// Number of concurrent clients
    #[arg(long, default_value_t = 8, value_parser = RangedU64ValueParser::<usize>::new().range(1..=1024))]
    pub clients: usize,
    /// Total reads and writes per second across all clients
    #[arg(long, default_value_t = 80, value_parser = RangedU64ValueParser::<u64>::new().range(1..=100_000))]
    pub rate: u64,
    /// Seed for the network faults, keys and values
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Print the result as one JSON object on the last line of standard output
    #[arg(long)]
    pub json: bool,
}

/// A category of drills. Each runs on its own cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
#[non_exhaustive]
pub enum Place {
    /// Kill a process, pause it, and exhaust its file descriptors
    Processes,
    /// Fill a disk, then make it fail
    Disk,
    /// Drop, delay, reorder and block packets with a proxy
    Path,
    /// Disconnect a virtual cable between network namespaces
    Cables,
}

impl Place {
    const ALL: [Self; 4] = [Self::Processes, Self::Disk, Self::Path, Self::Cables];
}

impl FireOptions {
    fn mix(&self) -> Mix {
        Mix {
            seed: self.seed,
            clients: self.clients,
            period: Duration::from_secs_f64(self.clients as f64 / self.rate as f64),
            value_bytes: 256,
            large_bytes: 64 * 1024,
        }
    }

    /// Creates the layout of the cluster for one category of drills.
    pub(crate) fn layout(&self) -> Result<Layout, ClusterError> {
        let tuning = Tuning {
            snapshot_every: Some(SNAPSHOT_EVERY),
            keep_entries: Some(KEEP_ENTRIES),
            // The reserve would stop the writes before one of them could fail on the full disk.
            disk_reserve_mib: Some(0),
            ..Tuning::default()
        };
        Ok(Layout::new(u64::from(NODES), self.groups)?.tuned(tuning))
    }
}

/// Number of nodes in each cluster.
const NODES: u8 = 3;

/// Number of log entries between snapshots. It is low so that snapshots are taken during every
/// fault.
const SNAPSHOT_EVERY: u64 = 50;

/// Number of log entries kept after a snapshot. It is low so that a returning node needs a
/// snapshot.
const KEEP_ENTRIES: u64 = 20;

/// Runs the drills, using a new cluster for each category.
///
/// # Errors
///
/// Fails if a cluster does not start or does not recover.
pub async fn fire(options: &FireOptions, nodes: &mut Nodes) -> Result<FireReport, ClusterError> {
    let mut report = FireReport {
        seed: options.seed,
        ..FireReport::default()
    };
    for place in Place::ALL {
        if options.only.is_some_and(|only| only != place) {
            continue;
        }
        *nodes = Nodes::laid_out(options.layout()?)?;
        let (drills, served, faults) = match place {
            Place::Processes => {
                let mut ground = Ground::begin(options, nodes).await?;
                let drills = drills::on_processes(&mut ground).await?;
                ended(ground, drills).await?
            }
            Place::Disk => on_a_disk(options, nodes).await?,
            Place::Path => through_a_proxy(options, nodes).await?,
            Place::Cables => over_cables(options, nodes).await?,
        };
        report.add(drills, &served, faults);
    }
    Ok(report)
}

/// The results of one category: its drills, the load statistics and any other problems.
type Found = (Vec<Drill>, Served, Vec<String>);

async fn ended(ground: Ground<'_>, drills: Vec<Drill>) -> Result<Found, ClusterError> {
    let (served, faults) = ground.end().await?;
    Ok((drills, served, faults))
}

async fn on_a_disk(options: &FireOptions, nodes: &mut Nodes) -> Result<Found, ClusterError> {
    let folder = nodes.folder().join(format!("node-{}", nodes.id(VICTIM)));
    let mut disk = match Disk::make(&folder).await {
        Ok(disk) => disk,
        Err(why) => return Ok((drills::disk_skipped(&why), Served::new(), Vec::new())),
    };
    nodes.keep_data_in(VICTIM, disk.data())?;
    nodes.start_with(VICTIM, disk.prefix());
    let mut ground = Ground::begin(options, nodes).await?;
    let drills = drills::on_disk(&mut ground, &mut disk).await?;
    ended(ground, drills).await
}

async fn through_a_proxy(options: &FireOptions, nodes: &mut Nodes) -> Result<Found, ClusterError> {
    *nodes = Nodes::laid_out(options.layout()?.behind_fronts()?)?;
    let proxy = Proxy::start(&nodes.layout().fronts(), options.seed).await;
    let proxy = proxy.map_err(system("to open the proxy's sockets"))?;
    let mut ground = Ground::begin(options, nodes).await?;
    let drills = drills::on_paths(&mut ground, &proxy).await?;
    ended(ground, drills).await
}

async fn over_cables(options: &FireOptions, nodes: &mut Nodes) -> Result<Found, ClusterError> {
    let mut cables = match Cables::lay(NODES).await {
        Ok(cables) => cables,
        Err(why) => return Ok((drills::cables_skipped(why), Served::new(), Vec::new())),
    };
    *nodes = Nodes::laid_out(options.layout()?.on_hosts(|node| cables.host(node)))?;
    for place in 0..nodes.len() {
        nodes.start_with(place, cables.prefix(place));
    }
    let mut ground = Ground::begin(options, nodes).await?;
    let drills = drills::on_cables(&mut ground, &mut cables).await?;
    ended(ground, drills).await
}

/// The index of the node that suffers the faults.
const VICTIM: usize = 2;

/// A cluster under load.
struct Ground<'a> {
    nodes: &'a mut Nodes,
    watchers: Arc<Clients>,
    observed: Observed,
    load: MixedLoad,
    served: Served,
}

impl<'a> Ground<'a> {
    /// Starts the nodes and the load.
    async fn begin(options: &FireOptions, nodes: &'a mut Nodes) -> Result<Self, ClusterError> {
        let mut observed = Observed::default();
        let mix = options.mix();
        let workload = Workload::new(options.seed, options.groups, mix.value_bytes);
        let watchers = start(nodes, workload, 0, &mut observed).await?;
        let clients = Clients::new(nodes.urls(), options.groups, options.clients, workload)?;
        Ok(Self {
            nodes,
            watchers,
            observed,
            load: MixedLoad::start(mix, &Arc::new(clients)),
            served: Served::new(),
        })
    }

    /// Returns a handle for polling and operating on the cluster.
    fn cluster(&mut self) -> Cluster<'_> {
        Cluster::new(self.nodes, &self.watchers, &mut self.observed)
    }

    /// Rebalances the leaders so that the next fault hits a leader.
    async fn balance(&mut self) -> Result<(), ClusterError> {
        self.cluster().balance().await
    }

    /// Restarts the victim and waits until it has reconnected and caught up. Returns the time
    /// taken.
    async fn bring_back(&mut self) -> Result<Duration, ClusterError> {
        let began = Instant::now();
        self.cluster().bring_back(VICTIM).await?;
        Ok(began.elapsed())
    }

    /// Runs the load for `time` and records the requests served in `drill`. The other nodes must
    /// keep serving regardless of the victim's state.
    async fn goes_on(&mut self, time: Duration, drill: &mut Drill) -> Result<(), ClusterError> {
        let before = self.load.take();
        self.served.merge(before);
        let ends = Instant::now() + time;
        while Instant::now() < ends {
            self.load.check()?;
            sleep(POLL).await;
        }
        let meanwhile = self.load.take();
        drill.meanwhile(&meanwhile);
        self.served.merge(meanwhile);
        Ok(())
    }

    /// Waits until every group has a leader known to all nodes and every pair of nodes has a link.
    /// Returns the time taken.
    async fn heals(&mut self) -> Result<Duration, ClusterError> {
        let began = Instant::now();
        let mut cluster = self.cluster();
        let healed = cluster.until("the cluster to recover", BACK, |all| {
            Look::unless(missing(&all), ())
        });
        healed.await?;
        Ok(began.elapsed())
    }

    /// Returns the number of links that the victim has established since it started.
    async fn links_of_victim(&self) -> u64 {
        let status = self.watchers.status(VICTIM).await.ok();
        links_total(status.as_slice())
    }

    /// Stops the load, and checks that all nodes have the same state and every acknowledged write.
    async fn end(mut self) -> Result<(Served, Vec<String>), ClusterError> {
        let expected = self.load.finish().await?;
        self.served.merge(self.load.take());
        let differ = settle(self.nodes, &self.watchers, &mut self.observed).await?;
        let lost = read_back(&self.watchers, self.nodes.len(), &expected).await?;
        let mut faults = lasting_faults(lost.len() as u64, &differ, self.observed.links_max());
        faults.extend(lost);
        faults.extend(self.served.examples.iter().cloned());
        faults.extend(self.nodes.stop().await);
        faults.extend(self.nodes.panics());
        Ok((self.served, faults))
    }
}

/// The result of one drill.
#[derive(Debug, Clone, Default, Serialize)]
#[non_exhaustive]
pub struct Drill {
    /// The fault that was injected.
    pub name: &'static str,
    /// The behaviour required of the node.
    pub must: &'static str,
    /// The reason why the drill was skipped, if it was.
    pub skipped: Option<String>,
    /// The line in which the node logged the fault.
    pub said: Option<String>,
    /// Number of reads and writes served during the fault.
    pub served: u64,
    /// The highest latency of those requests, in milliseconds.
    pub slowest_ms: f64,
    /// Time from the end of the fault until recovery, in milliseconds.
    pub back_ms: Option<u64>,
    /// Descriptions of the problems found.
    pub faults: Vec<String>,
}

impl Drill {
    fn new(name: &'static str, must: &'static str) -> Self {
        Self {
            name,
            must,
            ..Self::default()
        }
    }

    /// Marks the drill as skipped for the reason `why`.
    fn skipped(mut self, why: String) -> Self {
        self.skipped = Some(why);
        self
    }

    fn meanwhile(&mut self, served: &Served) {
        self.served += served.reads + served.writes;
        self.slowest_ms = self.slowest_ms.max(served.latency.max() as f64 / 1e3);
        if served.reads + served.writes == 0 {
            self.faults
                .push("no request was served during the fault".to_owned());
        }
    }

    fn back(&mut self, took: Duration) {
        self.back_ms = Some(millis(took));
    }

    /// Records the last line of `log` that contains one of `reasons`, or a problem if there is
    /// none.
    fn must_say(&mut self, log: &str, reasons: &[&str]) {
        let said = |line: &&str| reasons.iter().any(|reason| line.contains(reason));
        self.said = log.lines().rev().find(said).map(str::to_owned);
        if self.said.is_none() {
            self.faults
                .push(format!("the node did not log any of {reasons:?}"));
        }
    }
}

/// The results of all drills.
#[derive(Debug, Clone, Default, Serialize)]
#[non_exhaustive]
pub struct FireReport {
    /// The seed for network faults, keys and values.
    pub seed: u64,
    /// The drills, in the order in which they ran.
    pub drills: Vec<Drill>,
    /// Number of acknowledged writes.
    pub writes_acked: u64,
    /// Number of completed reads. All reads are linearizable.
    pub reads: u64,
    /// Number of reads that did not return the last acknowledged value.
    pub reads_wrong: u64,
    /// Number of write attempts with an unknown outcome.
    pub unknown: u64,
    /// Descriptions of problems not tied to one drill, including lost writes.
    pub faults: Vec<String>,
}

impl FireReport {
    fn add(&mut self, drills: Vec<Drill>, served: &Served, faults: Vec<String>) {
        self.drills.extend(drills);
        self.writes_acked += served.writes;
        self.reads += served.reads;
        self.reads_wrong += served.wrong;
        self.unknown += served.unknown;
        self.faults.extend(faults);
    }
}

impl Summary for FireReport {
    fn problems(&self) -> Vec<String> {
        let of_drills = self.drills.iter().flat_map(|drill| {
            let faults = drill.faults.iter();
            faults.map(|fault| format!("{}: {fault}", drill.name))
        });
        of_drills.chain(self.faults.iter().cloned()).collect()
    }

    fn describe(&self, rows: &mut Rows) {
        for drill in &self.drills {
            if let Some(why) = &drill.skipped {
                rows.add(drill.name, format!("skipped: {why}"));
                continue;
            }
            let (served, slowest) = (drill.served, drill.slowest_ms);
            let mut lines = vec![format!("{served} requests, max latency {slowest:.0} ms")];
            lines.extend(drill.back_ms.map(|ms| format!("recovered in {ms} ms")));
            lines.extend(drill.said.clone());
            rows.add(drill.name, lines.join("\n"));
        }
        rows.add("writes acknowledged", self.writes_acked);
        rows.add("attempts with unknown outcome", self.unknown);
        rows.add("reads", self.reads);
    }
}
