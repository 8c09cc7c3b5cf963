//! Collects the status of the cluster from all of its nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all, join3};
use quicraft_transport::close::CloseCode;
use quicraft_transport::{LinkState, NodeId};
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::node::watch::{ClusterStatus, Observations, assemble_with};
use crate::requests::control::method;
use crate::requests::forward::link_problem;

/// The age up to which a refused handshake explains why a node is unreachable. A node that is
/// refused tries again sooner than this, unless it has parked the link.
const REFUSAL_AGE_MAX: Duration = Duration::from_secs(30);

/// How long a node that has shut down gracefully is expected to come back by itself.
const RESTART_MAX: Duration = Duration::from_secs(5 * 60);

/// The TLS alerts for a revoked certificate, and for one outside its validity period.
const ALERT_REVOKED: u8 = 44;
const ALERT_EXPIRED: u8 = 45;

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
                let problem = || certificate_problem(&link_problem(self.transport(), node.node));
                let refusal = self.refusal_of(node.node).or_else(problem);
                node.refusal = refusal.map(str::to_owned);
                node.is_restarting = self.is_restarting(node.node);
            }
            status
        })
    }

    /// Returns the reason why a handshake with `peer` was refused, if that still explains its silence.
    pub(in crate::cluster) fn refusal_of(&self, peer: u64) -> Option<&'static str> {
        let status = self.transport().peer(NodeId::new(peer).ok()?).status();
        let (refusal, close) = (status.last_refusal?, status.last_close);
        let is_stale = refusal.reason == CloseCode::StaleIncarnation.label();
        let is_parked = matches!(status.state, LinkState::Parked(_));
        // A stale node stops dialling, and a node that is stale itself reports that in its health.
        let is_recent = match is_stale {
            true => !refusal.by_peer,
            false => is_parked || refusal.at.elapsed() < REFUSAL_AGE_MAX,
        };
        let has_linked_since =
            status.state == LinkState::Up || close.is_some_and(|it| it.at > refusal.at);
        (is_recent && !has_linked_since).then_some(refusal.reason)
    }

    fn is_restarting(&self, peer: u64) -> bool {
        let status = NodeId::new(peer).map(|it| self.transport().peer(it).status());
        let close = status.ok().and_then(|it| it.last_close);
        close
            .is_some_and(|it| it.code == Some(CloseCode::Shutdown) && it.at.elapsed() < RESTART_MAX)
    }
}

/// Returns what a peer has found wrong with this node's certificate, if that is the link's `problem`.
/// Such a peer is running, although its clock may be wrong. The transport records no refusal for a
/// TLS alert, because alerts are not authenticated, or when the peer closes an established link.
fn certificate_problem(problem: &str) -> Option<&'static str> {
    let is_alert = |alert: u8| {
        problem.contains(&format!(
            "the cryptographic handshake failed: error {alert}"
        ))
    };
    let revoked = CloseCode::Revoked.label();
    if is_alert(ALERT_REVOKED) || problem.ends_with(revoked) {
        return Some(revoked);
    }
    is_alert(ALERT_EXPIRED).then_some("certificate_expired")
}

#[cfg(test)]
mod tests {
    use quicraft_transport::quinn::TransportErrorCode;

    use super::*;

    #[test]
    fn peer_that_rejects_a_certificate_is_recognized() {
        let closed = |alert| format!("closed by the peer: {}", TransportErrorCode::crypto(alert));
        let problems = [44, 45, 48].map(|alert| certificate_problem(&closed(alert)));
        assert_eq!(
            problems,
            [Some("REVOKED"), Some("certificate_expired"), None]
        );
    }
}
