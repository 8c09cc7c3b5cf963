//! The `fire` job: injects process, disk and network faults into one node of a three-node cluster.
//!
//! The node is killed, paused and starved of file descriptors. Its disk fills up and fails. Its
//! packets are dropped, delayed, reordered and blocked.
//!
//! The other nodes must keep serving. The affected node must log the cause, either continue or
//! exit, and recover once the fault ends. No acknowledged write may be lost, and every read must
//! return the last acknowledged value. A drill that this machine does not support is reported as
//! skipped, with the reason.

mod cables;
mod disk;
mod disks;
mod ground;
pub mod options;
mod paths;
mod processes;
mod proxy;
pub mod report;
mod room;

use self::cables::Cables;
use self::disk::Disk;
use self::ground::{Ground, VICTIM};
use self::options::{FireOptions, Place};
use self::proxy::Proxy;
use self::report::{Drill, FireReport};
use super::error::ClusterError;
use super::layout::{Layout, Tuning};
use super::mixed::Served;
use super::nodes::Nodes;

/// Number of nodes in each cluster.
const NODES: u8 = 3;

/// Number of log entries between snapshots. It is low so that snapshots are taken during every
/// fault.
const SNAPSHOT_EVERY: u64 = 50;

/// Number of log entries kept after a snapshot. It is low so that a returning node needs a
/// snapshot.
const KEEP_ENTRIES: u64 = 20;

impl FireOptions {
    /// Creates the layout of the cluster for one category of drills.
    pub(super) fn layout(&self) -> Result<Layout, ClusterError> {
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
                let drills = processes::drills(&mut ground).await?;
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
        Err(why) => return Ok((disks::skipped(&why), Served::new(), Vec::new())),
    };
    nodes.keep_data_in(VICTIM, disk.data())?;
    nodes.start_with(VICTIM, disk.prefix());
    let mut ground = Ground::begin(options, nodes).await?;
    let drills = disks::drills(&mut ground, &mut disk).await?;
    ended(ground, drills).await
}

async fn through_a_proxy(options: &FireOptions, nodes: &mut Nodes) -> Result<Found, ClusterError> {
    *nodes = Nodes::laid_out(options.layout()?.behind_fronts()?)?;
    let proxy = Proxy::start(&nodes.layout().fronts(), options.seed).await;
    let proxy = proxy.map_err(|source| ClusterError::System {
        what: "to open the proxy's sockets",
        source,
    })?;
    let mut ground = Ground::begin(options, nodes).await?;
    let drills = paths::impairments(&mut ground, &proxy).await?;
    ended(ground, drills).await
}

async fn over_cables(options: &FireOptions, nodes: &mut Nodes) -> Result<Found, ClusterError> {
    let mut cables = match Cables::lay(NODES).await {
        Ok(cables) => cables,
        Err(why) => return Ok((paths::skipped(why), Served::new(), Vec::new())),
    };
    *nodes = Nodes::laid_out(options.layout()?.on_hosts(|node| cables.host(node)))?;
    for place in 0..nodes.len() {
        nodes.start_with(place, cables.prefix(place));
    }
    let mut ground = Ground::begin(options, nodes).await?;
    let drills = paths::pulled(&mut ground, &mut cables).await?;
    ended(ground, drills).await
}
