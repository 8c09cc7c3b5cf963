//! Collects the status of the cluster from all of its nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all, join4};
use quicraft_transport::close::CloseCode;
use quicraft_transport::link::LastClose;
use quicraft_transport::{LinkState, NodeId};
use tokio::time::Instant;

use super::refusals::LinkRefusal;
use crate::cluster::Cluster;
use crate::cluster::evidence::declared_elsewhere;
use crate::node::watch::{ClusterStatus, Observations, assemble_with};
use crate::requests::control::method;
use crate::{MetaState, NodeReport};

/// How long a node that has shut down gracefully is expected to come back by itself.
const RESTART_MAX: Duration = Duration::from_secs(5 * 60);

impl Cluster {
    /// Returns the status according to the nodes that respond by `deadline`.
    pub(crate) fn status(&self, deadline: Instant) -> BoxFuture<'_, ClusterStatus> {
        Box::pin(async move {
            let state = self.meta.state();
            let monitor = &self.monitor;
            let mut nodes: BTreeSet<_> = state.admitted().map(|entry| entry.record.node).collect();
            // Include this node even if it is not, or no longer, in the cluster.
            nodes.insert(self.me());
            let own_report = self
                .watched
                .upgrade()
                .map(|watched| self.local.watcher.report(&*watched));

            let mut vitals = Vec::new();
            for &node in &nodes {
                vitals.push(async move {
                    let reported = monitor.vitals_of(node, deadline).await?;
                    Some((node, reported))
                });
            }
            let (vitals, table, responses, declared) = join4(
                join_all(vitals),
                monitor.refresh(nodes.clone(), deadline),
                self.ask_all(nodes.clone(), method::STATUS, &(), deadline),
                declared_elsewhere(self, &state, deadline),
            )
            .await;

            let mut reports: BTreeMap<_, _> = responses
                .into_iter()
                .map(|(node, response)| (node, response.map_err(|error| error.to_string())))
                .collect();
            if let Some(report) = own_report {
                reports.insert(self.me(), Ok(report));
            }
            let observations = Observations {
                table,
                vitals: vitals.into_iter().flatten().collect(),
                lag_max: Some(self.config().health_grace),
            };

            let state = without_transient_shards(&state, &self.meta.state(), &mut reports);
            let mut status = assemble_with(reports, &state, observations);
            for group in &mut status.groups {
                // During an upgrade, other nodes may still run the group.
                let is_running = group
                    .members
                    .iter()
                    .any(|member| member.applied_index.is_some());
                group.is_unused = !is_running
                    && self.progress.is_unused(&state, &group.name)
                    && !declared.contains(group.name.family());
            }
            for node in &mut status.nodes {
                if node.reach.report().is_some() {
                    continue;
                }
                node.refusal = self
                    .refusal_of(node.node)
                    .map(|refusal| refusal.label().to_owned());
                let shutdown = self.shutdown_of(node.node);
                node.is_restarting = shutdown.as_ref().is_some_and(is_restart);
                node.fault = shutdown.and_then(|shutdown| shutdown.fault);
            }
            status.awaiting_addition = self.awaiting_addition();
            status
        })
    }

    /// Returns how the last link to `peer` was closed, if the peer closed it to shut down.
    fn shutdown_of(&self, peer: u64) -> Option<LastClose> {
        let status = self.transport().peer(NodeId::new(peer).ok()?).status();
        if status.state == LinkState::Up {
            return None;
        }
        status
            .last_close
            .filter(|close| close.code == Some(CloseCode::Shutdown))
    }

    /// Returns the configured members that are refused because the cluster does not have them.
    fn awaiting_addition(&self) -> BTreeMap<u64, String> {
        let state = self.meta.state();
        let is_refused =
            |peer| self.refusal_of(peer) == Some(LinkRefusal::Code(CloseCode::NotMember));
        let is_waiting = |node: u64| {
            if node == self.me() {
                self.progress.awaited_peers().into_keys().any(is_refused)
            } else {
                state.uid != 0 && is_refused(node)
            }
        };
        let mut awaiting = BTreeMap::new();
        for member in &self.spec.members {
            if !state.nodes.contains_key(&member.node)
                && is_waiting(member.node)
                && let Some(address) = member.addresses.first()
            {
                awaiting.insert(member.node, address.clone());
            }
        }
        awaiting
    }
}

/// Leaves out the named shards that did not exist for the whole time in which the `reports` were made,
/// from the state `before` until the state `after`. Their replicas would seem to be missing.
fn without_transient_shards(
    before: &MetaState,
    after: &MetaState,
    reports: &mut BTreeMap<u64, Result<NodeReport, String>>,
) -> MetaState {
    let remaining = after.groups.values().map(|group| group.id).collect();
    let mut state = before.clone();
    state.retain_named(&remaining);
    for report in reports.values_mut().flatten() {
        report.groups.retain(|group| {
            let id = group.status.id.get();
            !after.named.reserves(id) || state.named.is_published(id)
        });
    }
    state
}

/// Returns whether a node that has ended its link with `shutdown` is expected to come back by itself.
fn is_restart(shutdown: &LastClose) -> bool {
    shutdown.fault.is_none() && shutdown.at.elapsed() < RESTART_MAX
}
