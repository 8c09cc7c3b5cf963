//! The default job, a failover demo. It writes from many clients, kills the node that leads the most
//! groups with SIGKILL, restarts it on the same ports, and verifies that no write was lost.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::change::{Changes, change};
use crate::client::Clients;
use crate::cluster::{Cluster, Observed, Readback, read_back, settle, start};
use crate::error::ClusterError;
use crate::kv::{SHARDS, VALUE_BYTES};
use crate::limits::{CATCH_UP, KILL_AT_PERCENT, PORTS_AGAIN, RESTART_AFTER, START};
use crate::load::{Finished, Load, Phase, Totals};
use crate::nodes::{Nodes, lost_its_port};
use crate::report::{Rows, Summary, lasting_faults, millis, rounded, seconds_of};
use crate::status::Status;
use crate::wait::{Look, until};
use crate::workload::Workload;

pub use crate::layout::OpenRaft;

/// The flags of `kv-cluster`.
#[derive(Debug, Clone, PartialEq, Eq, clap::Args)]
#[non_exhaustive]
pub struct Options {
    /// Number of node processes to start
    #[arg(long, default_value_t = 3, value_parser = RangedU64ValueParser::<u64>::new().range(2..=16))]
    pub nodes: u64,
    /// openraft version that the nodes run (0.9 requires the default features)
    #[arg(long, value_enum, default_value_t)]
    pub openraft: OpenRaft,
    /// Number of Raft groups to shard the keys across; every node hosts every group
    #[arg(long, default_value_t = 16, value_parser = RangedU64ValueParser::<u64>::new().range(1..=SHARDS))]
    pub groups: u64,
    /// Number of writes, each to a different key
    #[arg(long, default_value_t = 20_000, value_parser = RangedU64ValueParser::<u64>::new().range(1..))]
    pub writes: u64,
    /// Number of clients writing concurrently
    #[arg(long, default_value_t = 64, value_parser = RangedU64ValueParser::<usize>::new().range(1..=1024))]
    pub clients: usize,
    /// Size of each value in bytes
    #[arg(long, default_value_t = 128, value_parser = RangedU64ValueParser::<usize>::new().range(0..=VALUE_BYTES))]
    pub value_bytes: usize,
    /// Seed for generating keys and values
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Kill the node that leads the most groups partway through the writes, then restart it
    #[arg(long)]
    pub kill_leader: bool,
    /// Add this many nodes under load, then rebalance the leaders across all nodes
    #[arg(long, default_value_t = 0, value_name = "NODES", value_parser = RangedU64ValueParser::<u64>::new().range(0..=16))]
    pub grow: u64,
    /// Remove this many nodes under load, starting with the lowest ID
    #[arg(long, default_value_t = 0, value_name = "NODES", value_parser = RangedU64ValueParser::<u64>::new().range(0..=16))]
    pub shrink: u64,
    /// Restart the nodes one at a time under load, draining each first and waiting for it to catch
    /// up
    #[arg(long)]
    pub rolling_restart: bool,
    /// Run the nodes with even IDs from this other build of kv-cluster, to test a mixed cluster
    #[arg(long, value_name = "PATH")]
    pub mixed_with: Option<std::path::PathBuf>,
    /// Maximum writes per second with --grow, --shrink or --rolling-restart; writing continues
    /// until the changes are complete
    #[arg(long, default_value_t = 1_000, value_parser = RangedU64ValueParser::<u64>::new().range(1..=1_000_000))]
    pub rate: u64,
    /// Print the nodes' URLs, leave them running until Ctrl-C, and keep their files afterwards
    #[arg(long)]
    pub keep: bool,
    /// Print the result as one JSON object on the last line of standard output
    #[arg(long)]
    pub json: bool,
}

impl Options {
    /// Returns whether any nodes will be added, removed or gracefully restarted.
    pub const fn changes(&self) -> bool {
        self.grow > 0 || self.shrink > 0 || self.rolling_restart
    }

    /// Returns the interval between each client's writes that gives the requested total rate.
    pub fn period(&self) -> Duration {
        Duration::from_secs_f64(self.clients as f64 / self.rate as f64)
    }
}

/// Runs the steps of the failover demo.
pub(crate) async fn failover_demo(
    options: &Options,
    nodes: &mut Nodes,
) -> Result<Report, ClusterError> {
    let mut observed = Observed::default();
    let workload = Workload::new(options.seed, options.groups, options.value_bytes);
    let clients = start(nodes, workload, options.clients, &mut observed).await?;
    let mut load = if options.changes() {
        Load::anywhere(&clients, options.clients, options.period())
    } else {
        Load::start(&clients, options.clients, options.writes)
    };
    let mut drilled = None;
    if options.kill_leader {
        let enough = options.writes.saturating_mul(KILL_AT_PERCENT) / 100;
        load.reached(enough).await?;
        let groups = options.groups;
        let seed = options.seed;
        drilled = Some(drill(nodes, &clients, &mut observed, &load, groups, seed).await?);
    }
    let mut written = options.writes;
    let mut changed = None;
    if options.changes() {
        changed = Some(change(options, nodes, &clients, &mut observed, &load).await?);
        load.reached(options.writes).await?;
        written = load.enough();
    }
    let led = drilled.as_ref().map_or(&[][..], |drill| &drill.led);
    let finished = load.finish(led).await?;
    let differ = settle(nodes, &clients, &mut observed).await?;
    let found = read_back(&clients, nodes.len(), written, options.clients).await?;
    if let Some(example) = &found.example {
        eprintln!("kv-cluster: {example}");
    }
    Ok(Report::new(
        options,
        &finished,
        drilled.as_ref(),
        changed.as_ref(),
        &observed,
        differ,
        &found,
    ))
}

/// The measurements from killing and restarting a node.
#[derive(Debug)]
#[non_exhaustive]
pub struct Drill {
    /// The ID of the killed node.
    pub node: u64,
    /// The groups that the killed node led.
    pub led: Vec<u64>,
    /// Time from the first packet between the restarted node and a peer until admission, for the
    /// slowest peer.
    pub admitted: Duration,
    /// Time from the start of the restarted node's transport until it had links to all peers.
    pub linked: Duration,
    /// Time from the restart until the node had applied every entry committed before the restart.
    pub recovered: Duration,
}

/// Kills the node that leads the most groups, restarts it and waits for it to catch up, all under
/// load.
///
/// # Errors
///
/// Fails if a step times out or a node exits unexpectedly.
pub async fn drill(
    nodes: &mut Nodes,
    clients: &Clients,
    observed: &mut Observed,
    load: &Load,
    groups: u64,
    seed: u64,
) -> Result<Drill, ClusterError> {
    let mut cluster = Cluster::new(nodes, clients, observed);
    // The victim's counters are lost when it dies, so this poll also records its link statistics.
    let most = cluster.until("a leader", START, |all| most_leading(&all, seed));
    let (victim, led) = most.await?;
    let killed = cluster.nodes.kill(victim).await?;
    load.watch_outage(groups, killed, Instant::now());

    sleep(RESTART_AFTER).await;
    let restarted = Instant::now();
    let own = cluster.bring_back(victim).await?;
    Ok(Drill {
        node: own.node,
        led,
        admitted: admitted(&own),
        linked: linked(&own),
        recovered: restarted.elapsed(),
    })
}

/// Returns the index of the node that reports leading the most groups, and those groups.
fn most_leading(all: &[Status], seed: u64) -> Look<(usize, Vec<u64>)> {
    let led: Vec<_> = all.iter().map(Status::led).enumerate().collect();
    let most = led.iter().map(|(_, led)| led.len()).max().unwrap_or(0);
    if most == 0 {
        return Look::Missing("a node that leads a group".to_owned());
    }
    let mut most: Vec<_> = led
        .into_iter()
        .filter(|(_, led)| led.len() == most)
        .collect();
    // The seed breaks ties, so that both dialling and dialled nodes are killed across runs.
    let chosen = usize::try_from(seed % most.len() as u64).unwrap_or(0);
    Look::There(most.swap_remove(chosen))
}

impl Cluster<'_> {
    /// Restarts the node at index `node`, and waits until it has all its links and has applied the
    /// entries committed while it was down.
    pub(crate) async fn bring_back(&mut self, node: usize) -> Result<Status, ClusterError> {
        let started = Instant::now();
        let committed = self.committed(node).await?;
        self.nodes.start(node)?;
        until("the restarted node to catch up", CATCH_UP, async || {
            self.look_at_restarted(node, started, &committed).await
        })
        .await
    }

    /// Returns the highest commit index of each group among all nodes except the one at index
    /// `without`.
    async fn committed(&mut self, without: usize) -> Result<BTreeMap<u64, u64>, ClusterError> {
        until("the status of the remaining nodes", START, async || {
            self.nodes.check()?;
            let mut committed = BTreeMap::new();
            for node in (0..self.nodes.len()).filter(|&node| node != without) {
                let status = match self.clients.status(node).await {
                    Ok(status) => status,
                    Err(why) => {
                        let id = self.nodes.id(node);
                        return Ok(Look::Missing(format!("the status of node {id} ({why})")));
                    }
                };
                self.observed.note(&status);
                for group in &status.groups {
                    let known = committed.entry(group.group).or_insert(0);
                    *known = group.committed.unwrap_or(0).max(*known);
                }
            }
            Ok(Look::There(committed))
        })
        .await
    }

    /// Polls the restarted node once, and returns its status if it has fully recovered.
    async fn look_at_restarted(
        &mut self,
        node: usize,
        started: Instant,
        committed: &BTreeMap<u64, u64>,
    ) -> Result<Look<Status>, ClusterError> {
        match self.nodes.check() {
            Ok(()) => {}
            // Another process has taken one of the ports, which may be free again soon.
            Err(ClusterError::NodeEnded { node: id, status })
                if id == self.nodes.id(node)
                    && lost_its_port(status)
                    && started.elapsed() < PORTS_AGAIN =>
            {
                self.nodes.start(node)?;
                return Ok(Look::Missing("its ports".to_owned()));
            }
            Err(error) => return Err(error),
        }
        let status = match self.clients.status(node).await {
            Ok(status) => status,
            Err(why) => return Ok(Look::Missing(format!("its status ({why})"))),
        };
        self.observed.note(&status);
        let behind = behind(&status, self.nodes.len(), committed);
        Ok(Look::unless(behind, status))
    }
}

/// Describes the links or entries that a restarted node still lacks, if any.
fn behind(own: &Status, nodes: usize, committed: &BTreeMap<u64, u64>) -> Option<String> {
    let linked = own.links.iter().filter(|link| link.connected).count();
    if linked + 1 < nodes {
        let down = own.links.iter().find(|link| !link.connected);
        let problem = down.and_then(|link| link.last_problem.as_deref());
        let (all, problem) = (nodes - 1, problem.unwrap_or("no error reported"));
        return Some(format!("links: it has {linked} of {all} ({problem})"));
    }
    committed.iter().find_map(|(&group, &index)| {
        let own = own.groups.iter().find(|own| own.group == group);
        let applied = own.and_then(|own| own.applied).unwrap_or(0);
        (applied < index)
            .then(|| format!("entries of group {group}: it has applied {applied} of {index}"))
    })
}

/// Returns how long the slowest peer took to admit the node.
///
/// For a link that the node dialled, the time runs from the start of its transport and includes
/// failed dials. For a link that the peer dialled, it runs from the first packet of that dial.
fn admitted(own: &Status) -> Duration {
    slowest(own.links.iter().map(|link| {
        if link.dialled_by == Some(own.node) {
            link.established_in_ms
        } else {
            link.handshake_ms
        }
    }))
}

/// Returns the time from the start of the node's transport until its last link, whichever end
/// dialled.
fn linked(own: &Status) -> Duration {
    slowest(own.links.iter().map(|link| link.established_in_ms))
}

fn slowest(millis: impl Iterator<Item = Option<u64>>) -> Duration {
    Duration::from_millis(millis.flatten().max().unwrap_or(0))
}

/// The results of the failover demo. Field names give the unit of time. The failover fields are
/// `None` if no node was killed.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct Report {
    /// The openraft version that the nodes ran.
    pub openraft: &'static str,
    /// Number of node processes.
    pub nodes: u64,
    /// Number of Raft groups.
    pub groups: u64,
    /// Number of concurrent clients.
    pub clients: usize,
    /// Size of each value, in bytes.
    pub value_bytes: usize,
    /// The seed for keys and values.
    pub seed: u64,
    /// Number of acknowledged writes.
    pub writes_acked: u64,
    /// Number of attempts with an unknown outcome, because the response was missing or
    /// inconclusive. Each was retried with the same value until it was acknowledged.
    pub writes_unknown: u64,
    /// Number of retried attempts, including those with an unknown outcome.
    pub retries: u64,
    /// Number of writes immediately read back through another node during membership changes.
    pub reads: u64,
    /// Number of those reads that did not return the written value within 5 s.
    pub reads_failed: u64,
    /// Number of acknowledged writes that are missing or different on some node.
    pub writes_lost: u64,
    /// Groups whose digests differ between nodes at the same applied index.
    pub digests_differ: Vec<u64>,
    /// The highest number of simultaneous links seen between any two nodes.
    pub links_per_pair: u64,
    /// Number of leaders killed.
    pub leader_kills: u64,
    /// Number of elections in all groups, excluding the first in each.
    pub elections: u64,
    /// Acknowledged writes per second, averaged over the whole run including the outage.
    pub writes_per_second: f64,
    /// Median write latency, including retries.
    pub p50_ms: f64,
    /// 99th percentile write latency, including retries.
    pub p99_ms: f64,
    /// The ID of the killed node.
    pub killed_node: Option<u64>,
    /// Number of groups that the killed node led.
    pub groups_led_by_killed: Option<usize>,
    /// Time from the kill to a group's next write, at the 95th percentile of the killed node's
    /// groups.
    pub failover_p95_ms: Option<u64>,
    /// Time from the kill to a group's next write, for the slowest of the killed node's groups.
    pub failover_max_ms: Option<u64>,
    /// Time that the slowest peer took to admit the restarted node, from the first packet.
    pub admitted_ms: Option<u64>,
    /// Time from the start of the restarted node's transport until it had links to all peers.
    pub linked_ms: Option<u64>,
    /// Time from the restart until the node had applied every entry committed before the restart.
    pub recovered_ms: Option<u64>,
    /// Time from starting the first new process until the leaders were spread across all nodes.
    pub grow_seconds: Option<f64>,
    /// Time until the last removed node learned of its removal.
    pub shrink_seconds: Option<f64>,
    /// Number of writes during the rolling restart.
    pub rolling_restart_writes: Option<u64>,
    /// Writes per second during the rolling restart.
    pub rolling_restart_writes_per_second: Option<f64>,
    /// Number of writes during the rolling restart that took over 5 s or had an attempt with an
    /// unknown outcome.
    pub rolling_restart_failed_writes: Option<u64>,
    /// 99th percentile write latency during the rolling restart.
    pub rolling_restart_p99_ms: Option<f64>,
    /// Descriptions of any other problems.
    #[serde(skip)]
    pub faults: Vec<String>,
}

impl Report {
    /// Builds the report from the results of the job's steps.
    pub fn new(
        options: &Options,
        finished: &Finished,
        drill: Option<&Drill>,
        changes: Option<&Changes>,
        observed: &Observed,
        digests_differ: Vec<u64>,
        readback: &Readback,
    ) -> Self {
        let totals = &finished.totals;
        let quantile = |quantile| rounded(totals.latency.value_at_quantile(quantile) as f64 / 1e3);
        let slowest = drill
            .is_some()
            .then(|| finished.failovers.iter().max())
            .flatten();
        let restarts = changes.and_then(|changes| changes.restarts.as_deref());
        let seconds = finished.took.as_secs_f64().max(f64::MIN_POSITIVE);
        Self {
            openraft: options.openraft.name(),
            nodes: options.nodes,
            groups: options.groups,
            clients: options.clients,
            value_bytes: options.value_bytes,
            seed: options.seed,
            writes_acked: totals.acknowledged,
            writes_unknown: totals.unknown,
            retries: totals.retries,
            reads: totals.reads,
            reads_failed: totals.reads_failed.len() as u64,
            writes_lost: readback.lost.len() as u64,
            digests_differ,
            links_per_pair: observed.links_max(),
            leader_kills: u64::from(drill.is_some()),
            elections: observed.elections(),
            writes_per_second: rounded(totals.acknowledged as f64 / seconds),
            p50_ms: quantile(0.5),
            p99_ms: quantile(0.99),
            killed_node: drill.map(|drill| drill.node),
            groups_led_by_killed: drill.map(|drill| drill.led.len()),
            failover_p95_ms: percentile(&finished.failovers, 95).map(millis),
            failover_max_ms: slowest.copied().map(millis),
            admitted_ms: drill.map(|drill| millis(drill.admitted)),
            linked_ms: drill.map(|drill| millis(drill.linked)),
            recovered_ms: drill.map(|drill| millis(drill.recovered)),
            grow_seconds: changes.and_then(|it| it.grew).map(seconds_of),
            shrink_seconds: changes.and_then(|it| it.shrank).map(seconds_of),
            rolling_restart_writes: restarts.map(|it| it.writes()),
            rolling_restart_writes_per_second: restarts.map(|it| rounded(it.writes_per_second())),
            rolling_restart_failed_writes: restarts.map(|it| it.failed().len() as u64),
            rolling_restart_p99_ms: restarts.map(|it| rounded(it.p99().as_secs_f64() * 1e3)),
            faults: faults(totals, changes),
        }
    }
}

impl Summary for Report {
    fn problems(&self) -> Vec<String> {
        let (lost, links) = (self.writes_lost, self.links_per_pair);
        let mut faults = lasting_faults(lost, &self.digests_differ, links);
        faults.extend_from_slice(&self.faults);
        faults
    }

    fn describe(&self, rows: &mut Rows) {
        rows.add("nodes, groups", format!("{}, {}", self.nodes, self.groups));
        rows.add("writes acknowledged", self.writes_acked);
        rows.add("writes lost", self.writes_lost);
        match self.digests_differ.as_slice() {
            [] => rows.add("state digests", "equal on all nodes"),
            groups => rows.add("state digests", format!("DIFFERENT in groups {groups:?}")),
        }
        rows.add("max links per node pair", self.links_per_pair);
        rows.add("writes per second", self.writes_per_second.round());
        let latency = format!("{} ms, {} ms", self.p50_ms, self.p99_ms);
        rows.add("write latency p50, p99", latency);
        let (retries, unknown) = (self.retries, self.writes_unknown);
        rows.add(
            "retries",
            format!("{retries}, {unknown} with unknown outcome"),
        );
        rows.add("elections", self.elections);
        if let (Some(node), Some(groups)) = (self.killed_node, self.groups_led_by_killed) {
            rows.add("killed", format!("node {node}, which led {groups} groups"));
        }
        for (name, millis) in [
            ("failover time, p95 of groups", self.failover_p95_ms),
            ("failover time, slowest group", self.failover_max_ms),
            ("restarted node admitted in", self.admitted_ms),
            ("restarted node fully linked in", self.linked_ms),
            ("restarted node caught up in", self.recovered_ms),
        ] {
            if let Some(millis) = millis {
                rows.add_ms(name, millis);
            }
        }
        if self.reads > 0 {
            let reads = format!("{}, {} failed", self.reads, self.reads_failed);
            rows.add("reads through another node", reads);
        }
        if let Some(seconds) = self.grow_seconds {
            rows.add("nodes added in", format!("{seconds} s"));
        }
        if let Some(seconds) = self.shrink_seconds {
            rows.add("nodes removed in", format!("{seconds} s"));
        }
        if let (Some(writes), Some(rate), Some(failed), Some(p99)) = (
            self.rolling_restart_writes,
            self.rolling_restart_writes_per_second,
            self.rolling_restart_failed_writes,
            self.rolling_restart_p99_ms,
        ) {
            let text = format!("{writes} writes, {rate} writes/s, {failed} failed, p99 {p99} ms");
            rows.add("during rolling restart", text);
        }
    }
}

/// Describes the failures during membership changes and restarts, with one example of each kind
/// that clients saw.
fn faults(totals: &Totals, changes: Option<&Changes>) -> Vec<String> {
    let mut faults = changes.map_or_else(Vec::new, |changes| changes.faults.clone());
    if let Some(example) = totals.reads_failed.first() {
        let count = totals.reads_failed.len();
        faults.push(format!("{count} reads failed; first failure: {example}"));
    }
    let restarts = changes.and_then(|changes| changes.restarts.as_deref());
    let failed = restarts.map_or_else(Vec::new, Phase::failed);
    if let Some(example) = failed.first() {
        let count = failed.len();
        faults.push(format!(
            "{count} writes failed during the rolling restart; first failure: {example}"
        ));
    }
    faults
}

/// Returns the smallest value that is at least as large as `percent` percent of `values`.
fn percentile(values: &[Duration], percent: usize) -> Option<Duration> {
    let mut sorted = values.to_vec();
    sorted.sort_unstable();
    let rank = (sorted.len() * percent).div_ceil(100);
    sorted.get(rank.checked_sub(1)?).copied()
}
