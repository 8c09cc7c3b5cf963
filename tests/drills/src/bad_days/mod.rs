//! The `bad-days` job: kills, stops, pauses and restarts nodes under load on a seeded random
//! schedule.
//!
//! The job checks that no acknowledged write is lost and that no pair of nodes ever has two links.
//! Within 10 s of the last event, every pair must have a link, no call may be in flight, and the
//! task and file descriptor counts must be back at their initial values.

pub mod options;
pub mod plan;
pub mod report;
pub mod rest;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use self::options::BadDaysOptions;
use self::plan::{Action, Event, plan};
use self::report::{BadDaysReport, Findings};
use self::rest::{rest, steady};
use super::client::Clients;
use super::cluster::Cluster;
use super::error::ClusterError;
use super::limits::{LAST_WORDS, PACE, STOP};
use super::load::Load;
use super::nodes::{Nodes, lost_its_port};
use super::observed::Observed;
use super::readback::settle;
use super::start::start;
use super::status::links_total;
use super::workload::Workload;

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
    let findings = Findings {
        events: &events,
        bad_stops,
        before,
        rest,
        proof,
        flapped,
    };
    Ok(BadDaysReport::new(options, findings))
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
pub(super) fn revive(nodes: &mut Nodes) -> Result<(), ClusterError> {
    match nodes.check() {
        Err(ClusterError::NodeEnded { node, status }) if lost_its_port(status) => {
            nodes.place(node).map_or(Ok(()), |place| nodes.start(place))
        }
        checked => checked,
    }
}
