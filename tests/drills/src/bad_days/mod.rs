//! The `bad-days` job: kills, stops, pauses and restarts nodes under load on a seeded random
//! schedule.
//!
//! The job checks that no acknowledged write is lost and that no pair of nodes ever has two links.
//! Within 10 s of the last event, every pair must have a link, no call may be in flight, and the
//! task and file descriptor counts must be back at their initial values.

pub mod plan;
pub mod rest;

use std::sync::Arc;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};

use self::plan::{Action, Event, plan};
use self::rest::{rest, steady};
use crate::client::Clients;
use crate::cluster::{Cluster, Observed, settle, start};
use crate::error::ClusterError;
use crate::kv::{SHARDS, VALUE_BYTES};
use crate::limits::{LAST_WORDS, PACE, STOP};
use crate::load::Load;
use crate::nodes::{Nodes, lost_its_port};
use crate::report::{Rows, Summary, lasting_faults, millis};
use crate::status::links_total;
use crate::workload::Workload;

/// The flags of `kv-cluster bad-days`.
#[derive(Debug, Clone, PartialEq, Eq, clap::Args)]
#[non_exhaustive]
pub struct BadDaysOptions {
    /// Number of node processes to start
    #[arg(long, default_value_t = 3, value_parser = RangedU64ValueParser::<u64>::new().range(3..=16))]
    pub nodes: u64,
    /// Number of Raft groups to shard the keys across; every node hosts every group
    #[arg(long, default_value_t = 4, value_parser = RangedU64ValueParser::<u64>::new().range(1..=SHARDS))]
    pub groups: u64,
    /// Total number of events (kills, stops, pauses, resumes and restarts)
    #[arg(long, default_value_t = 200, value_parser = RangedU64ValueParser::<usize>::new().range(2..=100_000))]
    pub events: usize,
    /// Number of clients writing concurrently
    #[arg(long, default_value_t = 16, value_parser = RangedU64ValueParser::<usize>::new().range(1..=1024))]
    pub clients: usize,
    /// Size of each value in bytes
    #[arg(long, default_value_t = 128, value_parser = RangedU64ValueParser::<usize>::new().range(0..=VALUE_BYTES))]
    pub value_bytes: usize,
    /// Seed for the fault schedule, keys and values
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Print the nodes' URLs, leave them running until Ctrl-C, and keep their files afterwards
    #[arg(long)]
    pub keep: bool,
    /// Print the result as one JSON object on the last line of standard output
    #[arg(long)]
    pub json: bool,
}

/// Injects the planned faults, then checks that the cluster recovers.
///
/// # Errors
///
/// Fails if the job cannot be completed. Problems found in the cluster are in the report.
pub async fn bad_days(
    options: &BadDaysOptions,
    nodes: &mut Nodes,
) -> Result<BadDaysReport, ClusterError> {
    let mut observed = Observed::default();
    let workload = Workload::new(options.seed, options.groups, options.value_bytes);
    // Keep no idle connections, because each would add a file descriptor and a task on a node.
    let watchers = start(nodes, workload, 0, &mut observed).await?;
    let written = watchers.touch(0).await?;
    // The groups are almost empty here, so ignore the digests. They are compared at the end.
    settle(nodes, &watchers, &mut observed).await.map(drop)?;
    let before = steady(nodes, &watchers, &mut observed).await?;

    let clients = Clients::new(nodes.urls(), options.groups, options.clients, workload)?;
    let load = Load::endless(&Arc::new(clients), options.clients, written, PACE);
    let events = plan(options.seed, nodes.len(), options.events);
    let bad_stops = run_events(&events, nodes, &watchers, &mut observed).await?;
    let last = Instant::now();
    let written = load.enough();
    let finished = load.finish(&[]).await?;

    let rest = rest(nodes, &watchers, &mut observed, &before, last).await?;
    let mut cluster = Cluster::new(nodes, &watchers, &mut observed);
    let mut proof = cluster.prove(written, finished.totals).await?;
    let still = observed.ask_all(&watchers, nodes.len()).await;
    proof.links_max = observed.links_max();
    let flapped = still.map_or(true, |still| links_total(&still) != links_total(&rest.all));
    let links = rest.all.iter().map(|status| {
        let up = status.links.iter().filter(|link| link.connected);
        up.count()
    });
    Ok(BadDaysReport {
        nodes: options.nodes,
        groups: options.groups,
        seed: options.seed,
        events: events.len(),
        happened: Happened::count(&events),
        rested_ms: rest.took.map(millis),
        links: links.collect(),
        links_max: proof.links_max,
        flapped,
        in_flight: rest.in_flight,
        missing: rest.missing,
        tasks_before: before.tasks,
        tasks_after: rest.holding.tasks,
        descriptors_before: before.descriptors,
        descriptors_after: rest.holding.descriptors,
        writes_acked: proof.written,
        writes_unknown: proof.totals.unknown,
        retries: proof.totals.retries,
        writes_lost: proof.lost,
        digests_differ: proof.digests_differ,
        elections: proof.elections,
        bad_stops,
    })
}

/// Executes the events, keeping the planned interval after each one even if it ran late. Returns a
/// description of each graceful shutdown that failed.
async fn run_events(
    events: &[Event],
    nodes: &mut Nodes,
    watchers: &Clients,
    observed: &mut Observed,
) -> Result<Vec<String>, ClusterError> {
    let mut faults = Vec::new();
    let mut before = Duration::ZERO;
    // Whether each node responded just before it was asked to stop.
    let mut responded = vec![false; nodes.len()];
    for event in events {
        sleep(event.at.saturating_sub(before)).await;
        before = event.at;
        let node = event.node;
        match event.action {
            Action::Kill => {
                record_status(nodes, node, watchers, observed).await;
                nodes.kill(node).await.map(drop)?;
            }
            Action::Terminate => {
                responded[node] = record_status(nodes, node, watchers, observed).await;
                nodes.terminate(node).await?;
            }
            Action::Pause => nodes.pause(node).await?,
            Action::Continue => nodes.go_on(node).await.map(drop)?,
            Action::Restart => {
                let status = nodes.ended(node, STOP).await?;
                // A node that was still starting had not installed its signal handler yet.
                if let Some(status) = status.filter(|status| responded[node] && !status.success()) {
                    faults.push(format!(
                        "node {} did not shut down cleanly ({status})",
                        nodes.id(node)
                    ));
                }
                nodes.start(node)?;
            }
        }
        revive(nodes)?;
    }
    Ok(faults)
}

/// Records a node's status before its link counters are lost. Returns whether the node responded,
/// which a paused node cannot.
async fn record_status(
    nodes: &Nodes,
    node: usize,
    watchers: &Clients,
    observed: &mut Observed,
) -> bool {
    if nodes.is_paused(node) {
        return false;
    }
    match timeout(LAST_WORDS, watchers.status(node)).await {
        Ok(Ok(status)) => {
            observed.note(&status);
            true
        }
        _ => false,
    }
}

/// Restarts a node that exited because another process held one of its ports.
pub(crate) fn revive(nodes: &mut Nodes) -> Result<(), ClusterError> {
    match nodes.check() {
        Err(ClusterError::NodeEnded { node, status }) if lost_its_port(status) => {
            nodes.place(node).map_or(Ok(()), |place| nodes.start(place))
        }
        checked => checked,
    }
}

/// The number of events of each kind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Happened {
    /// Number of SIGKILL signals sent.
    pub kills: usize,
    /// Number of SIGTERM signals sent.
    pub stops: usize,
    /// Number of SIGSTOP signals sent.
    pub pauses: usize,
    /// Number of SIGCONT signals sent.
    pub continues: usize,
    /// Number of restarts.
    pub restarts: usize,
}

impl Happened {
    fn count(events: &[Event]) -> Self {
        let mut happened = Self::default();
        for event in events {
            *match event.action {
                Action::Kill => &mut happened.kills,
                Action::Terminate => &mut happened.stops,
                Action::Pause => &mut happened.pauses,
                Action::Continue => &mut happened.continues,
                Action::Restart => &mut happened.restarts,
            } += 1;
        }
        happened
    }
}

/// The results of the `bad-days` job. Per-node lists are ordered by node ID.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct BadDaysReport {
    /// Number of node processes.
    pub nodes: u64,
    /// Number of Raft groups.
    pub groups: u64,
    /// The seed for events, keys and values.
    pub seed: u64,
    /// Total number of events.
    pub events: usize,
    /// Number of events of each kind.
    pub happened: Happened,
    /// Milliseconds from the last event until the cluster was back at its baseline, or `None` on
    /// timeout.
    pub rested_ms: Option<u64>,
    /// A description of what was still missing at the timeout.
    pub missing: Option<String>,
    /// Number of connected links on each node.
    pub links: Vec<usize>,
    /// The highest number of simultaneous links seen between any two nodes.
    pub links_max: u64,
    /// Whether a link was lost or replaced after the cluster had recovered.
    pub flapped: bool,
    /// Number of calls that were in flight at every poll after the last event.
    pub in_flight: u64,
    /// Live tasks on each node before the first event.
    pub tasks_before: Vec<u64>,
    /// Live tasks on each node after the last event. A leader has more tasks than a follower, so
    /// only the sums are comparable.
    pub tasks_after: Vec<u64>,
    /// Open file descriptors on each node before the first event.
    pub descriptors_before: Vec<u64>,
    /// Open file descriptors on each node after the last event.
    pub descriptors_after: Vec<u64>,
    /// Number of acknowledged writes.
    pub writes_acked: u64,
    /// Number of attempts with an unknown outcome. Each was retried until it was acknowledged.
    pub writes_unknown: u64,
    /// Number of retried attempts, including those with an unknown outcome.
    pub retries: u64,
    /// Number of acknowledged writes that are missing or different on some node.
    pub writes_lost: u64,
    /// Groups whose digests differ between nodes at the same applied index.
    pub digests_differ: Vec<u64>,
    /// Number of elections in all groups, excluding the first in each.
    pub elections: u64,
    /// Descriptions of the graceful shutdowns that failed.
    pub bad_stops: Vec<String>,
}

impl Summary for BadDaysReport {
    fn problems(&self) -> Vec<String> {
        let mut faults = lasting_faults(self.writes_lost, &self.digests_differ, self.links_max);
        faults.extend_from_slice(&self.bad_stops);
        if let Some(missing) = &self.missing {
            faults.push(format!(
                "the cluster did not return to its baseline; missing: {missing}"
            ));
        }
        if self.flapped {
            faults.push("a link was lost or replaced after the faults had ended".to_owned());
        }
        faults
    }

    fn describe(&self, rows: &mut Rows) {
        let it = self.happened;
        let events = format!(
            "{}: {} kills, {} stops, {} pauses, {} resumes, {} restarts",
            self.events, it.kills, it.stops, it.pauses, it.continues, it.restarts
        );
        rows.add("events", events);
        rows.add_ms("back to baseline in", self.rested_ms);
        rows.add("links per node", format!("{:?}", self.links));
        rows.add("max links per node pair", self.links_max);
        rows.add("calls in flight", self.in_flight);
        let pair = |before: &[u64], after: &[u64]| format!("{before:?} before, {after:?} after");
        rows.add("tasks", pair(&self.tasks_before, &self.tasks_after));
        let descriptors = pair(&self.descriptors_before, &self.descriptors_after);
        rows.add("file descriptors", descriptors);
        rows.add("writes acknowledged", self.writes_acked);
        rows.add("writes lost", self.writes_lost);
        rows.add("elections", self.elections);
    }
}
