//! The `upgrade` job: restarts the nodes of an older build one at a time with this build under
//! load, then rolls one node back.
//!
//! Every write must be acknowledged in time, no write may be lost, and all nodes must reach the
//! same state.

pub mod options;
mod program;
pub mod report;

use tokio::time::Instant;

use self::options::UpgradeOptions;
pub(super) use self::program::program;
use self::report::{Findings, UpgradeReport};
use super::cluster::Cluster;
use super::error::ClusterError;
use super::limits::HOLD;
use super::load::Load;
use super::nodes::Nodes;
use super::observed::Observed;
use super::start::start;
use super::workload::Workload;

/// Upgrades all nodes from the older build, then rolls the last node back.
///
/// # Errors
///
/// Fails if a node does not recover in time or exits unexpectedly.
pub async fn upgrade(
    options: &UpgradeOptions,
    nodes: &mut Nodes,
) -> Result<UpgradeReport, ClusterError> {
    let mut observed = Observed::default();
    let workload = Workload::new(options.seed, options.groups, options.value_bytes);
    let clients = start(nodes, workload, options.clients, &mut observed).await?;
    let load = Load::anywhere(&clients, options.clients, options.period());
    load.begin_phase();
    tokio::time::sleep(HOLD).await;
    let former = nodes.layout().program().to_owned();
    let this = std::env::current_exe().map_err(|source| ClusterError::System {
        what: "the path of this program",
        source,
    })?;
    let (last, mut steps) = (nodes.len() - 1, Vec::new());
    let mut cluster = Cluster::new(nodes, &clients, &mut observed);
    for (place, program) in (0..=last)
        .map(|place| (place, &this))
        .chain([(last, &former)])
    {
        let started = Instant::now();
        cluster.restart_as(place, program).await?;
        steps.push((cluster.nodes.id(place), *program == this, started.elapsed()));
        tokio::time::sleep(HOLD).await;
    }
    let noticed = load.end_phase();
    let written = load.enough();
    let mut totals = load.finish(&[]).await?.totals;
    let reads_failed = std::mem::take(&mut totals.reads_failed);
    let proof = cluster.prove(written, totals).await?;
    let findings = Findings {
        steps,
        noticed,
        faults: cluster.faults,
        reads_failed,
        proof,
    };
    Ok(UpgradeReport::new(options, findings))
}
