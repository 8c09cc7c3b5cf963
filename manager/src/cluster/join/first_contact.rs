//! Delays the start of a restored or recovered node until its members have had a chance to respond.
//!
//! A sole survivor is the whole of its new cluster, so it could acknowledge writes before its first
//! handshake shows that the nodes which the operator has declared lost are still running. It cannot wait
//! for long, because they are normally gone. Requests wait as on any node that is starting.

use std::time::Duration;

use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::node::monitor::other_cluster;

/// The longest delay, whatever the transport's settings are. It is twice the delay with the default
/// settings, and lets the first requests succeed within their default timeout.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// Waits until it is known whether most members belong to another cluster, or until each running
/// member must have dialled this node. If most members belong to another cluster, this node refuses
/// even its first request.
pub(super) async fn wait(cluster: &Cluster) {
    let transport = cluster.transport();
    let config = transport.config();
    // Allow time for two dials. A peer's first dial may have begun just before this node started,
    // in which case only the second dial succeeds.
    let redial = 2 * config.dial_limit + config.dial_backoff_max;
    let deadline = Instant::now() + redial.min(WAIT_MAX);
    while other_cluster::update(&cluster.local, &cluster.progress).is_none()
        && other_cluster::is_possible(transport, &cluster.progress)
        && Instant::now() < deadline
    {
        cluster.pause().await;
    }
}
