//! The `rotate` job: replaces the leaf certificates and then the CA under load. Both CAs are
//! trusted during the transition, and nodes reload their files automatically.
//!
//! No call between nodes may fail, no write may need a retry, no election may occur, and no pair of
//! nodes may have two links.

use clap::builder::RangedU64ValueParser;
use quicraft_certs::internal::{Audience, Overwrite, StagedFiles};
use quicraft_certs::{Authority, CredentialFiles, NodeId};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, Observed, start};
use crate::error::ClusterError;
use crate::kv::{SHARDS, VALUE_BYTES};
use crate::limits::{HOLD, PACE, START, STEP};
use crate::load::Load;
use crate::nodes::Nodes;
use crate::report::{Rows, Summary, lasting_faults, millis};
use crate::status::{Calls, Status, missing, not_one_link};
use crate::wait::Look;
use crate::workload::Workload;

/// The flags of `kv-cluster rotate`.
#[derive(Debug, Clone, PartialEq, Eq, clap::Args)]
#[non_exhaustive]
pub struct RotateOptions {
    /// Number of node processes to start
    #[arg(long, default_value_t = 3, value_parser = RangedU64ValueParser::<u64>::new().range(2..=16))]
    pub nodes: u64,
    /// Number of Raft groups to shard the keys across; every node hosts every group
    #[arg(long, default_value_t = 4, value_parser = RangedU64ValueParser::<u64>::new().range(1..=SHARDS))]
    pub groups: u64,
    /// Total application calls (outside Raft) per second between nodes
    #[arg(long, default_value_t = 1_000, value_parser = RangedU64ValueParser::<u64>::new().range(16..=100_000))]
    pub calls: u64,
    /// Number of clients writing concurrently
    #[arg(long, default_value_t = 8, value_parser = RangedU64ValueParser::<usize>::new().range(1..=1024))]
    pub clients: usize,
    /// Size of each value in bytes
    #[arg(long, default_value_t = 128, value_parser = RangedU64ValueParser::<usize>::new().range(0..=VALUE_BYTES))]
    pub value_bytes: usize,
    /// Seed for generating keys and values
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Print the result as one JSON object on the last line of standard output
    #[arg(long)]
    pub json: bool,
}

impl RotateOptions {
    /// Returns the number of calls per second that each node makes.
    pub(crate) const fn calls_per_node(&self) -> u64 {
        self.calls.div_ceil(self.nodes)
    }
}

/// Rotates all certificates and reports the effect on calls and writes.
///
/// # Errors
///
/// Fails if a step times out or a node exits unexpectedly.
pub async fn rotate(
    options: &RotateOptions,
    nodes: &mut Nodes,
) -> Result<RotateReport, ClusterError> {
    let mut observed = Observed::default();
    let workload = Workload::new(options.seed, options.groups, options.value_bytes);
    let clients = start(nodes, workload, options.clients, &mut observed).await?;
    let load = Load::endless(&clients, options.clients, 0, PACE);
    let mut cluster = Cluster::new(nodes, &clients, &mut observed);
    let under_load = |all: Vec<Status>| Look::unless(outdated(&all), all);
    let what = "healthy links under load";
    cluster.until(what, START, under_load).await?;
    sleep(HOLD).await;
    let mut all = cluster.until(what, START, under_load).await?;
    let (began, before, elections) = (Instant::now(), calls(&all), cluster.observed.elections());
    let new = Authority::new(cluster.nodes.authority().cluster().clone())?;
    let mut steps = Vec::new();
    for step in Step::ALL {
        let started = Instant::now();
        step.write(cluster.nodes, &new)?;
        let done = cluster.until(step.name(), STEP, |now| {
            Look::unless(lacks(&all, &now), now)
        });
        all = done.await?;
        steps.push(StepReport {
            step: step.name(),
            took_ms: millis(started.elapsed()),
        });
        // Keep the load running while the replaced connections finish draining.
        sleep(HOLD).await;
    }
    let last = cluster.until(what, START, under_load).await?;
    let took = began.elapsed();
    let elections = cluster.observed.elections() - elections;

    let proof = cluster.finish(load).await?;
    let after = calls(&last);
    let calls = after.answered - before.answered;
    Ok(RotateReport {
        nodes: options.nodes,
        groups: options.groups,
        steps,
        took_ms: millis(took),
        calls,
        calls_per_second: calls as f64 / took.as_secs_f64(),
        calls_wanted: options.calls,
        calls_failed: after.failed - before.failed,
        calls_slowest_ms: after.slowest_ms,
        last_failure: after.last_failure,
        elections,
        writes_acked: proof.written,
        retries: proof.totals.retries,
        writes_lost: proof.lost,
        digests_differ: proof.digests_differ,
        links_max: proof.links_max,
    })
}

/// Sums the call statistics of all nodes.
fn calls(all: &[Status]) -> Calls {
    let mut sum = Calls::default();
    for calls in all.iter().map(|status| &status.calls) {
        sum.answered += calls.answered;
        sum.failed += calls.failed;
        sum.slowest_ms = sum.slowest_ms.max(calls.slowest_ms);
        sum.last_failure = calls.last_failure.clone().or(sum.last_failure);
    }
    sum
}

/// A rotation step. All nodes complete one step before the next begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// Installs a new key and a certificate from the original CA.
    Leaf,
    /// Trusts the new CA alongside the old one.
    Overlap,
    /// Installs a new key and a certificate from the new CA.
    LeafOfNew,
    /// Stops trusting the old CA.
    OldGone,
}

impl Step {
    const ALL: [Self; 4] = [Self::Leaf, Self::Overlap, Self::LeafOfNew, Self::OldGone];

    const fn name(self) -> &'static str {
        match self {
            Self::Leaf => "leaf certificates",
            Self::Overlap => "trust in both CAs",
            Self::LeafOfNew => "leaf certificates of the new CA",
            Self::OldGone => "trust in the new CA alone",
        }
    }

    /// Writes this step's credential files for every node.
    pub(crate) fn write(self, nodes: &Nodes, new: &Authority) -> Result<(), ClusterError> {
        let old = nodes.authority();
        for node in 0..nodes.len() {
            let Some(files) = nodes.certificates(node) else {
                continue;
            };
            let id = nodes.id(node);
            match self {
                Self::Leaf => certify(files, id, old)?,
                Self::Overlap => trust(files, &[old, new])?,
                Self::LeafOfNew => certify(files, id, new)?,
                Self::OldGone => trust(files, &[new])?,
            }
        }
        Ok(())
    }
}

/// Writes a new key and certificate for a node.
fn certify(files: &CredentialFiles, id: u64, issuer: &Authority) -> Result<(), ClusterError> {
    let issued = issuer.issue(NodeId::new(id)?)?;
    let mut staged = StagedFiles::new(Overwrite::Replace);
    staged.add(&files.cert, issued.certificate_pem(), Audience::Everybody)?;
    staged.add(&files.key, issued.key_pem(), Audience::Owner)?;
    Ok(staged.commit()?)
}

fn trust(files: &CredentialFiles, roots: &[&Authority]) -> Result<(), ClusterError> {
    let bundle: String = roots.iter().map(|root| root.root_pem()).collect();
    let mut staged = StagedFiles::new(Overwrite::Replace);
    staged.add(&files.ca, &bundle, Audience::Everybody)?;
    Ok(staged.commit()?)
}

/// Describes what is missing for a step to be complete. Every node must have reloaded its files
/// since `before`, and both ends of every link must see the peer's current certificate.
fn lacks(before: &[Status], now: &[Status]) -> Option<String> {
    for (before, now) in before.iter().zip(now) {
        if now.credentials.generation <= before.credentials.generation {
            return Some(format!("new credentials at node {}", now.node));
        }
    }
    outdated(now)
}

/// Describes a link that is unhealthy or still uses a replaced certificate, if there is one.
fn outdated(all: &[Status]) -> Option<String> {
    if let Some(missing) = missing(all).or_else(|| not_one_link(all)) {
        return Some(missing);
    }
    all.iter().find_map(|status| {
        let of_old = status.links.iter().find(|link| {
            let shown = all.iter().find(|other| other.node == link.peer);
            let shown = shown.map(|other| other.credentials.certificate.as_str());
            link.certificate.as_deref() != shown
        })?;
        Some(format!(
            "a link between nodes {} and {} that uses the current certificate",
            status.node, of_old.peer
        ))
    })
}

/// The minimum percentage of the requested call rate that must be achieved. A run with too little
/// load proves nothing.
const LOAD_PERCENT: f64 = 95.0;

/// The result of one rotation step.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct StepReport {
    /// The credentials that the nodes received.
    pub step: &'static str,
    /// Time until every link used the new credentials.
    pub took_ms: u64,
}

/// The results of the `rotate` job.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct RotateReport {
    /// Number of node processes.
    pub nodes: u64,
    /// Number of Raft groups.
    pub groups: u64,
    /// The steps, in the order in which they ran.
    pub steps: Vec<StepReport>,
    /// Time from the start of the first step to the end of the last.
    pub took_ms: u64,
    /// Number of successful calls between nodes during the rotation.
    pub calls: u64,
    /// Successful calls per second.
    pub calls_per_second: f64,
    /// The requested number of calls per second.
    pub calls_wanted: u64,
    /// Number of failed calls.
    pub calls_failed: u64,
    /// The highest call latency, in milliseconds.
    pub calls_slowest_ms: u64,
    /// The reason for the last failed call.
    pub last_failure: Option<String>,
    /// Number of elections in all groups during the rotation.
    pub elections: u64,
    /// Number of acknowledged writes.
    pub writes_acked: u64,
    /// Number of write attempts that were retried.
    pub retries: u64,
    /// Number of acknowledged writes that are missing or different on some node.
    pub writes_lost: u64,
    /// Groups whose digests differ between nodes at the same applied index.
    pub digests_differ: Vec<u64>,
    /// The highest number of simultaneous links between any two nodes, excluding draining
    /// connections.
    pub links_max: u64,
}

impl Summary for RotateReport {
    fn problems(&self) -> Vec<String> {
        let mut faults = lasting_faults(self.writes_lost, &self.digests_differ, self.links_max);
        if self.calls_failed > 0 {
            let why = self.last_failure.as_deref().unwrap_or("no reason reported");
            faults.push(format!("{} calls failed ({why})", self.calls_failed));
        }
        if self.calls_per_second < self.calls_wanted as f64 * LOAD_PERCENT / 100.0 {
            faults.push(format!(
                "the load reached only {:.0} calls/s of the requested {}",
                self.calls_per_second, self.calls_wanted
            ));
        }
        if self.elections > 0 {
            faults.push(format!(
                "{} elections occurred, expected none",
                self.elections
            ));
        }
        if self.retries > 0 {
            faults.push(format!("{} writes had to be retried", self.retries));
        }
        faults
    }

    fn describe(&self, rows: &mut Rows) {
        for step in &self.steps {
            rows.add_ms(step.step, step.took_ms);
        }
        rows.add("calls between nodes", self.calls);
        rows.add("calls per second", self.calls_per_second.round());
        rows.add_ms("slowest call", self.calls_slowest_ms);
        rows.add("calls failed", self.calls_failed);
        rows.add("elections", self.elections);
        rows.add("writes acknowledged", self.writes_acked);
        rows.add("writes retried", self.retries);
        rows.add("writes lost", self.writes_lost);
        rows.add("max links per node pair", self.links_max);
    }
}
