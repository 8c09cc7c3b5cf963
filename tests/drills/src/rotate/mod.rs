//! The `rotate` job: replaces the leaf certificates and then the CA under load. Both CAs are
//! trusted during the transition, and nodes reload their files automatically.
//!
//! No call between nodes may fail, no write may need a retry, no election may occur, and no pair of
//! nodes may have two links.

pub mod options;
pub mod report;
pub(super) mod step;

use quicraft_certs::Authority;
use tokio::time::{Instant, sleep};

use self::options::RotateOptions;
use self::report::{Findings, RotateReport};
use self::step::{Step, lacks, outdated};
use super::cluster::Cluster;
use super::error::ClusterError;
use super::limits::{HOLD, PACE, START, STEP};
use super::load::Load;
use super::nodes::Nodes;
use super::observed::Observed;
use super::start::start;
use super::status::{Calls, Status};
use super::wait::Look;
use super::workload::Workload;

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
        steps.push((step, started.elapsed()));
        // Keep the load running while the replaced connections finish draining.
        sleep(HOLD).await;
    }
    let last = cluster.until(what, START, under_load).await?;
    let took = began.elapsed();
    let elections = cluster.observed.elections() - elections;

    let written = load.enough();
    let finished = load.finish(&[]).await?;
    let proof = cluster.prove(written, finished.totals).await?;
    let findings = Findings {
        steps,
        took,
        before,
        after: calls(&last),
        elections,
        proof,
    };
    Ok(RotateReport::new(options, findings))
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
