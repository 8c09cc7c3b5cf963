//! Collects the status of the cluster from all of its nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all, join3};
use quicraft_transport::NodeId;
use quicraft_transport::close::CloseCode;
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::node::watch::{ClusterStatus, Observations, assemble_with};
use crate::requests::control::method;

/// How long a node that has shut down gracefully is expected to come back by itself.
const RESTART_MAX: Duration = Duration::from_secs(5 * 60);

impl Cluster {
    /// Returns the status according to the nodes that respond by `deadline`.
    pub(crate) fn status(&self, deadline: Instant) -> BoxFuture<'_, ClusterStatus> {
        Box::pin(async move {
            let (state, monitor) = (self.meta.state(), &self.monitor);
            // Include this node even if it is not, or no longer, in the cluster.
            let nodes = state.admitted().map(|it| it.record.node);
            let nodes = BTreeSet::from_iter(nodes.chain([self.me()]));
            let own = self.watched.upgrade();
            let own = own.map(|it| self.local.watcher.report(&*it));
            let vitals = nodes
                .iter()
                .map(async |&it| Some((it, monitor.vitals_of(it, deadline).await?)));
            let (vitals, table, mut reports) = join3(
                join_all(Vec::from_iter(vitals)),
                monitor.refresh(nodes.clone(), deadline),
                self.ask_all(nodes.clone(), method::STATUS, &(), deadline),
            )
            .await;
            reports.extend(own.map(|it| (self.me(), Ok(it))));
            let observations = Observations {
                table,
                vitals: vitals.into_iter().flatten().collect(),
                lag_max: Some(self.config().health_grace),
            };
            let mut status = assemble_with(reports, &state, observations);
            for group in &mut status.groups {
                // During an upgrade, other nodes may still run the group.
                let is_running = group.members.iter().any(|it| it.applied_index.is_some());
                group.is_unused = !is_running && self.progress.is_unused(&state, &group.name);
            }
            for node in status
                .nodes
                .iter_mut()
                .filter(|it| it.reach.report().is_none())
            {
                node.refusal = self.refusal_of(node.node).map(str::to_owned);
                node.is_restarting = self.is_restarting(node.node);
            }
            status
        })
    }

    fn is_restarting(&self, peer: u64) -> bool {
        let status = NodeId::new(peer).map(|it| self.transport().peer(it).status());
        let close = status.ok().and_then(|it| it.last_close);
        close
            .is_some_and(|it| it.code == Some(CloseCode::Shutdown) && it.at.elapsed() < RESTART_MAX)
    }
}
