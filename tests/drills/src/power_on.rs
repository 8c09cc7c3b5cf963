//! Simulates recovery from a power cut: all nodes start simultaneously and must form a full mesh.
//!
//! Two durations are measured. One starts just before the first process is spawned. The other
//! starts when polling finds every node's UDP port bound, at most 2 ms after the last bind. Both
//! end when the last link comes up. Nodes report the age of each link, so a late poll does not
//! inflate the result.

use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::client::Clients;
use crate::cluster::{Cluster, Observed, on_free_ports};
use crate::error::ClusterError;
use crate::limits::{BOUND, GLANCE, START};
use crate::nodes::Nodes;
use crate::report::{Rows, Summary, lasting_faults, millis, rounded};
use crate::seen::udp_ports;
use crate::status::{Status, links_total, missing, not_one_link};
use crate::wait::Look;
use crate::workload::Workload;

/// The flags of `kv-cluster power-on`.
#[derive(Debug, Clone, PartialEq, Eq, clap::Args)]
#[non_exhaustive]
pub struct PowerOnOptions {
    /// Number of node processes to start
    #[arg(long, default_value_t = 9, value_parser = RangedU64ValueParser::<u64>::new().range(2..=16))]
    pub nodes: u64,
    /// Maximum milliseconds from binding the last socket until all nodes are connected
    #[arg(long, default_value_t = 2_000)]
    pub mesh_ms: u64,
    /// Fail if the average number of handshakes per pair of nodes reaches this value
    #[arg(long, default_value_t = 2)]
    pub handshakes: u64,
    /// Print the result as one JSON object on the last line of standard output
    #[arg(long)]
    pub json: bool,
}

/// The results of starting all nodes simultaneously.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct PowerOnReport {
    /// Number of node processes.
    pub nodes: u64,
    /// Number of pairs of nodes.
    pub pairs: u64,
    /// Time from binding the last socket until the last link came up.
    pub mesh_ms: u64,
    /// The maximum allowed value of `mesh_ms`.
    pub mesh_limit_ms: u64,
    /// Time from just before spawning the first process until the last link came up.
    pub mesh_since_spawn_ms: u64,
    /// The highest number of simultaneous links seen between any two nodes.
    pub links_max: u64,
    /// Number of links established. This is one per pair unless a link was lost or replaced.
    pub links_established: u64,
    /// Number of QUIC handshakes started, successful or not, counted at the dialling end.
    pub handshakes: u64,
    /// Average number of handshakes per pair.
    pub handshakes_per_pair: f64,
    /// The average number of handshakes per pair at which the job fails.
    pub handshakes_limit: u64,
}

/// Starts all nodes simultaneously and waits until every pair has a link.
///
/// # Errors
///
/// Fails if the mesh does not form in time or a node exits unexpectedly.
pub async fn power_on(
    options: &PowerOnOptions,
    nodes: &mut Nodes,
) -> Result<PowerOnReport, ClusterError> {
    on_free_ports(nodes, async |nodes| mesh(options, nodes).await).await
}

async fn mesh(options: &PowerOnOptions, nodes: &mut Nodes) -> Result<PowerOnReport, ClusterError> {
    let groups = nodes.layout().groups();
    let clients = Clients::new(nodes.urls(), groups, 1, Workload::new(0, groups, 0))?;
    let mut observed = Observed::default();
    let spawned = Instant::now();
    nodes.start_all()?;
    let bound = all_bound(nodes).await?;
    let mut cluster = Cluster::new(nodes, &clients, &mut observed);
    let meshed = cluster.until("a link between every pair of nodes", START, |all| {
        let youngest = youngest(&all, Instant::now());
        Look::unless(
            missing(&all).or_else(|| not_one_link(&all)),
            (all, youngest),
        )
    });
    let (all, youngest) = meshed.await?;
    let pairs = options.nodes * (options.nodes - 1) / 2;
    let handshakes: u64 = all.iter().map(|status| status.handshakes.dialled).sum();
    Ok(PowerOnReport {
        nodes: options.nodes,
        pairs,
        mesh_ms: millis(youngest.saturating_duration_since(bound)),
        mesh_limit_ms: options.mesh_ms,
        mesh_since_spawn_ms: millis(youngest.saturating_duration_since(spawned)),
        links_max: observed.links_max(),
        links_established: links_total(&all) / 2,
        handshakes,
        handshakes_per_pair: handshakes as f64 / pairs.max(1) as f64,
        handshakes_limit: options.handshakes,
    })
}

/// Waits until every node has bound its socket, and returns that time. Nodes bind before loading
/// their data.
async fn all_bound(nodes: &mut Nodes) -> Result<Instant, ClusterError> {
    let wanted = nodes.layout().raft_ports();
    let deadline = Instant::now() + BOUND;
    loop {
        nodes.check()?;
        let ports = udp_ports()?;
        let now = Instant::now();
        let missing = wanted.iter().filter(|port| !ports.contains(port)).count();
        if missing == 0 {
            return Ok(now);
        }
        if now >= deadline {
            return Err(ClusterError::NotInTime {
                what: "all nodes to bind their sockets",
                limit: BOUND,
                missing: format!("{missing} sockets"),
            });
        }
        sleep(GLANCE).await;
    }
}

/// Returns when the newest link came up at either end, given status responses received by `now`.
fn youngest(all: &[Status], now: Instant) -> Instant {
    let links = all.iter().flat_map(|status| &status.links);
    let age = links.map(|link| link.since_ms).min().unwrap_or(0);
    now.checked_sub(Duration::from_millis(age)).unwrap_or(now)
}

impl Summary for PowerOnReport {
    fn problems(&self) -> Vec<String> {
        // This job makes no writes.
        let mut faults = lasting_faults(0, &[], self.links_max);
        if self.mesh_ms > self.mesh_limit_ms {
            faults.push(format!(
                "the mesh formed {} ms after the last socket was bound; the limit is {} ms",
                self.mesh_ms, self.mesh_limit_ms
            ));
        }
        if self.handshakes >= self.handshakes_limit * self.pairs {
            faults.push(format!(
                "{} handshakes for {} pairs; expected fewer than {} per pair",
                self.handshakes, self.pairs, self.handshakes_limit
            ));
        }
        faults
    }

    fn describe(&self, rows: &mut Rows) {
        rows.add("nodes, pairs", format!("{}, {}", self.nodes, self.pairs));
        rows.add_ms("full mesh, from last socket bound", self.mesh_ms);
        let since_spawn = self.mesh_since_spawn_ms;
        rows.add_ms("full mesh, from first process started", since_spawn);
        rows.add("max links per node pair", self.links_max);
        rows.add("links established", self.links_established);
        rows.add("handshakes per pair", rounded(self.handshakes_per_pair));
    }
}
