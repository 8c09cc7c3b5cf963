//! Starts the nodes and waits until every group has a leader and every pair of nodes has a link.

use std::sync::Arc;

use super::client::Clients;
use super::cluster::Cluster;
use super::error::ClusterError;
use super::limits::{START, START_ATTEMPTS};
use super::nodes::{Nodes, lost_its_port};
use super::observed::Observed;
use super::status::missing;
use super::wait::Look;
use super::workload::Workload;

/// Starts the nodes and waits for the cluster to form, retrying on new ports if another process
/// takes one.
///
/// The returned clients know the leaders and keep at most `connections` idle connections to each
/// node.
///
/// # Errors
///
/// Fails if the cluster does not form in time or a node exits unexpectedly.
pub async fn start(
    nodes: &mut Nodes,
    workload: Workload,
    connections: usize,
    observed: &mut Observed,
) -> Result<Arc<Clients>, ClusterError> {
    on_free_ports(nodes, async |nodes| {
        let groups = nodes.layout().groups();
        let clients = Clients::new(nodes.urls(), groups, connections, workload)?;
        nodes.start_all()?;
        let mut cluster = Cluster::new(nodes, &clients, observed);
        let formed = cluster.until("a leader in every group", START, |all| {
            Look::unless(missing(&all), all)
        });
        for (node, status) in formed.await?.iter().enumerate() {
            for group in status.led() {
                clients.remember(group, node);
            }
        }
        Ok(Arc::new(clients))
    })
    .await
}

/// Runs `work` on freshly prepared nodes, and retries on new ports if another process takes one of
/// theirs.
pub(crate) async fn on_free_ports<T>(
    nodes: &mut Nodes,
    mut work: impl AsyncFnMut(&mut Nodes) -> Result<T, ClusterError>,
) -> Result<T, ClusterError> {
    for _ in 0..START_ATTEMPTS {
        match work(nodes).await {
            Err(ClusterError::NodeEnded { status, .. }) if lost_its_port(status) => {
                nodes.redraw().await?;
            }
            result => return result,
        }
    }
    Err(ClusterError::Ports {
        attempts: START_ATTEMPTS,
    })
}
