//! Routine operations under load: adding nodes, removing nodes and rolling restarts.
//!
//! Each operation is requested over HTTP from any node, and retried on another node if there is no
//! response. A retried change resumes where it stopped.

mod grow;
pub(super) mod operator;
mod rolling;
mod shrink;

use std::sync::Arc;
use std::time::Duration;

use super::client::Clients;
use super::cluster::Cluster;
use super::error::ClusterError;
use super::load::Load;
use super::nodes::Nodes;
use super::observed::Observed;
use super::options::{OpenRaft, Options};
use super::phase::Phase;

/// The results of the requested changes.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Changes {
    /// Time from starting the first new process until every node led a group.
    pub grew: Option<Duration>,
    /// Time until the last removed node learned of its removal.
    pub shrank: Option<Duration>,
    /// Client statistics for the rolling restart.
    pub restarts: Option<Arc<Phase>>,
    /// Problems that did not abort the job.
    pub faults: Vec<String>,
}

/// Checks that the requested changes are possible.
///
/// # Errors
///
/// Returns [`ClusterError::TooManyGone`] if fewer than 3 nodes would remain, or
/// [`ClusterError::NoManager`] if changes are requested with openraft 0.9.
pub fn check(options: &Options) -> Result<(), ClusterError> {
    if options.changes() && options.openraft == OpenRaft::V09 {
        return Err(ClusterError::NoManager);
    }
    let (nodes, shrink) = (options.nodes + options.grow, options.shrink);
    if shrink > 0 && nodes < shrink + 3 {
        return Err(ClusterError::TooManyGone { shrink, nodes });
    }
    Ok(())
}

/// Makes the requested changes one at a time while the load runs.
///
/// # Errors
///
/// Fails if a request is refused or times out, or if a node exits unexpectedly.
pub async fn change(
    options: &Options,
    nodes: &mut Nodes,
    clients: &Clients,
    observed: &mut Observed,
    load: &Load,
) -> Result<Changes, ClusterError> {
    let mut changes = Changes::default();
    let mut cluster = Cluster::new(nodes, clients, observed);
    if options.grow > 0 {
        changes.grew = Some(cluster.grow(options.grow).await?);
    }
    if options.shrink > 0 {
        changes.shrank = Some(cluster.shrink(options.shrink).await?);
    }
    if options.rolling_restart {
        load.begin_phase();
        let restarted = cluster.restart_all().await;
        changes.restarts = load.end_phase();
        restarted?;
    }
    changes.faults = cluster.faults;
    Ok(changes)
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(Debug, clap::Parser)]
    struct Arguments {
        #[command(flatten)]
        options: Options,
    }

    #[test]
    fn shrink_must_leave_at_least_three_nodes() {
        let of = |line: &str| {
            let words = ["kv-cluster"].into_iter().chain(line.split(' '));
            check(&Arguments::parse_from(words).options)
        };
        of("--nodes 3 --grow 2 --shrink 2").unwrap();
        of("--nodes 2 --grow 1").unwrap();
        assert!(matches!(
            of("--nodes 3 --grow 2 --shrink 3"),
            Err(ClusterError::TooManyGone {
                shrink: 3,
                nodes: 5
            })
        ));
    }
}
