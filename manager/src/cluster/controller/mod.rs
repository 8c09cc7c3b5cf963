//! Makes the cluster match what the meta group records. The leader of that group does this work,
//! and the next leader resumes it from the cluster state.
//!
//! - `operations` carries out the operations that no caller waits for.
//! - `voters` records and carries out the changes that the voter planner proposes.
//! - `leaders` evens out the leaders once the cluster has stopped changing.
//! - `audit` corrects the groups whose membership differs from their record.
//! - `gauges` publishes the cluster state as metrics, on every node.

mod audit;
mod gauges;
mod leaders;
mod operations;
mod voters;

use std::sync::Arc;

use tokio::time::sleep;

use self::gauges::StateGauges;
use super::operations::planner::Planner;
use super::replicas::Replicas;
use super::settings::{factors, oldest_protocol};
use super::{Cluster, Membership, MetaGroup};

/// Moves replicas and leaders between the nodes, and finishes operations.
pub(super) struct Controller {
    pub(super) cluster: Arc<Cluster>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) planner: Arc<Planner>,
    pub(super) membership: Arc<Membership>,
}

impl Controller {
    /// Runs the controller's tasks whenever this node leads the meta group. Runs until the cluster
    /// stops.
    pub(super) async fn run(self, meta: Arc<dyn MetaGroup>) {
        let cluster = &self.cluster;
        let mut gauges = StateGauges::new();
        let mut wait_until_leading_is = async |desired: bool| {
            loop {
                let is_leading = meta.leader() == Some(cluster.me());
                if is_leading == desired {
                    break;
                }
                let state = cluster.meta.state();
                gauges.update(&state, &cluster.progress);
                if state.replication.is_some() {
                    // Update the peer observations on followers too, so that a new leader knows how
                    // long a node has been down.
                    drop(cluster.peers().table());
                }
                drop(state);
                sleep(cluster.config().watch_interval).await;
            }
        };
        while !cluster.stop.is_cancelled() {
            wait_until_leading_is(true).await;
            let work = async {
                tokio::join!(
                    oldest_protocol::switch_when_needed(cluster),
                    factors::declare_until_recorded(cluster),
                    self.finish_operations(),
                    self.change_voters(),
                    self.even_out_leaders(),
                    self.audit_periodically(),
                )
            };
            tokio::select! {
                () = wait_until_leading_is(false) => {}
                _ = Box::pin(work) => {}
            }
        }
    }
}
